/** Pieces that several views have. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { changed } from "./live.js";
import { t } from "./words.js";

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
