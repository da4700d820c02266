/** Jobs: what waits, what came out, and what failed. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { heading, levelOf } from "./health.js";
import { call, changed, isLoggedIn, isViewer, link, mayInfer, news } from "./live.js";
import { loginHint } from "./login.js";
import { resource } from "./resource.js";
import { choice, table, trouble } from "./widgets.js";
import { t, time } from "./words.js";

/** How often the list is asked for at most, while jobs change, in milliseconds. */
const EVERY = 2000;

/** Jobs that are shown: the latest. */
const SHOWN_MAX = 100;

const STATES = ["starting", "processing", "succeeded", "failed", "canceled"];

/** @type {Record<string, string>} */
const LEVELS = { starting: "idle", processing: "idle", succeeded: "good", failed: "bad", canceled: "idle" };

/** Subjects of the diagnostics that concern jobs. */
const SUBJECTS = ["brokers", "webhooks", "waiting_jobs", "jobs"];

let status = "";
/** @type {any[] | null} */
let jobs = null;
/** @type {string[]} */
let missing = [];
/** Why there is no list. @type {any} */
let error;
/** Why the last order was not carried out. @type {any} */
let refused;
let askedAt = -Infinity;
/** How things stood when the list was asked for. */
let known = "";
/** The job that is looked at, with its whole document: the list has no results. @type {{id: string, document?: any}} */
let opened = { id: "" };

/** The feed knows only of jobs since the gateway's start. */
export const exist = () => !isBarred() && (news.jobs > 0 || news.diagnostics.some((one) => SUBJECTS.includes(one.about)) || (mayInfer() && resource("any job", Infinity, () => call("jobs.list", { limit: 1 })).data?.results.length > 0));

/** Who may run no model may list no job. */
const isBarred = () => isViewer() && !mayInfer();

export function view() {
  if (isBarred()) return [h("div", { class: "title" }, h("h1", null, t.jobs)), loginHint(t.jobsWhy)];
  if (link.isOpen && state() !== known && performance.now() - askedAt > EVERY) look();
  return [
    h("div", { class: "title" }, h("h1", null, t.jobs)),
    h("p", { class: "small" }, t.jobsWhy),
    ...news.diagnostics.filter((one) => SUBJECTS.includes(one.about)).map(diagnostic),
    choice(t.result, ["", ...STATES].map((one) => [one, one ? name(one) : t.all]), status, choose),
    isMissing() ? h("p", null, t.noJobsHere) : trouble(error),
    trouble(refused),
    missing.length > 0 && h("p", { class: "small" }, t.missing(missing.join(", "))),
    jobs && (jobs.length > 0 ? table(t.jobs, [t.created, t.model, t.result, t.attempts, ""], jobs.map(row)) : h("p", { class: "empty" }, t.noJobs)),
  ];
}

/** @param {import("./live.js").Diagnostic} one */
const diagnostic = (one) => h("p", { class: one.severity === "problem" ? "trouble" : "small", role: "status" }, shape(levelOf(one)), " ", h("strong", null, heading(one, t)), " ", one.message);

/** @param {string} state @returns {string} */
const name = (state) => /** @type {Record<string, any>} */ (t)[state] ?? state;

/** Another text whenever the list may be another one. */
const state = () => `${link.opened} ${news.jobs}`;

async function look() {
  askedAt = performance.now();
  known = state();
  const asked = status;
  try {
    const found = await call("jobs.list", { limit: SHOWN_MAX, ...(asked ? { status: asked } : {}) });
    if (asked !== status) return;
    ({ results: jobs, missing } = found);
    error = undefined;
    if (opened.id) read(opened);
  } catch (problem) {
    error = problem;
    if (!isMissing()) known = "";
  }
  changed();
}

/** Whether this gateway has no jobs at all, and never will. */
const isMissing = () => ["NOT_IMPLEMENTED", "METHOD_NOT_FOUND"].includes(error?.code);

/** @param {string} wanted */
function choose(wanted) {
  status = wanted;
  jobs = null;
  look();
}

/** @param {any} job */
function row(job) {
  const isOver = ["succeeded", "failed", "canceled"].includes(job.status);
  const cells = [
    h("button", { class: "link", "aria-expanded": String(opened.id === job.id), onclick: () => open(job.id) }, time(Date.parse(job.created_at))),
    job.model,
    [shape(LEVELS[job.status]), " ", name(job.status), job.queue_position > 0 && h("span", { class: "small" }, " ", t.ahead(job.queue_position))],
    job.attempts,
    isLoggedIn() &&
      (isOver
        ? job.status !== "succeeded" && h("button", { class: "quiet", onclick: () => act("jobs.retry", job.id) }, t.retry)
        : h("button", { class: "quiet", onclick: () => act("jobs.cancel", job.id) }, t.cancel)),
  ];
  return { key: job.id, cells, more: opened.id === job.id && more(job.id) };
}

/** @param {string} id */
function open(id) {
  opened = { id: opened.id === id ? "" : id };
  changed();
  if (opened.id) read(opened);
}

/** @param {typeof opened} own */
async function read(own) {
  own.document = await call("jobs.get", { id: own.id }).catch((problem) => ({ error: problem.message }));
  changed();
}

/** @param {string} id */
function more(id) {
  const { output, error: problem, failures = [] } = opened.document ?? {};
  return [
    h("p", null, h("code", null, id)),
    problem && h("p", null, problem),
    ...failures.map((/** @type {any} */ one) => h("p", { class: "small" }, `${one.attempt}. ${time(Date.parse(one.at))} ${one.reason}`)),
    output && h("pre", { tabindex: "0" }, JSON.stringify(output, null, 1).slice(0, 4000)),
  ];
}

/** @param {string} method @param {string} id */
async function act(method, id) {
  refused = undefined;
  try {
    await call(method, { id });
  } catch (problem) {
    refused = problem;
  }
  await look();
}
