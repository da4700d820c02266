/** Inspection records: their routes, and the pieces that show one. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { annotated, blobOf, pictureOf } from "./figure.js";
import { ask } from "./live.js";
import { allBoxes, boxTone, summary } from "./prediction.js";
import { resource } from "./resource.js";
import { command } from "./widgets.js";
import { exact, score, t } from "./words.js";

/**
 * @typedef {{id: string, member: string, time_ms: number, station: string | null, part: string | null, model: string,
 *   provider?: string | null, precision?: string | null, client?: import("./live.js").Request["client"] | null,
 *   recipe?: number | null, recipe_revision?: string | null, image_buffered?: boolean, version: string | null, verdict: string, labels: {label: string, score: number | null}[], prediction: any,
 *   error: {code: string, message: string} | null, durations: {total_ms: number}, image: {media_type: string, bytes: number} | null,
 *   no_image: string | null, correction: {by: string, time_ms: number, verdict: string, label: string | null} | null}} PartRecord
 * @typedef {Record<string, string | number | null | undefined | false>} Query
 * @typedef {{has: (id: string) => boolean, toggle: (id: string) => void}} Selection
 */

/** The level and the word of each verdict. @type {Record<string, [string, string]>} */
export const VERDICTS = { nok: ["bad", "NOK"], unsure: ["warn", t.unsure], error: ["fault", t.error], ok: ["good", "OK"], none: ["idle", t.noVerdict] };

/** A query string without the empty values. @param {Query} query */
export function queryOf(query) {
  const text = String(new URLSearchParams(Object.entries(query).flatMap(([name, value]) => (value ? [[name, String(value)]] : []))));
  return text && `?${text}`;
}

/** @param {string} path @param {Query} query @param {AbortSignal} signal */
export const getRecords = async (path, query, signal) => (await ask(`/v1/records${path}${queryOf(query)}`, { signal })).json();

/** @param {string} id */
export const recordPath = (id) => `/v1/records/${encodeURIComponent(id)}`;

/** Sets or withdraws a correction, also in `record`. @param {PartRecord} record @param {{verdict: string | null, label?: string}} correction */
export async function correctRecord(record, correction) {
  const response = await ask(`${recordPath(record.id)}/correction`, { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(correction) });
  // A correction also stores an image that was only buffered.
  Object.assign(record, await response.json());
}

/** While parts are being chosen, a part is a checkbox and no link. @param {string} id @param {Query} filters @param {Selection} [selection] */
function opens(id, filters, selection) {
  if (!selection) return { href: partsLink(filters, id) };
  /** @param {KeyboardEvent} event */
  const onkeydown = (event) => {
    if (event.key !== " ") return;
    event.preventDefault();
    selection.toggle(id);
  };
  return { role: "checkbox", tabindex: 0, "aria-checked": String(selection.has(id)), onclick: () => selection.toggle(id), onkeydown };
}

/** The address of the gallery, or of one part in it. @param {Query} filters @param {string} [id] */
export const partsLink = (filters, id) => `#parts${id ? `/${encodeURIComponent(id)}` : ""}${queryOf(filters)}`;

/** @param {string} verdict */
export function verdictTag(verdict) {
  const [level, word] = VERDICTS[verdict] ?? VERDICTS.none;
  return h("span", { class: `tag ${level}` }, shape(level), " ", word);
}

/** Whether its image is on disk, or still in the station's buffer of OK parts. @param {PartRecord} record */
export const hasImage = ({ image, image_buffered }) => Boolean(image || image_buffered);

/** The record's image with its boxes, or why there is none. @param {PartRecord} record @param {boolean} isLarge */
export function recordImage(record, isLarge) {
  const { id, no_image, prediction } = record;
  return hasImage(record) ? storedImage(id, prediction, isLarge) : h("span", null, t.noImage, isLarge && no_image && h("small", null, t.noImageWhy[no_image] ?? no_image));
}

/** @param {string} id A record's. */
export function imageOf(id) {
  const load = async (/** @type {AbortSignal} */ signal) => pictureOf(await (await ask(`${recordPath(id)}/image`, { signal })).blob());
  return resource(`image ${id}`, Infinity, load, ({ url }) => URL.revokeObjectURL(url));
}

/** Where the version that judged a part finds the defect. It runs the model again. @param {string} id A record's. */
export function heatmapOf(id) {
  /** @param {AbortSignal} signal */
  const load = async (signal) => {
    const { png, ...map } = await (await ask(`${recordPath(id)}/heatmap`, { signal })).json();
    return { ...map, url: URL.createObjectURL(blobOf(png)) };
  };
  return resource(`heatmap ${id}`, Infinity, load, ({ url }) => URL.revokeObjectURL(url));
}

