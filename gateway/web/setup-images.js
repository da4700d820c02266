/** The second step: good and bad images, from the camera, from files and from records. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { enlargeable } from "./enlarge.js";
import { annotated, pictureOf } from "./figure.js";
import { ask, call, changed, may } from "./live.js";
import { getRecords, hasImage, tile, unreachable } from "./records.js";
import { expire, resource } from "./resource.js";
import { preview, testCamera } from "./setup-camera.js";
import { addImage, collector, imageOfRecord, imagesPath, isOfRecipe, keptImages, offers } from "./setup-collect.js";
import { recipeOf } from "./setup-draft.js";
import { setupLink } from "./stations.js";
import { choice, confirmation, confirmButton, dropArea, trouble } from "./widgets.js";
import { t } from "./words.js";

/** @typedef {import("./setup.js").Setup} Setup */
/** @typedef {"good" | "bad"} Label */
/** @typedef {{id: string, label: Label}} Example */

/** Fewest good images that teaching takes. */
export const GOOD_MIN = 10;

/** Images that are shown at first, and with each "more": every one is an original. */
const PAGE = 12;

/** @type {Label[]} */
const LABELS = ["good", "bad"];

const fresh = (key = "") => ({ key, source: "camera", shown: { good: PAGE, bad: PAGE }, cursor: "", chosen: /** @type {Set<string>} */ (new Set()), waiting: 0, problems: /** @type {string[]} */ ([]) });
let page = fresh();

/** Images are added in the order of the clicks. */
let queue = Promise.resolve();

/** @param {Setup} setup @param {Label} label @returns {Example[]} */
export const examples = ({ teaching }, label) => teaching.data?.images.filter((/** @type {Example} */ image) => image.label === label) ?? [];

/** @param {Setup} setup */
export const isDone = (setup) => examples(setup, "good").length >= GOOD_MIN;

/** A collected image. @param {Setup} setup @param {string} id @param {import("./recipes.js").Recipe["region"]} region */
export function thumbnail({ set }, id, region) {
  const load = async (/** @type {AbortSignal} */ signal) => pictureOf(await (await ask(imagesPath(set, id), { signal })).blob());
  const { data, error } = resource(`example ${id}`, Infinity, load, ({ url }) => URL.revokeObjectURL(url));
  return data?.width ? enlargeable(id, annotated(data, { region }, { alt: "" })) : h("span", { class: "frame" }, (data || error) && h("span", null, data ? t.noPreview : t.noImage));
}

/** @param {Partial<typeof page>} next */
function setPage(next) {
  Object.assign(page, next);
  changed();
}

/** Adds images. Each that is rejected or already there is named. @param {Setup} setup @param {Label} label @param {[string, Promise<Blob> | (() => Promise<Blob>), string?][]} files Each with its name, and its record if it has one. */
function add(setup, label, files) {
  const own = page;
  const known = new Set(examples(setup, label).map(({ id }) => id));
  setPage({ waiting: own.waiting + files.length, problems: [] });
  for (const [name, source, record] of files) {
    queue = queue.then(async () => {
      try {
        const body = await (typeof source === "function" ? source() : source);
        const id = await addImage(setup, label, body, record);
        if (known.has(id)) own.problems.push(`${name}: ${t.alreadyThere}`);
        known.add(id);
      } catch (error) {
        own.problems.push(`${name}: ${/** @type {Error} */ (error).message}`);
      }
      if (--own.waiting === 0) expire(setup.teaching);
      changed();
    });
  }
}

/** @param {Setup} setup */
export function view(setup) {
  const key = JSON.stringify(setup.set);
  if (page.key !== key) page = fresh(key);
  const sources = { camera: fromCamera, files: fromFiles, ...(may("records") && { records: fromRecords }) };
  return [
    offers(setup),
    h(
      "section",
      { key: "source", class: "panel" },
      h("p", null, t.imagesWhy),
      choice(t.source, Object.keys(sources).map((source) => [source, t.imageSources[source]]), page.source, (source) => setPage({ source, problems: [] })),
      h("div", { key: page.source }, /** @type {Record<string, typeof fromCamera>} */ (sources)[page.source](setup)),
      h("p", { class: "small status", role: "status" }, page.waiting > 0 && t.addingImages(page.waiting)),
      page.problems.length > 0 && h("div", { class: "notice", role: "alert" }, page.problems.map((problem) => h("p", null, problem))),
    ),
    h("div", { key: "sets" }, trouble(setup.teaching.error), LABELS.map((label) => collected(setup, label))),
  ];
}

/** @param {(label: Label) => void} choose @param {boolean} isIdle */
const addButtons = (choose, isIdle) => h("div", { class: "actions add" }, LABELS.map((label) => h("button", { "aria-disabled": String(isIdle), onclick: () => isIdle || choose(label) }, shape(label), " ", t.addAs[label])));

