/** A taught model's report: the scores of its images as a chart with the threshold, the parts that it decides, and what it cannot see. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { verdictTag } from "./records.js";
import { duration, score as scoreText, t } from "./words.js";

/**
 * @typedef {import("./dom.js").Child} Child
 * @typedef {{id: string, score: number}} Scored
 * @typedef {{id: string, model: string, region: number[] | null, proposed_region?: number[] | null, good: Scored[], bad: Scored[], patch_pixels: number[], part_ms: number,
 *   near_duplicates: number, notes: string[], checks: string[], fixed_position: boolean, odd: {id: string, kept: boolean}[], changes: any}} Taught
 * @typedef {{set: (threshold: number) => void, line?: number | null, actions?: Child, thumbnail: (id: string) => Child}} Editor `line` is the line's threshold.
 */

/** Teaching scales the scores so that its own choice is here. */
export const SUGGESTED = 0.5;

export const STEP = 0.001;

/** Parts in one gallery, the nearest to the threshold first. */
const SHOWN_MAX = 12;

/** Dots of a row are spread in this many lines, so that close scores do not hide each other. */
const LINES = 5;

/** Without an `editor` the threshold is fixed, and there are no images. @param {Taught} taught @param {number} threshold @param {Editor} [editor] */
export function report(taught, threshold, editor) {
  const { good, bad, patch_pixels, part_ms, near_duplicates, odd, notes } = taught;
  const warnings = [bad.length === 0 && editor && t.missedDefectsUnknown, near_duplicates > 0 && t.nearDuplicates(near_duplicates), odd.length > 0 && !editor && `${t.oddCount}: ${odd.length}`];
  /** @param {Taught["odd"][0]} image */
  const oddTile = ({ id, kept }) => h("li", { key: id, class: "part" }, editor?.thumbnail(id), h("span", { class: "line small" }, kept ? t.oddKept : t.oddLeftOut));
  return [
    h("p", { key: "about", class: "small" }, t.teachFrom(good.length, bad.length), " ", t.perPart(duration(part_ms * 1000), patch_pixels.map(Math.round).join(" × "))),
    warnings.map((text) => text && h("p", { class: "notice" }, shape("warn"), " ", text)),
    chart(taught, threshold, editor),
    editor && odd.length > 0 && h("section", { key: "odd" }, h("p", { class: "notice" }, shape("warn"), " ", t.oddImages), h("ul", { class: "gallery" }, odd.map(oddTile))),
    abilities(taught),
    notes.length > 0 && h("ul", { key: "notes", class: "small notes", lang: "en" }, notes.map((note) => h("li", null, note))),
  ];
}

