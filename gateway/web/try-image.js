/** Trying a model on an image, and drawing its results over it. */

import { h } from "./dom.js";
import { changed } from "./live.js";
import { prediction } from "./prediction.js";
import { hasHeatmap } from "./tasks.js";
import { dropArea, pathOf, post, run, tried } from "./trial.js";
import { digits, t } from "./words.js";

/** @typedef {{box: number[], label?: string, index: number, score: number, polygons?: number[][][], keypoints?: number[][], rotated?: {corners: number[][]}}} Box */

/** Below this score a keypoint is taken to be hidden, and its position a guess. */
const KEYPOINT_SCORE_MIN = 0.5;

/** @param {import("./live.js").Model} model */
export function picture(model) {
  return dropArea(
    { label: tried.picture ? t.anotherPicture : t.dropPicture, accept: "image/*", isSmall: Boolean(tried.picture) },
    (file) => predict(model, file),
    tried.picture && h("div", { class: "result" }, h("figure", null, h("img", { src: tried.picture, alt: t.picture, onload: changed }), overlay()), tried.answer && prediction(tried.answer)),
  );
}

/** @param {import("./live.js").Model} model @param {File} file */
function predict(model, file) {
  run(async (own) => {
    own.picture = URL.createObjectURL(file);
    changed();
    own.answer = await post(own, pathOf(model, hasHeatmap(model) ? "predict?heatmap" : "predict"), file);
    const png = own.answer.heatmap?.png;
    // The page's policy allows no data URLs.
    if (png && own === tried) own.heatmap = URL.createObjectURL(new Blob([Uint8Array.from(atob(png), (char) => char.charCodeAt(0))], { type: "image/png" }));
  });
}

/** The boxes or the heat map, in the image's own pixels. */
function overlay() {
  /** @type {Box[]} */
  const boxes = tried.answer?.boxes ?? [];
  const image = document.querySelector("figure img");
  if (!(image instanceof HTMLImageElement) || image.naturalWidth === 0 || (boxes.length === 0 && !tried.heatmap)) return null;
  const { naturalWidth: width, naturalHeight: height } = image;
  return h(
    "svg",
    { class: "boxes", viewBox: `0 0 ${width} ${height}`, "aria-hidden": "true" },
    // The map's gray is the opacity of one colour.
    tried.heatmap && [h("mask", { id: "heat" }, h("image", { href: tried.heatmap, width, height, preserveAspectRatio: "none" })), h("rect", { class: "heat", width, height, mask: "url(#heat)" })],
    ...boxes.map((box) => drawn(box, width, Math.max(width, height) / 28)),
  );
}

/** @param {Box} box @param {number} width @param {number} letter */
function drawn({ box: [left, top, right, bottom], label, index, score, polygons = [], keypoints = [], rotated }, width, letter) {
  return [
    ...polygons.map((points) => h("polygon", { class: "outline", points: points.join(" ") })),
    rotated ? h("polygon", { points: rotated.corners.join(" ") }) : h("rect", { x: left, y: top, width: right - left, height: bottom - top }),
    ...keypoints.filter(([, , seen = 1]) => seen >= KEYPOINT_SCORE_MIN).map(([cx, cy]) => h("circle", { cx, cy, r: letter / 5 })),
    // In the right half it ends with its box: it would leave the picture.
    h("text", { x: left > width / 2 ? right : left, "text-anchor": left > width / 2 && "end", y: Math.max(letter, top - letter / 3), "font-size": letter }, `${label ?? index} ${digits(score)}`),
  ];
}
