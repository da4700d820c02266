/** A meter to focus by: the sharpness of the region, beside the best since the region changed. */

import { h } from "./dom.js";
import { changed } from "./live.js";
import { digits, t } from "./words.js";

/** Only so many pixels of each side are read, from the middle. They are not scaled, which would hide a blur. */
const SIDE_MAX = 768;

let meter = { area: "", value: 0, best: 0 };

const canvas = document.createElement("canvas");

/** Root mean square of the second differences. @param {Float32Array} gray @param {number} width */
function curvature(gray, width) {
  let [sum, count] = [0, 0];
  for (let at = width; at < gray.length - width; at++) {
    if (at % width === 0 || at % width === width - 1) continue;
    sum += (gray[at - 1] - 2 * gray[at] + gray[at + 1]) ** 2 + (gray[at - width] - 2 * gray[at] + gray[at + width]) ** 2;
    count += 2;
  }
  return Math.sqrt(sum / Math.max(1, count));
}

/** As the image check does: a slight blur shows between pixels, and a strong one, behind the noise, between blocks. @param {ImageData} image */
export function sharpnessOf({ data, width, height }) {
  const gray = Float32Array.from({ length: width * height }, (_, at) => 0.299 * data[4 * at] + 0.587 * data[4 * at + 1] + 0.114 * data[4 * at + 2]);
  const half = width >> 1;
  const blocks = Float32Array.from({ length: half * (height >> 1) }, (_, index) => {
    const at = 2 * (Math.floor(index / half) * width + (index % half));
    return (gray[at] + gray[at + 1] + gray[at + width] + gray[at + width + 1]) / 4;
  });
  return Math.min(curvature(gray, width), curvature(blocks, half));
}

/** @param {HTMLImageElement} image @param {number[]} [region] */
export function measureSharpness(image, region = [0, 0, image.naturalWidth, image.naturalHeight]) {
  const [width, height] = [0, 1].map((axis) => Math.min(SIDE_MAX, region[axis + 2] - region[axis]));
  const context = canvas.getContext("2d", { willReadFrequently: true });
  if (!context || width < 1 || height < 1) return;
  Object.assign(canvas, { width, height });
  context.drawImage(image, (region[0] + region[2] - width) >> 1, (region[1] + region[3] - height) >> 1, width, height, 0, 0, width, height);
  const [area, value] = [region.join(), sharpnessOf(context.getImageData(0, 0, width, height))];
  meter = { area, value, best: Math.max(value, area === meter.area ? meter.best : 0) };
  changed();
}

export function sharpnessMeter() {
  const { value, best } = meter;
  // Room above the best shows that it can still rise.
  const at = (/** @type {number} */ position) => `${(80 * position) / (best || 1)}%`;
  return h(
    "div",
    { class: "measure sharpness" },
    h("p", null, h("b", null, t.measures.sharpness), h("b", null, digits(value))),
    h("div", { class: "scale", "aria-hidden": "true" }, h("i", { style: { width: at(value) } }), h("b", { style: { left: at(best) } })),
    h("p", { class: "small" }, h("span", null, t.focusHow), h("button", { class: "link", title: t.resetBest, onclick: () => (meter.best = meter.value) }, t.best(digits(best)))),
  );
}
