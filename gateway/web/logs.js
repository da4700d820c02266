/** The log of one machine, newest line first. */

import { h } from "./dom.js";
import { labelOf } from "./health.js";
import { call, may, news } from "./live.js";
import { loginHint } from "./login.js";
import { resource } from "./resource.js";
import { choice, state, table, trouble } from "./widgets.js";
import { exact, t } from "./words.js";

/** How often new lines are loaded, in milliseconds. */
const EVERY = 2000;

/** The lines that are shown. */
const LINES_MAX = 300;

/** @typedef {{cursor: number, at_ms: number, level: string, message: string}} Line */

/** @param {string} node @param {Record<string, string>} query */
export function view(node, query) {
  const rows = news.members?.members ?? [];
  const row = rows.find((one) => one.node === node);
  const level = Object.hasOwn(t.logLevels, query.level) ? query.level : "trace";
  const title = h("div", { key: "title", class: "title" }, h("h1", null, row ? t.logOf(labelOf(row, rows)) : t.log));
  if (!may("logs.read")) return [title, loginHint(t.logNeedsLogin)];
  const log = resource(`logs ${node} ${level}`, EVERY, (_, before) => extend(before, node, level));
  /** @type {Line[]} */
  const lines = log.data?.lines ?? [];
  return [
    title,
    h("div", { key: "levels", class: "toolbar" }, h("p", { class: "small" }, t.logNewest(LINES_MAX)), choice(t.logLevel, Object.entries(t.logLevels), level, (value) => (location.hash = `#logs/${node}?level=${value}`))),
    trouble(log.error),
    lines.length > 0 ? table(t.log, [t.logTime, t.logLevel, t.logMessage], lines.toReversed().map(lineRow)) : log.data && h("div", { class: "empty" }, h("p", null, t.logEmpty)),
  ];
}

/** Adds the lines since the last load. @param {{lines: Line[], cursor: number} | undefined} before @param {string} node @param {string} level @returns {Promise<{lines: Line[], cursor: number}>} */
async function extend(before, node, level) {
  const { lines, cursor, more } = await call("logs.read", { node, level, after: before?.cursor ?? 0, tail: LINES_MAX });
  const all = { lines: [...(before?.lines ?? []), ...lines].slice(-LINES_MAX), cursor };
  return more ? extend(all, node, level) : all;
}

/** @param {Line} line */
function lineRow({ cursor, at_ms, level, message }) {
  const word = level === "error" ? state("bad", level) : level === "warn" ? state("warn", level) : level;
  return { key: cursor, cells: [exact(at_ms), word, h("code", { lang: "en" }, message)] };
}
