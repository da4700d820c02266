/** A station's revisions: who changed what and when. Restoring puts one recipe, or all of a revision, into the draft. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { call } from "./live.js";
import { recipeSummary, recipeTitle, regionText } from "./recipes.js";
import { resource } from "./resource.js";
import { changeList } from "./setup-compare.js";
import { dropTeaching, edit, isApplied, recipesOf, setRecipes, startFrom } from "./setup-draft.js";
import { setupLink } from "./stations.js";
import { confirmButton, confirmation, state, trouble } from "./widgets.js";
import { dateTime, t } from "./words.js";

/**
 * @typedef {{revision: string, time: string | null, author: string | null, changes: import("./setup-compare.js").Change[],
 *   settings: import("./setup-draft.js").Settings | null, recipes: Record<string, import("./recipes.js").Recipe>,
 *   lacks: {code: string, recipe: number | null, message: string}[]}} Revision
 */

/** How often it is loaded, in milliseconds. */
const EVERY = 3000;

/** @param {import("./setup-draft.js").Draft} draft */
export function historyOf(draft) {
  const { data, error } = resource(`revisions ${draft.name} ${draft.stored.revision}`, EVERY, () => call("stations.history", { station: draft.name }));
  /** @type {Revision[]} */
  const revisions = data?.revisions ?? [];
  return [h("p", { key: "why", class: "small" }, t.historyWhy), trouble(error), h("ol", { key: "revisions", class: "revisions", "aria-label": t.history }, revisions.map((one, at) => entry(draft, one, at === 0, !revisions[at + 1]?.settings)))];
}

/** @param {import("./setup-draft.js").Draft} draft @param {Revision} revision @param {boolean} isCurrent @param {boolean} isFirst */
function entry(draft, { revision, time, author, changes, settings, recipes, lacks }, isCurrent, isFirst) {
  const restore = async () => {
    if (!settings) return;
    startFrom(draft, settings);
    // What it still lacks is a secret of the camera.
    location.hash = setupLink(draft.name, lacks.length > 0 ? "camera" : "review");
  };
  const canRestore = settings && !isCurrent && lacks.every(({ code }) => code !== "version_missing");
  const id = `restore ${revision}`;
  const contents = Object.entries(recipes).map(([number, recipe]) => {
    // Without a name, the title is the model already.
    const facts = [recipe.name && recipe.model, recipeSummary(recipe), `${t.region}: ${regionText(recipe.region)}`].filter(Boolean);
    const isRestorable = settings && !isCurrent && recipe.revision !== draft.stored.line?.[number]?.revision && lacks.every((one) => one.recipe !== Number(number));
    return h("li", null, h("b", null, recipeTitle(number, recipe, Boolean(settings?.recipes))), ` · ${facts.join(" · ")} · `, h("code", null, recipe.revision), " ", isRestorable && h("button", { onclick: () => restoreRecipe(draft, settings, number) }, t.restore));
  });
  return h(
    "li",
    { key: revision, class: "panel fields" },
    h(
      "div",
      { class: "toolbar" },
      h("h2", null, time ? dateTime(Date.parse(time)) : revision, author && h("small", { class: "below" }, author)),
      isCurrent && state("idle", t.currentRevision),
      canRestore && (isApplied(draft) ? h("button", { class: "quiet", onclick: restore }, t.restoreAll) : confirmButton(id, t.restoreAll)),
    ),
    confirmation(id, t.restoreAsk, t.restoreAll, restore),
    settings ? !isFirst && changeList(changes, Boolean(settings.recipes)) : h("p", null, t.stationRemoved),
    h("ul", { key: "recipes", class: "small differences" }, contents),
    !isCurrent && Object.values(recipes).some(({ version }) => !version) && h("p", { class: "small" }, t.followsNewest),
    lacks.map(({ code, message }) => h("p", { class: "notice" }, shape("warn"), " ", t.lacks[code], h("small", { class: "below", lang: "en" }, message))),
  );
}

/** @param {import("./setup-draft.js").Draft} draft @param {import("./setup-draft.js").Settings} earlier @param {string} number */
function restoreRecipe(draft, earlier, number) {
  dropTeaching(draft, number);
  setRecipes(draft, { ...recipesOf(draft.settings), [number]: structuredClone(recipesOf(earlier)[number]) });
  // The two words belong to the model, unless other recipes share them.
  if (!draft.settings.recipes) edit(draft, { pass: earlier.pass, fail: earlier.fail });
  location.hash = setupLink(draft.name, "review", number);
}
