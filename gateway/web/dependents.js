/** The pipelines and stations that depend on a model. */

import { call, news } from "./live.js";
import { resource } from "./resource.js";
import { stepsOf } from "./tasks.js";
import { t } from "./words.js";

/** How often the stations are loaded, in milliseconds. */
const EVERY = 3000;

/** Their names, or nothing until they are known. @param {string} model @returns {string[] | undefined} */
export function dependents(model) {
  const { data, error } = resource("dependent stations", EVERY, () => call("stations.list"));
  // A key without the right to list stations still learns of the pipelines.
  if (!data && !error) return undefined;
  const pipelines = [...new Set(news.models.map(({ name }) => name))].filter((name) => stepsOf(name).includes(model));
  /** @type {import("./stations.js").Station[]} */
  const all = data?.stations ?? [];
  const stations = all.flatMap(({ name, model: own, recipes = {} }) => {
    const uses = Object.keys(recipes).length > 0 ? Object.entries(recipes) : [["", own]];
    return uses.filter(([, used]) => used === model || pipelines.includes(used)).map(([recipe]) => t.theStation(name, recipe));
  });
  return [...pipelines.map(t.thePipeline), ...stations];
}
