/** Trying a model on an image. */

import { h } from "./dom.js";
import { annotated, blobOf, pictureOf } from "./figure.js";
import { ask, changed } from "./live.js";
import { prediction } from "./prediction.js";
import { hasHeatmap } from "./tasks.js";
import { pathOf, post, run, tried } from "./trial.js";
import { dropArea } from "./widgets.js";
import { t } from "./words.js";

/** The sample models for which the gateway has an image of a good and of a bad part. */
const SAMPLES = ["surface-defects", "tray-inspection"];

/** @param {import("./live.js").Model} model */
export function picture(model) {
  /** @param {string} kind @param {string} text */
  const sample = (kind, text) => h("button", { class: "quiet", onclick: () => predict(model, async () => (await ask(`/page/${model.name}-${kind}.png`)).blob()) }, text);
  return dropArea(
    { label: tried.picture ? t.anotherPicture : t.dropPicture, accept: "image/*", isSmall: Boolean(tried.picture) },
    ([file]) => predict(model, async () => file),
    SAMPLES.includes(model.name) && h("div", { class: "actions" }, sample("ok", t.goodSample), sample("nok", t.badSample)),
    SAMPLES.includes(model.name) && h("p", { class: "small" }, t.samplesLimit),
    tried.picture &&
      h(
        "div",
        { class: "result" },
        h("figure", { class: "frame" }, tried.picture.width > 0 ? annotated(tried.picture, tried.answer, { alt: t.picture, hasLabels: true, heatmap: tried.heatmap }) : h("span", null, t.noPreview)),
        tried.answer && prediction(tried.answer),
      ),
  );
}

/** @param {import("./live.js").Model} model @param {() => Promise<Blob>} read */
function predict(model, read) {
  run(async (own) => {
    const file = await read();
    own.picture = await pictureOf(file);
    if (own !== tried) return URL.revokeObjectURL(own.picture.url);
    changed();
    own.answer = await post(own, pathOf(model, hasHeatmap(model) ? "predict?heatmap" : "predict"), file);
    const png = own.answer.heatmap?.png;
    if (png && own === tried) own.heatmap = URL.createObjectURL(blobOf(png));
  });
}
