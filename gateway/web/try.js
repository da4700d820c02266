/** Trying a model: the form for its task. */

import { h } from "./dom.js";
import { trouble } from "./widgets.js";
import { sectionOf } from "./tasks.js";
import { select, tried } from "./trial.js";
import { chat } from "./try-chat.js";
import { picture } from "./try-image.js";
import { table } from "./try-table.js";
import { tensors } from "./try-tensors.js";
import { classify, rerank, texts } from "./try-text.js";

const FORMS = new Map([["predict", picture], ["classify", classify], ["rerank", rerank], ["table", table], ["embed", texts]]);

/** @param {import("./live.js").Model} model */
export function tryIt(model) {
  select(model.name);
  const form = model.engine?.text ? chat : (FORMS.get(sectionOf(model)) ?? tensors);
  return [form(model), trouble(tried.error), tried.took && h("p", { class: "small" }, tried.took)];
}
