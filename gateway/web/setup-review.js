/** The last step: the draft is compared with the line, and applied. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { call, changed } from "./live.js";
import { resource } from "./resource.js";
import { keptImages } from "./setup-collect.js";
import { applyResult, changeList, checks, comparison, notices } from "./setup-compare.js";
import { apply, changeOf, discard, edit, field, isApplied, recipesOf } from "./setup-draft.js";
import { triggerChange } from "./setup-plc.js";
import { setupLink, stationLink } from "./stations.js";
import { command, confirmation, confirmButton, focus, state, trouble } from "./widgets.js";
import { t } from "./words.js";

/** @typedef {import("./setup.js").Setup} Setup */
/** @typedef {import("./setup-draft.js").Draft} Draft */
/** @typedef {import("./setup-compare.js").Review} Review */

/** How often the review is loaded, in milliseconds. */
const EVERY = 1000;

/** Each visit of the step and each "Compare again" is a round, which starts with the latest records. */
let [round, startedRound] = [0, -1];
addEventListener("hashchange", () => round++, { capture: true });

/** The risks that were confirmed, for one draft and one finding. */
let confirmed = { finding: "", risks: /** @type {Set<string>} */ (new Set()) };

/** Whether the station reports that it runs the stored recipes. @param {Setup} setup */
const hasSwitched = ({ draft, station }) => Boolean(station?.running) && Object.entries(draft.stored.line ?? {}).every(([number, { revision }]) => station?.recipe_details?.[number]?.revision === revision);

/** @param {Setup} setup */
export const isDone = (setup) => isApplied(setup.draft) && hasSwitched(setup) && setup.station?.problems.length === 0 && Boolean(setup.draft.settings.model || setup.draft.settings.recipes);

/** The review of the draft as it is now. @param {Draft} draft */
function reviewOf(draft) {
  const key = `review ${JSON.stringify([draft.settings, draft.revision, draft.taught, draft.attempt, round])}`;
  const load = async () => {
    if (isApplied(draft)) return call("stations.check", changeOf(draft));
    const asked = round;
    const review = await call("stations.review", { ...changeOf(draft), fresh: startedRound !== asked });
    startedRound = asked;
    return review;
  };
  // While it is being applied, a review would find the station's own new revision in its way.
  const own = resource(key, draft.isBusy ? Infinity : EVERY, load);
  return { key, review: /** @type {Review | undefined} */ (own.error && !draft.isBusy ? undefined : own.data), error: draft.isBusy ? undefined : own.error };
}

