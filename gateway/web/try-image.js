/** Trying a model on an image. */

import { h } from "./dom.js";
import { enlargeable } from "./enlarge.js";
import { annotated, blobOf, pictureOf } from "./figure.js";
import { ask, changed } from "./live.js";
import { prediction } from "./prediction.js";
import { recipeSummary, recipesUsing, regionText } from "./recipes.js";
import { queryOf } from "./records.js";
import { hasHeatmap } from "./tasks.js";
import { pathOf, post, run, tried } from "./trial.js";
import { dropArea } from "./widgets.js";
import { t } from "./words.js";

/** The sample models for which the gateway has an image of a good and of a bad part. */
const SAMPLES = ["surface-defects", "tray-inspection"];

/** Which recipe the model is tried as, and the last image. @type {{model?: string, title?: string, read?: () => Promise<Blob>}} */
let chosen = {};

/** @param {import("./live.js").Model} model */
export function picture(model) {
  if (chosen.model !== model.name) chosen = { model: model.name };
  const uses = recipesUsing(model.name).filter(({ region, version, threshold }) => region || version || threshold);
  // A model that a station gives a region knows nothing else.
  const chosenUse = () => (chosen.title === "" ? undefined : (uses.find(({ title }) => title === chosen.title) ?? uses.at(0)));
  const use = chosenUse();
  const send = (/** @type {() => Promise<Blob>} */ read) => predict(model, (chosen.read = read), chosenUse());
  const onchange = (/** @type {any} */ { target }) => {
    chosen.title = target.value;
    if (chosen.read) send(chosen.read);
    changed();
  };
  /** @param {string} kind @param {string} text */
  const sample = (kind, text) => h("button", { class: "quiet", onclick: () => send(async () => (await ask(`/page/${model.name}-${kind}.png`)).blob()) }, text);
  return dropArea(
    { label: tried.picture ? t.anotherPicture : t.dropPicture, accept: "image/*", isSmall: Boolean(tried.picture) },
    ([file]) => send(async () => file),
    uses.length > 0 &&
      h(
        "div",
        { key: "use" },
        h("label", null, t.tryAs, h("select", { value: use?.title ?? "", onchange }, uses.map(({ title }) => h("option", { key: title, value: title }, title)), h("option", { key: "", value: "" }, t.modelAlone))),
        use && h("small", { class: "below" }, `${recipeSummary(use)} · ${t.region} ${regionText(use.region)}`),
      ),
    SAMPLES.includes(model.name) && h("div", { class: "actions" }, sample("ok", t.goodSample), sample("nok", t.badSample)),
    SAMPLES.includes(model.name) && h("p", { class: "small" }, t.samplesLimit),
    tried.picture &&
      h(
        "div",
        { class: "result" },
        h("figure", null, tried.picture.width > 0 ? enlargeable("tried", annotated(tried.picture, tried.answer, { alt: t.picture, hasLabels: true, heatmap: tried.heatmap })) : h("div", { class: "frame" }, h("span", null, t.noPreview))),
        tried.answer && prediction(tried.answer),
      ),
  );
}

/** The region of an image, without loss. @param {Blob} file @param {number[]} region */
async function cropped(file, [left, top, right, bottom]) {
  // A colour profile would change the values that the model gets.
  const image = await createImageBitmap(file, { colorSpaceConversion: "none" }).catch(() => undefined);
  if (!image || image.width < right || image.height < bottom) throw new Error(image ? t.regionOutside : t.noPreview);
  const canvas = new OffscreenCanvas(right - left, bottom - top);
  canvas.getContext("2d")?.drawImage(image, -left, -top);
  return canvas.convertToBlob();
}

/** @param {import("./live.js").Model} model @param {() => Promise<Blob>} read @param {import("./recipes.js").Recipe} [recipe] */
function predict(model, read, { region, version, threshold } = {}) {
  run(async (own) => {
    const file = region ? await cropped(await read(), region) : await read();
    own.picture = await pictureOf(file);
    if (own !== tried) return URL.revokeObjectURL(own.picture.url);
    changed();
    const answer = await post(own, pathOf(model, `predict${queryOf({ heatmap: hasHeatmap(model) && "1", version, threshold })}`), file);
    const { anomaly } = answer;
    // A request's threshold leaves the verdict as it is, but a recipe's decides it.
    own.answer = threshold && anomaly ? { ...answer, verdict: anomaly.anomalous ? "NOK" : "OK", anomaly: { ...anomaly, failed_checks: anomaly.failed_checks?.filter((/** @type {any} */ { score }) => threshold < score) } } : answer;
    const png = answer.heatmap?.png;
    if (png && own === tried) own.heatmap = URL.createObjectURL(blobOf(png));
  });
}
