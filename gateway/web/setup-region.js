/** A station's region: drawn or moved on the image, or typed. Its edges are left, top, right and bottom, in pixels. */

import { h } from "./dom.js";
import { regionMask } from "./figure.js";
import { changed } from "./live.js";
import { t } from "./words.js";

/** @typedef {import("./figure.js").Picture} Picture */
/** @typedef {(edges: number[] | undefined) => void} SetRegion */

/** A smaller one is a click that slipped. */
const SIDE_MIN = 16;

/** The drag under way. `moved` is the region that it began in. @type {{from: number[], moved?: number[], edges?: number[]} | undefined} */
let drag;

/** @param {number} value @param {number} min @param {number} max */
const clamp = (value, min, max) => Math.max(min, Math.min(max, value));

/** @param {NonNullable<typeof drag>} own @param {number[]} to @param {Picture} picture */
function dragged({ from, moved }, to, { width, height }) {
  if (!moved) return [Math.min(from[0], to[0]), Math.min(from[1], to[1]), Math.max(from[0], to[0]), Math.max(from[1], to[1])];
  const by = [width, height].map((side, axis) => clamp(to[axis] - from[axis], -moved[axis], side - moved[axis + 2]));
  return moved.map((edge, at) => edge + by[at % 2]);
}

/** @param {Picture} picture @param {number[] | undefined} region @param {SetRegion} set */
export function regionEditor(picture, region, set) {
  const { width, height } = picture;
  /** @param {PointerEvent} event */
  const pixel = ({ clientX, clientY, currentTarget }) => {
    const { x, y } = new DOMPoint(clientX, clientY).matrixTransform(/** @type {SVGSVGElement} */ (currentTarget).getScreenCTM()?.inverse());
    return [clamp(Math.round(x), 0, width), clamp(Math.round(y), 0, height)];
  };
  /** @param {PointerEvent} event */
  const onpointerdown = (event) => {
    if (event.button !== 0) return;
    const from = pixel(event);
    const isInside = region && from.every((at, axis) => region[axis] < at && at < region[axis + 2]);
    drag = { from, moved: isInside ? region : undefined };
    /** @type {Element} */ (event.currentTarget).setPointerCapture(event.pointerId);
  };
  /** @param {PointerEvent} event */
  const onpointermove = (event) => {
    if (!drag) return;
    drag.edges = dragged(drag, pixel(event), picture);
    changed();
  };
  /** @param {PointerEvent} event */
  const onpointerup = (event) => {
    const edges = drag?.edges;
    drag = undefined;
    if (event.type === "pointerup" && edges && edges[2] - edges[0] >= SIDE_MIN && edges[3] - edges[1] >= SIDE_MIN) set(edges);
    changed();
  };
  const shown = drag?.edges ?? region;
  return h("svg", { class: "boxes drawing", viewBox: `0 0 ${width} ${height}`, "aria-hidden": "true", onpointerdown, onpointermove, onpointerup, onpointercancel: onpointerup }, shown && regionMask(picture, shown));
}

/** The same for a keyboard. @param {Picture} picture @param {number[] | undefined} region @param {SetRegion} set */
export function regionFields({ width, height }, region, set) {
  const edges = region ?? [0, 0, width, height];
  /** @param {string} label @param {number} at */
  const edge = (label, at) => {
    const onchange = (/** @type {any} */ { target }) => set(edges.map((own, index) => (index === at ? Math.max(0, Math.round(Number(target.value))) : own)));
    return h("label", null, label, h("input", { type: "number", min: 0, max: at % 2 ? height : width, value: String(edges[at]), onchange }));
  };
  const fits = edges[0] < edges[2] && edges[1] < edges[3] && edges[2] <= width && edges[3] <= height;
  return h(
    "fieldset",
    { class: "region" },
    h("legend", null, t.region),
    h("p", { class: "small" }, t.regionWhy),
    t.edges.map(edge),
    region && h("button", { class: "quiet", onclick: () => set(undefined) }, t.wholeImage),
    !fits && h("p", { class: "trouble", role: "alert" }, t.regionOutside),
  );
}
