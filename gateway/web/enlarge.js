/** An image that opens over the whole window, where it can be magnified. */

import { h } from "./dom.js";
import { changed } from "./live.js";
import { choice, closeDialog, showModal } from "./widgets.js";
import { t } from "./words.js";

const ZOOMS = ["1", "2", "4", "8"];

/** The image that is open. */
let opened = { id: "", zoom: ZOOMS[0] };

/** @param {string} id */
function open(id, zoom = ZOOMS[0]) {
  opened = { id, zoom };
  changed();
}

/** It does not open again when its view comes back. */
export const dismissEnlarged = () => open("");

/** @param {HTMLElement} stage */
const centre = (stage) => stage.scrollTo((stage.scrollWidth - stage.clientWidth) / 2, (stage.scrollHeight - stage.clientHeight) / 2);

/** @param {string} id Tells it from the other images of its view. @param {import("./dom.js").Child} image */
export function enlargeable(id, image) {
  const { zoom } = opened;
  // The arrow keys scroll it, and are not for a dialog behind it.
  const onkeydown = (/** @type {Event} */ event) => event.stopPropagation();
  return [
    h("div", { key: "image", class: "frame" }, image, h("button", { key: "enlarge", type: "button", class: "enlarge", "aria-label": t.enlarge, title: t.enlarge, onclick: () => open(id) })),
    opened.id === id &&
      h(
        "dialog",
        { key: "enlarged", class: "enlarged", "aria-label": t.picture, mount: showModal, onclose: dismissEnlarged, onkeydown },
        h("div", { class: "toolbar" }, choice(t.magnification, ZOOMS.map((one) => [one, `${one}×`]), zoom, (next) => open(id, next)), h("button", { class: "quiet", autofocus: true, onclick: closeDialog }, t.close)),
        h("div", { key: zoom, class: "stage", tabindex: 0, role: "group", "aria-label": t.picture, mount: centre }, h("div", { style: { "--zoom": zoom } }, image)),
      ),
  ];
}
