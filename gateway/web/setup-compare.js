/** What a review found: the changes, the parts that change sides, the camera and the deadline. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { enlargeable } from "./enlarge.js";
import { changed } from "./live.js";
import { recipeTitle, regionText } from "./recipes.js";
import { VERDICTS, storedImage, verdictTag } from "./records.js";
import { state, trouble } from "./widgets.js";
import { duration, score, t } from "./words.js";

/**
 * @typedef {{recipe: number | null, key: string, from: any, to: any}} Change
 * @typedef {{verdict: string, score?: number | null, error?: string | null}} Side
 * @typedef {{id: string, part: string | null, correction: string | null, line: Side, draft: Side}} ChangedPart
 * @typedef {{recipe: number, compared: number, left_out: number, skipped: number, ok_to_nok: number, nok_to_ok: number, parts: ChangedPart[]}} Comparison
 * @typedef {{running: {done: number, total: number} | null, error: string | null, toml: string, warnings: string[], restarts: boolean,
 *   changes: Change[], recipes: Comparison[], needs_accept: boolean, camera: {ok: boolean, message?: string} | null,
 *   deadline: {deadline_ms: number, measured_ms: number | null, fits: boolean | null}, blockers: {recipe: number | null, message: string}[]}} Review
 */

/** Parts that are shown at first, and with each "more": every one is an original. */
const PAGE = 12;

let shown = PAGE;

/** @param {Change} change @param {any} value */
function valueText({ key }, value) {
  if (key === "region") return regionText(value);
  if (value === null || value === "") return { version: t.newestVersion, threshold: t.modelsOwn }[key] ?? "–";
  if (key === "threshold") return score(value);
  if (key === "version" && value === "taught") return t.newlyTaught;
  return typeof value === "object" ? Object.entries(value).map((entry) => entry.join(" = ")).join(", ") : String(value);
}

/** @param {Change[]} changes @param {boolean} hasRecipes */
export function changeList(changes, hasRecipes) {
  const names = /** @type {Record<string, string>} */ ({ ...t.settingNames, name: t.name, region: t.region, camera: t.cameraAddress, trigger: t.trigger });
  /** @param {Change} change */
  const line = (change) => {
    const { recipe, key, from, to } = change;
    const prefix = recipe || (recipe === 0 && hasRecipes) ? `${t.recipe} ${recipe}` : "";
    if (key === "recipe") return [h("b", null, prefix || t.recipe), `: ${to === null ? t.wasRemoved : t.wasAdded} (${to ?? from})`];
    return [h("b", null, prefix && `${prefix}, `, names[key] ?? key), `: ${valueText(change, from)} → ${valueText(change, to)}`];
  };
  return h("ul", { key: "changes", class: "differences" }, changes.map((change) => h("li", null, line(change))));
}

/** @param {Comparison} comparison @param {import("./recipes.js").Recipe} recipe */
export function comparison({ recipe: number, compared, left_out, skipped, ok_to_nok, nok_to_ok, parts }, recipe = {}) {
  /** @param {string} label @param {Side} side */
  const side = (label, { verdict, score: value, error }) => h("span", { class: "line", title: error }, h("span", { class: "small" }, label), verdictTag(verdict), typeof value === "number" && h("span", null, score(value)));
  /** @param {ChangedPart} part */
  const tile = ({ id, part, correction, line, draft }) =>
    h(
      "li",
      { key: id, class: "part" },
      enlargeable(id, storedImage(id, { region: recipe.region }, false)),
      side(t.onLine, line),
      side(t.inDraft, draft),
      draft.error && h("small", { class: "below", lang: "en" }, draft.error),
      h("span", { class: "line small" }, part && h("span", null, `#${part}`), correction && h("em", null, t.correctedTo(VERDICTS[correction][1]))),
    );
  /** @param {string} label @param {number} count */
  const figure = (label, count) => h("div", null, h("dt", null, label), h("dd", null, count > 0 && [shape("warn"), " "], t.countOf(count, compared)));
  const others = parts.filter(({ line, draft }) => [line, draft].some(({ verdict }) => !["ok", "nok"].includes(verdict))).length;
  const showMore = () => {
    shown += PAGE;
    changed();
  };
  return h(
    "section",
    { key: number, class: "panel taught", "aria-label": t.comparisonOf(recipeTitle(number, recipe)) },
    h("h2", null, t.comparisonOf(recipeTitle(number, recipe))),
    compared === 0 ? h("p", { class: "notice" }, shape("warn"), " ", t.nothingToCompare) : h("dl", { class: "figures" }, figure(t.nokToOk, nok_to_ok), figure(t.okToNok, ok_to_nok), others > 0 && figure(t.otherChanges, others)),
    skipped > 0 && h("p", { class: "notice" }, shape("warn"), " ", t.imagesSkipped(skipped)),
    h("p", { class: "small" }, t.comparedOn(left_out)),
    h("ul", { key: "parts", class: "gallery" }, parts.slice(0, shown).map(tile)),
    parts.length > shown ? h("button", { class: "quiet", onclick: showMore }, t.showMore) : nok_to_ok + ok_to_nok + others > parts.length && h("p", { class: "small" }, t.more(nok_to_ok + ok_to_nok + others - parts.length)),
  );
}

/** @param {string[]} [texts] */
export const notices = (texts = []) => texts.map((text) => h("p", { class: "notice", lang: "en" }, shape("warn"), " ", text));

/** What the last push said. @param {import("./setup-draft.js").Draft} draft */
export const applyResult = ({ isBusy, error, warnings }) => [isBusy && h("p", { key: "applying", role: "status" }, t.applying), trouble(error), notices(warnings)];

/** A line for each check, which is green only if it was made. @param {Review} review */
export function checks({ camera, deadline: { deadline_ms, measured_ms, fits }, restarts }) {
  const time = measured_ms !== null && t.ofDeadline(duration(1000 * measured_ms), duration(1000 * deadline_ms));
  const lines = [
    camera ? [state(camera.ok ? "good" : "bad", camera.ok ? t.cameraWorks : t.cameraFails), camera.message && h("small", { class: "below", lang: "en" }, camera.message)] : state("idle", t.cameraUnchanged),
    time ? state(fits ? "good" : "bad", `${fits ? t.deadlineFits : t.deadlineTooShort}: ${time}`) : state("idle", t.deadlineUnchecked),
    restarts && state("warn", t.stationRestarts),
  ];
  return h("ul", { key: "checks", class: "problems" }, lines.map((line) => line && h("li", null, line)));
}
