/** A model's parts, requests and latency over time: the last hour from the feed, a shift and a week from the records. */

import { chart, fitted, legend } from "./chart.js";
import { h } from "./dom.js";
import { total } from "./health.js";
import { changed, may, news, now } from "./live.js";
import { VERDICTS, getRecords, partsLink, recordingHint, unreachable } from "./records.js";
import { resource } from "./resource.js";
import { choice, trouble } from "./widgets.js";
import { HOUR, MINUTE, clock, duration, number, share, t, time, weekday } from "./words.js";

/** How often a series is loaded, in milliseconds. */
const EVERY = 10_000;

/**
 * The bars of each period, and what a bar's time must be a multiple of to be on the axis.
 * @type {Record<string, {step: number, count: number, tick: number, label: (at: number) => string,
 *   shortLabel: (at: number) => string}>} `shortLabel` is for a chart of a small part of the period.
 */
const PERIODS = {
  hour: { step: MINUTE, count: 60, tick: 15 * MINUTE, label: clock, shortLabel: clock },
  shift: { step: 10 * MINUTE, count: 48, tick: 2 * HOUR, label: clock, shortLabel: clock },
  week: { step: 3 * HOUR, count: 56, tick: 24 * HOUR, label: weekday, shortLabel: (at) => `${weekday(at)} ${clock(at)}` },
};

/** From the axis upwards: what needs attention can be compared best there. */
const STACK = ["nok", "error", "unsure", "ok", "none"];

let chosen = "";

/** @param {string} model @param {boolean} isRecordable */
export function trend(model, isRecordable) {
  const requests = requestsPanel(model);
  return [partsPanel(model, isRecordable, Boolean(requests)), requests];
}

/** @param {string} model */
function requestsPanel(model) {
  const layers = requestLayers(model);
  if (layers.every(({ values }) => total(values) === 0)) return null;
  return h("section", { key: "requests", class: "panel" }, h("h3", null, t.requests), charts(layers, timesOf("hour"), PERIODS.hour, t.perBar.hour, news.traffic[model]));
}

/** @param {string} model @param {boolean} isRecordable @param {boolean} hasRequests */
function partsPanel(model, isRecordable, hasRequests) {
  const hasRecords = isRecordable && may("records");
  const recent = news.parts.find((row) => row.model === model && !row.station);
  const period = hasRecords ? chosen || (recent && isUnrecorded(model) ? "hour" : "shift") : "hour";
  const series = period === "hour" ? undefined : seriesOf(model, period);
  /** @type {Record<string, number>[]} */
  const buckets = series?.data?.buckets ?? [];
  const times = series ? buckets.map((bucket) => bucket.time_ms) : timesOf(period);
  const counts = series ? Object.fromEntries(STACK.map((name) => [name, buckets.map((bucket) => bucket[name])])) : recent;
  const layers = layersOf(counts ?? {});
  const isEmpty = layers.every(({ values }) => total(values) === 0);
  if (isEmpty && (!isRecordable || (hasRequests && !hasRecords))) return null;
  return h(
    "section",
    { key: "trend", class: "panel" },
    h("div", { class: "toolbar" }, h("h3", null, t.parts), hasRecords && choice(t.period, Object.entries(t.periods), period, choose)),
    trouble(series?.error),
    unreachable(series?.data?.unreachable),
    isEmpty
      ? (!series || series.data) && [h("p", null, series || hasRequests ? t.noParts : t.noRequestsThisHour), series && h("details", null, h("summary", null, t.switchRecordingOn), recordingHint(model))]
      : charts(layers, times, PERIODS[period], t.perBar[period]),
    hasRecords && !isEmpty && h("a", { href: partsLink({ model, range: period }) }, t.showParts),
  );
}

const zoneOffset = () => new Date(now()).getTimezoneOffset() * MINUTE;

/** Bars begin at round local times. @param {string} period */
function startOf(period) {
  const { step, count } = PERIODS[period];
  return (Math.floor((now() - zoneOffset()) / step) - count + 1) * step + zoneOffset();
}

