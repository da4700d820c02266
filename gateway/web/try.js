/** Trying a model: the form for its task. */

import { h } from "./dom.js";
import { trouble } from "./widgets.js";
import { specOf } from "./tasks.js";
import { select, tried } from "./trial.js";
import { chat } from "./try-chat.js";
import { picture } from "./try-image.js";
import { table } from "./try-table.js";
import { tensors } from "./try-tensors.js";
import { classify, json, rerank, texts } from "./try-text.js";

/** A task has the form for its input media, unless it has one of its own. */
const BY_MEDIA = new Map([["image", picture], ["text", classify], ["json", json], ["table", table]]);
const BY_SECTION = new Map([["rerank", rerank], ["embed", texts]]);

/** @param {import("./live.js").Model} model */
export function tryIt(model) {
  select(model.name);
  const { section = "", media = "" } = specOf(model) ?? {};
  const form = model.engine?.text ? chat : (BY_SECTION.get(section) ?? BY_MEDIA.get(media) ?? tensors);
  return [form(model), trouble(tried.error), tried.took && h("p", { class: "small" }, tried.took)];
}