/** @param {Setup} setup */
export function view(setup) {
  const { draft } = setup;
  const { name, settings } = draft;
  const recipes = recipesOf(settings);
  const untaught = settings.recipes ? Object.keys(recipes).filter((number) => !recipes[number].model) : [];
  const awaited = Object.keys(draft.awaited);
  const isReviewable = awaited.length === 0 && untaught.length === 0 && (draft.revision === draft.stored.revision || draft.isBusy);
  const { key = "", review = undefined, error = undefined } = isReviewable ? reviewOf(draft) : {};
  const isDue = !isApplied(draft);
  const found = isDue && review && !review.running ? review : undefined;
  const forget = async () => {
    discard(draft);
    location.hash = name ? stationLink(name) : "stations";
  };
  const { boxes, isConfirmed } = risks(key, found, triggerChange(draft));
  const isReady = Boolean(found) && found?.blockers.length === 0 && isConfirmed && !draft.isBusy;
  const onclick = () => isReady && apply(draft, { step: "review", accept: Boolean(found?.needs_accept), then: stationLink(settings.name) });
  return [
    h(
      "section",
      { key: "settings", class: "panel fields" },
      isDue && name && review && [h("h2", { key: "title" }, t.whatChanges), changeList(review.changes, Boolean(settings.recipes))],
      untaught.map((number) => h("p", { class: "notice" }, shape("warn"), " ", h("a", { href: setupLink(name, "teach", number) }, t.recipeWithoutModel(number)))),
      awaited.map((number) => h("p", { class: "notice" }, shape("warn"), " ", h("a", { href: setupLink(name, "teach", number) }, t.teachingAwaited))),
      trouble(error),
      field(settings, "record", { type: "checkbox" }, (keys) => edit(draft, keys)),
      keptImages(draft),
      review && h("details", { key: "toml", open: !name }, h("summary", null, t.allSettings), command(review.toml.trim(), t.allSettings)),
    ),
    found?.recipes.map((one) => comparison(one, recipes[one.recipe])),
    h(
      "section",
      { key: "apply", class: "panel fields" },
      isDue && isReviewable && !found && !error && progress(review?.running),
      found && checks(found),
      found?.recipes.length === 0 && !found.error && found.blockers.length === 0 && h("p", { key: "none", class: "small" }, t.noRecipeToCompare),
      trouble(found?.error && { message: `${t.comparisonFailed} ${found.error}` }),
      found?.blockers.map(({ recipe, message }) => trouble({ message: recipe ? `${t.recipe} ${recipe}: ${message}` : message })),
      !settings.model && !settings.recipes && h("p", { class: "notice" }, shape("warn"), " ", t.withoutModel),
      notices(review?.warnings.filter((text) => !draft.warnings?.includes(text))),
      boxes,
      applyResult(draft),
      h("p", { key: "state", role: "status" }, isDue ? h("span", { class: "small" }, t.reviewWhy) : hasSwitched(setup) ? state(isDone(setup) ? "good" : "idle", t.applied) : state("warn", t.notSwitched)),
      h(
        "div",
        { key: "actions", class: "actions" },
        isDue ? h("button", { key: "apply", class: "main", "aria-disabled": String(!isReady), onclick }, t.apply) : h("a", { key: "show", class: "button main", href: stationLink(name), mount: draft.warnings && focus }, t.showStation),
        isDue && name && h("button", { key: "again", class: "quiet", "aria-disabled": String(!found), onclick: () => found && again() }, t.compareAgain),
        isDue && confirmButton("discard", t.discard),
      ),
      confirmation("discard", t.discardAsk, t.discard, forget),
    ),
  ];
}

function again() {
  round++;
  changed();
}

/** @param {Review["running"] | undefined} running */
function progress(running) {
  const bar = running && running.total > 1 ? h("progress", { key: "known", max: running.total, value: running.done, "aria-label": t.comparing }) : h("progress", { key: "unknown", "aria-label": t.comparing });
  return h("div", { key: "progress", class: "progress" }, h("b", { role: "status" }, t.comparing), bar);
}

/** A checkbox for each finding that Apply does not pass over by itself. @param {string} key @param {Review | undefined} review @param {string} [ofTriggers] */
function risks(key, review, ofTriggers) {
  if (!review) return { boxes: null, isConfirmed: false };
  const passing = review.recipes.reduce((sum, { nok_to_ok, parts }) => sum + nok_to_ok + parts.filter(({ line, draft }) => draft.verdict === "ok" && line.verdict !== "nok").length, 0);
  const texts = [ofTriggers, passing > 0 && t.acceptPassing(passing), review.needs_accept && (passing === 0 || review.error || review.recipes.some(({ skipped }) => skipped > 0)) && t.acceptUncompared, review.camera?.ok === false && t.acceptCamera, review.deadline.fits === false && t.acceptDeadline].flatMap((text) => text || []);
  // A confirmation holds for the parts that were shown, and no others.
  const finding = JSON.stringify([key, review.recipes.map(({ parts }) => parts.map(({ id }) => id))]);
  if (confirmed.finding !== finding) confirmed = { finding, risks: new Set() };
  const own = confirmed.risks;
  /** @param {string} text */
  const box = (text) => {
    const onchange = () => {
      if (!own.delete(text)) own.add(text);
      changed();
    };
    return h("label", { key: text, class: "radio notice" }, h("input", { type: "checkbox", checked: own.has(text), onchange }), text);
  };
  return { boxes: texts.map(box), isConfirmed: texts.every((text) => own.has(text)) };
}
