/** Shapes of states, and bar charts. */

import { h } from "./dom.js";

/** Each state has a shape of its own: nobody has to tell colours apart. @type {Record<string, [string, string]>} */
const SHAPES = {
  good: ["M12 1a11 11 0 1 0 0 22 11 11 0 0 0 0-22z", "M7 12.5l3.5 3.5L17 8.5"],
  warn: ["M12 1.5L23.5 22H.5z", "M12 9v6M12 18v.5"],
  bad: ["M1.5 1.5h21v21h-21z", "M7.5 7.5l9 9M16.5 7.5l-9 9"],
  fault: ["M12 .5L23.5 12 12 23.5.5 12z", "M12 7v5.5M12 16.5v.5"],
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

/** @typedef {{name: string, label: string, values: number[], shown?: number[]}} Layer `name` is its class. Tooltips have `shown`, if it differs from the heights. */

const HEIGHT = 100;

/** One NOK among thousands still shows. */
const BAR_HEIGHT_MIN = 1.5;

/** @param {Layer[]} layers */
const sums = (layers) => (layers[0]?.values ?? []).map((_, at) => layers.reduce((sum, { values }) => sum + values[at], 0));

/** Fewest bars of a chart: one minute of parts must not fill it. */
const BARS_MIN = 10;

/** The layers without the empty bars at their start. @param {Layer[]} layers @returns {Layer[]} */
export function fitted(layers) {
  const all = sums(layers);
  const from = Math.max(0, Math.min(all.findIndex((sum) => sum > 0), all.length - BARS_MIN));
  return layers.map((layer) => ({ ...layer, values: layer.values.slice(from) }));
}

/** Stacked bars, the first layer lowest. @param {Layer[]} layers @param {number} [top] The value at the upper edge. @param {import("./dom.js").Child} [more] */
export function bars(layers, top = Math.max(1, ...sums(layers)), more = null) {
  const stacked = sums(layers).map(() => 0);
  const paths = layers.map(({ name, values }) => {
    const pieces = values.map((value, at) => {
      if (value === 0) return "";
      const [base, height] = [stacked[at], Math.max(BAR_HEIGHT_MIN, (value / top) * HEIGHT)];
      stacked[at] += height;
      return `M${at + 0.1} ${(HEIGHT - base).toFixed(1)}v-${height.toFixed(1)}h.8v${height.toFixed(1)}z`;
    });
    return h("path", { class: `layer ${name}`, d: pieces.join("") });
  });
  return h("svg", { class: "bars", viewBox: `0 0 ${stacked.length} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" }, paths, more);
}

/** The smallest round number at or above this one whose half is round too. @param {number} most */
function roundTop(most) {
  const power = 10 ** Math.floor(Math.log10(most));
  return power * ([1, 2, 4, 6, 8].find((factor) => factor * power >= most) ?? 10);
}

/**
 * Bars with axes. The labels are HTML, so that they keep their size at any width.
 * @param {import("./dom.js").Child} caption @param {Layer[]} layers @param {{ticks: string[], titles: string[]}} axis A text for each bar.
 * @param {(value: number) => string} format @param {number} least The lowest top of the scale.
 */
export function chart(caption, layers, { ticks, titles }, format, least) {
  const top = roundTop(Math.max(least, ...sums(layers)));
  const tips = titles.map((title, at) => h("rect", { x: at, width: 1, height: HEIGHT }, h("title", null, [title, ...layers.map(({ label, values, shown = values }) => `${label}: ${format(shown[at])}`)].join("\n"))));
  return h(
    "figure",
    { class: "chart" },
    h("figcaption", null, caption),
    h("div", { class: "y", "aria-hidden": "true" }, [top, top / 2, 0].map((value) => h("span", null, format(value)))),
    bars(layers, top, tips),
    h("div", { class: "x", "aria-hidden": "true" }, ticks.map((tick, at) => tick && h("span", { style: { left: `${(at / ticks.length) * 100}%` } }, tick))),
  );
}

/** @param {string[][]} entries The class and the text of each layer. */
export const legend = (entries) => h("span", { class: "legend" }, entries.map(([name, text]) => h("span", null, h("i", { class: `layer ${name}` }), text)));
