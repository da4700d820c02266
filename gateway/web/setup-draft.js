/** The settings that an engineer is working on, and their fields. The browser keeps them, but no password. */

import { h } from "./dom.js";
import { PREFIX, call, changed, news } from "./live.js";
import { resource } from "./resource.js";
import { t } from "./words.js";

/**
 * `name` is empty until the station is applied. `stored` is the response of `stations.settings`. `attempt` counts the
 * connections to the camera, and is 0 while its fields are being edited.
 * @typedef {Record<string, any>} Settings The keys of a `[[stations]]` table.
 * @typedef {{name: string, settings: Settings, secrets: {password?: string, certificate?: string}, attempt: number,
 *   stored: {settings?: Settings, revision?: string, has_password?: boolean, has_certificate?: boolean},
 *   isBusy?: boolean, error?: unknown, warnings?: string[]}} Draft
 */

const STORAGE = `lineside${PREFIX}.station.`;

/** Removes all drafts, and nothing that another application on this host has stored. */
export function forgetDrafts() {
  for (const name of Object.keys(localStorage)) if (name.startsWith(STORAGE)) localStorage.removeItem(name);
}

/** @type {Draft | undefined} */
let draft;

let attempts = 0;

/** @param {string} name @param {string} [step] */
export const setupLink = (name, step) => `#setup${name && `/${encodeURIComponent(name)}`}${step ? `?step=${step}` : ""}`;

/** The members that can run a station. */
export const stationMembers = () => news.members?.members.filter((row) => row.state === "alive" && row.member?.http) ?? [];

/** @param {string} name @returns {{draft?: Draft, error?: unknown}} */
export function openDraft(name) {
  if (draft?.name === name) return { draft };
  const { data, error } = name ? resource(`settings ${name}`, Infinity, () => call("stations.settings", { station: name })) : { data: {}, error: undefined };
  if (!data) return { error };
  if (name && !data.settings) return { error: { message: t.notPushed } };
  const member = stationMembers().find((row) => row.node === news.members?.answered_by)?.name;
  const saved = JSON.parse(localStorage.getItem(STORAGE + name) ?? "null");
  // A draft of an earlier revision would undo somebody else's change.
  const { settings, isConnected } = saved && saved.revision === data.revision ? saved : { settings: structuredClone(data.settings) ?? { member, record: true }, isConnected: Boolean(name) };
  draft = { name, settings, secrets: {}, stored: data, attempt: 0 };
  if (isConnected && (!settings.camera_user || isStored(draft, "has_password"))) draft.attempt = ++attempts;
  return { draft };
}

/** Whether the station's member and its standby have this secret, for the camera's present address. @param {Draft} own @param {"has_password" | "has_certificate"} secret */
export const isStored = ({ stored, settings }, secret) => Boolean(stored[secret]) && stored.settings?.camera === settings.camera && [settings.member, settings.standby].every((name) => !name || [stored.settings?.member, stored.settings?.standby].includes(name));

/** @param {any} value @returns {string} */
const canonical = (value) => JSON.stringify(value, (_, inner) => (inner?.constructor === Object ? Object.fromEntries(Object.entries(inner).sort()) : inner));

/** @param {Draft} own */
export const isApplied = ({ stored, settings, secrets }) => canonical(stored.settings) === canonical(settings) && Object.keys(secrets).length === 0;

/** The params of `stations.check`, `stations.apply` and the camera's test. @param {Draft} own */
export const changeOf = ({ settings, secrets, stored }) => ({ settings, revision: stored.revision, ...secrets });

/** Sets keys of a table, and removes those without a value. @param {Draft} own @param {Settings} keys @param {Settings} [table] */
export function edit(own, keys, table = own.settings) {
  for (const [key, value] of Object.entries(keys)) {
    if (value === undefined || value === "") delete table[key];
    else table[key] = value;
  }
  Object.assign(own, { error: undefined, warnings: undefined });
  // Some cameras take their login in the query.
  const camera = /[?&][^=&]*(pass|pwd|token|key|secret)/i.test(own.settings.camera ?? "") ? undefined : own.settings.camera;
  localStorage.setItem(STORAGE + own.name, JSON.stringify({ settings: { ...own.settings, camera }, revision: own.stored.revision, isConnected: own.attempt > 0 && Boolean(camera) }));
  changed();
}

/** @param {Draft} own @param {boolean} isWanted */
export function connectCamera(own, isWanted) {
  own.attempt = isWanted ? ++attempts : 0;
  edit(own, {});
}

/** Forgets what was not applied. @param {Draft} own */
export function discard(own) {
  localStorage.removeItem(STORAGE + own.name);
  if (draft === own) draft = undefined;
  changed();
}

/** Pushes the settings, and goes on at this address if there is no warning. @param {Draft} own @param {string} step @param {string} [then] */
export async function apply(own, step, then) {
  if (own.isBusy) return;
  Object.assign(own, { isBusy: true, error: undefined });
  changed();
  try {
    const { name } = own.settings;
    const { warnings } = await call("stations.apply", changeOf(own));
    const stored = await call("stations.settings", { station: name });
    localStorage.removeItem(STORAGE + own.name);
    Object.assign(own, { name, stored, warnings, settings: structuredClone(stored.settings), secrets: {}, attempt: ++attempts });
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
