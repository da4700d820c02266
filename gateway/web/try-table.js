/** Trying a tabular model on CSV or JSON, pasted or from a file. */

import { h } from "./dom.js";
import { dropArea, state } from "./widgets.js";
import { prediction, toneOf } from "./prediction.js";
import { exampleRow } from "./tasks.js";
import { pathOf, post, run, runButton, submits, textField, tried } from "./trial.js";
import { number, score as scoreText, t } from "./words.js";

/** Rows of a result that are shown: the page is redrawn every second. */
const ROWS_MAX = 200;

/** @typedef {{label?: string, index?: number, score?: number, value?: number, values?: number[], unknown_categories?: Record<string, string>, verdict?: string}} Row */

/** @param {import("./live.js").Model} model */
export function table(model) {
  /** @param {import("./trial.js").Try} own @param {BodyInit} body */
  const send = async (own, body) => {
    // The node tells CSV from JSON; a browser's type for either is often wrong.
    own.answer = await post(own, pathOf(model, "predict"), body, { "Content-Type": "application/octet-stream" });
  };
  const row = exampleRow(model);
  const example = Array.isArray(row) ? JSON.stringify([row]) : `${Object.keys(row).map(cell)}\n${Object.values(row)}`;
  return h(
    "form",
    { onsubmit: submits((own, data) => send(own, String(data.get("rows")))) },
    textField(t.rows, "rows", 4, example),
    runButton(),
    dropArea({ label: t.dropTable, accept: ".csv,.tsv,.txt,.json", isSmall: true }, ([file]) => run((own) => send(own, file))),
    tried.answer?.rows && prediction(tried.answer, results(tried.answer.rows)),
  );
}

/** A cell of CSV. @param {string} text */
const cell = (text) => (/[",;]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text);

/** @param {Row[]} rows */
function results(rows) {
  const hasScores = rows.some((row) => row.score !== undefined);
  const hasVerdicts = rows.some((row) => row.verdict);
  const heads = [t.row, t.result, hasScores && t.score, hasVerdicts && t.verdict];
  /** @param {Row} row @param {number} at */
  const line = ({ label, index, score, value, values, unknown_categories: unknown, verdict = "" }, at) =>
    h(
      "tr",
      null,
      h("th", { scope: "row" }, at + 1),
      h("td", null, label ?? index ?? (values ?? [value]).join("  "), unknown && h("p", { class: "finding" }, t.unknownCategories, " ", JSON.stringify(unknown))),
      hasScores && h("td", null, score !== undefined && scoreText(score)),
      hasVerdicts && h("td", null, toneOf(verdict) ? state(toneOf(verdict), verdict) : verdict),
    );
  return [
    h(
      "div",
      { class: "scroll", tabindex: "0", role: "group", "aria-label": t.result },
      h("table", { class: "rows" }, h("thead", null, h("tr", null, ...heads.map((head) => head && h("th", { scope: "col" }, head)))), h("tbody", null, ...rows.slice(0, ROWS_MAX).map(line))),
    ),
    rows.length > ROWS_MAX && h("p", { class: "small" }, t.firstRows(number(ROWS_MAX), number(rows.length))),
  ];
}
