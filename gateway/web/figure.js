/** An image with a prediction drawn over it. */

import { h } from "./dom.js";
import { allBoxes, boxTone, laterLabels } from "./prediction.js";
import { score as scoreText } from "./words.js";

/** Below this score a keypoint is taken to be hidden, and its position a guess. */
const KEYPOINT_SCORE_MIN = 0.5;

/** @typedef {{url: string, width: number, height: number}} Picture `width` is 0 if the browser cannot show the format. */

/** The caller revokes its `url`. @param {Blob} blob @returns {Promise<Picture>} */
export function pictureOf(blob) {
  const image = new Image();
  const url = (image.src = URL.createObjectURL(blob));
  return new Promise((resolve) => {
    image.onload = image.onerror = () => resolve({ url, width: image.naturalWidth, height: image.naturalHeight });
  });
}

/** The page's policy allows no data URLs. @param {string} base64 */
export const blobOf = (base64) => new Blob([Uint8Array.from(atob(base64), (char) => char.charCodeAt(0))]);

/** @param {Picture} picture @param {any} prediction @param {{alt: string, hasLabels?: boolean, heatmap?: string}} options */
export function annotated({ url, width, height }, prediction, { alt, hasLabels = false, heatmap }) {
  const boxes = allBoxes(prediction?.boxes ?? []);
  const letter = Math.max(width, height) / 34;
  const [left, top, right, bottom] = prediction?.region ?? [0, 0, width, height];
  return [
    h("img", { src: url, alt }),
    width > 0 &&
      h(
        "svg",
        { class: "boxes", viewBox: `0 0 ${width} ${height}`, "aria-hidden": "true" },
        prediction?.region && regionMask({ width, height }, prediction.region),
        // The map's gray is the opacity of one colour.
        heatmap && [h("mask", { id: "heat" }, h("image", { href: heatmap, x: left, y: top, width: right - left, height: bottom - top, preserveAspectRatio: "none" })), h("rect", { class: "heat", width, height, mask: "url(#heat)" })],
        boxes.map((box) => outline(box, letter)),
        // Last, so that no box covers a label. A box that passed has none: those that failed stand out.
        hasLabels && boxes.filter((box) => boxTone(box) !== "good").map((box) => caption(box, width, letter)),
      ),
  ];
}

/** Dims what lies outside a station's region. @param {{width: number, height: number}} size @param {number[]} region */
export function regionMask({ width, height }, [left, top, right, bottom]) {
  const inner = `M${left} ${top}H${right}V${bottom}H${left}z`;
  return [h("path", { class: "outside", d: `M0 0H${width}V${height}H0z${inner}` }), h("path", { class: "region", d: inner })];
}

/** @param {import("./prediction.js").Box} box @param {number} letter */
function outline(box, letter) {
  const { box: [left, top, right, bottom], polygons = [], keypoints = [], rotated } = box;
  const tone = boxTone(box);
  return [
    polygons.map((points) => h("polygon", { class: "outline", points: points.join(" ") })),
    rotated ? h("polygon", { class: tone, points: rotated.corners.join(" ") }) : h("rect", { class: tone, x: left, y: top, width: right - left, height: bottom - top }),
    keypoints.filter(([, , seen = 1]) => seen >= KEYPOINT_SCORE_MIN).map(([cx, cy]) => h("circle", { cx, cy, r: letter / 5 })),
  ];
}

/** @param {import("./prediction.js").Box} box @param {number} width @param {number} letter */
function caption(box, width, letter) {
  const { box: [left, top, right], label, index, score } = box;
  const own = `${label ?? index}${score === undefined ? "" : ` ${scoreText(score)}`}`;
  const lines = boxTone(box) === "bad" ? laterLabels(box) : [own, ...laterLabels(box)];
  // In the right half a text ends with its box: it would leave the image.
  const side = { x: left > width / 2 ? right : left, "text-anchor": left > width / 2 && "end", "font-size": letter };
  return lines.map((text, line) => h("text", { ...side, y: Math.max(letter, top - letter / 2.5) + line * letter * 1.5 }, text));
}
