/** Parts: the gallery of inspection records. Its filters are in the address, so that a link shares them. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { ask, changed, may, news, now } from "./live.js";
import { loginHint } from "./login.js";
import { detail } from "./part.js";
import { VERDICTS, gallery, getRecords, partsLink, queryOf, recordingHint, unreachable } from "./records.js";
import { expire, resource } from "./resource.js";
import { selectButton, selection, selectionForm } from "./selection.js";
import { choice, save, trouble } from "./widgets.js";
import { HOUR, digits, localTime, t } from "./words.js";

/** Parts on a page: each may be an original image. */
const PAGE = 48;

/** How often the gallery looks for newer parts, in milliseconds. */
const EVERY = 3000;

/** The length of each time range, in hours. @type {Map<string, number>} */
const RANGES = new Map([["hour", 1], ["shift", 8], ["day", 24], ["week", 168]]);

/** @typedef {Record<string, string>} Filters */

/** @type {{isBusy?: boolean, error?: unknown}} */
let download = {};

/** The cursor of the page before each one that was turned to: a search only goes towards older parts. @type {Map<string, string>} */
const newerCursors = new Map();

/** Whether a download has semicolons, as Excel expects them where numbers have a decimal comma. */
let hasSemicolons = digits(0.5).includes(",");

/** The feed knows only of the last hour's parts. */
export function exist() {
  if (news.parts.length > 0 || !may("records")) return news.parts.length > 0;
  const { data } = resource("any part", Infinity, (signal) => getRecords("", { limit: 1 }, signal));
  return Boolean(data?.recording || data?.records.length);
}

/** @param {string} id @param {Filters} filters */
export function view(id, filters) {
  if (!may("records")) return [h("div", { class: "title" }, h("h1", null, t.parts)), loginHint(t.partsNeedLogin)];
  const key = queryOf(filters);
  const chosen = selection(key);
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
  if (page.data?.next) newerCursors.set(page.data.next, filters.cursor ?? cursorBefore(records[0]));
  const newer = filters.cursor ? newerCursors.get(filters.cursor) : undefined;
  const isRecording = latest.data?.recording ?? page.data?.recording;
  return [
    h(
      "div",
      { key: "title", class: "title" },
      h("h1", null, t.parts),
      h(
        "span",
        { class: "actions" },
        checkbox(t.semicolons, hasSemicolons, (isOn) => (hasSemicolons = isOn)),
        h("button", { class: "quiet", disabled: download.isBusy, onclick: () => downloadCsv(filters, isPartial) }, t.downloadCsv),
      ),
    ),
    h("details", { key: "filters", class: "on-phone", open: !window.matchMedia("(max-width: 45rem)").matches }, h("summary", null, t.filters), form(filters)),
    h(
      "div",
      { key: "verdicts", class: "toolbar" },
      choice(t.verdict, [["", t.all], ...Object.entries(VERDICTS).slice(0, -1).map(([name, [level, word]]) => /** @type {const} */ ([name, [shape(level), " ", word]]))], filters.verdict ?? "", (verdict) => filter(filters, { verdict })),
      h(
        "span",
        { class: "actions" },
        hasNew && h("button", { key: "new", class: "main", onclick: () => expire(page) }, t.newParts),
        checkbox(t.onlyCorrected, Boolean(filters.corrected), (isOn) => filter(filters, { corrected: isOn ? "true" : "" })),
        may("records.correct") && records.length > 0 && selectButton(),
      ),
    ),
    selectionForm(records),
    trouble(download.error),
    trouble(page.error),
    unreachable(page.data?.unreachable),
    gallery(records, filters, chosen),
    page.data && records.length === 0 && h("div", { class: "empty" }, h("h2", null, isRecording ? t.noParts : t.recordingOff), !isRecording && recordingHint(filters.model)),
    h(
      "div",
      { key: "pages", class: "actions pages" },
      filters.cursor && h("a", { class: "button", href: partsLink({ ...filters, cursor: "" }) }, t.newest),
      newer && h("a", { class: "button", href: partsLink({ ...filters, cursor: newer }), onclick: () => scrollTo(0, 0) }, t.newer),
      page.data?.next && h("a", { class: "button", href: partsLink({ ...filters, cursor: page.data.next }), onclick: () => scrollTo(0, 0) }, t.older),
    ),
    id && detail(id, records, filters, (step) => turner(filters, step < 0 ? newer : (page.data?.next ?? undefined), step)),
  ];
}

/** A cursor from which this part is the first: the newest page has none, and new parts move it. @param {import("./records.js").PartRecord} record */
const cursorBefore = ({ id }) => id.replace(/^[\da-f]+/, (position) => (BigInt(`0x${position}`) + 1n).toString(16).padStart(position.length, "0"));

/** Opens the part at the near end of the page at `cursor`. @param {Filters} filters @param {string | undefined} cursor @param {number} step */
function turner(filters, cursor, step) {
  if (cursor === undefined) return undefined;
  return async () => {
    const address = location.hash;
    const first = () => getRecords("", { ...searchOf(filters), cursor, limit: 1 }, AbortSignal.timeout(10_000)).catch(() => null);
    // A page's cursor is the id of the last part before it.
    const id = step < 0 ? filters.cursor : (await first())?.records[0]?.id;
    if (id && location.hash === address) location.replace(partsLink({ ...filters, cursor }, id));
  };
}

/** @param {string} label @param {boolean} checked @param {(isOn: boolean) => unknown} change */
function checkbox(label, checked, change) {
  return h("label", { key: label, class: "radio" }, h("input", { type: "checkbox", checked, onchange: (/** @type {Event} */ { target }) => change(/** @type {HTMLInputElement} */ (target).checked) }), label);
}

/** The filters as the gateway takes them. @param {Filters} filters */
function searchOf({ range = "shift", from, to, model, station, verdict, label, part, corrected }) {
  const hours = RANGES.get(range);
  const times = range === "custom" ? { from: Date.parse(from), to: Date.parse(to) } : { from: hours && Math.round(now() - hours * HOUR) };
  // The gallery writes a # before each part number.
  return { ...times, model, station, verdict, label, part: part?.replace(/^#\s*/, ""), corrected };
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
    const response = await ask(`/v1/records/csv${queryOf({ ...searchOf(filters), partial: isPartial && "true", separator: hasSemicolons && "semicolon" })}`);
    save(await response.blob(), `parts-${localTime(now()).replace(":", "")}${isPartial ? "-partial" : ""}.csv`);
  } catch (error) {
    own.error = error;
  }
  own.isBusy = false;
  changed();
}
