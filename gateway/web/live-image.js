/** A camera's live image. It is fetched only while a view shows it. */

import { h } from "./dom.js";
import { enlargeable } from "./enlarge.js";
import { annotated, pictureOf } from "./figure.js";
import { ask, changed } from "./live.js";
import { pause } from "./retry.js";
import { t } from "./words.js";

/** Shortest pause between two images, in milliseconds. It is longer where they take longer, which leaves the network room. */
const PAUSE = 1000;

/** The pause after an error, in milliseconds. */
const RETRY = 2000;

/** The age in seconds from which an image is marked as old. */
const OLD = 3;

/** @typedef {{key: string, isUsed: boolean, picture?: import("./figure.js").Picture, frame?: string, takenAt?: number, error?: any}} Live */

/** @type {Live | undefined} */
let live;

/**
 * The latest image of a source, which is asked again and again until its error `isFinal`.
 * @param {string} key @param {(frame?: string) => Promise<Response | undefined>} request @param {(error: any) => boolean} [isFinal]
 */
export function polled(key, request, isFinal = () => false) {
  if (live?.key !== key) follow((live = { key, isUsed: true }), request, isFinal);
  live.isUsed = true;
  return live;
}

/** Stops asking if the last draw did not show the image. */
export function sweepLiveImage() {
  live = live?.isUsed ? Object.assign(live, { isUsed: false }) : undefined;
}

/** A station's image, which is sent only when the camera has a new one. @param {import("./stations.js").Station} station */
export function liveImage({ name: station, member, region: shared, recipe_details, last }) {
  const region = recipe_details?.[last?.recipe]?.region ?? shared;
  const request = (/** @type {string | undefined} */ frame) => ask(`/v1/stations/${encodeURIComponent(station)}/image${frame ? `?after=${frame}` : ""}`, { signal: AbortSignal.timeout(15_000) });
  // Each member numbers its own frames, and a request to one that has failed may wait for long.
  const { picture, takenAt = 0, error } = polled(`station ${station} ${member}`, request);
  const age = Math.round((performance.now() - takenAt) / 1000);
  return h(
    "figure",
    { key: "live", class: "live" },
    picture?.width ? enlargeable("live", annotated(picture, { region }, { alt: t.liveImage })) : h("div", { class: "frame" }, h("span", null, picture ? t.noPreview : t.noImageYet)),
    h("figcaption", { class: "small" }, h("span", null, error?.message ?? (picture && (age < OLD ? t.liveImage : t.imageAge(age)))), picture && h("span", null, `${picture.width} × ${picture.height}`)),
  );
}

/** @param {Live} own @param {Parameters<typeof polled>[1]} request @param {(error: any) => boolean} isFinal */
async function follow(own, request, isFinal) {
  while (live === own) {
    const begun = performance.now();
    if (!document.hidden && !(own.error && isFinal(own.error))) {
      own.error = await request(own.frame).then((response) => take(own, response)).catch((error) => error);
      if (own.error) changed();
    }
    await pause(own.error ? RETRY : Math.max(PAUSE, performance.now() - begun));
  }
  if (own.picture) URL.revokeObjectURL(own.picture.url);
}

/** @param {Live} own @param {Response | undefined} response */
async function take(own, response) {
  if (!response || response.status === 204) return;
  const takenAt = performance.now() - 1000 * Number(response.headers.get("X-Lineside-Age"));
  const [before, picture] = [own.picture, await pictureOf(await response.blob())];
  Object.assign(own, { picture, takenAt, error: undefined, frame: response.headers.get("X-Lineside-Frame") });
  if (before) URL.revokeObjectURL(before.url);
  changed();
}
