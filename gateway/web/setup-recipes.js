/** The recipe that is being edited: choosing, adding, copying and removing one, and its draft beside what the line runs. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { call, changed } from "./live.js";
import { recipeTitle, regionText } from "./recipes.js";
import { expire, resource } from "./resource.js";
import { dropTeaching, editRecipe, recipeOf, recipesOf, setRecipes } from "./setup-draft.js";
import { setupLink } from "./stations.js";
import { confirmButton, confirmation, focus, formData, trouble } from "./widgets.js";
import { score, t } from "./words.js";

/** @typedef {import("./setup.js").Setup} Setup */
/** @typedef {import("./setup-draft.js").Draft} Draft */

/** A PLC's register holds no higher one. */
const NUMBER_MAX = 65_535;

const NAME_LENGTH_MAX = 64;

/** The form for a new recipe, while it is open. @type {{draft: Draft, isCopy: boolean, number: string, isBusy?: boolean, error?: unknown} | undefined} */
let adding;

/** @param {typeof adding} next */
function setAdding(next) {
  adding = next;
  changed();
}

/** What the line runs as the recipe that is shown. @param {Draft} draft */
export const lineOf = ({ stored: { line = {} }, recipe }) => line[recipe];

/** The version and the threshold that the shown recipe would judge with, as far as they are known. @param {Draft} draft */
export function inEffect(draft) {
  const [recipe, line] = [recipeOf(draft), lineOf(draft)];
  const same = line && !draft.taught[draft.recipe] && line.model === recipe.model && (line.version ?? null) === (recipe.version ?? null) ? line : undefined;
  return { version: recipe.version ?? same?.serving_version, threshold: recipe.threshold ?? (same?.threshold ? undefined : same?.serving_threshold) };
}

/** @param {Setup} setup @param {string} step */
export function recipePanel(setup, step) {
  const { draft } = setup;
  const recipes = recipesOf(draft.settings);
  const numbers = Object.keys(recipes);
  const show = (/** @type {string} */ number) => location.replace(setupLink(draft.name, step, number));
  /** @param {boolean} isCopy @param {string} text */
  const opener = (isCopy, text) => {
    const isOpen = adding?.draft === draft && adding.isCopy === isCopy;
    const number = String(Math.min(NUMBER_MAX, 1 + Math.max(1, ...takenNumbers(draft).map(Number))));
    return h("button", { class: "quiet", "aria-expanded": String(isOpen), onclick: () => setAdding(isOpen ? undefined : { draft, isCopy, number }) }, text);
  };
  const remove = async () => {
    dropTeaching(draft);
    setRecipes(draft, Object.fromEntries(Object.entries(recipes).filter(([number]) => number !== draft.recipe)));
  };
  return h(
    "section",
    { key: "recipe", class: "panel recipe", "aria-label": t.recipe },
    h(
      "div",
      { key: "choice", class: "fields" },
      h(
        "div",
        { class: "pair" },
        draft.settings.recipes && h("label", { key: "number" }, t.recipe, h("select", { value: draft.recipe, onchange: (/** @type {any} */ { target }) => show(target.value) }, numbers.map((number) => h("option", { key: number, value: number }, recipeTitle(number, recipes[number], true))))),
        // The only recipe of a station exists once it has a model.
        (draft.settings.recipes || draft.settings.model) && h("label", { key: `name ${draft.recipe}` }, t.recipeName, h("input", { value: recipeOf(draft).name ?? "", maxlength: NAME_LENGTH_MAX, autocomplete: "off", onchange: (/** @type {any} */ { target }) => editRecipe(draft, { name: target.value.trim() || undefined }) })),
      ),
      h("div", { class: "actions" }, opener(false, t.addRecipe), opener(true, t.copyRecipe), numbers.length > 1 && confirmButton("remove recipe", t.removeRecipe)),
      confirmation("remove recipe", t.removeRecipeAsk(recipeTitle(draft.recipe, recipeOf(draft))), t.removeRecipe, remove),
      adding?.draft === draft && addForm(setup, adding, show),
    ),
    draft.name && besideLine(draft),
  );
}

/** A recipe that only the draft has removed keeps its number, and so its images. @param {Draft} draft */
const takenNumbers = ({ settings, stored }) => [settings, stored.settings ?? {}].flatMap((own) => Object.keys(recipesOf(own)));

