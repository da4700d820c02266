/** Usage: which client has used which model at all gateways, and what is left of its quotas. */

import { chart, legend } from "./chart.js";
import { h } from "./dom.js";
import { total } from "./health.js";
import { call, may, now } from "./live.js";
import { loginHint } from "./login.js";
import { resource } from "./resource.js";
import { choice, state, table, trouble } from "./widgets.js";
import { HOUR, clock, duration, number, share, t, time, until, utcDate, whole } from "./words.js";

/** How often the usage is loaded, in milliseconds. */
const EVERY = 10_000;

/** The share of a quota from which `status` warns too. */
const WARN_FROM = 0.9;

/** The bars of each period, and how many of them have one label. @type {Record<string, {step: string, length: number, count: number, tick: number}>} */
const PERIODS = {
  day: { step: "hour", length: HOUR, count: 24, tick: 6 },
  month: { step: "day", length: 24 * HOUR, count: 30, tick: 7 },
};

/** @typedef {{time?: number, client: string, name: string, model: string} & Record<string, any>} Row */

/** What the chart can show: the class and the field of each layer. @type {Record<string, {layers: string[][], format: (value: number) => string}>} */
const MEASURES = {
  requests: { layers: [["error", "failed"], ["limited", "rejected"], ["none", "requests"]], format: number },
  tokens: { layers: [["none", "tokens"]], format: number },
  compute_us: { layers: [["none", "compute_us"]], format: duration },
};

/** @param {Record<string, string>} query */
const link = (query) => `#usage?${new URLSearchParams(Object.entries(query).filter(([, value]) => value))}`;

/** @param {string} _rest @param {Record<string, string>} query */
export function view(_rest, query) {
  const title = h("div", { class: "title" }, h("h1", null, t.usage));
  if (!may("requests.get") && !may("infer")) return [title, loginHint(t.usageNeedsLogin)];
  const period = Object.hasOwn(PERIODS, query.period) ? query.period : "day";
  const measure = Object.hasOwn(MEASURES, query.measure) ? query.measure : "requests";
  const { step, length, count } = PERIODS[period];
  const first = () => (Math.floor(now() / length) - count + 1) * length;
  const load = (/** @type {object} */ more) => () => call("usage.query", { since: first() / 1000, ...more });
  const sums = resource(`usage ${period}`, EVERY, load({}));
  const series = resource(`usage ${period} by ${step} of ${query.client}`, EVERY, load({ step, client: query.client }));
  const choose = (/** @type {string} */ name) => (/** @type {string} */ value) => (location.hash = link({ ...query, [name]: value }));
  /** @type {Row[]} */
  const rows = sums.data?.rows ?? [];
  const chosen = query.client && (rows.find((row) => row.client === query.client)?.name || query.client);
  return [
    title,
    !may("requests.get") && h("p", { class: "small" }, t.usageOwn),
    trouble(sums.error ?? series.error),
    sums.data?.missing.length > 0 && h("p", { role: "status" }, state("warn", t.usageMissing(sums.data.missing.join(", ")))),
    h(
      "section",
      { key: "chart", class: "panel" },
      h(
        "div",
        { class: "toolbar" },
        h("h2", null, chosen || t.usageAll, " ", chosen && h("a", { class: "small", href: link({ ...query, client: "" }) }, t.usageAll)),
        choice(t.usageMeasure, Object.keys(MEASURES).map((name) => [name, t.usageFields[name]]), measure, choose("measure")),
        choice(t.period, Object.entries(t.usagePeriods), period, choose("period")),
      ),
      series.data && overTime(series.data, period, measure),
    ),
    rows.length > 0 ? usageTable(rows, query) : sums.data && h("div", { class: "empty" }, h("p", null, t.noUsage)),
    sums.data?.quotas.length > 0 && [h("h2", null, t.quotas), table(t.quotas, [t.client, t.quota, t.quotaUsed, t.quotaReturns], sums.data.quotas.map(quotaRow))],
  ];
}

/** @param {{since: number, rows: Row[]}} report @param {string} period @param {string} measure */
function overTime({ since, rows }, period, measure) {
  const [{ length, count, tick }, { layers: fields, format }] = [PERIODS[period], MEASURES[measure]];
  const times = Array.from({ length: count }, (_, at) => since * 1000 + at * length);
  const byTime = times.map((at) => rows.filter((row) => Number(row.time) * 1000 === at));
  const layers = fields.map(([name, field]) => ({ name, label: t.usageFields[field], values: byTime.map((some) => total(some.map((row) => row[field]))) }));
  const [label, long] = period === "day" ? [clock, time] : [utcDate, utcDate];
  const axis = { ticks: times.map((at, index) => (index % tick === 1 ? label(at) : "")), titles: times.map(long) };
  const sums = legend(layers.map(({ name, label: text, values }) => [name, `${text} ${format(total(values))}`]));
  return chart([t.usagePerBar[period], sums], layers, axis, format, 2);
}

/** @param {Row[]} rows @param {Record<string, string>} query */
function usageTable(rows, query) {
  const counts = ["requests", "rejected", "failed", "rows", "tokens"];
  const line = (/** @type {Row} */ row) => ({
    key: `${row.client} ${row.model}`,
    cells: [
      [h("a", { href: link({ ...query, client: row.client }) }, row.name || row.client), row.name && h("small", { class: "below" }, row.client.slice(0, 8))],
      row.model || "–",
      ...counts.map((field) => whole.format(row[field])),
      duration(row.compute_us),
    ],
  });
  return table(t.usage, [t.client, t.model, ...[...counts, "compute_us"].map((field) => t.usageFields[field])], rows.map(line));
}

/** @param {{client: string, name: string, quota: string, limit: number, used: number, returns: number}} row */
function quotaRow({ client, name, quota, limit, used, returns }) {
  const part = used >= limit ? 1 : used / limit;
  const amount = quota.startsWith("compute") ? duration(used) : whole.format(used);
  return { key: `${client} ${quota}`, cells: [name, quota, state(part >= 1 ? "bad" : part > WARN_FROM ? "warn" : "good", `${amount} (${share(part)})`), until(returns * 1000)] };
}
