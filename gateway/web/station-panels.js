/** The panels of a station's page: the PLC's signals, the image check, and where the time goes. */

import { kindOf } from "./alarms.js";
import { legend } from "./chart.js";
import { h } from "./dom.js";
import { state } from "./widgets.js";
import { digits, duration, exact, t } from "./words.js";

/** @typedef {import("./stations.js").Station} Station */

/** The signals that each side writes, each with its offset in the register map. @type {[string, number][][]} */
export const SIDES = [
  [["trigger", 0], ["acknowledge", 1], ["part", 2], ["recipe", 3], ["selected", 4], ["part_id", 22]],
  [["offer", 5], ["ready", 10], ["busy", 11], ["result", 12], ["result_part", 13], ["result_recipe", 9], ["error", 14], ["score", 15]],
];

/** The changes of one handshake. */
const CHANGES = 6;

const WHITE = 255;

/** @param {string} title @param {...import("./dom.js").Child} children */
const panel = (title, ...children) => h("section", { key: title, class: "panel" }, h("h2", null, title), children);

/** A PLC that is connected may still reject the registers, or write the wrong ones. @param {Station} station */
export const isPlcWell = ({ plc, problems }) => Boolean(plc?.connected) && !plc.error && problems.every((problem) => kindOf([problem]) !== "plc");

/** @param {Station} station */
export const plcState = (station) => (isPlcWell(station) ? state("good", t.connected) : state("bad", station.plc.connected ? t.error : t.notConnected));

/** @param {Station} station */
export function signals({ signals: trace, recipes = {}, camera_triggers }) {
  if (!trace) return null;
  const unused = [...(Object.keys(recipes).length > 0 ? [] : ["recipe", "result_recipe"]), ...(trace.values.part_id ? [] : ["part_id"]), ...("selected" in trace.values ? [] : ["selected", "offer"]), ...(camera_triggers ? ["trigger", "acknowledge", "part"] : [])];
  /** @param {[string, number]} signal */
  const line = ([name, offset]) => h("div", { key: name, class: trace.values[name] ? "set" : "" }, h("dt", null, h("small", null, offset), t.signalNames[name]), h("dd", null, String(trace.values[name] ?? "–")));
  /** @param {{number: number, time_ms: number, values: Record<string, any>}} change */
  const change = ({ number, time_ms, values }) => {
    const told = Object.entries(values).filter(([name]) => !unused.includes(name)).map(([name, value]) => `${t.signalNames[name] ?? name} ${value ?? "–"}`);
    return h("li", { key: number }, h("time", null, `${exact(time_ms)}.${String(time_ms % 1000).padStart(3, "0")}`), " ", told.join(", "));
  };
  const sides = SIDES.map((side) => side.filter(([name]) => !unused.includes(name)));
  return panel(
    t.signals,
    h("div", { class: "signals" }, sides.map((side, at) => side.length > 0 && h("div", null, h("h3", { class: "small" }, at === 0 ? t.fromPlc : t.fromStation), h("dl", null, side.map(line))))),
    h("details", null, h("summary", null, t.lastChanges), h("ol", { class: "small changes" }, trace.changes.slice(-CHANGES).reverse().map(change))),
  );
}

/** The measure and the side of the limit that each cause names. @type {Record<string, string[]>} */
const CAUSES = { too_dark: ["min", "brightness"], too_bright: ["max", "brightness"], no_contrast: ["min", "contrast"], out_of_focus: ["min", "sharpness"] };

/**
 * What was measured of the last part, each with its limits.
 * @param {Station} station @returns {{ofCrop: boolean, rows: [string, number | undefined, number, number][]}}
 */
function measures({ image_limits: limits, image_report, last }) {
  // A part that fails the check has no prediction, and its error has the one value.
  const failed = /is ([\d.]+), and (min|max)_(\w+) is ([\d.]+)/.exec(last?.error?.name === "image_check" ? last.error.message : "");
  const report = failed ? { [failed[3]]: Number(failed[1]), limit: Number(failed[4]) } : (image_report ?? {});
  const [side, name] = failed?.slice(2) ?? CAUSES[report.cause] ?? [];
  // A pipeline reports its worst step. The limits of one that checks crops are not those of the whole image.
  const ofCrop = limits.checks_crops && name !== undefined && report.limit !== (side === "max" ? limits.max_brightness : limits.min[name]);
  if (ofCrop) return { ofCrop, rows: [side === "max" ? [name, report[name], 0, report.limit] : [name, report[name], report.limit, Infinity]] };
  return { ofCrop, rows: ["brightness", "contrast", "sharpness"].map((own) => [own, report[own], limits.min[own], own === "brightness" ? limits.max_brightness : Infinity]) };
}

/** @param {Station} station */
export function imageCheck(station) {
  if (!station.image_limits) return panel(t.imageCheck, h("p", { class: "small" }, t.noImageCheck));
  const found = measures(station);
  const rows = found.rows.map(([name, measured, min, max]) => {
    const top = name === "brightness" ? WHITE : Math.max(1, 3 * min, 1.2 * (measured ?? 0));
    const at = (/** @type {number} */ position) => `${Math.min(100, (100 * position) / top)}%`;
    return h(
      "div",
      { key: name, class: "measure" },
      h("p", null, h("span", null, t.measures[name]), measured === undefined ? "–" : state(measured < min || measured > max ? "bad" : "good", digits(measured))),
      h("div", { class: "scale", "aria-hidden": "true" }, h("i", { style: { left: at(min), right: `calc(100% - ${at(max)})` } }), measured !== undefined && h("b", { style: { left: at(measured) } })),
      h("p", { class: "small" }, max < WHITE ? t.between(digits(min), digits(max)) : min > 0 && t.atLeast(digits(min))),
    );
  });
  return panel(t.imageCheck, found.ofCrop && h("p", { key: "crop", class: "small" }, t.ofCrop), rows);
}

/** @param {Station} station */
export function timing({ last, deadline_ms, p99_ms, p99_parts = 0 }) {
  if (!last || !deadline_ms) return panel(t.timing, h("p", { class: "small" }, t.noPartSinceStart));
  /** @type {[string, string, number][]} */
  const spans = [["none", t.imageWait, last.image_wait_ms ?? last.total_ms], ["ok", t.inference, last.inference_ms ?? 0]];
  return panel(
    t.timing,
    h("p", null, t.ofDeadline(duration(last.total_ms * 1000), duration(deadline_ms * 1000))),
    h("div", { class: "scale spans", "aria-hidden": "true" }, spans.map(([name, , ms]) => h("span", { class: `layer ${name}`, style: { width: `${(100 * ms) / deadline_ms}%` } }))),
    legend(spans.map(([name, label, ms]) => [name, `${label} ${duration(ms * 1000)}`])),
    typeof p99_ms === "number" && h("p", { class: "small" }, t.p99OfParts(p99_parts, t.ofDeadline(duration(p99_ms * 1000), duration(deadline_ms * 1000)))),
  );
}
