/** Requests: the last ones and the last errors, and what can be seen again of them. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { blobOf } from "./figure.js";
import { ask, call, changed, link, may, news } from "./live.js";
import { verdictTag } from "./records.js";
import { facts, table, trouble } from "./widgets.js";
import { duration, exact, number as count, t } from "./words.js";

/** When the lists are asked for again that did not come, in milliseconds. */
const AGAIN = 5000;

/** How often the lists are loaded whole, in milliseconds. The gateway decides which requests are worth keeping. */
const WHOLE_EVERY = 10_000;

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
/** When the lists were last loaded whole, or 0. */
let wholeAt = 0;
/** @type {{requests: import("./live.js").Request[], errors: import("./live.js").Request[]}} */
let lists = { requests: [], errors: [] };
/** @type {unknown} */
let problem;

/** The request that is looked at, by its list and number: its picture and its answer, where they are kept. @type {{key: string, picture?: string, body?: Blob, path?: string, answer?: any, error?: unknown}} */
let opened = { key: "" };

export function view() {
  // The lists hold still while a request is open.
  if (link.isOpen && !isAsked && !opened.key && (news.requests !== known || link.opened !== opening)) look();
  const matches = (/** @type {import("./live.js").Request} */ request) => [...idsOf(request), request.model, request.node_name, clientOf(request), request.client?.id, failuresOf(request)].join(" ").includes(wanted);
  const errors = lists.errors.filter(matches);
  const requests = lists.requests.filter(matches);
  const unusual = [...requests, ...errors].filter(isUnusual).sort((a, b) => b.number - a.number);
  // An empty list says nothing while it cannot be loaded.
  const isKnown = wholeAt > 0 && !problem && link.isOpen;
  return [
    h(
      "div",
      { class: "title" },
      h("h1", null, t.requests),
      h("input", { type: "search", size: 28, placeholder: t.findRequest, "aria-label": t.findRequest, value: wanted, oninput: find, spellcheck: "false" }),
    ),
    h("p", { class: "small", role: "status" }, opened.key ? t.requestsPaused : t.requestsWhy),
    trouble(problem),
    isKnown && wanted && errors.length + requests.length === 0 && h("p", { role: "status" }, t.notFound),
    h("section", null, h("h2", null, t.lastErrors), errors.length > 0 ? list(t.lastErrors, errors) : isKnown && !wanted && h("p", { class: "small" }, t.noErrors)),
    unusual.length > 0 && h("section", { key: "unusual" }, h("h2", null, t.slowOrRetried), list(t.slowOrRetried, unusual)),
    h("section", null, h("h2", null, t.lastRequests), requests.length > 0 ? list(t.lastRequests, requests) : isKnown && !wanted && h("p", { class: "small" }, t.noRequests)),
  ];
}

