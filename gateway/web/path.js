/** The path of requests, on the overview: gateways, their policy and limits, and the nodes and upstreams behind them. */

import { legend, shape } from "./chart.js";
import { h } from "./dom.js";
import { isPresent, labelOf, machineState, total } from "./health.js";
import { news, onNews } from "./live.js";
import { upstreamState } from "./upstreams.js";
import { limitRate, number, share, size, t } from "./words.js";

/** Shares are those of this time, in milliseconds. */
const WINDOW = 10_000;

/** The counters of the gateways and upstreams within the window. @type {{at: number, counts: Map<string, number>}[]} */
let samples = [];

onNews(() => {
  if (samples.at(-1)?.at === news.at) return;
  const counts = new Map(Object.entries(news.path?.gateways ?? {}).map(([node, load]) => [node, load.inferences]));
  for (const { name, results } of news.upstreams.upstreams) counts.set(name, results.ok ?? 0);
  samples = [...samples.filter(({ at }) => Math.abs(news.at - at) <= WINDOW), { at: news.at, counts }];
});

/** A counter's growth per second. A restart resets it. @param {string} key */
function rateOf(key) {
  const own = samples.filter(({ counts }) => counts.has(key));
  const values = own.map(({ counts }) => counts.get(key) ?? 0);
  return own.length < 2 ? 0 : (1000 * total(values.slice(1).map((value, at) => Math.max(0, value - values[at])))) / (own[own.length - 1].at - own[0].at);
}

/** @typedef {{name: string, level: string, word: string, rate?: number, inFlight?: number, note?: string | false, load?: import("./live.js").GatewayLoad}} Hop */

export function pathView() {
  const { path, members, machines, upstreams } = news;
  if (!path || !members) return null;
  const rows = members.members.filter((row) => isPresent(row) || row.state === "down").sort((a, b) => a.name.localeCompare(b.name));
  /** @param {import("./live.js").Row} row @param {Partial<Hop>} figures @returns {Hop} */
  const hopOf = (row, figures) => {
    const { level, word } = machineState(row);
    return { name: labelOf(row, members.members), level, word: /** @type {Record<string, any>} */ (t)[word], ...(isPresent(row) && figures) };
  };
  const gateways = rows.filter((row) => row.member?.gateway || row.role === "gateway").map((row) => {
    const load = path.gateways[row.node];
    return hopOf(row, { load, rate: load && rateOf(row.node), inFlight: load?.in_flight, note: row.node === members.answered_by && t.thisGateway });
  });
  const nodes = rows.filter((row) => row.role !== "gateway").map((row) => {
    const speed = path.links.find((link) => link.node === row.node)?.bytes_per_second;
    const note = speed ? `${number(speed / 125_000)} Mbit/s` : row.node === members.answered_by && t.local;
    return hopOf(row, { rate: row.ejected ? 0 : machines.find((one) => one.node === row.node)?.rate, inFlight: row.in_flight, note });
  });
  const outside = upstreams.upstreams.map(({ name, state, in_flight }) => {
    const [level, word] = upstreamState(state);
    return { name, level, word, rate: rateOf(name), inFlight: in_flight };
  });
  const targets = [...nodes, ...outside];
  return h(
    "section",
    { key: "path", class: "panel path", "aria-label": t.requestPath },
    h("div", { class: "from" }, hops(t.gateways, gateways, gateways)),
    policy(path),
    h("div", { class: "to" }, hops(t.nodes, nodes, targets), hops(t.upstreams, outside, targets)),
  );
}

/** @param {import("./live.js").Path} path */
function policy(path) {
  const limits = [
    path.rate_per_second > 0 && t.clientLimit(limitRate(path.rate_per_second), number(path.burst)),
    path.bytes_per_second > 0 && t.bytesLimit(size(path.bytes_per_second)),
    path.model_rate_per_second > 0 && t.modelLimit(limitRate(path.model_rate_per_second)),
  ].filter(Boolean);
  const lines = [...(limits.length > 0 ? limits : [t.noRateLimit]), t.inFlight(`≤ ${number(path.in_flight_max)}`)];
  return h("div", { class: "policy" }, h("div", null, h("code", null, path.policy), lines.map((line) => h("p", { class: "small" }, line))));
}

/** @param {string} layer @param {string} label */
const rejections = (layer, label, all = 0, recent = 0) => all > 0 && h("small", null, legend([[layer, `${label}: ${t.rejectionCounts(number(all), number(recent))}`]]));

/** @param {string} title @param {Hop[]} shown @param {Hop[]} all Those whose shares add up to 100 %. */
function hops(title, shown, all) {
  const sum = total(all.map((hop) => hop.rate ?? 0));
  /** @param {Hop} hop */
  const item = ({ name, level, word, rate: own, inFlight, note, load }) =>
    h(
      "li",
      { key: name, class: level, style: { "--share": String((own ?? 0) / (sum || 1)) } },
      h("b", null, shape(level), name),
      h("b", null, own !== undefined && sum > 0 ? share(own / sum) : "–"),
      h("small", null, [level !== "good" && word, inFlight !== undefined && t.inFlight(number(inFlight)), note].filter(Boolean).join(" · ")),
      load && [rejections("limited", t.rateLimited, load.limited, load.limited_now), rejections("rejected", t.otherRejected, load.rejected, load.rejected_now)],
    );
  return shown.length > 0 && [h("h2", null, title), h("ul", { "aria-label": title }, shown.map(item))];
}