/** @param {Draft} draft */
function besideLine(draft) {
  const [recipe, line, { version, threshold }] = [recipeOf(draft), lineOf(draft), inEffect(draft)];
  /** @param {import("./recipes.js").Recipe} own @param {number | null | undefined} serving */
  const versionText = (own, serving) => (own.version ? String(own.version) : [serving, t.newestVersion].filter(Boolean).join(", "));
  const thresholdText = (/** @type {number | null | undefined} */ value) => (typeof value === "number" ? score(value) : t.modelsOwn);
  const rows = [
    [t.model, line?.model, recipe.model],
    [t.version, line && versionText(line, line.serving_version), draft.taught[draft.recipe] ? t.newlyTaught : recipe.model && versionText(recipe, version)],
    [t.region, line && regionText(line.region), regionText(recipe.region)],
    [t.threshold, line && thresholdText(line.threshold ?? line.serving_threshold), recipe.model && thresholdText(threshold)],
  ];
  return h(
    "table",
    { key: "beside", class: "beside", "aria-label": t.draftBesideLine },
    h("thead", null, h("tr", null, h("td"), [t.onLine, t.inDraft].map((head) => h("th", { scope: "col" }, head)))),
    h("tbody", null, rows.map(([name, before = "–", after = "–"]) => h("tr", null, h("th", { scope: "row" }, name), h("td", null, before), h("td", null, before === after ? after : h("mark", null, after))))),
  );
}

/** @param {Setup} setup @param {NonNullable<typeof adding>} own @param {(number: string) => void} show */
function addForm(setup, own, show) {
  const { draft } = setup;
  const isTaken = takenNumbers(draft).includes(own.number);
  const earlier = isTaken || !own.number ? undefined : resource(`earlier ${setup.set.station} ${own.number}`, Infinity, () => call("teaching.get", { ...setup.set, recipe: Number(own.number) }));
  /** @type {string[]} */
  const leftOver = earlier?.data?.images.map((/** @type {any} */ { id }) => id) ?? [];
  /** @param {SubmitEvent} event */
  const onsubmit = async (event) => {
    const { name, clear } = formData(event);
    if (own.isBusy || isTaken) return;
    setAdding(Object.assign(own, { isBusy: true, error: undefined }));
    try {
      const { number } = own;
      if (clear) await call("teaching.label", { ...setup.set, recipe: Number(number), images: leftOver, label: null });
      await addRecipe(setup, number, name || undefined, own.isCopy);
      setAdding(undefined);
      show(number);
    } catch (error) {
      setAdding(Object.assign(own, { isBusy: false, error }));
    }
  };
  const oninput = (/** @type {any} */ { target }) => setAdding(Object.assign(own, { number: target.validity.valid ? String(Number(target.value)) : "" }));
  return h(
    "form",
    { key: `add ${own.isCopy}`, class: "ask fields", "aria-label": own.isCopy ? t.copyRecipe : t.addRecipe, onsubmit },
    h(
      "div",
      { class: "pair" },
      h("label", null, t.name, h("input", { name: "name", maxlength: NAME_LENGTH_MAX, autocomplete: "off", mount: focus })),
      h("label", null, t.recipeNumber, h("input", { type: "number", min: 1, max: NUMBER_MAX, required: true, mount: (/** @type {HTMLInputElement} */ input) => (input.value = own.number), oninput })),
    ),
    h("p", { class: "small" }, own.isCopy ? t.copyRecipeWhy : t.addRecipeWhy),
    !draft.settings.recipes && h("p", { key: "first", class: "notice" }, shape("warn"), " ", t.firstRecipeWhy),
    leftOver.length > 0 && h("label", { key: "clear", class: "radio" }, h("input", { type: "checkbox", name: "clear" }), t.clearLeftOver(leftOver.length)),
    trouble(isTaken ? { message: t.numberTaken } : own.error),
    h("div", { key: "actions", class: "actions" }, h("button", { class: "main", "aria-disabled": String(isTaken || Boolean(own.isBusy)) }, t.addToDraft), h("button", { type: "button", class: "quiet", onclick: () => setAdding(undefined) }, t.cancel)),
  );
}

/** @param {Setup} setup @param {string} number @param {string | undefined} name @param {boolean} isCopy */
async function addRecipe({ draft, set, teaching }, number, name, isCopy) {
  const source = recipeOf(draft);
  // A result that waits for Apply is no version yet, which a copy could name.
  const copied = draft.taught[draft.recipe] ? { region: source.region } : source;
  if (isCopy) await call("teaching.copy", { station: set.station, from: set.recipe, recipe: Number(number) });
  setRecipes(draft, { ...recipesOf(draft.settings), [number]: { ...(isCopy && copied), name } });
  expire(teaching);
}
