/** Learning from the line: corrected parts, collecting images without a click for each, and which OK images are kept. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { ask, call, changed, gatewayLink, may } from "./live.js";
import { getRecords, hasImage, partsLink, queryOf, recordPath, unreachable } from "./records.js";
import { expire, resource } from "./resource.js";
import { pause } from "./retry.js";
import { testCamera } from "./setup-camera.js";
import { edit, field, recipesOf } from "./setup-draft.js";
import { formData, trouble } from "./widgets.js";
import { share, t } from "./words.js";

/** @typedef {import("./setup.js").Setup} Setup */
/** @typedef {import("./records.js").PartRecord} PartRecord */

/** How often corrections are looked for, and new parts while collecting, in milliseconds. */
const [CORRECTIONS_EVERY, PARTS_EVERY] = [3000, 1000];

/** The latest corrections that are looked at, and the parts of one look at the line. */
const [CORRECTIONS_MAX, PARTS_MAX] = [200, 50];

/** A recipe has no more good images. */
const IMAGES_MAX = 1000;

/** Longest wait for the line's parts, in milliseconds. */
const TIMEOUT = 30_000;

/** @param {Setup["set"]} set @param {string} [id] @param {import("./records.js").Query} [query] */
export const imagesPath = ({ station, recipe }, id, query) => `/v1/teaching/${encodeURIComponent(station)}/images${id ? `/${id}` : ""}${queryOf({ recipe, ...query })}`;

/** Returns the image's id. @param {Setup} setup @param {string} label @param {Blob} body @param {string} [record] Where it comes from. */
export async function addImage({ set }, label, body, record) {
  const { id } = await (await ask(imagesPath(set, "", { label, record }), { method: "POST", headers: { "Content-Type": "application/octet-stream" }, body })).json();
  return /** @type {string} */ (id);
}

/** @param {string} id */
export const imageOfRecord = async (id) => (await ask(`${recordPath(id)}/image`)).blob();

/** @param {Setup} setup @param {PartRecord} record */
export const isOfRecipe = ({ set }, { recipe }) => (recipe ?? 0) === set.recipe;

/** @param {PartRecord} record */
const labelOf = ({ correction, verdict }) => ((correction?.verdict ?? verdict) === "nok" ? "bad" : "good");

/**
 * The one job that adds images by itself. It ends with its step: another product may be under the camera by then.
 * @typedef {{kind: string, added: number, wanted: number, isRunning: boolean, error?: unknown}} Job
 * @type {Job | undefined}
 */
let job;
addEventListener("hashchange", () => (job = undefined));

/** Repeats `step` until it has added enough. @param {string} kind @param {number} wanted @param {(own: Job, isDue: () => boolean) => Promise<void>} step */
async function start(kind, wanted, step) {
  /** @type {Job} */
  const own = (job = { kind, added: 0, wanted, isRunning: true });
  const isDue = () => job === own && own.isRunning && own.added < wanted;
  changed();
  try {
    while (isDue()) await step(own, isDue);
  } catch (error) {
    own.error = error;
  }
  own.isRunning = false;
  changed();
}

/** What the recipe's images lack. @param {Setup} setup */
export const offers = (setup) => [earlierImages(setup), imagesElsewhere(setup), setup.draft.name && may("records") && corrections(setup)];

/** Images stay at the gateway that collected them. @param {Setup} setup */
function imagesElsewhere({ teaching }) {
  /** @type {{member: string, http: string | null, images: number | null}[]} */
  const others = teaching.data?.elsewhere ?? [];
  const lines = others.map(({ member, http, images }) => h("p", null, images === null ? t.imagesMaybeAt(member) : t.imagesAt(images, member), " ", http && h("a", { href: gatewayLink(http, location.hash) }, http)));
  return lines.length > 0 && h("div", { key: "elsewhere", class: "panel" }, lines);
}

/** @param {Setup} setup */
function earlierImages({ draft, set, teaching }) {
  const { unassigned, images } = teaching.data ?? {};
  /** @param {Job} own */
  const copy = async (own) => {
    await call("teaching.copy", { ...set, from: 0 });
    own.added++;
    expire(teaching);
  };
  // Beside a recipe 0, they are that product's.
  if (!unassigned || images.length > 0 || recipesOf(draft.settings)[0]) return null;
  return h("div", { key: "earlier", class: "panel samples" }, h("p", null, t.unassignedImages(unassigned)), h("button", { onclick: () => start("earlier", 1, copy) }, t.useForRecipe), trouble(job?.kind === "earlier" && job.error));
}

