/** What the gateway tells: one WebSocket for news and calls, and requests by HTTP. */

import { withRetries } from "./retry.js";
import { deleteKey, readKey, writeKey } from "./stored-key.js";

/**
 * @typedef {{node: string, name: string, address: string, state: string, role?: string, seen_ms_ago: number,
 *   in_flight: number, p95_us?: number, calls: number, failures: number, ejected?: string, clock_ahead_ms?: number,
 *   double?: string, member?: Member}} Row
 * @typedef {{name: string, software: string, http?: string, gateway?: boolean, draining?: boolean, cordoned?: boolean,
 *   weight?: number, load: {running: number, queued: number, slots: number}, models: Model[], authority?: boolean,
 *   certificate_expires: number, problems?: Record<string, string>, diagnostics?: Diagnostic[]}} Member
 * @typedef {{name: string, datatype: string, shape: number[]}} Tensor
 * @typedef {{name: string, version: string, state: string, reason?: string, inputs: Tensor[], outputs: Tensor[],
 *   slots: number, tasks?: string[], engine?: any}} Model
 * @typedef {{name: string, calls: number[], failed: number[], rate: number, calls_now: number, failed_now: number,
 *   p99_us: number}} Activity
 * @typedef {{name: string, limited: number[], rejected: number[], busy: number[], limited_now: number, rejected_now: number,
 *   busy_now: number, p50_us: number[], p99_us: number[]}} Traffic
 * @typedef {{inferences: number, in_flight: number, limited?: number, rejected?: number, limited_now?: number, rejected_now?: number}} GatewayLoad
 * @typedef {{model: string, station?: string, ok: number[], nok: number[], unsure: number[], error: number[],
 *   warning?: string}} PartCounts
 * @typedef {{used: number, total: number}} Space
 * @typedef {{node: string, cores?: number, cpu?: number, memory?: Space, disk?: Space, rate?: number, share?: number}} Usage
 * @typedef {{node: string, losses: {what: string, remedy: string}[]}} Losses
 * @typedef {{logged_in: boolean, kind: string, role?: string | null, expires?: number | null, name?: string, id?: string, models: string[], may: string[],
 *   keys?: {here: boolean, hosts?: {name: string, http?: string}[]}}} Caller
 * @typedef {{number: number, id: string, at: number, route: string, model?: string, node?: string, attempts: number,
 *   queue_us: number, run_us: number, total_us: number, status: number, code?: string, message?: string,
 *   kept?: boolean, verdict?: string, source?: string, reason?: string, kind: string, node_name?: string, limit?: string,
 *   client?: {name?: string, id?: string, address?: string}, upload_us: number, load_us?: number, link_us: number, transfer_us: number,
 *   kinds?: string[], other_ids?: string[], failed_attempts?: {node_name: string, outcome: string, duration_us: number}[]}} Request
 * @typedef {{gateways: Record<string, GatewayLoad>, links: {node: string, bytes_per_second?: number}[],
 *   policy: string, rate_per_second: number, burst: number, bytes_per_second: number, model_rate_per_second: number,
 *   in_flight_max: number}} Path
 * @typedef {{unit: string, limit: number, used: number}} Budget
 * @typedef {{name: string, protocol: string, state: string, latency_us?: number, results: Record<string, number>,
 *   in_flight: number, budgets: Budget[], problem?: string, budget_problem?: string}} Upstream
 * @typedef {{name: string, when: string[], responses: Record<string, number>, failures: number, comparisons: number,
 *   disagreements: number, problem?: string}} Target
 * @typedef {{model: string, requests: number, targets: Target[]}} Route
 * @typedef {{cluster: string, answered_by: string, members: Row[]}} Members
 * @typedef {{severity: string, about: string, member?: string, model?: string, message: string}} Diagnostic
 * @typedef {{at: number, membersAt: number, may: string[], tasks: import("./tasks.js").TaskSpec[],
 *   members: Members | null, models: Model[],
 *   activity: Record<string, Activity>, traffic: Record<string, Traffic>, diagnostics: Diagnostic[], requests: number, jobs: number,
 *   upstreams: {upstreams: Upstream[], routes: Route[]}, parts: PartCounts[], machines: Usage[], redundancy: Losses[],
 *   caller: Caller | null, path?: Path}} News
 */

