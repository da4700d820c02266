/** Stations: the list, and each one's page with its run screen and its details. */

import { alarmOf, kindOf } from "./alarms.js";
import { h } from "./dom.js";
import { call, changed, isLoggedIn, isViewer, link, may, mayInfer, news } from "./live.js";
import { recipeSummary, recipeTitle } from "./recipes.js";
import { getRecords, marked, partsLink, queryOf, tile, uncountedLegend, unreachable, verdictTag } from "./records.js";
import { expire, resource } from "./resource.js";
import { isCounted, runScreen } from "./run-screen.js";
import { pairLine, standbyPanel } from "./standby.js";
import { imageCheck, plcState, signals, timing } from "./station-panels.js";
import { choice, facts, formData, state, table, trouble } from "./widgets.js";
import { exact, t } from "./words.js";

/** How often the stations and a station's parts are loaded, in milliseconds. */
const EVERY = 1000;

const PARTS = 6;

/**
 * As `stations.list` has it. One that does not run has only the fields up to `problems`.
 * @typedef {{name: string, member: string, model: string, recipes?: Record<string, string>, running: boolean, trigger: string,
 *   problems: string[], warnings?: string[], takes_calls?: boolean, camera_triggers?: boolean, deadline_ms?: number,
 *   p99_ms?: number | null, p99_parts?: number,
 *   counts?: Record<string, number>, counts_since_ms?: number, last?: any, camera?: any, plc?: any, signals?: any, image_limits?: any,
 *   image_report?: any, region?: number[] | null, missed_defects_unknown?: boolean,
 *   recipe_details?: Record<string, import("./recipes.js").Recipe>, active?: boolean, outdated?: boolean, standby?: import("./standby.js").Standby, switches?: import("./standby.js").Switch[]}} Station
 */

/** @type {{station?: string, isBusy?: boolean, error?: unknown}} */
let trigger = {};

export const hasStations = () => news.parts.some((row) => row.station) || news.diagnostics.some((one) => one.about === "stations");

export const exist = () => may("stations.manage") || hasStations();

/** @param {string} name */
export const stationLink = (name) => `#stations/${encodeURIComponent(name)}`;

/** @param {string} name Empty for a new station. @param {string} [step] @param {string | number} [recipe] */
export const setupLink = (name, step, recipe) => `#setup${name && `/${encodeURIComponent(name)}`}${queryOf({ step, recipe })}`;

/** @param {string} model */
const modelLink = (model) => (model ? h("a", { href: `#models/${encodeURIComponent(model)}` }, model) : t.noModelRecords);

/** @param {string} name @param {Record<string, string>} query */
export function view(name, query) {
  const list = resource("stations", EVERY, () => call("stations.list"));
  /** @type {Station[]} */
  const all = list.data?.stations ?? [];
  const station = all.find((one) => one.name === name);
  if (station) return page(station, list, ["nok", "live", "details"].includes(query.show) ? query.show : "");
  return [
    h("div", { class: "title" }, h("h1", null, t.stations), h("div", { class: "actions" }, !isViewer() && h("a", { class: `button${may("stations.manage") ? " main" : ""}`, href: setupLink("") }, t.addStation))),
    trouble(list.error),
    list.data && (name || all.length === 0) && h("div", { class: "empty" }, h("p", null, name ? t.noSuchStation : t.noStations)),
    all.length > 0 && !list.error && table(t.stations, [t.station, t.state, t.model, t.machine, t.lastPart], all.map(row)),
  ];
}

/** @param {Station} station */
const health = ({ problems, warnings = [] }) => (problems.length > 0 ? state(kindOf(problems) === "pending" ? "warn" : "bad", t.causes[kindOf(problems)]) : warnings.length > 0 ? state("warn", t.attention) : state("good", t.works));

/** @param {Station} station */
const modelsOf = ({ model, recipes = {} }) => [...new Set([model, ...Object.values(recipes)])];

/** @param {Station} station @returns {import("./widgets.js").TableRow} */
function row(station) {
  const { name, member, last } = station;
  const cells = [h("a", { href: stationLink(name) }, h("b", null, name)), health(station), modelsOf(station).join(", ") || "–", pairLine(station) ?? member, last ? [verdictTag(last.result.toLowerCase()), " ", h("time", { class: "small" }, exact(last.time_ms))] : "–"];
  return { key: name, cells };
}

