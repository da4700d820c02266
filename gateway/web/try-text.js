/** Trying a model on texts: labels and entities, reranking, embeddings. */

import { h } from "./dom.js";
import { prediction, scores } from "./prediction.js";
import { DOCUMENTS, QUERY, TEXT, specOf } from "./tasks.js";
import { pathOf, post, runButton, submits, textField, tried } from "./trial.js";
import { t } from "./words.js";

/** Texts whose similarities fit one table. */
const COMPARED_MAX = 12;

/** @param {FormDataEntryValue | null} text */
const linesOf = (text) => String(text).split("\n").map((line) => line.trim()).filter(Boolean);

/** @param {import("./live.js").Model} model */
export function classify(model) {
  const onsubmit = submits(async (own, data) => {
    const text = String(data.get("text"));
    own.answer = { ...(await post(own, pathOf(model, "predict"), JSON.stringify({ text }), { "Content-Type": "application/json" })), text };
  });
  const { answer } = tried;
  return h("form", { onsubmit }, textField(t.yourText, "text", 3, TEXT), runButton(), answer && prediction(answer, answer.entities && highlighted(answer)));
}

/** The form of a task that takes any JSON. @param {import("./live.js").Model} model */
export function json(model) {
  const onsubmit = submits(async (own, data) => {
    own.answer = await post(own, pathOf(model, "predict"), String(data.get("json")), { "Content-Type": "application/json" });
  });
  // Such a task may respond with any fields.
  const response = tried.answer && h("pre", { class: "values", role: "status" }, JSON.stringify(tried.answer, null, 2));
  return h("form", { onsubmit }, textField("JSON", "json", 3, specOf(model)?.example ?? ""), runButton(), response);
}

/** The text with its entities marked. @param {{text: string, entities: {label: string, start: number, end: number}[]}} answer */
function highlighted({ text, entities }) {
  // Offsets count characters, and a string's indices count UTF-16 units.
  const characters = [...text];
  const slice = (/** @type {number} */ start, /** @type {number} */ end) => characters.slice(start, end).join("");
  const parts = [];
  let at = 0;
  for (const { label, start, end } of entities) {
    if (start < at) continue;
    parts.push(slice(at, start), h("mark", null, slice(start, end), h("small", null, label)));
    at = end;
  }
  return h("p", { class: "entities" }, parts, slice(at, characters.length));
}

/** @param {import("./live.js").Model} model */
export function rerank(model) {
  const onsubmit = submits(async (own, data) => {
    const documents = linesOf(data.get("documents"));
    const { results } = await post(own, "/v1/rerank", JSON.stringify({ model: model.name, query: data.get("query"), documents }));
    own.answer = results.map((/** @type {any} */ one) => ({ label: documents[one.index], score: one.relevance_score }));
  });
  return h(
    "form",
    { onsubmit },
    textField(t.query, "query", 1, QUERY),
    textField(t.documents, "documents", 4, DOCUMENTS.join("\n")),
    runButton(t.rank),
    Array.isArray(tried.answer) && h("div", { class: "prediction", role: "status" }, scores(tried.answer)),
  );
}

/** @param {import("./live.js").Model} model */
export function texts(model) {
  const onsubmit = submits(async (own, data) => {
    const input = linesOf(data.get("texts")).slice(0, COMPARED_MAX);
    const answer = await post(own, "/v1/embeddings", JSON.stringify({ model: model.name, input }));
    own.answer = { input, vectors: answer.data.map((/** @type {any} */ one) => one.embedding) };
  });
  const example = "The bearing is hot\nThe bearing makes noise\nA scratch on the plate";
  return h("form", { onsubmit }, textField(t.texts, "texts", 4, example), runButton(t.compare), tried.answer?.vectors && likeness(tried.answer));
}

/** @param {{input: string[], vectors: number[][]}} answer */
function likeness({ input, vectors }) {
  return h(
    "div",
    { class: "scroll", tabindex: "0", role: "group", "aria-label": t.likeness },
    h(
      "table",
      { class: "likeness" },
      h("caption", null, t.likeness),
      h("tbody", null, ...input.map((text, row) => h("tr", null, h("th", { scope: "row" }, text), ...vectors.slice(0, row + 1).map((other) => cell(cosine(vectors[row], other)))))),
    ),
  );
}

/** @param {number} like */
const cell = (like) => h("td", { style: { "--like": String(Math.max(0, like)) } }, like.toFixed(2));

/** @param {number[]} a @param {number[]} b */
function cosine(a, b) {
  const dot = (/** @type {number[]} */ x, /** @type {number[]} */ y) => x.reduce((sum, value, at) => sum + value * y[at], 0);
  return dot(a, b) / Math.sqrt(dot(a, a) * dot(b, b) || 1);
}
