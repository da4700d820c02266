/** Choosing several parts in the gallery, and correcting them at once. */

import { h } from "./dom.js";
import { changed } from "./live.js";
import { correctRecord } from "./records.js";
import { formData, trouble } from "./widgets.js";
import { t } from "./words.js";

/** @typedef {import("./records.js").PartRecord} PartRecord */

/** `page` is the gallery that they are chosen in. @type {{page: string, ids?: Set<string>, isBusy?: boolean, error?: unknown}} */
let chosen = { page: "" };

/** The selection in this gallery, while parts are being chosen. @param {string} page */
export function selection(page) {
  if (chosen.page !== page) chosen = { page };
  const { ids } = chosen;
  /** @param {string} id */
  const toggle = (id) => {
    if (!ids?.delete(id)) ids?.add(id);
    changed();
  };
  return ids && { has: (/** @type {string} */ id) => ids.has(id), toggle };
}

/** @param {Set<string> | undefined} ids */
function choose(ids) {
  chosen = { page: chosen.page, ids };
  changed();
}

export const selectButton = () => h("button", { class: "quiet", "aria-pressed": String(Boolean(chosen.ids)), onclick: () => choose(chosen.ids ? undefined : new Set()) }, t.correctSeveral);

/** @param {PartRecord[]} records */
export function selectionForm(records) {
  const { ids, isBusy, error } = chosen;
  if (!ids) return null;
  /** @param {SubmitEvent} event */
  const onsubmit = (event) => {
    const { label } = formData(event);
    correctAll(records.filter(({ id }) => ids.has(id)), { verdict: /** @type {HTMLButtonElement} */ (event.submitter).value, ...(label && { label }) });
  };
  const isIdle = ids.size === 0 || isBusy;
  return h(
    "form",
    // Enter in the label's field would press the first button, and call all of them OK.
    { key: "selection", class: "row panel selection", onsubmit, onkeydown: (/** @type {KeyboardEvent} */ event) => event.key === "Enter" && /** @type {Element} */ (event.target).localName === "input" && event.preventDefault() },
    h("b", { role: "status" }, t.selected(ids.size)),
    h("button", { type: "button", class: "quiet", onclick: () => choose(new Set(ids.size === records.length ? [] : records.map(({ id }) => id))) }, ids.size === records.length ? t.selectNone : t.selectAll),
    h("input", { name: "label", maxlength: 128, autocomplete: "off", placeholder: t.correctLabel, "aria-label": t.correctLabel }),
    h("button", { value: "ok", disabled: isIdle }, t.markAs("OK")),
    h("button", { value: "nok", disabled: isIdle }, t.markAs("NOK")),
    trouble(error),
  );
}

/** Those that could not be corrected stay chosen. @param {PartRecord[]} records @param {{verdict: string, label?: string}} correction */
async function correctAll(records, correction) {
  const own = Object.assign(chosen, { isBusy: true, error: /** @type {unknown} */ (undefined) });
  for (const record of records) {
    await correctRecord(record, correction).then(() => own.ids?.delete(record.id), (error) => (own.error = error));
    changed();
  }
  own.isBusy = false;
  changed();
}