/** An answer that says why there is none. */
export class Refused extends Error {
  /** @param {{message?: string, error?: any, code?: any, data?: any, status?: number}} body @param {string | null} [retryAfter] The header. */
  constructor(body, retryAfter) {
    super(body.message ?? (typeof body.error === "string" ? body.error : body.error?.message) ?? `HTTP ${body.status}`);
    this.code = String(body.data?.name ?? (typeof body.error === "object" ? body.error?.code : body.code) ?? "");
    this.status = body.status;
    const { executed = "no", retry_after_ms = 1000 * Number(retryAfter ?? NaN) } = body.data ?? body;
    const isPutOff = executed === "no" && (body.status === 429 || /^(RATE_LIMITED|BUSY)$/i.test(this.code));
    /** In milliseconds, if the request may be sent again. @type {number | undefined} */
    this.retryAfter = isPutOff && retry_after_ms >= 0 ? retry_after_ms : undefined;
  }
}

/** The path under which a proxy serves the gateway, or nothing. Stored names have it too: one host may serve two clusters. */
export const PREFIX = location.pathname.replace(/\/+$/, "");

/** What precedes the gateway's paths. */
export const ROOT = location.origin + PREFIX;

export const CA_FILE = "lineside-ca.pem";
export const SAVE_CA = `lineside certs ca > ${CA_FILE}`;

/** @param {string} host With or without a port. */
const isLoopback = (host) => /^((.+\.)?localhost|127(\.\d+){3}|\[::1\])(:\d+)?$/.test(host);

export const IS_LOOPBACK = isLoopback(location.host);

/** A proxy, which has its own certificate, is recognised by a path prefix or a default port. */
export const IS_DIRECT = PREFIX === "" && location.port !== "";

/** A gateway serves HTTPS on its HTTP port. */
export const HTTPS_ROOT = `https://${location.host}`;

/**
 * The link to a view of another gateway. It uses HTTPS, unless this page already crosses the network without.
 * @param {string} address @param {string} hash
 */
export const gatewayLink = (address, hash) => `${IS_LOOPBACK && !isLoopback(address) ? "https:" : location.protocol}//${address}/${hash}`;

const KEY = `lineside${PREFIX}.key`;

/** Marks a tab that reloads because the gateway has rejected its key. */
const REJECTED = `lineside${PREFIX}.rejected`;

/** Pauses before the next try to connect, in milliseconds. */
const RETRY = [200, 500, 1000, 2000, 4000];

/**
 * News come every second. After so much silence the gateway is probed, and after as much again nothing counts as current,
 * in milliseconds. A verdict must be grey within 3 s.
 */
const SILENCE = 1250;

/** After so much more, the connection is given up: a machine without power says no goodbye. */
const HANG_UP = 7500;

/** The timeout of the request that finds out why there is no connection, in milliseconds. */
const DIAGNOSIS_TIMEOUT = 5000;

/** The longest wait for the rate limit before connecting, in seconds: the limit may be raised meanwhile. */
const QUOTA_WAIT_MAX = 60;

/**
 * What is known now: `membersAt` is when the members were like this; `requests` and `jobs` are other numbers whenever there
 * is something new to ask for.
 * @type {News}
 */
export const news = nothingYet();

/** @returns {News} */
function nothingYet() {
  // Without a prototype: a model may have the name of what every other object has, such as `constructor`.
  return { at: 0, membersAt: 0, may: [], tasks: [], members: null, models: [], activity: Object.create(null), traffic: Object.create(null), diagnostics: [], requests: 0, jobs: 0, upstreams: { upstreams: [], routes: [] }, parts: [], machines: [], redundancy: [], caller: null, path: undefined };
}

/** How the connection is. */
export const link = {
  isOpen: false,
  /** Since when it is closed or silent, in milliseconds. */
  lost: 0,
  needsKey: false,
  /** Whether the gateway responds, but the rate limit leaves no quota to connect. */
  isLimited: false,
  /** Whether the gateway has rejected the last key. */
  isRejected: sessionStorage.getItem(REJECTED) !== null,
  /** Whether the browser has refused to store a viewer's key. */
  hasStoreFailed: false,
  /** What keeps the page from a gateway that responds. @type {"" | "name" | "host" | "socket"} */
  blocked: "",
  /** Tries to connect since it was open last. */
  tries: 0,
  /** How often it was opened: answers of an earlier connection may be those of another gateway. */
  opened: 0,
};
sessionStorage.removeItem(REJECTED);

/** @type {(() => void)[]} */
const listeners = [];
/** @type {Map<number, {resolve: (result: any) => void, reject: (error: Error) => void}>} */
const waiting = new Map();
/** @type {WebSocket | null} */
let socket = null;
let calls = 0;
let retry = 0;
/** The timer of `watchSilence`. */
let silence = 0;
/** Whether the origin check has passed since the last WebSocket opened. */
let isOriginAllowed = false;