/** When each bar begins. @param {string} period */
function timesOf(period) {
  const [{ step, count }, from] = [PERIODS[period], startOf(period)];
  return Array.from({ length: count }, (_, at) => from + at * step);
}

/** @param {string} model @param {string} period */
function seriesOf(model, period) {
  const { step, count } = PERIODS[period];
  const from = startOf(period);
  return resource(`series ${model} ${period}`, EVERY, (signal) => getRecords("/series", { model, from, to: from + count * step, step }, signal));
}

/** @param {string} model */
const isUnrecorded = (model) => seriesOf(model, "shift").data?.buckets.every((/** @type {any} */ bucket) => STACK.every((name) => bucket[name] === 0));

/** @param {string} period */
function choose(period) {
  chosen = period;
  changed();
}

/** @param {any} counts By verdict, a number for each bar. @returns {import("./chart.js").Layer[]} */
export const layersOf = (counts) => STACK.filter((name) => counts[name]).map((name) => ({ name, label: VERDICTS[name][1], values: counts[name] }));

/** A model may have calls, rejections, or both. @param {string} model @returns {import("./chart.js").Layer[]} */
export function requestLayers(model) {
  const none = Array(PERIODS.hour.count).fill(0);
  const { calls = none, failed = none } = news.activity[model] ?? {};
  const { limited = none, rejected = none, busy = none } = news.traffic[model] ?? {};
  return [
    // A busy cluster's responses are in both `failed` and `rejected`.
    { name: "error", label: t.error, values: failed.map((all, at) => Math.max(0, all - busy[at])) },
    { name: "limited", label: t.rateLimited, values: limited },
    { name: "rejected", label: t.otherRejected, values: rejected },
    { name: "none", label: t.succeeded, values: calls.map((all, at) => Math.max(0, all - failed[at])) },
  ];
}

/** Each bar reaches the p99, and is dark up to the p50. @param {import("./live.js").Traffic} traffic @param {{ticks: string[], titles: string[]}} axis */
function latencyChart({ p50_us, p99_us }, axis) {
  const [p50, p99] = [p50_us, p99_us].map((values) => values.slice(-axis.ticks.length));
  const latest = p99.map(Boolean).lastIndexOf(true);
  const layers = [{ name: "p50", label: "p50", values: p50, shown: p50 }, { name: "p99", label: "p99", values: p99.map((us, at) => Math.max(0, us - p50[at])), shown: p99 }];
  return latest >= 0 && chart([t.latency, legend(layers.map(({ name, label, shown }) => [name, `${label} ${duration(shown[latest])}`]))], layers, axis, duration, 100);
}

/**
 * The counts, and below them the NOK share or the latency.
 * @param {import("./chart.js").Layer[]} allLayers @param {number[]} allTimes @param {(typeof PERIODS)[string]} period @param {string} unit
 * @param {import("./live.js").Traffic} [traffic]
 */
function charts(allLayers, allTimes, period, unit, traffic) {
  const layers = fitted(allLayers);
  const [times, offset] = [allTimes.slice(-layers[0].values.length), zoneOffset()];
  // A short chart would have one of the period's ticks at most.
  const { tick, label } = times.length < period.count / 3 ? { tick: (period.step === MINUTE ? 5 : 4) * period.step, label: period.shortLabel } : period;
  const used = layers.filter(({ values }) => total(values) > 0);
  const axis = { ticks: times.map((at) => ((at - offset) % tick === 0 ? label(at) : "")), titles: times.map(time) };
  const [ok, nok] = ["ok", "nok"].map((name) => layers.find((layer) => layer.name === name)?.values ?? []);
  const shares = nok.map((bad, at) => bad / (bad + ok[at] || 1));
  return [
    chart([unit, legend(used.map((layer) => [layer.name, `${layer.label} ${number(total(layer.values))}`]))], used, axis, number, 2),
    total(nok) > 0 && chart([t.nokShare, " ", h("b", null, share(total(nok) / (total(nok) + total(ok))))], [{ name: "nok", label: "NOK", values: shares }], axis, share, 0.01),
    traffic && latencyChart(traffic, axis),
  ];
}
