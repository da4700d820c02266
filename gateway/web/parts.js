/** Parts: the gallery of inspection records. Its filters are in the address, so that a link shares them. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { ask, changed, may, news, now } from "./live.js";
import { loginHint } from "./login.js";
import { detail } from "./part.js";
import { VERDICTS, gallery, getRecords, partsLink, queryOf, recordingHint, unreachable } from "./records.js";
import { expire, resource } from "./resource.js";
import { choice, save, trouble } from "./widgets.js";
import { HOUR, localTime, t } from "./words.js";

/** Parts on a page: each may be an original image. */
const PAGE = 48;

/** How often the gallery looks for newer parts, in milliseconds. */
const EVERY = 3000;

/** The length of each time range, in hours. @type {Map<string, number>} */
const RANGES = new Map([["hour", 1], ["shift", 8], ["day", 24], ["week", 168]]);

/** @typedef {Record<string, string>} Filters */

/** @type {{isBusy?: boolean, error?: unknown}} */
let download = {};

/** @param {string} id @param {Filters} filters */
export function view(id, filters) {
  if (!may("records")) return [h("div", { class: "title" }, h("h1", null, t.parts)), loginHint(t.partsNeedLogin)];
  const key = queryOf(filters);
  // The gallery holds still: a tile that moves cannot be hit.
  const page = resource(`parts ${key}`, Infinity, (signal) => getRecords("", { ...searchOf(filters), cursor: filters.cursor, limit: PAGE }, signal));
  const latest = resource(`latest ${key}`, EVERY, (signal) => getRecords("", { ...searchOf(filters), limit: 1 }, signal));
  /** @type {import("./records.js").PartRecord[]} */
  const records = page.data?.records ?? [];
  const isLater = latest.loadedAt > page.loadedAt && !latest.error && !page.loading;
  const hasNew = isLater && !filters.cursor && latest.data.records.some((/** @type {any} */ one) => one.id !== records[0]?.id);
  const hasOthers = isLater && String(latest.data.unreachable) !== String(page.data?.unreachable);
  if ((hasNew && records.length === 0) || hasOthers || (isLater && page.error)) expire(page);
  const isPartial = page.data?.unreachable.length > 0;
  const isRecording = latest.data?.recording ?? page.data?.recording;
  return [
    h(
      "div",
      { key: "title", class: "title" },
      h("h1", null, t.parts),
      h("span", { class: "actions" }, h("button", { class: "quiet", disabled: download.isBusy, onclick: () => downloadCsv(filters, isPartial) }, t.downloadCsv)),
    ),
    form(filters),
    h(
      "div",
      { key: "verdicts", class: "toolbar" },
      choice(t.verdict, [["", t.all], ...Object.entries(VERDICTS).slice(0, -1).map(([name, [level, word]]) => /** @type {const} */ ([name, [shape(level), " ", word]]))], filters.verdict ?? "", (verdict) => filter(filters, { verdict })),
      hasNew && h("button", { class: "main", onclick: () => expire(page) }, t.newParts),
    ),
    trouble(download.error),
    trouble(page.error),
    unreachable(page.data?.unreachable),
    gallery(records, filters),
    page.data && records.length === 0 && h("div", { class: "empty" }, h("h2", null, isRecording ? t.noParts : t.recordingOff), isRecording ? h("details", null, h("summary", null, t.switchRecordingOn), recordingHint(filters.model)) : recordingHint(filters.model)),
    h(
      "div",
      { key: "pages", class: "actions pages" },
      filters.cursor && h("a", { class: "button", href: partsLink({ ...filters, cursor: "" }) }, t.newest),
      page.data?.next && h("a", { class: "button", href: partsLink({ ...filters, cursor: page.data.next }), onclick: () => scrollTo(0, 0) }, t.older),
    ),
    id && detail(id, records, filters),
  ];
}

/** The filters as the gateway takes them. @param {Filters} filters */
function searchOf({ range = "shift", from, to, model, station, verdict, label, part }) {
  const hours = RANGES.get(range);
  const times = range === "custom" ? { from: Date.parse(from), to: Date.parse(to) } : { from: hours && Math.round(now() - hours * HOUR) };
  return { ...times, model, station, verdict, label, part };
}

/** @param {Filters} filters @param {Filters} change */
function filter(filters, change) {
  download = {};
  location.hash = partsLink({ ...filters, cursor: "", ...change });
}

/** @param {Filters} filters */
function form(filters) {
  const { range = "shift", station, model } = filters;
  const source = station ? `station ${station}` : model ? `model ${model}` : "";
  const stations = news.parts.flatMap((row) => row.station ?? []);
  const models = news.models.filter((one) => one.tasks?.includes("predict")).map((one) => one.name);
  /** @param {string} label @param {string} kind @param {string[]} names */
  const group = (label, kind, names) => names.some(Boolean) && h("optgroup", { label }, [...new Set(names)].filter(Boolean).map((name) => h("option", { key: name, value: `${kind} ${name}` }, name)));
  /** @param {(value: string) => Filters} change */
  const sets = (change) => (/** @type {Event} */ event) => filter(filters, change(/** @type {HTMLInputElement} */ (event.target).value.trim()));
  /** @param {string} label @param {string} name @param {string} type */
  const field = (label, name, type) => h("label", { key: name }, label, h("input", { type, value: filters[name] ?? "", spellcheck: "false", onchange: sets((value) => ({ [name]: value })) }));
  /** @param {string} value */
  const ofRange = (value) => ({ range: value, from: value === "custom" ? localTime(now() - 8 * HOUR) : "", to: "" });
  /** @param {string} value */
  const ofSource = (value) => ({ station: /^station (.*)/.exec(value)?.[1] ?? "", model: /^model (.*)/.exec(value)?.[1] ?? "" });
  return h(
    "form",
    { key: "filters", class: "row filters", "aria-label": t.filters, onsubmit: (/** @type {Event} */ event) => event.preventDefault() },
    h("label", null, t.time, h("select", { value: range, onchange: sets(ofRange) }, Object.entries(t.ranges).map(([value, text]) => h("option", { value }, text)))),
    range === "custom" && [field(t.from, "from", "datetime-local"), field(t.to, "to", "datetime-local")],
    h("label", { key: "source" }, t.source, h("select", { value: source, onchange: sets(ofSource) }, h("option", { value: "" }, t.all), group(t.stations, "station", [...stations, station]), group(t.models, "model", [...models, model]))),
    field(t.label, "label", "search"),
    field(t.partNumber, "part", "search"),
  );
}

/** All parts that match, not only this page. The name of a file that lacks a member says so. @param {Filters} filters @param {boolean} isPartial */
async function downloadCsv(filters, isPartial) {
  const own = (download = /** @type {typeof download} */ ({ isBusy: true }));
  changed();
  try {
    const response = await ask(`/v1/records/csv${queryOf({ ...searchOf(filters), partial: isPartial && "true" })}`);
    save(await response.blob(), `parts-${localTime(now()).replace(":", "")}${isPartial ? "-partial" : ""}.csv`);
  } catch (error) {
    own.error = error;
  }
  own.isBusy = false;
  changed();
}