/** @param {Setup} setup @returns {import("./dom.js").Child} */
function fromCamera(setup) {
  const { draft } = setup;
  const { figure, picture, hasFailed } = preview(draft, (shown) => annotated(shown, { region: recipeOf(draft).region }, { alt: t.liveImage }));
  // Taken at the click, and not when its turn comes: the next part may be there by then.
  const take = (/** @type {Label} */ label) => add(setup, label, [[t.camera, testCamera(draft).then((response) => response.blob())]]);
  return [figure, draft.attempt === 0 || hasFailed ? h("p", null, h("a", { href: setupLink(draft.name, "camera") }, t.connectFirst)) : [addButtons(take, !picture), collector(setup, "camera")]];
}

/** @param {Setup} setup */
function fromFiles(setup) {
  const area = (/** @type {Label} */ label) => dropArea({ label: t.dropImages[label], accept: "image/*", isSmall: false, isMultiple: true }, (files) => add(setup, label, files.map((file) => [file.name, async () => file])));
  return h("div", { class: "fields" }, LABELS.map(area));
}

/** @param {Setup} setup */
function fromRecords(setup) {
  const [{ station }, { cursor, chosen }] = [setup.set, page];
  // The page holds still while parts are being chosen.
  const { data, error } = resource(`examples ${station} ${cursor}`, chosen.size > 0 || cursor ? Infinity : 2000, (signal) => getRecords("", { station, cursor, limit: 2 * PAGE }, signal));
  /** @type {import("./records.js").PartRecord[]} */
  const records = data?.records.filter((/** @type {any} */ record) => hasImage(record) && isOfRecipe(setup, record)) ?? [];
  const selection = { has: (/** @type {string} */ id) => chosen.has(id), toggle: (/** @type {string} */ id) => setPage({ chosen: chosen.delete(id) ? chosen : chosen.add(id) }) };
  /** @param {Label} label */
  const copy = (label) => {
    add(setup, label, [...chosen].map((id) => [`${t.part} ${records.find((record) => record.id === id)?.part ?? id}`, () => imageOfRecord(id), id]));
    setPage({ chosen: new Set() });
  };
  const turn = (/** @type {string} */ label, /** @type {string} */ to) => h("button", { class: "quiet", onclick: () => setPage({ cursor: to, chosen: new Set() }) }, label);
  return [
    trouble(error),
    unreachable(data?.unreachable),
    data && records.length === 0 && h("p", { class: "small" }, t.noRecordsYet),
    h("div", { key: "records", class: "gallery" }, records.map((record) => tile(record, { station }, true, selection))),
    h(
      "div",
      { key: "pages", class: "actions" },
      records.length > 0 && h("button", { class: "quiet", onclick: () => setPage({ chosen: new Set(chosen.size > 0 ? [] : records.map(({ id }) => id)) }) }, chosen.size > 0 ? t.selectNone : t.selectAll),
      cursor && turn(t.newest, ""),
      data?.next && turn(t.older, data.next),
    ),
    records.length > 0 && addButtons(copy, chosen.size === 0),
    setup.station && [collector(setup, "line"), h("div", { key: "kept", class: "fields" }, keptImages(setup.draft))],
  ];
}

/** @param {Setup} setup @param {Label} label */
function collected(setup, label) {
  const { shown } = page;
  const [all, other] = [examples(setup, label), label === "good" ? "bad" : "good"];
  /** @param {Example[]} images @param {string | null} to */
  const relabel = async (images, to) => {
    await call("teaching.label", { ...setup.set, images: images.map(({ id }) => id), label: to });
    expire(setup.teaching);
  };
  /** @param {Example} image */
  const one = (image) => {
    const button = (/** @type {string} */ text, /** @type {string | null} */ to) => h("button", { class: "link", onclick: () => relabel([image], to).catch(({ message }) => setPage({ problems: [message] })) }, text);
    return h("li", { key: image.id, class: "part" }, thumbnail(setup, image.id, recipeOf(setup.draft).region), h("span", { class: "line" }, button(t.moveTo[other], other), button(t.remove, null)));
  };
  const missing = label === "good" ? GOOD_MIN - all.length : 0;
  return h(
    "section",
    { key: label, class: "panel examples", "aria-label": t.exampleSets[label] },
    h("div", { class: "toolbar" }, h("h2", null, shape(label), " ", `${t.exampleSets[label]}: ${all.length}`), all.length > 0 && confirmButton(`clear ${label}`, t.removeAll)),
    confirmation(`clear ${label}`, t.removeImagesAsk(all.length), t.removeAll, () => relabel(all, null)),
    h("p", { class: "small" }, label === "bad" ? t.badImagesWhy : missing > 0 ? t.moreGoodNeeded(missing) : t.goodImagesWhy),
    // Previews that the next uploads push out of sight would only slow those down.
    h("ul", { key: "images", class: "gallery" }, page.waiting < PAGE && all.slice(-shown[label]).reverse().map(one)),
    all.length > shown[label] && h("button", { class: "quiet", onclick: () => setPage({ shown: { ...shown, [label]: shown[label] + PAGE } }) }, t.showMore),
  );
}
