/** A station's live image. It is fetched only while a view shows it, and only when the camera has a new one. */

import { h } from "./dom.js";
import { pictureOf } from "./figure.js";
import { ask, changed } from "./live.js";
import { t } from "./words.js";

/** Shortest pause between two images, in milliseconds. It is longer where they take longer, which leaves the network room. */
const PAUSE = 200;

/** The pause after an error, in milliseconds. */
const RETRY = 2000;

/** A view is drawn once a second. After so long without that, nobody looks. */
const UNSEEN_AFTER = 2500;

/** The age in seconds from which an image is marked as old. */
const OLD = 3;

/** @typedef {{station: string, drawnAt: number, picture?: import("./figure.js").Picture, frame?: string, takenAt?: number, error?: any}} Live */

/** @type {Live | undefined} */
let live;

/** @param {string} station */
export function liveImage(station) {
  if (live?.station !== station) follow((live = { station, drawnAt: performance.now() }));
  live.drawnAt = performance.now();
  const { picture, takenAt = 0, error } = live;
  const age = Math.round((performance.now() - takenAt) / 1000);
  return h(
    "figure",
    { key: "live", class: "live" },
    h("div", { class: "frame" }, picture?.width ? h("img", { src: picture.url, alt: t.liveImage }) : h("span", null, picture ? t.noPreview : t.noImageYet)),
    h("figcaption", { class: "small" }, h("span", null, error?.message ?? (picture && (age < OLD ? t.liveImage : t.imageAge(age)))), picture && h("span", null, `${picture.width} × ${picture.height}`)),
  );
}

/** @param {Live} own */
async function follow(own) {
  while (live === own && performance.now() - own.drawnAt < UNSEEN_AFTER) {
    const begun = performance.now();
    if (!document.hidden) own.error = await refresh(own).catch((error) => error);
    await new Promise((resolve) => setTimeout(resolve, own.error ? RETRY : Math.max(PAUSE, performance.now() - begun)));
  }
  if (own.picture) URL.revokeObjectURL(own.picture.url);
  if (live === own) live = undefined;
}

/** @param {Live} own */
async function refresh(own) {
  const response = await ask(`/v1/stations/${encodeURIComponent(own.station)}/image${own.frame ? `?after=${own.frame}` : ""}`, { signal: AbortSignal.timeout(15_000) });
  if (response.status === 204) return;
  const takenAt = performance.now() - 1000 * Number(response.headers.get("X-Lineside-Age"));
  const [before, picture] = [own.picture, await pictureOf(await response.blob())];
  Object.assign(own, { picture, takenAt, frame: response.headers.get("X-Lineside-Frame") });
  if (before) URL.revokeObjectURL(before.url);
  changed();
}
