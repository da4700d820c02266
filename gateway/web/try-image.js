/** Trying a model on an image, and drawing its results over it. */

import { h } from "./dom.js";
import { changed } from "./live.js";
import { allBoxes, laterLabels, prediction, toneOf } from "./prediction.js";
import { hasHeatmap } from "./tasks.js";
import { dropArea, pathOf, post, run, tried } from "./trial.js";
import { digits, t } from "./words.js";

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
  const boxes = allBoxes(tried.answer?.boxes ?? []);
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

/** @param {import("./prediction.js").Box} box @param {number} width @param {number} letter */
function drawn(box, width, letter) {
  const { box: [left, top, right, bottom], label, index, score, polygons = [], keypoints = [], rotated, results = {} } = box;
  const tones = Object.values(results).flatMap(({ verdict }) => (verdict ? toneOf(verdict) : []));
  const tone = tones.includes("bad") ? "bad" : tones.length > 0 && tones.every(Boolean) && "good";
  // In the right half a text ends with its box: it would leave the picture.
  const side = { x: left > width / 2 ? right : left, "text-anchor": left > width / 2 && "end", "font-size": letter };
  const first = Math.max(letter, top - letter / 3);
  return [
    ...polygons.map((points) => h("polygon", { class: "outline", points: points.join(" ") })),
    rotated ? h("polygon", { class: tone, points: rotated.corners.join(" ") }) : h("rect", { class: tone, x: left, y: top, width: right - left, height: bottom - top }),
    ...keypoints.filter(([, , seen = 1]) => seen >= KEYPOINT_SCORE_MIN).map(([cx, cy]) => h("circle", { cx, cy, r: letter / 5 })),
    h("text", { ...side, y: first }, label ?? index, score !== undefined && ` ${digits(score)}`),
    ...laterLabels(box).map((text, line) => h("text", { ...side, y: first + (line + 1.2) * letter * 1.2 }, text)),
  ];
}
