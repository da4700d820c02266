/** Pieces that several views have. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { changed } from "./live.js";
import { t } from "./words.js";

/** @typedef {import("./dom.js").Child} Child */

/** How long a download's URL lives, in milliseconds: the browser reads it after the click. */
const DOWNLOAD_LIFETIME = 60_000;

/** A state: its shape and its word. @param {string} level @param {string} word */
export const state = (level, word) => h("span", { class: `state ${level}` }, shape(level), " ", word);

/** What was copied last, for as long as its button says so. */
let copied = "";
let forget = 0;

/** A command, or a program, to take away. @param {string} text @param {string} [label] */
export function command(text, label) {
  return h(
    "div",
    { class: "command" },
    h("pre", { tabindex: "0", "aria-label": label }, h("code", null, text)),
    h("button", { class: "quiet", onclick: copy }, text === copied ? t.copied : t.copy),
  );
}

/** @param {MouseEvent} event */
async function copy(event) {
  const button = /** @type {HTMLButtonElement} */ (event.currentTarget);
  const code = /** @type {HTMLElement} */ (button.parentElement?.querySelector("code"));
  const text = code.textContent;
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // Without HTTPS a browser has only this.
    getSelection()?.selectAllChildren(code);
    document.execCommand("copy");
  }
  copied = text;
  changed();
  clearTimeout(forget);
  forget = window.setTimeout(() => {
    copied = "";
    changed();
  }, 1500);
}

/** Why something did not work. @param {unknown} error */
export function trouble(error) {
  if (!error) return null;
  const { message, code } = /** @type {{message: string, code?: string}} */ (error);
  return h("p", { class: "trouble", role: "alert" }, shape("bad"), " ", message, code && h("small", null, " ", code));
}

/** Names and values, one below the other. @param {([string, import("./dom.js").Child] | false | null | undefined)[]} rows */
export function facts(...rows) {
  const there = rows.filter((row) => Array.isArray(row));
  return h("dl", { class: "facts" }, ...there.map(([name, value]) => h("div", null, h("dt", null, name), h("dd", null, value))));
}

/** @param {HTMLElement} element */
export const focus = (element) => element.focus();

/** @param {HTMLDialogElement} dialog */
export const showModal = (dialog) => dialog.showModal();

/** Closes the dialog that something is in, which gives the focus back. @param {Event} event */
export const closeDialog = ({ target }) => /** @type {Element} */ (target).closest("dialog")?.close();

/** The trimmed fields of a submitted form, which the browser then does not send. @param {SubmitEvent} event */
export function formData(event) {
  event.preventDefault();
  return Object.fromEntries([...new FormData(/** @type {HTMLFormElement} */ (event.target))].map(([name, value]) => [name, String(value).trim()]));
}

/** @param {Blob} blob @param {string} name */
export function save(blob, name) {
  const href = URL.createObjectURL(blob);
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_LIFETIME);
}

/** One of a few, as buttons. @param {string} label @param {(readonly [string, any])[]} options @param {string} current @param {(value: string) => void} choose */
export function choice(label, options, current, choose) {
  return h("div", { class: "choice", role: "group", "aria-label": label }, options.map(([value, text]) => h("button", { key: `option ${value}`, "aria-pressed": String(value === current), onclick: () => choose(value) }, text)));
}

/** @typedef {{key?: string | number, cells: Child[], more?: Child}} TableRow `more` spans the table, below the row. */

/** On a narrow screen a row is a card, and each value has its name above it. @param {string} label @param {string[]} heads @param {TableRow[]} rows */
export function table(label, heads, rows) {
  /** @param {TableRow} row */
  const lines = ({ key, cells, more }) => [
    h("tr", { key }, cells.map((cell, at) => h("td", { "data-name": heads[at] }, cell))),
    more && h("tr", { key: key === undefined ? key : `${key} more`, class: "more" }, h("td", { colspan: heads.length }, more)),
  ];
  return h("table", { key: label, class: "list", "aria-label": label }, h("thead", null, h("tr", null, heads.map((head) => (head ? h("th", { scope: "col" }, head) : h("td"))))), h("tbody", null, rows.map(lines)));
}

/** The change that waits for a second click, and the button that asked for it. @type {{id: string, opener?: HTMLElement, isBusy?: boolean, error?: unknown}} */
let asked = { id: "" };

/** @param {typeof asked} next */
function setAsked(next) {
  if (!next.id) asked.opener?.focus();
  asked = next;
  changed();
}

/** A question does not wait in a view that was left. */
export const dismissConfirmation = () => (asked = { id: "" });

/** Whether that question is open. @param {string} id */
export const isAsked = (id) => asked.id === id;

/** Opens the `confirmation` with this id. @param {string} id @param {string} text @param {string} [label] */
export function confirmButton(id, text, label) {
  const onclick = (/** @type {Event} */ event) => setAsked({ id: asked.id === id ? "" : id, opener: /** @type {HTMLElement} */ (event.currentTarget) });
  return h("button", { key: id, class: "quiet", "aria-label": label, "aria-expanded": String(asked.id === id), onclick }, text);
}

/**
 * Says what a change does, and makes it. With `inputs` it is a form, and `change` gets their values.
 * @param {string} id @param {string} question @param {string} verb @param {(fields: Record<string, string>) => Promise<unknown>} change @param {Child} [inputs]
 */
export function confirmation(id, question, verb, change, inputs) {
  if (asked.id !== id) return null;
  const own = asked;
  const submit = async (fields = {}) => {
    if (own.isBusy) return;
    own.isBusy = true;
    try {
      await change(fields);
      if (asked === own) setAsked({ id: "" });
    } catch (error) {
      Object.assign(own, { isBusy: false, error });
      changed();
    }
  };
  const button = h("button", inputs ? { class: "main" } : { class: "danger", mount: focus, onclick: () => submit() }, verb);
  const cancel = h("button", { type: "button", class: "quiet", onclick: () => setAsked({ id: "" }) }, t.cancel);
  const children = [h("p", null, question), inputs, h("div", { class: "actions" }, button, cancel), trouble(own.error)];
  if (inputs) return h("form", { class: "ask row", "aria-label": verb, onsubmit: (/** @type {SubmitEvent} */ event) => submit(formData(event)) }, children);
  return h("div", { class: "ask", role: "group", "aria-label": verb }, children);
}

/**
 * An area that takes files, dropped or chosen.
 * @param {{label: string, hint?: string | false, accept?: string, isSmall: boolean, isMultiple?: boolean}} look @param {(files: File[]) => void} send @param {...Child} children
 */
export function dropArea({ label, hint, accept, isSmall, isMultiple }, send, ...children) {
  /** @param {Event} event */
  const onchange = ({ target }) => {
    const input = /** @type {HTMLInputElement} */ (target);
    if (input.files?.length) send([...input.files]);
    // The same file can be chosen again.
    input.value = "";
  };
  /** @param {DragEvent} event */
  const drag = (event) => {
    event.preventDefault();
    /** @type {Element} */ (event.currentTarget).toggleAttribute("data-over", event.type === "dragover");
    if (event.type === "drop" && event.dataTransfer?.files.length) send([...event.dataTransfer.files]);
  };
  return h(
    "div",
    { class: `drop${isSmall ? " full" : ""}`, ondragover: drag, ondragleave: drag, ondrop: drag },
    h("label", { class: "choose" }, h("span", null, label), hint && h("small", null, hint), h("input", { type: "file", accept, multiple: isMultiple, "aria-label": label, onchange })),
    children,
  );
}