/** Asks for what has come since the last time. */
async function look() {
  if (link.opened !== opening) {
    opening = link.opened;
    lists = { requests: [], errors: [] };
    wholeAt = 0;
  }
  const isWhole = Math.abs(news.at - wholeAt) > WHOLE_EVERY;
  const kept = isWhole ? { requests: [], errors: [] } : lists;
  const latest = [...kept.requests.slice(0, 1), ...kept.errors.slice(0, 1)].map(({ number }) => number);
  known = news.requests;
  isAsked = true;
  try {
    const { requests, errors } = await call("requests.list", { after: Math.max(0, ...latest) });
    // One was opened meanwhile: these are asked for again when it is closed.
    if (opened.key) known = -1;
    else lists = { requests: [...requests, ...kept.requests], errors: [...errors, ...kept.errors] };
    if (isWhole) wholeAt = news.at;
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
  close();
  changed();
}

/** @typedef {import("./live.js").Request} Request */

/** @param {Request} request */
const idsOf = ({ id, other_ids = [] }) => [id, ...other_ids];

/** @param {Request} request */
const isUnusual = ({ kind, kinds = [kind] }) => kinds.includes("slow") || kinds.includes("retried");

/** @param {Request} request */
const clientOf = ({ client }) => client?.name ?? client?.address;

/** @param {Request} request */
const failuresOf = ({ failed_attempts = [] }) => failed_attempts.map(({ node_name, outcome }) => `${node_name}: ${outcome}`).join(", ");

/** Equal errors are one group, at the place of the latest. @param {Request[]} requests */
function grouped(requests) {
  /** @type {Map<string | number, Request[]>} */
  const groups = new Map();
  for (const request of requests) {
    const { number, status, model, route, code, message } = request;
    const key = status < 400 ? number : JSON.stringify([model ?? route, status, code, message, clientOf(request), request.client?.id, failuresOf(request)]);
    groups.set(key, [...(groups.get(key) ?? []), request]);
  }
  return [...groups];
}

/** The latest ones, and a button for the others. @param {string} label @param {Request[]} requests */
function list(label, requests) {
  const groups = grouped(requests);
  const shown = whole.has(label) ? groups : groups.slice(0, SHOWN);
  const all = () => {
    whole.add(label);
    changed();
  };
  return [
    table(label, [t.time, t.client, t.model, t.result, t.machine, t.tries, t.queue, t.ran, t.total], shown.map(([key, group]) => row(`${label} ${key}`, group))),
    shown.length < groups.length && h("button", { class: "quiet", onclick: all }, t.showAll(groups.length)),
  ];
}

/** @param {string} key @param {Request[]} group The latest first. */
function row(key, group) {
  const [request] = group;
  const { at, model, route, node_name: name, attempts, queue_us, run_us, total_us, status, code, source, reason, verdict } = request;
  // UPSTREAM/MODEL ran on no machine of this cluster. A local target has both a source and a machine.
  const answeredBy = [source !== "edge" && source, !source?.includes("/") && name].filter(Boolean);
  const cells = [
    h("button", { class: "link", "aria-expanded": String(opened.key === key), onclick: () => open(key, request) }, exact(at)),
    [clientOf(request) ?? "–", request.client?.id && h("small", { class: "below" }, request.client.id)],
    model ?? route,
    status >= 400 ? [h("span", { class: "code" }, shape("fault"), " ", code ?? status), group.length > 1 && [" ", h("b", { class: "times" }, `×${count(group.length)}`)]] : verdict ? verdictTag(verdict) : t.succeeded,
    [answeredBy.join(" · ") || "–", reason && h("small", null, ` (${reason})`)],
    [attempts || "–", request.failed_attempts && h("small", null, ` (${failuresOf(request)})`)],
    run_us > 0 ? duration(queue_us) : "–",
    run_us > 0 ? duration(run_us) : "–",
    duration(total_us),
  ];
  return { key, cells, more: opened.key === key && more(group) };
}

function close() {
  if (opened.picture) URL.revokeObjectURL(opened.picture);
  opened = { key: "" };
}
// Capturing, so that it precedes the drawing of the next view.
addEventListener("hashchange", close, { capture: true });

/** @param {string} key @param {Request} request */
async function open(key, request) {
  const isOpen = opened.key === key;
  close();
  if (!isOpen) opened = { key };
  changed();
  if (isOpen || !request.kept || !may("requests.get")) return;
  const own = opened;
  try {
    const kept = await call("requests.get", { id: request.id });
    // Its picture would stay in memory.
    if (own !== opened) return;
    const body = blobOf(kept.body);
    Object.assign(own, { path: kept.path, answer: kept.answer, body, picture: URL.createObjectURL(body) });
  } catch (error) {
    own.error = error;
  }
  changed();
}

/** @param {Request[]} group */
function more(group) {
  const [{ message, client, limit, failed_attempts = [], upload_us, link_us, transfer_us, load_us = 0 }] = group;
  const { picture, path, answer, error } = opened;
  return [
    idsOf(group[0]).map((id) => h("p", null, h("code", null, id))),
    message && h("p", null, message),
    failed_attempts.map(({ node_name, outcome, duration_us }) => h("p", null, shape("fault"), ` ${node_name}: ${outcome}, ${duration(duration_us)}`)),
    facts(
      client && [t.client, Object.values(client).join(", ")],
      limit !== undefined && [t.rateLimit, limit],
      upload_us > 0 && [t.upload, duration(upload_us)],
      link_us > 0 && [t.linkWait, duration(link_us)],
      transfer_us > 0 && [t.transfer, duration(transfer_us)],
      load_us > 0 && [t.modelLoad, duration(load_us)],
    ),
    group.length > 1 && h("p", { class: "small" }, t.timesSince(group.length, exact(group[group.length - 1].at))),
    picture && h("figure", null, h("img", { src: picture, alt: t.picture })),
    answer && h("pre", { tabindex: "0" }, JSON.stringify(answer, null, 1)),
    picture && path && h("button", { class: "quiet", onclick: again }, t.again),
    trouble(error),
  ];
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
