/** Jobs: what waits, what came out, and what failed. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { heading, levelOf } from "./health.js";
import { call, changed, link, news } from "./live.js";
import { trouble } from "./parts.js";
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

export function view() {
  if (link.isOpen && state() !== known && performance.now() - askedAt > EVERY) look();
  return [
    h("div", { class: "title" }, h("h1", null, t.jobs)),
    h("p", { class: "small" }, t.jobsWhy),
    ...news.diagnostics.filter((one) => SUBJECTS.includes(one.about)).map(diagnostic),
    h(
      "div",
      { class: "choice", role: "group", "aria-label": t.result },
      ...["", ...STATES].map((one) => h("button", { "aria-pressed": String(one === status), onclick: () => choose(one) }, one ? name(one) : t.all)),
    ),
    isMissing() ? h("p", null, t.noJobsHere) : trouble(error),
    trouble(refused),
    missing.length > 0 && h("p", { class: "small" }, t.missing(missing.join(", "))),
    jobs && (jobs.length > 0 ? list(jobs) : h("p", null, t.noJobs)),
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

/** @param {any[]} all */
function list(all) {
  const heads = [t.created, t.model, t.result, t.attempts, ""];
  return h(
    "table",
    { class: "list", "aria-label": t.jobs },
    h("thead", null, h("tr", null, ...heads.map((head) => h(head ? "th" : "td", head ? { scope: "col" } : null, head)))),
    h("tbody", null, ...all.flatMap((job) => [row(job, heads), opened.id === job.id && more(job, heads.length)])),
  );
}

/** @param {any} job @param {string[]} heads */
function row(job, heads) {
  const isOver = ["succeeded", "failed", "canceled"].includes(job.status);
  const cells = [
    h("button", { class: "link", "aria-expanded": String(opened.id === job.id), onclick: () => open(job.id) }, time(Date.parse(job.created_at))),
    job.model,
    [shape(LEVELS[job.status]), " ", name(job.status), job.queue_position > 0 && h("span", { class: "small" }, " ", t.ahead(job.queue_position))],
    job.attempts,
    isOver
      ? job.status !== "succeeded" && h("button", { class: "quiet", onclick: () => act("jobs.retry", job.id) }, t.retry)
      : h("button", { class: "quiet", onclick: () => act("jobs.cancel", job.id) }, t.cancel),
  ];
  return h("tr", { key: job.id }, ...cells.map((cell, at) => h("td", { "data-name": heads[at] }, cell)));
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

/** @param {any} job @param {number} columns */
function more({ id }, columns) {
  const { output, error: problem, failures = [] } = opened.document ?? {};
  return h(
    "tr",
    { key: `${id} more`, class: "more" },
    h(
      "td",
      { colspan: columns },
      h("p", null, h("code", null, id)),
      problem && h("p", null, problem),
      ...failures.map((/** @type {any} */ one) => h("p", { class: "small" }, `${one.attempt}. ${time(Date.parse(one.at))} ${one.reason}`)),
      output && h("pre", { tabindex: "0" }, JSON.stringify(output, null, 1).slice(0, 4000)),
    ),
  );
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
