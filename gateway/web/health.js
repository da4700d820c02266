/** What is wrong, since when, and what mends it: pure, from the news. */

import { folded } from "./alarms.js";

/**
 * @typedef {"good" | "warn" | "bad" | "idle"} Level
 * @typedef {{level: Level, what: string, why?: string, command?: string, at?: string, short?: string, covers?: string,
 *   station?: string, model?: string, details?: string[], stations?: string[], word?: string, load?: string, covered?: string[]}} Finding
 * `short` is what is read aloud, where the rest changes all the time.
 * `covers` names the diagnostic of the gateway that a finding says in the reader's language.
 * An alarm about `stations` has a `word` for its cause, the `details` and models that it has `covered`, and may offer to `load` one.
 */

/** Share of failed requests from which a model counts as failing. */
const FAILING = 0.05;

/** Failed requests in a minute below which their share says nothing. */
const FAILING_MIN = 3;

/** Reasons for which a model was unloaded on purpose begin so. */
const BY_ORDER = /^(unloaded on request|not loaded: this node loads models on request only)/;

/** Subjects of warnings about intended states: the views of machines and models show them, and nobody has to act. */
const INTENDED = ["cordon", "unloaded", "sharing", "isolation"];

/** Subjects that a member reports about other machines, or about the whole cluster. */
const NOT_OWN = ["missing_records", "api_keys", "quotas", "ca_certificate"];

/** Subjects of problems that usually pass within seconds. */
const PASSING = ["loading", "trust"];

/** @param {import("./live.js").Diagnostic} diagnostic @returns {Level} */
export const levelOf = ({ severity, about }) => (severity === "problem" && !PASSING.includes(about) ? "bad" : "warn");

/** @param {import("./live.js").Diagnostic} diagnostic */
const needsAttention = ({ severity, about }) => severity === "problem" || !INTENDED.includes(about);

/** @param {number[]} numbers */
export const total = (numbers) => numbers.reduce((sum, n) => sum + n, 0);

/** @param {import("./live.js").Row} row */
export const isPresent = (row) => row.state === "alive" || row.state === "suspect";

/** A member's name, with the start of its id where that is ambiguous. @param {import("./live.js").Row} row @param {import("./live.js").Row[]} rows */
export const labelOf = ({ name, node }, rows) => (name && rows.filter((other) => other.name === name).length < 2 ? name : `${name} ${node.slice(0, 8)}`.trim());

/** How a machine is: how bad, and which word says it. @param {import("./live.js").Row} row @returns {{level: Level, word: string}} */
export function machineState(row) {
  const { state, member, ejected } = row;
  if (state === "down") return { level: "bad", word: "down" };
  if (state === "left" || state === "revoked") return { level: "idle", word: state };
  // The gateway's own calls find out sooner than the members do together.
  if (state === "suspect" || ejected === "broken") return { level: "warn", word: "noAnswer" };
  if (member?.draining || ejected === "leaving") return { level: "idle", word: "leaving" };
  if (member?.cordoned) return { level: "idle", word: "cordoned" };
  if (ejected) return { level: "warn", word: "ejected" };
  if (member?.problems && Object.keys(member.problems).length > 0) return { level: "warn", word: "failing" };
  // One about a model marks that model instead.
  if (member?.diagnostics?.some((one) => !one.model && !NOT_OWN.includes(one.about))) return { level: "warn", word: "attention" };
  return { level: "good", word: "works" };
}

/**
 * How a model is, by its best version.
 * @param {import("./live.js").Model[]} versions @param {import("./live.js").Activity} [activity]
 * @param {import("./live.js").Diagnostic[]} [diagnostics]
 * @returns {{level: Level, word: string, reason?: string}}
 */
export function modelState(versions, activity, diagnostics = []) {
  if (versions.some(serves)) {
    if (isFailing(activity)) return { level: "bad", word: "failing" };
    const own = diagnostics.filter((one) => one.model === versions[0].name && needsAttention(one) && !stationOf(one));
    const worst = own.find((one) => levelOf(one) === "bad") ?? own.find((one) => !PASSING.includes(one.about));
    return worst ? { level: levelOf(worst), word: "attention", reason: worst.message } : { level: "good", word: "serves" };
  }
  const loading = versions.some((model) => model.state === "LOADING");
  if (loading) return { level: "idle", word: "loading" };
  const reason = versions.map((model) => model.reason).find(Boolean);
  if (versions.every((model) => BY_ORDER.test(model.reason ?? ""))) return { level: "idle", word: "unloaded", reason };
  return { level: "bad", word: "notServed", reason };
}

/** @param {import("./live.js").Model} model */
export const serves = (model) => model.state === "READY" || Boolean(model.engine?.on_demand);

/** Whether a version serves, and is no canary. @param {import("./live.js").Model} model */
export const isStable = (model) => serves(model) && (model.engine?.rollout?.state ?? "proved") === "proved";

/** @param {import("./live.js").Activity} [activity] */
function isFailing(activity) {
  if (!activity) return false;
  return activity.failed_now >= FAILING_MIN && activity.failed_now >= FAILING * activity.calls_now;
}

/** The models by their names, each with its versions, the latest first. @param {import("./live.js").Model[]} models */
export function byName(models) {
  /** @type {Map<string, import("./live.js").Model[]>} */
  const names = new Map();
  for (const model of models) names.set(model.name, [model, ...(names.get(model.name) ?? [])]);
  return names;
}

