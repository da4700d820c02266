/** The settings that an engineer is working on, and their fields. The browser keeps them, but no password. */

import { h } from "./dom.js";
import { call, changed, news } from "./live.js";
import { DRAFTS } from "./login.js";
import { resource } from "./resource.js";
import { setupLink } from "./stations.js";
import { t } from "./words.js";

/**
 * `name` is empty until the station is applied. `stored` is the latest response of `stations.settings`, and `revision` the
 * one that the draft started from, with its settings in `base`. `awaited` has, by recipe, the teaching that it has started.
 * `recipe` is the number of the one that is shown, and `taught` has, by recipe, the results
 * that Apply pushes. `attempt` counts the connections to the camera, and is 0 while its fields are being edited; `seen` is
 * the attempt whose latest request gave an image.
 * @typedef {Record<string, any>} Settings The keys of a `[[stations]]` table.
 * @typedef {import("./recipes.js").Recipe} Recipe
 * @typedef {{settings?: Settings, revision?: string, has_password?: boolean, has_certificate?: boolean,
 *   line?: Record<string, Recipe & {serving_version: number | null, serving_threshold: number | null}>,
 *   kept?: {ok_image_share: number, ok_images_kept: number}}} Stored
 * @typedef {{name: string, settings: Settings, secrets: {password?: string, certificate?: string}, attempt: number, seen?: number,
 *   stored: Stored, revision?: string, recipe: string, taught: Record<string, string>, base?: Settings,
 *   awaited: Record<string, {since: number, lastEnded?: number, threshold: number} | undefined>,
 *   isBusy?: boolean, error?: unknown, warnings?: string[]}} Draft
 */

/** How often the line's settings are loaded, in milliseconds. */
const EVERY = 2000;

/** @type {Draft | undefined} */
let draft;

let attempts = 0;

/** The members that can run a station. */
export const stationMembers = () => news.members?.members.filter((row) => row.state === "alive" && row.member?.http) ?? [];

/** @param {string} name @returns {{draft?: Draft, error?: unknown}} */
export function openDraft(name) {
  const own = draft?.name === name ? draft : undefined;
  // By revision, so that a response from before Apply is dropped.
  const { data, error } = name ? resource(`settings ${name} ${own?.stored.revision}`, EVERY, () => call("stations.settings", { station: name })) : { data: {}, error: undefined };
  if (name && data && !data.settings && !own?.isBusy) return { error: { message: t.notPushed } };
  if (own) {
    if (data && !own.isBusy) follow(own, data);
    return { draft };
  }
  if (!data) return { error };
  const member = stationMembers().find((row) => row.node === news.members?.answered_by)?.name;
  const saved = JSON.parse(localStorage.getItem(DRAFTS + name) ?? "null");
  const { settings, revision, base = data.settings, taught = {}, awaited = {}, recipe = "0", isConnected } = saved ?? { settings: structuredClone(data.settings) ?? { member, record: true }, revision: data.revision, isConnected: Boolean(name) };
  draft = { name, settings, secrets: {}, stored: data, revision, base, recipe, taught, awaited, attempt: 0 };
  if (isConnected && (!settings.camera_user || isStored(draft, "has_password"))) draft.attempt = ++attempts;
  return { draft };
}

/** A draft without edits follows the line. One with edits keeps its revision, and is then outdated. @param {Draft} own @param {Stored} stored */
function follow(own, stored) {
  if (own.name && stored.revision !== own.revision && own.revision === own.stored.revision && isApplied(own)) Object.assign(own, { settings: structuredClone(stored.settings), revision: stored.revision, base: stored.settings });
  own.stored = stored;
}

/** Whether the station's member and its standby have this secret, for the camera's present address. @param {Draft} own @param {"has_password" | "has_certificate"} secret */
export const isStored = ({ stored, settings }, secret) => Boolean(stored[secret]) && stored.settings?.camera === settings.camera && [settings.member, settings.standby].every((name) => !name || [stored.settings?.member, stored.settings?.standby].includes(name));

