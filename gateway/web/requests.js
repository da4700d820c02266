/** Requests: the last ones and the last errors, and what can be seen again of them. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { ask, call, changed, link, may, news } from "./live.js";
import { trouble } from "./parts.js";
import { duration, exact, t } from "./words.js";

/** When the lists are asked for again that did not come, in milliseconds. */
const AGAIN = 5000;

/** Requests of each list: as many as the gateway remembers. */
const KEPT_MAX = 100;

/** Requests of a list at first: on a phone, each takes a fifth of the screen. */
const SHOWN = 15;

let wanted = "";
/** Lists of which all requests are shown, by their labels. @type {Set<string>} */
const whole = new Set();
/** The gateway's number of the latest request that was asked for. */
let known = 0;
/** Of which connection: another gateway may have answered it. */
let opening = 0;
let isAsked = false;
/** @type {{requests: import("./live.js").Request[], errors: import("./live.js").Request[]}} */
let lists = { requests: [], errors: [] };
/** @type {unknown} */
let problem;

/** The request that is looked at, by its number: its picture and its answer, where they are kept. @type {{number: number, picture?: string, body?: Blob, path?: string, answer?: any, error?: unknown}} */
let opened = { number: 0 };

export function view() {
  if (link.isOpen && !isAsked && (news.requests !== known || link.opened !== opening)) look();
  const matches = (/** @type {import("./live.js").Request} */ request) => request.id.includes(wanted);
  const errors = lists.errors.filter(matches);
  const requests = lists.requests.filter(matches);
  return [
    h(
      "div",
      { class: "title" },
      h("h1", null, t.requests),
      h("input", { type: "search", placeholder: t.findRequest, "aria-label": t.findRequest, value: wanted, oninput: find, spellcheck: "false" }),
    ),
    h("p", { class: "small" }, t.requestsWhy),
    trouble(problem),
    wanted && errors.length + requests.length === 0 && h("p", { role: "status" }, t.notFound),
    h("section", null, h("h2", null, t.lastErrors), errors.length > 0 ? list(t.lastErrors, errors) : !wanted && h("p", { class: "small" }, t.noErrors)),
    h("section", null, h("h2", null, t.lastRequests), requests.length > 0 ? list(t.lastRequests, requests) : !wanted && h("p", { class: "small" }, t.noRequests)),
  ];
}

/** Asks for what has come since the last time. */
async function look() {
  if (link.opened !== opening) {
    opening = link.opened;
    lists = { requests: [], errors: [] };
  }
  const latest = [...lists.requests.slice(0, 1), ...lists.errors.slice(0, 1)].map(({ number }) => number);
  known = news.requests;
  isAsked = true;
  try {
    const { requests, errors } = await call("requests.list", { after: Math.max(0, ...latest) });
    lists = {
      requests: [...requests, ...lists.requests].slice(0, KEPT_MAX),
      errors: [...errors, ...lists.errors].slice(0, KEPT_MAX),
    };
    problem = undefined;
    isAsked = false;
  } catch (error) {
    problem = error;
    known = -1;
    setTimeout(() => (isAsked = false), AGAIN);
  }
  changed();
}

/** @param {InputEvent} event */
function find(event) {
  wanted = /** @type {HTMLInputElement} */ (event.target).value.trim();
  changed();
}

/** The latest ones, and a button for the others. @param {string} label @param {import("./live.js").Request[]} requests */
function list(label, requests) {
  if (whole.has(label) || requests.length <= SHOWN) return table(label, requests);
  const all = () => {
    whole.add(label);
    changed();
  };
  return [table(label, requests.slice(0, SHOWN)), h("button", { class: "quiet", onclick: all }, t.showAll(requests.length))];
}

/** @param {string} label @param {import("./live.js").Request[]} requests */
function table(label, requests) {
  const heads = [t.time, t.model, t.machine, t.result, t.tries, t.queue, t.ran, t.total];
  return h(
    "table",
    { class: "list", "aria-label": label },
    h("thead", null, h("tr", null, ...heads.map((head) => h("th", { scope: "col" }, head)))),
    h("tbody", null, ...requests.flatMap((request) => [row(request, heads), opened.number === request.number && more(request, heads.length)])),
  );
}

/** @param {import("./live.js").Request} request @param {string[]} heads */
function row(request, heads) {
  const { number, at, model, route, node, attempts, queue_us, run_us, total_us, status, code, source, reason } = request;
  const name = news.members?.members.find((one) => one.node === node)?.name;
  // UPSTREAM/MODEL ran on no machine of this cluster. A local target has both a source and a machine.
  const answeredBy = [source !== "edge" && source, !source?.includes("/") && name].filter(Boolean);
  const isGood = status < 400;
  const cells = [
    h("button", { class: "link", "aria-expanded": String(opened.number === number), onclick: () => open(request) }, exact(at)),
    model ?? route,
    [answeredBy.join(" · ") || "–", reason && h("small", null, ` (${reason})`)],
    [shape(isGood ? "good" : "bad"), " ", isGood ? t.succeeded : code ?? status],
    attempts || "–",
    run_us > 0 ? duration(queue_us) : "–",
    run_us > 0 ? duration(run_us) : "–",
    duration(total_us),
  ];
  // On a narrow screen a row is a card, and each value has its name beside it.
  return h("tr", { key: number }, ...cells.map((cell, at) => h("td", { "data-name": heads[at] }, cell)));
}

/** @param {import("./live.js").Request} request */
async function open(request) {
  const isOpen = opened.number === request.number;
  if (opened.picture) URL.revokeObjectURL(opened.picture);
  opened = { number: isOpen ? 0 : request.number };
  changed();
  if (isOpen || !request.kept || !may("requests.get")) return;
  const own = opened;
  try {
    const kept = await call("requests.get", { id: request.id });
    // Its picture would stay in memory.
    if (own !== opened) return;
    const bytes = Uint8Array.from(atob(kept.body), (char) => char.charCodeAt(0));
    const body = new Blob([bytes]);
    Object.assign(own, { path: kept.path, answer: kept.answer, body, picture: URL.createObjectURL(body) });
  } catch (error) {
    own.error = error;
  }
  changed();
}

/** @param {import("./live.js").Request} request @param {number} columns */
function more({ number, id, message }, columns) {
  const { picture, path, answer, error } = opened;
  return h(
    "tr",
    { key: `${number} more`, class: "more" },
    h(
      "td",
      { colspan: columns },
      h("p", null, h("code", null, id)),
      message && h("p", null, message),
      picture && h("figure", null, h("img", { src: picture, alt: t.picture })),
      answer && h("pre", { tabindex: "0" }, JSON.stringify(answer, null, 1)),
      picture && path && h("button", { class: "quiet", onclick: again }, t.again),
      trouble(error),
    ),
  );
}

async function again() {
  const own = opened;
  try {
    const answer = await ask(/** @type {string} */ (own.path), { method: "POST", body: own.body });
    own.answer = await answer.json();
    own.error = undefined;
  } catch (error) {
    own.error = error;
  }
  changed();
}
