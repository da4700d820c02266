/** What a model's task takes, and example inputs for it. */

/** @typedef {{section: string, kind: string, settings?: {key: string, value: string}[]}} Task */

export const TEXT = "Maria from Bosch says that the bearing is hot";
export const QUERY = "Why does the spindle overheat?";
export const DOCUMENTS = ["A scratch on the plate", "The bearing is hot", "The coolant pump has failed"];

/** @param {import("./live.js").Model} model @returns {Task[]} */
const tasksOf = (model) => model.engine?.tasks ?? [];

/** The section of model.toml that decides what a request holds; empty for tensors. @param {import("./live.js").Model} model */
export function sectionOf(model) {
  // Members of earlier releases list no sections: they predict from images.
  if (model.tasks?.includes("predict")) return tasksOf(model).find((task) => task.section !== "embed")?.section ?? "predict";
  return model.tasks?.includes("embed") ? "embed" : "";
}

/** A setting's value in TOML; empty without one. @param {import("./live.js").Model} model @param {string} key */
const setting = (model, key) => tasksOf(model).flatMap((task) => task.settings ?? []).find((one) => one.key === key)?.value ?? "";

/** @param {import("./live.js").Model} model */
export const hasHeatmap = (model) => setting(model, "predict.heatmap_output").startsWith('"');

/**
 * One row that a tabular model takes: a record if its columns have names, else an array.
 * @param {import("./live.js").Model} model @returns {Record<string, string | number> | number[]}
 */
export function exampleRow(model) {
  const { inputs } = model;
  const width = inputs.length === 1 ? Math.max(1, inputs[0].shape[1] ?? 1) : inputs.length;
  const names = namedColumns(model) ?? (inputs.length === width ? inputs.map((input) => input.name) : undefined);
  return names ? Object.fromEntries(names.map((name, at) => [name, inputs[at]?.datatype === "BYTES" ? "text" : 1])) : Array(width).fill(1);
}

/** @param {import("./live.js").Model} model @returns {string[] | undefined} */
function namedColumns(model) {
  try {
    const names = JSON.parse(setting(model, "table.columns") || "[]");
    return names.length > 0 ? names : undefined;
  } catch {
    // A long list is truncated.
    return undefined;
  }
}