/** The recipes by number, each with the region that it uses. @param {Settings} settings @returns {Record<string, Recipe>} */
export function recipesOf({ recipes, recipe_name, model, version, region, threshold }) {
  if (!recipes) return { 0: { name: recipe_name, model, version, region, threshold } };
  return Object.fromEntries(Object.entries(recipes).map(([number, own]) => [number, { region, ...(typeof own === "string" ? { model: own } : own) }]));
}

/** The recipe that is shown. @param {Draft} own */
export const recipeOf = ({ settings, recipe }) => recipesOf(settings)[recipe];

/** The keys that hold recipes, without values. */
const NO_RECIPES = { recipes: undefined, recipe_name: undefined, model: undefined, version: undefined, region: undefined, threshold: undefined };

/** @param {Draft} own @param {Record<string, Recipe>} recipes */
export function setRecipes(own, recipes) {
  const { name: recipe_name, ...only } = recipes[0] ?? {};
  /** A recipe that only names its model is a string. @param {Recipe} recipe */
  const shortest = (recipe) => {
    const keys = Object.entries(recipe).filter(([, value]) => value !== undefined);
    return recipe.model && keys.length === 1 ? recipe.model : Object.fromEntries(keys);
  };
  edit(own, { ...NO_RECIPES, ...(recipes[0] && Object.keys(recipes).length === 1 ? { recipe_name: only.model && recipe_name, ...only } : { recipes: Object.fromEntries(Object.entries(recipes).map(([number, recipe]) => [number, shortest(recipe)])) }) });
}

/** Sets keys of a recipe. @param {Draft} own @param {Recipe} keys */
export const editRecipe = (own, keys, number = own.recipe) => setRecipes(own, { ...recipesOf(own.settings), [number]: { ...recipesOf(own.settings)[number], ...keys } });

/** A recipe no longer gets what was or is being taught for it. @param {Draft} own */
export function dropTeaching(own, number = own.recipe) {
  delete own.taught[number];
  delete own.awaited[number];
}

/** Equal for settings that mean the same. @param {Settings} [settings] */
const canonical = (settings = {}) => JSON.stringify({ ...settings, ...NO_RECIPES, recipes: recipesOf(settings) }, (_, inner) => (inner?.constructor === Object ? Object.fromEntries(Object.entries(inner).sort(([a], [b]) => a.localeCompare(b))) : inner));

/** @param {Draft} own */
export const isApplied = ({ stored, settings, secrets, taught, awaited }) => canonical(stored.settings ?? {}) === canonical(settings) && Object.keys({ ...secrets, ...taught, ...awaited }).length === 0;

/** The params of `stations.review` and `stations.apply`. @param {Draft} own */
export const changeOf = ({ settings, secrets, revision, taught }) => ({ settings, revision, taught, ...secrets });

/** Sets keys of a table, and removes those without a value. @param {Draft} own @param {Settings} keys @param {Settings} [table] */
export function edit(own, keys, table = own.settings) {
  for (const [key, value] of Object.entries(keys)) {
    if (value === undefined || value === "") delete table[key];
    else table[key] = value;
  }
  Object.assign(own, { error: undefined, warnings: undefined });
  const { settings, revision, base, taught, awaited, recipe } = own;
  // Some cameras take their login in the query.
  const camera = /[?&][^=&]*(pass|pwd|token|key|secret)/i.test(settings.camera ?? "") ? undefined : settings.camera;
  if (isApplied(own)) localStorage.removeItem(DRAFTS + own.name);
  else localStorage.setItem(DRAFTS + own.name, JSON.stringify({ settings: { ...settings, camera }, revision, base, taught, awaited, recipe, isConnected: own.attempt > 0 && Boolean(camera) }));
  changed();
}

/** @param {Draft} own @param {boolean} isWanted */
export function connectCamera(own, isWanted) {
  own.attempt = isWanted ? ++attempts : 0;
  edit(own, {});
}

/** Makes these settings the draft, against what the line runs now. @param {Draft} own @param {Settings} settings */
export function startFrom(own, settings) {
  Object.assign(own, { settings: structuredClone(settings), revision: own.stored.revision, base: own.stored.settings, secrets: {}, taught: {}, awaited: {} });
  connectCamera(own, !settings.camera_user || isStored(own, "has_password"));
}