/** @param {Taught} taught @param {number} threshold @param {Editor} [editor] */
function chart({ good, bad }, threshold, editor) {
  const all = [...good.map((image) => ({ ...image, label: "good" })), ...bad.map((image) => ({ ...image, label: "bad" }))];
  const before = editor?.line ?? SUGGESTED;
  const scores = [SUGGESTED, before, ...all.map(({ score }) => score)];
  // A threshold that was typed may lie outside. The scale holds still while the slider moves.
  const min = Math.min(threshold, Math.max(STEP, Math.floor(20 * Math.min(...scores) - 0.5) / 20));
  const max = Math.max(threshold, Math.min(1 - STEP, Math.ceil(20 * Math.max(...scores) + 0.5) / 20));
  const at = (/** @type {number} */ score) => `${(100 * (score - min)) / (max - min)}%`;
  /** @param {Scored} image */
  const fails = ({ score }, limit = threshold) => limit < score;
  const isWrong = (/** @type {(typeof all)[0]} */ image) => fails(image) === (image.label === "good");
  const hasMoved = (/** @type {Scored} */ image) => fails(image) !== fails(image, before);

  /** @param {string} label */
  const row = (label) => {
    const own = all.filter((image) => image.label === label).sort((a, b) => a.score - b.score);
    const dots = own.map((image, index) => h("i", { key: image.id, class: isWrong(image) && "wrong", style: { left: at(image.score), top: `${15 + (70 * ((2 * index) % LINES)) / (LINES - 1)}%` } }));
    return own.length > 0 && [h("p", { class: "small" }, t.exampleSets[label]), h("div", { class: `dots ${label}` }, dots)];
  };
  /** @param {string} title @param {typeof all} images */
  const gallery = (title, images) => {
    const nearest = images.sort((a, b) => Math.abs(a.score - threshold) - Math.abs(b.score - threshold)).slice(0, SHOWN_MAX);
    /** @param {(typeof all)[0]} image */
    const tile = (image) => h("li", { key: image.id, class: "part" }, editor?.thumbnail(image.id), h("span", { class: "line" }, verdictTag(fails(image) ? "nok" : "ok"), h("span", null, scoreText(image.score))), h("span", { class: "line small" }, t.collectedAs[image.label]));
    return editor && images.length > 0 && h("section", { key: title, "aria-label": title }, h("h3", null, `${title}: ${images.length}`), h("ul", { class: "gallery" }, nearest.map(tile)));
  };
  /** @param {string} label @param {number} total */
  const errors = (label, total) => {
    const count = all.filter((image) => image.label === label && isWrong(image)).length;
    return total > 0 && h("div", null, h("dt", null, t.misjudged[label]), h("dd", null, shape(count > 0 ? "warn" : "good"), " ", t.countOf(count, total)));
  };
  return [
    h(
      "figure",
      { key: "chart", class: "scores" },
      h("div", { class: "plot", "aria-hidden": "true" }, h("b", { style: { left: at(threshold) } }, "NOK"), editor?.line && h("u", { style: { left: at(editor.line) } }), row("good"), row("bad")),
      editor && h("input", { type: "range", min, max, step: STEP, value: String(threshold), "aria-label": t.threshold, oninput: (/** @type {any} */ { target }) => editor.set(Number(target.value)) }),
      h("figcaption", { class: "small" }, h("span", null, scoreText(min)), h("span", null, t.anomalyScore), h("span", null, scoreText(max))),
    ),
    h("dl", { key: "figures", class: "figures" }, h("div", null, h("dt", null, t.threshold), h("dd", null, scoreText(threshold))), errors("good", good.length), errors("bad", bad.length)),
    editor && h("p", { key: "presets", class: "small presets" }, editor.line && preset(editor, t.onLine, editor.line), preset(editor, t.suggested, SUGGESTED)),
    h("p", { key: "few", class: "small" }, t.ratesWhy, bad.length > 0 && [" ", t.ratesOnlyShown]),
    editor?.actions,
    gallery(t.changeSides, all.filter(hasMoved)),
    gallery(t.wrongSide, all.filter((image) => isWrong(image) && !hasMoved(image))),
  ];
}

/** @param {Editor} editor @param {string} label @param {number} threshold */
const preset = ({ set }, label, threshold) => h("button", { key: label, class: "link", onclick: () => set(threshold) }, `${label}: ${scoreText(threshold)}`);

/** The model's checks, what it cannot see, and how it differs from the version before. @param {Taught} taught */
function abilities({ checks, fixed_position, changes }) {
  const names = (/** @type {string[]} */ list) => list.map((check) => t.checkNames[check]).join(", ");
  const blind = Object.keys(t.checkNames).filter((check) => !checks.includes(check)).map((check) => (check === "presence" && !fixed_position ? "position" : check));
  const limits = Object.entries(changes?.limits ?? {}).map(([check, ratio]) => /** @type {const} */ ([check, Math.round(100 * (ratio - 1))])).filter(([, percent]) => percent !== 0);
  const differences = changes && [
    t.imagesSince(changes.images_added, changes.images_removed),
    changes.checks_added.length > 0 && `${t.switchStates.true}: ${names(changes.checks_added)}`,
    changes.checks_removed.length > 0 && `${t.switchStates.false}: ${names(changes.checks_removed)}`,
    ...limits.map(([check, percent]) => t.limitSince(t.checkNames[check], percent)),
    t.verdictsSince(changes.now_passing.length, changes.now_rejected.length),
  ];
  const list = (/** @type {string} */ title, /** @type {string[]} */ lines) => h("section", { key: title }, h("h3", null, title), h("ul", { class: "small" }, lines.filter(Boolean).map((line) => h("li", null, line))));
  return [h("p", { key: "checks" }, t.checksOn(names(checks))), list(t.cannotSee, [...blind, "always"].map((kind) => t.blindSpots[kind])), differences && list(t.sinceServing, differences)];
}
