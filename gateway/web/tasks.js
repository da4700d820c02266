/** What a model's task takes, and example inputs for it. */

import { isStable } from "./health.js";
import { news } from "./live.js";

/** @typedef {{section: string, task: string, media: string, path: string, example: string}} TaskSpec */
/** @typedef {{section: string, kind: string, settings?: {key: string, value: string}[], output?: {missed_defects_unknown?: boolean, verdicts?: string[]}, teaching_report?: string}} Task */

export const TEXT = "Maria from Bosch says that the bearing is hot";
export const QUERY = "Why does the spindle overheat?";
export const DOCUMENTS = ["A scratch on the plate", "The bearing is hot", "The coolant pump has failed"];

/** @param {import("./live.js").Model} model @returns {Task[]} */
const tasksOf = (model) => model.engine?.tasks ?? [];

/** The description of the task that decides what a request holds; none for tensors. @param {import("./live.js").Model} model */
export function specOf(model) {
  const specs = news.tasks.filter((spec) => model.tasks?.includes(spec.task));
  const shared = specs.filter((spec) => spec.task === specs[0].task);
  // A shortened list has no sections: it means the first task.
  return shared.find((spec) => tasksOf(model).some((task) => task.section === spec.section)) ?? shared.at(0);
}

/** The default route of a model's task. @param {TaskSpec} spec @param {import("./live.js").Model} model */
export const routeOf = (spec, model) => spec.path.replace("{model}", encodeURIComponent(model.name));

/** A setting's value in TOML; empty without one. @param {import("./live.js").Model} model @param {string} key */
const setting = (model, key) => tasksOf(model).flatMap((task) => task.settings ?? []).find((one) => one.key === key)?.value ?? "";

/** @param {import("./live.js").Model} model */
export const hasHeatmap = (model) => setting(model, "predict.heatmap_output").startsWith('"');

/** Only such a model takes a recipe's threshold. @param {import("./live.js").Model} model */
export const findsAnomalies = (model) => tasksOf(model).some(({ kind }) => kind === "anomaly detection");

/** The threshold in its settings. @param {import("./live.js").Model} model */
export const thresholdOf = (model) => Number(setting(model, "predict.threshold")) || undefined;

/** Whether the newest version that serves was taught without bad images. @param {string} name */
export function areMissedDefectsUnknown(name) {
  const newest = news.models.filter((model) => model.name === name && isStable(model)).sort((a, b) => Number(b.version) - Number(a.version))[0];
  return Boolean(newest) && tasksOf(newest).some((task) => task.output?.missed_defects_unknown);
}

/** Its words for pass and fail; none if it gives no verdict. @param {import("./live.js").Model} model */
export const verdictsOf = (model) => tasksOf(model).flatMap((task) => task.output?.verdicts ?? []);

/** The models of a pipeline's steps. @param {string} name @returns {string[]} */
export function stepsOf(name) {
  const settings = news.models.filter((model) => model.name === name).flatMap(tasksOf).flatMap((task) => task.settings ?? []);
  return [...new Set(settings.filter(({ key }) => key.startsWith("steps.")).map(({ value }) => /[\w.-]+/.exec(value)?.[0] ?? ""))];
}

/** Empty for a model that was not taught. @param {import("./live.js").Model} model */
export const teachingReport = (model) => tasksOf(model).map((task) => task.teaching_report ?? "").join("");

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
