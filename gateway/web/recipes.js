/** A recipe in words, and the recipes that use a model. */

import { call } from "./live.js";
import { resource } from "./resource.js";
import { score, t } from "./words.js";

/**
 * Without a `version` it follows the model's newest, and without a `threshold` it has the model's own.
 * The one recipe of a station without `recipes` has the number 0, and keeps it beside a second.
 * @typedef {{name?: string, model?: string, version?: number | null, region?: number[] | null, threshold?: number | null, revision?: string}} Recipe
 * @typedef {Recipe & {title: string}} Use
 */

/** How often the stations are loaded, in milliseconds. */
const EVERY = 3000;

/** @param {string | number} number @param {Recipe} recipe @param {boolean} [isNumbered] */
export const recipeTitle = (number, { name, model }, isNumbered = Number(number) > 0) => (isNumbered ? `${number}: ${name || model || t.newRecipe}` : name || model || t.recipe);

/** @param {Recipe["region"]} region */
export const regionText = (region) => region?.join(", ") ?? t.wholeImage;

/** What a recipe fixes beside its model. @param {Recipe} recipe */
export const recipeSummary = ({ version, threshold }) => [version ? `${t.version} ${version}` : `${t.version}: ${t.newestVersion}`, threshold && `${t.threshold} ${score(threshold)}`].filter(Boolean).join(" · ");

/** @param {string} model @returns {Use[]} */
export function recipesUsing(model) {
  /** @type {import("./stations.js").Station[]} */
  const stations = resource("dependent stations", EVERY, () => call("stations.list")).data?.stations ?? [];
  const all = stations.flatMap(({ name, recipe_details = {} }) => Object.entries(recipe_details).map(([number, recipe]) => ({ ...recipe, title: number === "0" ? name : `${name}, ${t.recipe} ${number}` })));
  return all.filter((recipe) => recipe.model === model);
}
