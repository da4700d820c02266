/** Upstreams: the servers outside the cluster, and the routes that send requests there. */

import { h } from "./dom.js";
import { news } from "./live.js";
import { state, table, trouble } from "./widgets.js";
import { duration, number, share, size, t } from "./words.js";

/** The level and the word of each state. @type {Map<string, [string, string]>} */
const STATES = new Map([
  ["up", ["good", t.works]],
  ["unused", ["idle", t.unused]],
  ["spent", ["warn", t.budgetSpent]],
  ["failing", ["bad", t.failing]],
  ["down", ["bad", t.down]],
]);

/** @param {string} word @returns {[string, string]} */
export const upstreamState = (word) => STATES.get(word) ?? ["idle", word];

/** Whether this gateway has any upstream or route. */
export const exist = () => news.upstreams.upstreams.length + news.upstreams.routes.length > 0;

export function view() {
  const { upstreams, routes } = news.upstreams;
  const targets = routes.flatMap((route) => route.targets.map((target) => targetRow(route, target)));
  return [
    h("div", { class: "title" }, h("h1", null, t.upstreams)),
    h("p", { class: "small" }, exist() ? t.upstreamsWhy : t.noUpstreams),
    upstreams.length > 0 &&
      h("section", null, table(t.upstreams, [t.upstream, t.state, t.latency, t.requests, t.failures, t.budget], upstreams.map(upstreamRow))),
    targets.length > 0 &&
      h("section", null, h("h2", null, t.routes), table(t.routes, [t.model, t.target, t.when, t.answered, t.failures, t.disagreed], targets)),
  ];
}

/** @typedef {import("./widgets.js").TableRow} TableRow */

/** @param {(string | undefined)[]} messages */
const problems = (...messages) => messages.some(Boolean) && messages.map((message) => message && trouble({ message }));

/** @param {import("./live.js").Upstream} upstream @returns {TableRow} */
function upstreamRow({ name, protocol, state: word, latency_us, results, budgets, problem, budget_problem }) {
  const cells = [
    [name, " ", h("small", null, protocol)],
    state(...upstreamState(word)),
    latency_us === undefined ? "–" : duration(latency_us),
    number(total(results)),
    number(total(results) - (results.ok ?? 0) - (results.cancelled ?? 0)),
    budgets.length > 0 ? budgets.map((one) => h("div", null, budget(one))) : "–",
  ];
  return { cells, more: problems(problem, budget_problem) };
}

/** @param {import("./live.js").Budget} budget */
function budget({ unit, used, limit }) {
  if (unit === "bytes") return `${size(used)} / ${size(limit)}`;
  return `${number(used)} / ${number(limit)} ${unit === "tokens" ? t.unitTokens : t.unitRequests}`;
}

/** @param {import("./live.js").Route} route @param {import("./live.js").Target} target @returns {TableRow} */
function targetRow({ model, requests }, { name, when, responses, failures, comparisons, disagreements, problem }) {
  const cells = [model, name, when.join(", ") || "–", part(total(responses), requests), number(failures), part(disagreements, comparisons)];
  return { cells, more: problems(problem) };
}

/** @param {number} count @param {number} whole */
const part = (count, whole) => (whole > 0 ? `${number(count)} / ${number(whole)} (${share(count / whole)})` : "–");

/** @param {Record<string, number>} counts */
const total = (counts) => Object.values(counts).reduce((sum, count) => sum + count, 0);