/** Calls back after all news. @param {() => void} listener */
export function onNews(listener) {
  listeners.push(listener);
}

export function changed() {
  listeners.forEach((listener) => listener());
}

/** The API key of this tab; gone when the tab is. */
export function key() {
  return sessionStorage.getItem(KEY) ?? "";
}

/** The viewer's key that the browser has kept, if any. */
export const storedKey = () => readKey(KEY);

/** Removes this tab's key from what outlives the tab. */
export const unstoreKey = () => deleteKey(KEY, key());

/** Only a viewer's key outlives the browser, since it can change nothing. A login would end with its gateway anyway. */
export const isStorable = () => news.caller?.kind === "key" && news.caller.role === "viewer";

/** @param {string} key */
export function logIn(key) {
  if (key) sessionStorage.setItem(KEY, key);
  else sessionStorage.removeItem(KEY);
  Object.assign(news, { may: [], caller: null });
  link.needsKey = false;
  connect();
}

/** The gateway's clock, in milliseconds since 1970: that of a display may be anything. */
let clockAhead = 0;
export function now() {
  return Date.now() - clockAhead;
}

/** Gives up the connection, and what was asked on it. */
function hangUp() {
  clearTimeout(retry);
  clearTimeout(silence);
  socket?.close();
  socket = null;
  link.isOpen = false;
  for (const { reject } of waiting.values()) reject(new Refused({ message: "the connection was lost" }));
  waiting.clear();
}

export function connect() {
  hangUp();
  const address = ROOT.replace(/^http/, "ws") + "/rpc/ws";
  // A browser lets a page set no headers here, so the key is the name of a protocol.
  const protocols = ["jsonrpc-2.0", ...(key() ? ["lineside-key." + key()] : [])];
  const own = new WebSocket(address, protocols);
  socket = own;
  silence = window.setTimeout(lose, 2 * SILENCE + HANG_UP);
  // One that was given up may still speak.
  own.onopen = () => own === socket && begin();
  own.onmessage = ({ data }) => own === socket && receive(JSON.parse(data));
  own.onclose = () => own === socket && lose();
}

function begin() {
  const own = socket;
  link.isOpen = true;
  link.blocked = "";
  isOriginAllowed = false;
  // Without news there is nothing to see: `again` finds out whether the key is still good.
  call("gateway.watch").catch(() => own === socket && lose());
}

function lose() {
  hangUp();
  link.lost ||= now();
  retry = window.setTimeout(again, RETRY[Math.min(link.tries++, RETRY.length - 1)]);
  changed();
}

/** Starts anew with each message. Only an unanswered probe counts, so a browser that was itself stalled raises no alarm. */
function watchSilence() {
  const heardAt = now();
  /** @param {number} ms @param {() => void} step */
  const after = (ms, step) => {
    clearTimeout(silence);
    silence = window.setTimeout(step, ms);
  };
  after(SILENCE, () => {
    callOnce("health").catch(() => {});
    after(SILENCE, () => {
      link.lost ||= heardAt;
      changed();
      after(HANG_UP, lose);
    });
  });
}

/** A browser does not say why it got no WebSocket: a request does. */
async function again() {
  try {
    // Only a POST meets the origin check. It comes second, or each visit without a key would be among the recent errors.
    const isPost = link.tries > 1;
    const request = isPost ? { method: "POST", body: '{"jsonrpc":"2.0","id":0,"method":"health"}' } : {};
    const answer = await fetch(ROOT + (isPost ? "/rpc" : "/v2"), { ...request, headers: keyHeader(key()), cache: "no-store", signal: AbortSignal.timeout(DIAGNOSIS_TIMEOUT) });
    const text = await answer.text();
    // Somebody has logged in meanwhile.
    if (socket) return;
    // A request that took the last of its quota leaves none for the WebSocket, which is no proxy's fault.
    const reset = /;r=0;t=(\d+)/.exec(answer.headers.get("ratelimit") ?? "")?.[1];
    link.isLimited = answer.status === 429 || (answer.ok && reset !== undefined);
    if (isPost) diagnose(link.isLimited ? 429 : answer.status, text);
    if (answer.status === 401 && !key()) {
      link.needsKey = true;
      changed();
      return;
    }
    // A proxy's own 401 says nothing about the key.
    if (answer.status === 401 && text.includes("UNAUTHENTICATED")) return await dropKey();
    // The next quota goes to the WebSocket. Further probes would use it up, and count as rejections.
    if (link.isLimited) {
      retry = window.setTimeout(connect, 1000 * Math.min(Number(reset ?? answer.headers.get("Retry-After")) || 1, QUOTA_WAIT_MAX));
      return changed();
    }
  } catch {
    link.isLimited = false;
    // The gateway is not there: try on.
    diagnose(0, "");
  }
  connect();
}

