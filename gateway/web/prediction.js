/** A prediction in words and bars. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { digits, duration, number, score as scoreText, t } from "./words.js";

/**
 * Regions and tiles have no score. `results` has a pipeline's later predictions for the box, by step.
 * @typedef {{box: number[], label?: string, index: number, score?: number, polygons?: number[][][], keypoints?: number[][], rotated?: {corners: number[][]}, results?: Record<string, any>}} Box
 */

/** Values of a vector or tensor that are shown. */
export const SHOWN_MAX = 16;

/** @param {any} answer @param {...import("./dom.js").Child} more */
export function prediction({ verdict, reasons, warnings, labels, boxes, entities, anomaly, embedding, truncated, steps }, ...more) {
  const found = boxes ? allBoxes(boxes).map(listed) : entities;
  const summaries = (steps ?? []).map((/** @type {any} */ step) => [step.name, summary(step.result ?? step)]).filter((/** @type {string[]} */ [, text]) => text);
  const things = found ?? labels ?? (anomaly && [{ label: t.anomalyScore, score: anomaly.score }, { label: t.threshold, score: anomaly.threshold }]);
  return h(
    "div",
    { class: "prediction", role: "status" },
    verdict && h("p", { class: `word ${toneOf(verdict)}` }, toneOf(verdict) && shape(toneOf(verdict)), verdict),
    more,
    failedChecks(anomaly).map((check) => h("p", { class: "finding" }, t.checkFailed(check))),
    reasons?.map((/** @type {string} */ reason) => h("p", { class: "finding" }, reason)),
    warnings?.map((/** @type {string} */ warning) => h("p", { class: "finding", lang: "en" }, warning)),
    summaries.map((/** @type {string[]} */ [step, text]) => h("p", null, h("b", null, step), " ", text)),
    boxes?.length > 0 && h("p", null, t.found(boxes.length)),
    (found ?? labels)?.length === 0 && summaries.length === 0 && h("p", null, t.nothingFound),
    truncated && h("p", { class: "finding" }, boxes ? t.moreBoxes : t.textTruncated),
    things?.length > 0 && scores(things, (found ?? labels) ? scoreText : notationOf(anomaly)),
    embedding && h("p", { class: "values" }, embedding.slice(0, SHOWN_MAX).map(digits).join("  "), ` … ${t.numbers(number(embedding.length))}`),
    steps && stepList(steps),
  );
}

/** Thousandths would show a detector with a tiny threshold as all zeros. @param {{threshold?: number}} anomaly */
const notationOf = ({ threshold = 1 }) => (Math.abs(threshold) < 0.01 ? digits : scoreText);

/** The names of a taught model's checks that have failed. @param {any} anomaly @returns {string[]} */
const failedChecks = (anomaly) => (anomaly?.failed_checks ?? []).map((/** @type {any} */ { label }) => t.checkNames[label] ?? label);

/** A box in the list. If one later step classified it, the score is that of its class. @param {Box} box */
function listed(box) {
  const results = Object.values(box.results ?? {});
  const best = results.length === 1 && results[0].labels?.[0];
  return { label: [box.label ?? box.index, ...(best ? [best.label ?? best.index] : laterLabels(box))].join(" → "), score: (best || box).score };
}

/** A pipeline's boxes, each followed by those that later steps found in it. @param {Box[]} boxes @returns {Box[]} */
export const allBoxes = (boxes) => boxes.flatMap((box) => [box, ...Object.values(box.results ?? {}).flatMap((result) => allBoxes(result.boxes ?? []))]);

/** What a pipeline's later steps say of a box. @param {Box} box */
export const laterLabels = (box) => Object.values(box.results ?? {}).map(summary).filter(Boolean);

/** One step's result in a few words; empty where it has only boxes or an embedding. @param {any} result @returns {string} */
export function summary({ labels, anomaly, outputs }) {
  if (anomaly) return `${failedChecks(anomaly).join(", ") || (anomaly.anomalous ? t.anomalous : t.notAnomalous)} ${notationOf(anomaly)(anomaly.score)}${anomaly.threshold === undefined ? "" : ` (${t.threshold} ${notationOf(anomaly)(anomaly.threshold)})`}`;
  if (labels?.length > 0) return `${labels[0].label ?? labels[0].index} ${scoreText(labels[0].score)}`;
  return outputs?.map((/** @type {any} */ { name, data }) => `${name} [${data?.slice(0, SHOWN_MAX).join(", ") ?? ""}${data?.length <= SHOWN_MAX ? "" : " …"}]`).join(", ") ?? "";
}

/** @param {{name: string, model?: string, version?: string, state: string, time_ms?: number}[]} steps */
function stepList(steps) {
  return h(
    "table",
    { class: "list steps", "aria-label": t.steps },
    h("thead", null, h("tr", null, ...[t.step, t.model, t.duration].map((title) => h("th", { scope: "col" }, title)))),
    h(
      "tbody",
      null,
      steps.map(({ name, model, version, state, time_ms = 0 }) =>
        h("tr", null, h("td", null, name), h("td", null, model, version && h("small", null, `${t.version} ${version}`)), h("td", null, state === "skipped" ? t.skipped : duration(time_ms * 1000))),
      ),
    ),
  );
}

/** Which word means a good part is the model's own setting; these are the usual ones. @param {string} verdict */
export const toneOf = (verdict) => (verdict === "OK" ? "good" : verdict === "NOK" ? "bad" : "");

/** Whether a pipeline's later steps passed a box, failed it, or gave no verdict. @param {Box} box */
export function boxTone({ results = {} }) {
  const tones = Object.values(results).flatMap(({ verdict }) => (verdict ? toneOf(verdict) : []));
  return tones.includes("bad") ? "bad" : tones.length > 0 && tones.every(Boolean) ? "good" : "";
}

/** @param {{label?: string, index?: number, text?: string, score?: number}[]} things @param {(score: number) => string} [format] */
export function scores(things, format = scoreText) {
  return h(
    "ol",
    null,
    ...things.map(({ label, index, text, score }) => {
      const name = text === undefined ? (label ?? index) : `${text} (${label})`;
      return h("li", null, h("span", null, name), score !== undefined && [h("meter", { min: 0, max: 1, value: Math.min(1, Math.max(0, score)), "aria-label": name }), h("span", null, format(score))]);
    }),
  );
}