/** @param {Station} station @param {import("./resource.js").Resource} list @param {string} shown Empty for the last part. */
function page(station, list, shown) {
  const { name, problems } = station;
  if (trigger.station !== name) trigger = { station: name };
  /** @param {string} key @param {import("./records.js").Query} query */
  const records = (key, query) => (may("records") ? resource(`${key} ${name}`, EVERY, (signal) => getRecords("", { station: name, ...query }, signal)) : undefined);
  const parts = records("last", { limit: PARTS });
  const isHeld = shown === "nok";
  const source = isHeld ? records("held", { verdict: "nok", limit: 1 }) : parts;
  // Only the records have every NOK: the status has one part a second.
  const views = /** @type {[string, string][]} */ ([["", t.lastPart], (isHeld || parts?.data?.recording) && ["nok", t.holdNok], ["live", t.liveImage], ["details", t.details]].filter(Boolean));
  const isKnown = !link.lost && !list.error;
  const fault = problems.length > 0 && kindOf(problems) !== "pending" && alarmOf(name, problems, t);
  return [
    h(
      "div",
      { key: "title", class: "title" },
      h("h1", null, name),
      isKnown && health(station),
      choice(t.station, views, shown, (show) => location.replace(stationLink(name) + queryOf({ show }))),
      h("div", { class: "actions" }, may("stations.manage") && [h("a", { class: "button", href: setupLink(name) }, t.change), h("a", { class: "button", href: setupLink(name, "history") }, t.history)], station.takes_calls && triggerForm(station, [list, parts])),
    ),
    !link.lost && trouble(trigger.error ?? list.error ?? (isHeld && source?.error)),
    shown === "details" ? panels(station, list) : [isKnown && fault && h("p", { key: "fault", class: "alarm" }, fault), runScreen(station, { records: source?.data?.records, isLive: shown === "live", isHeld, isKnown, isWell: !fault })],
    // Their verdicts would stand beside the live image.
    parts && shown !== "live" && lastParts(station, parts),
  ];
}

/** @param {Station} station @param {import("./resource.js").Resource} list */
function panels(station, list) {
  const lines = [...station.problems.map((text) => state("bad", text)), ...(station.warnings ?? []).map((text) => state("warn", text))];
  return [
    lines.length > 0 && h("ul", { key: "problems", class: "panel problems", lang: "en" }, lines.map((line) => h("li", null, line))),
    h("section", { key: "state", class: "panel devices", "aria-label": t.state }, about(station)),
    standbyPanel(station, list),
    station.running && h("div", { key: "panels", class: "station-panels" }, signals(station), imageCheck(station), timing(station)),
  ];
}

/** @param {Station} station */
function about(station) {
  const { member, model, recipes = {}, recipe_details: details = {}, trigger: kind, camera_triggers, last, camera, plc, missed_defects_unknown } = station;
  /** @param {string} key @param {string} name */
  const recipe = (key, name) => [details[key]?.name && `${details[key].name}, `, modelLink(name), details[key] && h("small", { class: "below" }, recipeSummary(details[key]))];
  const recipeList = Object.entries(recipes).map(([key, name]) => h("li", { "aria-current": last && (last.recipe ?? 0) === Number(key) && "true" }, `${key}: `, recipe(key, name)));
  return [
    missed_defects_unknown && h("p", { class: "small" }, t.missedDefectsUnknown),
    facts(
      camera && [t.camera, [state(camera.up ? "good" : "bad", t.cameraStates[camera.state] ?? camera.state), h("small", { class: "below" }, camera.source)]],
      plc && [t.plc, [plcState(station), h("small", { class: "below" }, plc.address)]],
      recipeList.length > 0 ? [t.recipe, h("ul", { class: "recipes" }, recipeList)] : [t.model, recipe("0", model)],
      [t.triggeredBy, camera_triggers ? t.camera : (t.triggerKinds[kind] ?? kind)],
      [t.machine, member],
    ),
  ];
}

/** @param {Station} status @param {import("./resource.js").Resource} parts */
function lastParts(status, { data, error }) {
  const { name: station, standby, last, counts } = status;
  /** @type {import("./records.js").PartRecord[]} */
  const records = data?.records ?? [];
  const uncounted = records.filter((record, later) => counts && !isCounted(status, record, later));
  return h(
    "section",
    { key: "parts", class: "last-parts" },
    h("div", { class: "toolbar" }, h("h2", null, t.lastParts), uncounted.length > 0 && uncountedLegend(), h("a", { href: partsLink({ station }) }, t.showParts)),
    !link.lost && trouble(error),
    unreachable(data?.unreachable),
    h("div", { class: "gallery" }, records.map((record) => marked(tile(record, { station }, true, undefined, Boolean(standby)), !uncounted.includes(record)))),
    data && records.length === 0 && h("p", { class: "small" }, data.recording ? (last ? t.noParts : t.noPartYet) : t.stationNotRecorded),
  );
}

/** @param {Station} station @param {(import("./resource.js").Resource | undefined)[]} shown What a part changes. */
function triggerForm({ name, recipes = {}, recipe_details }, shown) {
  /** @param {SubmitEvent} event */
  const onsubmit = async (event) => {
    const [own, { recipe }] = [trigger, formData(event)];
    if (own.isBusy) return;
    Object.assign(own, { isBusy: true, error: undefined });
    changed();
    await call("stations.trigger", { station: name, ...(recipe && { recipe: Number(recipe) }) }).catch((error) => (own.error = error));
    own.isBusy = false;
    shown.forEach((one) => one && expire(one));
  };
  const options = Object.entries(recipes).map(([value, model]) => h("option", { value }, recipeTitle(value, recipe_details?.[value] ?? { model }, true)));
  // As everywhere in the web UI, nothing changes without a login.
  return isLoggedIn() && mayInfer() && h("form", { class: "actions", onsubmit }, options.length > 0 && h("select", { name: "recipe", "aria-label": t.recipe }, options), h("button", { class: "main", "aria-disabled": String(Boolean(trigger.isBusy)) }, t.trigger));
}
