/** The request that is being tried, and the parts that all its forms have. */

import { h } from "./dom.js";
import { ask, changed, news } from "./live.js";
import { duration, t } from "./words.js";

/**
 * What was tried, of the model that is shown. `stop` ends what runs; `heatmap` is an object URL.
 * @typedef {{model: string, answer?: any, error?: unknown, took?: string, picture?: import("./figure.js").Picture, heatmap?: string, isBusy?: boolean, stop?: AbortController}} Try
 */

/** @type {Try} */
export let tried = { model: "" };

/** Forgets what was tried of another model. @param {string} model */
export function select(model) {
  if (tried.model !== model) replace({ model });
}

/** @param {Try} next */
function replace(next) {
  tried.stop?.abort();
  for (const url of [tried.picture?.url, tried.heatmap]) if (url) URL.revokeObjectURL(url);
  tried = next;
}

/**
 * Runs something, and shows what became of it. `work` writes into its own try: another one may have begun meanwhile.
 * @param {(own: Try, stop: AbortSignal) => Promise<void>} work
 */
export async function run(work) {
  const stop = new AbortController();
  /** @type {Try} */
  const own = { model: tried.model, isBusy: true, stop };
  replace(own);
  changed();
  try {
    await work(own, stop.signal);
  } catch (error) {
    if (/** @type {Error} */ (error).name !== "AbortError") own.error = error;
  }
  own.isBusy = false;
  changed();
}

/**
 * Sends a request, notes who answered and how fast, and returns the response's JSON.
 * @param {Try} own @param {string} path @param {BodyInit} body @param {Record<string, string>} [headers]
 */
export async function post(own, path, body, headers = {}) {
  const began = performance.now();
  const response = await ask(path, { method: "POST", body, headers, signal: own.stop?.signal });
  const json = await response.json();
  const node = response.headers.get("x-lineside-node");
  const name = news.members?.members.find((row) => row.node === node)?.name ?? "";
  own.took = t.took(duration((performance.now() - began) * 1000), name);
  return json;
}

/** @param {import("./live.js").Model} model @param {string} call */
export const pathOf = (model, call) => `/v2/models/${encodeURIComponent(model.name)}/${call}`;

/** The handler of a form that runs `work` with its fields. @param {(own: Try, data: FormData) => Promise<void>} work */
export const submits = (work) => (/** @type {SubmitEvent} */ event) => {
  event.preventDefault();
  const data = new FormData(/** @type {HTMLFormElement} */ (event.target));
  run((own) => work(own, data));
};

/** A text field with an example in it. @param {string} label @param {string} name @param {number} rows @param {string} example */
export const textField = (label, name, rows, example) =>
  h("label", null, label, h("textarea", { name, rows, required: true, mount: (/** @type {HTMLTextAreaElement} */ it) => (it.value = example), onkeydown: sendByKey }));

/** Control and Enter send. @param {KeyboardEvent} event */
function sendByKey(event) {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) /** @type {HTMLTextAreaElement} */ (event.target).form?.requestSubmit();
}

/** @param {string} [label] */
export const runButton = (label = t.run) => h("div", { class: "actions" }, h("button", { class: "main", disabled: tried.isBusy }, tried.isBusy ? t.running : label));