/** @param {Setup} setup */
function corrections(setup) {
  const { station } = setup.set;
  const { data, error } = resource(`corrections ${station}`, CORRECTIONS_EVERY, (signal) => getRecords("", { station, corrected: "true", limit: CORRECTIONS_MAX }, signal));
  const known = setup.teaching.data?.records;
  /** @type {PartRecord[]} */
  const open = (known && data?.records.filter((/** @type {PartRecord} */ record) => isOfRecipe(setup, record) && known[record.id] !== labelOf(record))) ?? [];
  const usable = open.filter(hasImage);
  const own = job?.kind === "corrections" ? job : undefined;
  /** @param {Job} running */
  const addNext = async (running) => {
    const record = usable[running.added];
    await addImage(setup, labelOf(record), await imageOfRecord(record.id), record.id);
    running.added++;
  };
  const bad = usable.filter((record) => labelOf(record) === "bad").length;
  if (usable.length === 0 && !error && !data?.unreachable.length) return open.length > 0 && h("p", { key: "lost", class: "small" }, t.correctedWithoutImage(open.length));
  return h(
    "div",
    { key: "corrections", class: "panel samples" },
    usable.length > 0 && [
      h("p", null, h("a", { href: partsLink({ station, corrected: "true", range: "all" }) }, t.correctedParts(usable.length - bad, bad)), open.length > usable.length && h("small", { class: "below" }, t.correctedWithoutImage(open.length - usable.length)), data.next && h("small", { class: "below" }, t.latestCorrections(CORRECTIONS_MAX))),
      h("button", { class: "main", "aria-disabled": String(Boolean(own?.isRunning)), onclick: () => own?.isRunning || start("corrections", usable.length, addNext) }, t.addCorrected),
    ],
    unreachable(data?.unreachable),
    trouble(own?.error ?? error),
  );
}

/** Collects good images: those of the parts that the line inspects from now on, or the camera's at an interval. @param {Setup} setup @param {"line" | "camera"} source */
export function collector(setup, source) {
  const own = job?.kind === source ? job : undefined;
  /** @param {SubmitEvent} event */
  const onsubmit = (event) => {
    const { count, seconds } = formData(event);
    if (own?.isRunning) {
      own.isRunning = false;
      return changed();
    }
    const known = new Set(setup.teaching.data?.images.map((/** @type {any} */ { id }) => id));
    /** @type {Take} */
    const take = async (running, image, record) => {
      const id = await addImage(setup, "good", image, record);
      if (!known.has(id)) running.added++;
      known.add(id);
    };
    start(source, Number(count), source === "line" ? fromLine(setup, take) : atInterval(setup, take, 1000 * Number(seconds)));
  };
  /** @param {string} label @param {Record<string, string | number>} props */
  const input = (label, props) => h("label", null, label, h("input", { type: "number", required: true, ...props }));
  return h(
    "form",
    { key: "collect", class: "row collect", "aria-label": t.collect, onsubmit },
    input(t.imageCount, { name: "count", min: 1, max: IMAGES_MAX, value: "30" }),
    source === "camera" && input(t.everySeconds, { name: "seconds", min: 0.2, max: 3600, step: "any", value: "2" }),
    h("button", null, own?.isRunning ? t.stop : t.collect),
    h("p", { role: "status" }, own ? (own.isRunning ? t.collecting : t.collected)(own.added, own.wanted) : h("span", { class: "small" }, t.collectWhy[source])),
    trouble(own?.error),
  );
}

/** @typedef {(own: Job, image: Blob, record?: string) => Promise<void>} Take Adds an image, and counts it if it is new. */

/** @param {Setup} setup @param {Take} take @param {number} ms */
const atInterval = (setup, take, ms) => async (/** @type {Job} */ own, /** @type {() => boolean} */ isDue) => {
  const next = pause(ms);
  await take(own, await (await testCamera(setup.draft)).blob());
  if (isDue()) await next;
};

/** @param {Setup} setup @param {Take} take */
function fromLine(setup, take) {
  /** The parts of the look before. @type {Set<string> | undefined} */
  let seen;
  return async (/** @type {Job} */ own, /** @type {() => boolean} */ isDue) => {
    /** @type {{records: PartRecord[]}} */
    const { records } = await getRecords("", { station: setup.set.station, limit: PARTS_MAX }, AbortSignal.timeout(TIMEOUT));
    const fresh = records.filter((record) => seen && !seen.has(record.id) && isOfRecipe(setup, record) && hasImage(record));
    seen = new Set(records.map(({ id }) => id));
    // Of the errors, only a part that found no model has an image that is known to be sound.
    for (const { id, verdict, error } of fresh.reverse()) if ((verdict === "ok" || error?.code === "no_model") && isDue()) await take(own, await imageOfRecord(id), id);
    if (isDue()) await pause(PARTS_EVERY);
  };
}

/** Says which images of OK parts the line keeps, and changes that in the draft. @param {import("./setup-draft.js").Draft} draft */
export function keptImages(draft) {
  const { kept } = draft.stored;
  if (!kept) return null;
  if (kept.ok_image_share === 0) return h("p", { key: "kept", class: "notice" }, shape("warn"), " ", t.noOkImages);
  return field(draft.settings, "ok_images_kept", { type: "number", placeholder: draft.stored.settings?.ok_images_kept === undefined ? String(kept.ok_images_kept) : undefined, hint: t.keptNow(kept.ok_images_kept, share(kept.ok_image_share)) }, (keys) => edit(draft, keys));
}