/** @param {string} id A record's. @param {any} prediction @param {boolean} isLarge @param {string} [heatmap] */
export function storedImage(id, prediction, isLarge, heatmap) {
  const { data, error } = imageOf(id);
  if (!data) return error && h("span", null, t.noImage, isLarge && h("small", null, error.message));
  return data.width > 0 ? annotated(data, prediction, { alt: isLarge ? t.picture : "", hasLabels: isLarge, heatmap }) : h("span", null, t.noPreview);
}

/** What decided the verdict, in a few words each. @param {PartRecord} record @returns {string[]} */
export function causes({ prediction, error, labels }) {
  if (error) return [error.code];
  const found = ({ label = "", score: value = /** @type {number | null} */ (null) }) => (value === null ? label : `${label} ${score(value)}`);
  // A prediction that was too large is not stored, but its labels are.
  if (!prediction) return labels.map(found);
  if (!prediction.steps) return prediction.boxes ? allBoxes(prediction.boxes).map((box) => found({ ...box, label: box.label ?? String(box.index) })) : [summary(prediction)].filter(Boolean);
  const ofBoxes = allBoxes(prediction.boxes ?? []).filter((box) => boxTone(box) === "bad").flatMap((box) => Object.values(box.results ?? {}));
  const results = [...ofBoxes, ...prediction.steps.map((/** @type {any} */ step) => step.result)];
  return results.filter((result) => result?.verdict === "NOK").map(summary).filter(Boolean);
}

/** @param {string} member */
const memberTag = (member) => [h("span", { title: `${t.recordedOn} ${member}` }, member), " "];

/** A part in a gallery. @param {PartRecord} record @param {Query} filters @param {boolean} [isNarrow] @param {Selection} [selection] @param {boolean} [hasMember] */
export function tile(record, filters, isNarrow = false, selection, hasMember = false) {
  const { id, verdict, correction, part, time_ms, prediction, station, model, member } = record;
  // There is room for one score at most, and for no threshold.
  const found = causes(record).map((text) => text.replace(/ \([^()]+ \d+[.,]\d+\)$/, ""));
  const names = found.length > 1 || isNarrow ? [...new Set(found.map((text) => text.replace(/ -?\d+[.,]\d{3}$/, "")))] : found;
  const cause = names.join(", ") || prediction?.reasons?.[0]?.replace(/^step "(.*?)"/, "$1");
  return h(
    "a",
    { key: id, class: `part ${verdict}`, ...opens(id, filters, selection) },
    h("span", { class: "frame" }, recordImage(record, false)),
    h("span", { class: "line" }, verdictTag(verdict), " ", h("b", { title: cause }, cause)),
    h("span", { class: "line small" }, h("time", null, exact(time_ms)), " ", !filters.station && !filters.model && h("span", { class: "wide" }, station ?? model), " ", hasMember && memberTag(member), h("span", { class: "number" }, correction ? h("em", null, t.correctedTo(VERDICTS[correction.verdict][1])) : part && `#${part}`)),
  );
}

/** Marks a tile whose part the counters beside it lack. @param {import("./dom.js").Part} one @param {boolean} isCounted */
export const marked = (one, isCounted) => (isCounted ? one : { ...one, props: { ...one.props, class: `${one.props.class} uncounted` } });

/** Explains that mark. */
export const uncountedLegend = () => h("span", { key: "uncounted", class: "small uncounted" }, t.notCounted);

/** Most good parts have no image: they are listed below the others, which keep the room. @param {PartRecord[]} records @param {Query} filters @param {Selection} [selection] */
export function gallery(records, filters, selection) {
  const brief = records.filter((record) => !hasImage(record) && !record.correction && ["ok", "none"].includes(record.verdict));
  // Only a station that has switched has parts of two members.
  const hasMember = records.some(({ station, member }) => station && records.some((other) => other.station === station && other.member !== member));
  /** @param {PartRecord} record */
  const line = ({ id, verdict, time_ms, part, member }) => h("a", { key: id, class: "line", ...opens(id, filters, selection) }, verdictTag(verdict), " ", h("time", null, exact(time_ms)), " ", hasMember && memberTag(member), h("span", { class: "number" }, part && `#${part}`));
  return [
    h("div", { key: "gallery", class: "gallery" }, records.filter((record) => !brief.includes(record)).map((record) => tile(record, filters, false, selection, hasMember))),
    brief.length > 0 && h("section", { key: "brief", class: "brief" }, h("h2", { class: "small" }, t.withoutImage), h("div", { class: "gallery" }, brief.map(line))),
  ];
}

/** @param {string[] | undefined} members */
export const unreachable = (members) => members && members.length > 0 && h("p", { class: "notice", role: "status" }, shape("warn"), " ", t.unreachable(members.join(", ")));

/** How to switch recording on. @param {string} [model] */
export const recordingHint = (model = "*") => [
  h("p", { class: "small" }, t.recordingHow),
  command(`[records]\nmodels = [${JSON.stringify(model)}]`),
  command("lineside config push records.toml"),
];