/** Forgets a key that the gateway has rejected. The reload drops all that the key let the page see. */
async function dropKey() {
  await unstoreKey();
  // Somebody has logged in meanwhile.
  if (socket) return;
  sessionStorage.removeItem(KEY);
  sessionStorage.setItem(REJECTED, "");
  location.reload();
}

/** Finds out from the response to a POST what blocks the WebSocket. @param {number} status @param {string} text */
function diagnose(status, text) {
  if (status === 403 && text.includes("allowed_origins")) link.blocked = text.includes("DNS rebinding") ? "name" : "host";
  // A gateway may just have restarted, so a WebSocket must fail between two good responses.
  else link.blocked = status === 200 && isOriginAllowed ? "socket" : "";
  isOriginAllowed = status === 200;
}

/** @param {any} message */
function receive(message) {
  watchSilence();
  if (message.method === "$/subscription") {
    const { result, seq } = message.params;
    // The subscription has ended, as one does whose key has.
    if (!result) return lose();
    if (seq === 0) {
      // What another key let the page see goes with it.
      Object.assign(news, nothingYet(), { caller: news.caller });
      Object.assign(link, { needsKey: false, isRejected: false, tries: 0, opened: link.opened + 1 });
      identify();
    }
    Object.assign(link, { lost: 0, isLimited: false });
    clockAhead = Date.now() - result.at;
    const { activity, ...others } = result;
    Object.assign(news, others);
    // Parts that have not changed are left out.
    if (others.members) news.membersAt = result.at;
    if (activity) {
      news.activity = nothingYet().activity;
      news.traffic = nothingYet().traffic;
      news.parts = activity.parts ?? [];
      for (const one of activity.models) news.activity[one.name] = one;
      for (const one of activity.traffic ?? []) news.traffic[one.name] = one;
    }
    changed();
    return;
  }
  const call = waiting.get(message.id);
  waiting.delete(message.id);
  if (message.error) call?.reject(new Refused(message.error));
  else call?.resolve(message.result);
}

async function identify() {
  const own = socket;
  const caller = await call("auth.whoami").catch(() => null);
  // It may describe another key.
  if (own !== socket) return;
  news.caller = caller;
  link.hasStoreFailed = isStorable() && (await writeKey(KEY, key()).then(() => false, () => true));
  changed();
}

/** Calls a method of the gateway. @param {string} method @param {any} [params] @returns {Promise<any>} */
export const call = (method, params) => withRetries(() => callOnce(method, params));

/** @type {typeof call} */
function callOnce(method, params) {
  return new Promise((resolve, reject) => {
    if (socket?.readyState !== WebSocket.OPEN) return reject(new Refused({ message: "there is no connection" }));
    const id = ++calls;
    waiting.set(id, { resolve, reject });
    socket.send(JSON.stringify({ jsonrpc: "2.0", id, method, params }));
  });
}

/** @param {string} apiKey @returns {Record<string, string>} */
const keyHeader = (apiKey) => (apiKey ? { "X-Api-Key": apiKey } : {});

/**
 * Sends a request, and gives the answer if it is a good one.
 * @param {string} path @param {RequestInit & {headers?: Record<string, string>}} [options] @returns {Promise<Response>}
 */
export const ask = (path, options = {}, apiKey = key()) => withRetries(() => askOnce(path, options, apiKey), options.signal);

/** @type {typeof ask} */
async function askOnce(path, options = {}, apiKey = "") {
  const answer = await fetch(ROOT + path, { ...options, headers: { ...options.headers, ...keyHeader(apiKey) }, cache: "no-store" });
  if (answer.ok) return answer;
  const text = await answer.text();
  let body;
  try {
    body = JSON.parse(text);
  } catch {
    body = { message: text };
  }
  throw new Refused({ ...body, status: answer.status }, answer.headers.get("Retry-After"));
}

/** With a key, or with a client certificate. */
export const isLoggedIn = () => Boolean(key() || news.caller?.logged_in);

/** Whether the caller has this right. No change is offered without a login, even where the gateway would allow it. @param {string} method */
export const may = (method) => isLoggedIn() && news.may.includes(method);

/** Whether the caller is logged in and may manage nothing. Others are also offered what explains how to get a right. */
export const isViewer = () => isLoggedIn() && news.may.every((method) => method === "records");

/** The feed names only the rights to manage. */
export const mayInfer = () => Boolean(news.caller?.may.includes("infer"));
