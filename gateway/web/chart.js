/** Shapes of states, and the last hour as bars. */

import { h } from "./dom.js";

/** Each state has a shape of its own: nobody has to tell colours apart. @type {Record<string, [string, string]>} */
const SHAPES = {
  good: ["M12 1a11 11 0 1 0 0 22 11 11 0 0 0 0-22z", "M7 12.5l3.5 3.5L17 8.5"],
  warn: ["M12 1.5L23.5 22H.5z", "M12 9v6M12 18v.5"],
  bad: ["M1.5 1.5h21v21h-21z", "M7.5 7.5l9 9M16.5 7.5l-9 9"],
  idle: ["M12 2.5a9.5 9.5 0 1 0 0 19 9.5 9.5 0 0 0 0-19z", ""],
};

/** @param {string} level */
export function shape(level) {
  const [outline, mark] = SHAPES[level] ?? SHAPES.idle;
  return h(
    "svg",
    { class: `shape ${level}`, viewBox: "0 0 24 24", "aria-hidden": "true" },
    h("path", { class: "outline", d: outline }),
    mark && h("path", { class: "mark", d: mark }),
  );
}

const HEIGHT = 20;

/**
 * A bar for each minute, the failed ones marked from below.
 * @param {string} label @param {number[]} calls @param {number[]} failed
 */
export function bars(label, calls, failed) {
  const most = Math.max(1, ...calls);
  /** @param {number} n */
  const height = (n) => (n === 0 ? 0 : Math.max(1, (n / most) * HEIGHT));
  /** @param {number[]} numbers */
  const path = (numbers) =>
    numbers.map((n, at) => (n === 0 ? "" : `M${at} ${HEIGHT}v-${height(n).toFixed(1)}h.8V${HEIGHT}z`)).join("");
  return h(
    "svg",
    { class: "bars", viewBox: `0 0 ${calls.length} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": label },
    h("path", { class: "axis", d: `M0 ${HEIGHT}h${calls.length}` }),
    h("path", { class: "calls", d: path(calls) }),
    h("path", { class: "failed", d: path(failed) }),
  );
}