/** Moves the draft onto what the line runs now. It keeps only the settings and the recipes that it has changed. @param {Draft} own */
export function rebase(own) {
  const { base = {}, settings, stored } = own;
  const sides = [base, settings, structuredClone(stored.settings ?? {})];
  /** @param {Settings[]} tables @param {Settings} [kept] */
  const merge = ([before, mine, theirs], kept = {}) => {
    const choose = (/** @type {string} */ key) => (key in kept || canonical({ value: before[key] }) !== canonical({ value: mine[key] }) ? mine : theirs)[key];
    return Object.fromEntries(Object.keys({ ...mine, ...theirs }).flatMap((key) => (choose(key) === undefined ? [] : [[key, choose(key)]])));
  };
  Object.assign(own, { settings: merge(sides), base: stored.settings, revision: stored.revision });
  // A password that was typed is for the draft's camera.
  if (own.settings.camera !== settings.camera) Object.assign(own, { secrets: {}, attempt: 0 });
  const recipes = merge(sides.map(recipesOf), { ...own.taught, ...own.awaited });
  setRecipes(own, Object.keys(recipes).length > 0 ? recipes : recipesOf(settings));
}

/** Forgets what was not applied. @param {Draft} own */
export function discard(own) {
  localStorage.removeItem(DRAFTS + own.name);
  if (draft === own) draft = undefined;
  changed();
}

/**
 * Pushes the draft, and goes on at the address `then` if there is no warning.
 * @param {Draft} own @param {{step: string, accept: boolean, then?: string}} options `accept` confirms what the review found.
 */
export async function apply(own, { step, accept, then }) {
  if (own.isBusy) return;
  Object.assign(own, { isBusy: true, error: undefined });
  changed();
  try {
    const { name } = own.settings;
    const { warnings } = await call("stations.apply", { ...changeOf(own), accept });
    const stored = await call("stations.settings", { station: name });
    localStorage.removeItem(DRAFTS + own.name);
    const { awaited } = own;
    startFrom(Object.assign(own, { name, stored }), stored.settings);
    // A PLC may be connected while the first model is being taught.
    edit(Object.assign(own, { awaited }), {});
    own.warnings = warnings;
    if (location.hash.startsWith("#setup")) location.hash = (warnings.length === 0 && then) || setupLink(name, step);
  } catch (error) {
    own.error = error;
  }
  own.isBusy = false;
  changed();
}

/**
 * The field of one key. `options` are values and their texts, the first being the default.
 * @typedef {{type?: "number" | "list" | "checkbox", options?: string[][], placeholder?: string, hint?: string, required?: boolean}} Look
 * @param {Settings} table @param {string} key @param {Look} look @param {(keys: Settings) => void} set
 */
export function field(table, key, { type, options, placeholder, hint, required }, set) {
  /** @param {Event} event */
  const onchange = ({ target }) => {
    const { value, checked } = /** @type {HTMLInputElement} */ (target);
    const text = value.trim();
    set({ [key]: type === "checkbox" ? checked || undefined : text && (type === "number" ? Number(text) : type === "list" ? text.split(/[\s,]+/).filter(Boolean) : text) });
  };
  const [label, value] = [t.settingNames[key], [table[key] ?? ""].flat().join(", ")];
  const note = hint && h("small", { class: "below" }, hint);
  if (type === "checkbox") return h("div", { key }, h("label", { class: "radio" }, h("input", { type, checked: Boolean(table[key]), onchange }), label), note);
  // A value from a settings file may be none of the usual ones.
  const all = options && (value === "" || options.some(([own]) => own === value) ? options : [...options, [value, value]]);
  const input = all
    ? h("select", { value: value || all[0][0], onchange }, all.map(([own, text]) => h("option", { value: own }, text)))
    : h("input", { type: type === "number" && type, min: type === "number" && 0, step: type === "number" && "any", value, placeholder, required, autocomplete: "off", spellcheck: "false", onchange });
  return h("div", { key }, h("label", null, label, input), note);
}
