/** A prediction in words and bars. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { digits, number, t } from "./words.js";

/** Values of a vector or tensor that are shown. */
export const SHOWN_MAX = 16;

/** @param {any} answer @param {...import("./dom.js").Child} more */
export function prediction({ verdict, labels, boxes, entities, anomaly, embedding, truncated }, ...more) {
  const found = boxes ?? entities;
  const things = found ?? labels ?? (anomaly && [{ label: t.anomalyScore, score: anomaly.score }, { label: t.threshold, score: anomaly.threshold }]);
  return h(
    "div",
    { class: "prediction", role: "status" },
    verdict && h("p", { class: `word ${toneOf(verdict)}` }, toneOf(verdict) && shape(toneOf(verdict)), verdict),
    more,
    boxes?.length > 0 && h("p", null, t.found(boxes.length)),
    (found ?? labels)?.length === 0 && h("p", null, t.nothingFound),
    truncated && h("p", { class: "finding" }, boxes ? t.moreBoxes : t.textTruncated),
    things?.length > 0 && scores(things),
    embedding && h("p", { class: "values" }, embedding.slice(0, SHOWN_MAX).map(digits).join("  "), ` … ${t.numbers(number(embedding.length))}`),
  );
}

/** Which word means a good part is the model's own setting; these are the usual ones. @param {string} verdict */
export const toneOf = (verdict) => (verdict === "OK" ? "good" : verdict === "NOK" ? "bad" : "");

/** @param {{label?: string, index?: number, text?: string, score: number}[]} things */
export function scores(things) {
  return h(
    "ol",
    null,
    ...things.map(({ label, index, text, score }) => {
      const name = text === undefined ? (label ?? index) : `${text} (${label})`;
      return h("li", null, h("span", null, name), h("meter", { min: 0, max: 1, value: Math.min(1, Math.max(0, score)), "aria-label": name }), h("span", null, digits(score)));
    }),
  );
}