/**
 * All that needs somebody, the worst first.
 * @param {import("./live.js").News} news @param {typeof import("./words.js")} words @param {number} now @returns {Finding[]}
 */
export function findings(news, { t, time, until, share }, now) {
  /** @type {Finding[]} */
  const found = [];
  const rows = news.members?.members ?? [];
  for (const row of rows) {
    const { name, member } = row;
    const since = time(news.membersAt - row.seen_ms_ago);
    const { word } = machineState(row);
    if (word === "down") {
      found.push({ level: "bad", what: t.memberDown(name, since), why: t.memberDownWhy, command: "systemctl status lineside", at: name, covers: `machine/${name}` });
    } else if (word === "noAnswer") {
      found.push({ level: "warn", what: t.memberSilent(name, since), why: t.memberSilentWhy, at: name, covers: `machine/${name}` });
    } else if (word === "ejected") {
      found.push({ level: "warn", what: t.memberEjected(name), why: t.memberEjectedWhy, at: name });
    }
    if (!isPresent(row) || !member) continue;
    const ends = member.certificate_expires * 1000;
    const certificate = news.diagnostics.find((one) => one.about === "certificate" && one.member === name);
    if (certificate && ends > now) {
      found.push({ level: levelOf(certificate), what: t.certificateEnds(name, until(ends)), why: t.certificateWhy, command: "lineside status", at: name, covers: `certificate/${name}` });
    }
  }
  for (const [name, versions] of byName(news.models)) {
    const activity = news.activity[name];
    const { word, reason } = modelState(versions, activity);
    if (word === "notServed") {
      found.push({ level: "bad", what: t.modelMissing(name), why: reason, model: name, command: `lineside models ${quoted(name)}`, covers: `unserved/${name}` });
    } else if (word === "failing" && activity) {
      const part = share(activity.failed_now / activity.calls_now);
      found.push({ level: "bad", what: t.modelFails(name, part), why: t.modelFailsWhy, model: name, short: `${name}: ${t.failing}` });
    }
  }
  if (news.members && !rows.some((row) => isPresent(row) && row.role === "node")) {
    found.push({ level: "bad", what: t.noNode, command: "lineside status", covers: "nodes/" });
  }
  // All that `lineside status` lists, whatever its subject: a degraded cluster never looks healthy here.
  const covered = new Set(found.map((finding) => finding.covers));
  for (const diagnostic of news.diagnostics.filter(needsAttention)) {
    const { about, member, model, message } = diagnostic;
    if (covered.has(`${about}/${member ?? model ?? ""}`)) continue;
    found.push({ level: levelOf(diagnostic), what: qualityHeading(diagnostic, news.parts, t) ?? heading(diagnostic, t), why: message, at: member, model, station: stationOf(diagnostic) ?? warnedRow(diagnostic, news.parts)?.station });
  }
  const states = new Map([...byName(news.models)].filter(([, versions]) => !versions.some(serves)).map(([name, versions]) => [name, modelState(versions)]));
  const unserved = new Map([...states].map(([name, { reason }]) => [name, reason ?? ""]));
  // Sorting keeps the order of what is as bad.
  return folded(found, unserved, (model) => states.get(model)?.word === "unloaded", t).sort((a, b) => Number(b.level === "bad") - Number(a.level === "bad"));
}

/** A diagnostic has a field for the model, but names its station only in the text. @param {import("./live.js").Diagnostic} diagnostic */
export const stationOf = ({ message }) => /^station ([^\s:]+):/.exec(message)?.[1];

/** The parts that a warning about quality is about. @param {import("./live.js").Diagnostic} diagnostic @param {import("./live.js").PartCounts[]} parts */
function warnedRow({ about, model, message }, parts) {
  const rows = parts.filter((row) => about === "quality" && row.model === model && row.warning);
  return rows.find(({ station }) => station && message.split(/[^\w.-]+/).includes(station)) ?? rows.find(({ station }) => !station);
}

/** @param {import("./live.js").Diagnostic} diagnostic @param {import("./live.js").PartCounts[]} parts @param {import("./en.js").Texts} t */
function qualityHeading(diagnostic, parts, t) {
  const row = warnedRow(diagnostic, parts);
  return row?.warning && `${row.station ?? row.model}: ${t.warnings[row.warning] ?? t.attention}`;
}

/** @param {import("./live.js").Diagnostic} diagnostic @param {import("./en.js").Texts} t */
export function heading(diagnostic, t) {
  const { about, member, model } = diagnostic;
  const station = stationOf(diagnostic);
  if (station) return (/^station \S+ its standby \S+ is not ready/.test(diagnostic.message) ? t.standbyAlarm : t.memberTrouble)(station);
  if (model && about === "requests") return t.modelRejects(model);
  if (model && about === "versions") return t.versionsDiffer(model);
  if (model && about === "loading") return `${model}: ${t.loading}`;
  if (about === "upstreams" || about === "budgets") return t.upstreamTrouble;
  if (about === "missing_records") return t.recordsMissing;
  if (member && about === "disk") return t.diskLow(member);
  if (member && about === "retention") return t.retentionCut(member);
  if (about === "api_keys") return t.keyExpiry;
  if (about === "quotas") return t.quotaLow;
  if (model && about === "capacity") return t.nearCapacity(model);
  if (about === "brokers") return t.brokerTrouble;
  if (about === "webhooks") return t.webhookTrouble;
  const name = model ?? member;
  return name ? t.memberTrouble(name) : t.degraded;
}

/** A text as a shell takes it. @param {string} text */
export const quoted = (text) => (/^[\w.:/@-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);
