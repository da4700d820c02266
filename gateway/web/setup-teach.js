/** The third step: teaching a model from the images, or choosing one that the cluster has. */

import { shape } from "./chart.js";
import { dependents } from "./dependents.js";
import { h } from "./dom.js";
import { isStable, serves } from "./health.js";
import { ask, call, changed, news } from "./live.js";
import { STEP, SUGGESTED, report } from "./report.js";
import { expire, resource } from "./resource.js";
import { offers } from "./setup-collect.js";
import { dropTeaching, edit, editRecipe, field, recipeOf, recipesOf } from "./setup-draft.js";
import { GOOD_MIN, examples, thumbnail } from "./setup-images.js";
import { inEffect, lineOf } from "./setup-recipes.js";
import { setupLink } from "./stations.js";
import { findsAnomalies, verdictsOf } from "./tasks.js";
import { choice, command, dropArea, formData, state, trouble } from "./widgets.js";
import { t } from "./words.js";

/** @typedef {import("./setup.js").Setup} Setup */
/** @typedef {import("./report.js").Taught} Taught */

/** How often the models to choose from are loaded, in milliseconds. */
const MODELS_EVERY = 5000;

/** The good images on which a proposed region is shown. */
const PROPOSAL_IMAGES = 4;

/** `options` are those that were changed since the last teaching. */
const fresh = (key = "") => ({ key, way: "teach", options: /** @type {Record<string, any>} */ ({}), isBusy: false, note: "", error: /** @type {unknown} */ (undefined) });
let page = fresh();

/** @param {Setup} setup */
const optionsOf = ({ teaching }) => ({ ...teaching.data?.options, ...page.options });

/** Whether each recipe has a model that serves, or a result that Apply can push. @param {Setup} setup */
export function isDone(setup) {
  const { settings, taught, awaited } = setup.draft;
  const served = [...news.models.filter(serves).map(({ name }) => name), ...news.upstreams.routes.map(({ model }) => model)];
  return !isOutdated(setup) && Object.entries(recipesOf(settings)).every(([number, { model = "" }]) => !awaited[number] && (taught[number] || served.includes(model)));
}

/** Whether the member has another result than the draft. @param {Setup} setup */
const isOutdated = ({ draft, teaching: { data } }) => Boolean(draft.taught[draft.recipe] && data) && draft.taught[draft.recipe] !== data.taught?.id;

/** Puts the result of the draft's teaching into it, whichever step is open. @param {Setup["draft"]} draft @param {string} recipe @param {any} teaching */
export function takeResult(draft, recipe, { askedAt = 0, running, taught, options, error, interrupted } = {}) {
  const { since = 0, lastEnded, threshold } = draft.awaited[recipe] ?? {};
  if (askedAt < since || (running?.station === draft.settings.name && running.recipe === Number(recipe))) return;
  if (taught && options?.ended_ms !== lastEnded) return use(draft, { model: taught.model, threshold }, [], taught.id, recipe);
  delete draft.awaited[recipe];
  edit(draft, {});
  // Review must not look as if it had worked.
  draft.error = (error || interrupted) && { message: error ?? t.teachingInterrupted };
}

/** @param {Partial<typeof page>} next */
function setPage(next) {
  Object.assign(page, next);
  changed();
}

/** Runs one action at a time, and shows its error. @param {Setup} setup @param {() => Promise<unknown>} action */
async function act({ teaching }, action) {
  if (page.isBusy) return;
  setPage({ isBusy: true, error: undefined, note: "" });
  await action().catch((error) => (page.error = error));
  page.isBusy = false;
  expire(teaching);
}

/** Gives the recipe a model. @param {Setup["draft"]} draft @param {import("./recipes.js").Recipe} keys @param {string[]} verdicts @param {string} [taught] */
function use(draft, keys, [pass, fail], taught, recipe = draft.recipe) {
  dropTeaching(draft, recipe);
  if (taught) draft.taught[recipe] = taught;
  editRecipe(draft, { version: undefined, threshold: undefined, ...keys }, recipe);
  // Recipes share the station's two words.
  if (!draft.settings.recipes) edit(draft, { pass: pass === "OK" ? undefined : pass, fail: fail === "NOK" ? undefined : fail, ...(!keys.model && { record: true }) });
}

/** @param {Setup} setup */
export function view(setup) {
  const { draft, set, teaching } = setup;
  const key = JSON.stringify(set);
  if (page.key !== key) page = fresh(key);
  const { running, error, interrupted, backbone_url } = teaching.data ?? {};
  const ways = choice(t.model, [["teach", t.teachNew], ["existing", t.useExisting]], page.way, (way) => setPage({ way }));
  const current = reportOfDraft(setup);
  const isRunning = running?.station === set.station && running.recipe === set.recipe;
  const start = [
    running ? progress(setup, running, isRunning) : startForm(setup, current),
    interrupted && !running && h("p", { key: "interrupted", class: "notice", role: "alert" }, shape("warn"), " ", t.teachingInterrupted),
    trouble(page.error ?? teaching.error ?? (error && !interrupted && { message: error })),
    backbone_url && !running && backbone(setup, backbone_url, /download|backbone/.test(error ?? "")),
  ];
  return [
    offers(setup),
    h("section", { key: "start", class: "panel" }, ways, page.way === "existing" ? existing(setup) : start),
    !draft.awaited[draft.recipe] && current.threshold !== undefined && h("section", { key: "result", class: "panel taught" }, h("h2", { key: "title" }, current.taught ? t.teachingReport : t.threshold), draftsModel(setup, current)),
    trouble(isOutdated(setup) && !running && { message: t.taughtOutdated }),
  ];
}

/** The report of the draft's model, if it was taught, and its threshold, if it takes one. @param {Setup} setup @returns {{taught?: Taught, threshold?: number}} */
function reportOfDraft({ draft, teaching }) {
  const [{ model }, { version, threshold }, waiting] = [recipeOf(draft), inEffect(draft), draft.taught[draft.recipe]];
  if (waiting) return waiting === teaching.data?.taught?.id ? { taught: teaching.data.taught, threshold: threshold ?? SUGGESTED } : {};
  const serving = news.models.filter((one) => one.name === model && (version ? serves(one) : isStable(one))).map((one) => Number(one.version));
  const wanted = version ?? Math.max(0, ...serving);
  // The response is kept, and has no report until the version serves.
  const { data } = serving.includes(Number(wanted)) ? resource(`report ${model} ${wanted}`, Infinity, () => call("teaching.report", { model, version: String(wanted) })) : { data: undefined };
  const takesThreshold = data?.taught || recipeOf(draft).threshold || news.models.some((one) => one.name === model && findsAnomalies(one));
  return takesThreshold ? { taught: data?.taught ?? undefined, threshold: threshold ?? data?.threshold ?? undefined } : {};
}

/** @param {Setup} setup */
function existing(setup) {
  const { draft } = setup;
  const recipe = recipeOf(draft);
  // The feed leaves out the verdicts.
  const { data, error } = resource("models in full", MODELS_EVERY, () => call("models.list"));
  if (!data) return trouble(error);
  /** @type {import("./live.js").Model[]} */
  const models = data.models.filter(serves).sort((/** @type {any} */ a, /** @type {any} */ b) => a.version - b.version);
  const verdicts = new Map(models.filter((model) => model.tasks?.includes("predict")).map((model) => [model.name, verdictsOf(model)]));
  const usable = [...verdicts].filter(([, words]) => words.length === 2).map(([name]) => [name, name]).sort();
  const options = [["", draft.settings.recipes ? "–" : t.noModelRecords], ...usable];
  const isKnown = verdicts.has(recipe.model ?? "");
  /** @type {{version: string, state: string}[]} */
  const all = (isKnown && resource(`history ${recipe.model}`, MODELS_EVERY, () => call("models.history", { model: recipe.model })).data?.versions) || [];
  const versions = all.filter((one) => one.state !== "removed").map(({ version }) => [version, version]);
  /** @param {import("./recipes.js").Recipe} keys */
  const choose = (keys) => use(draft, keys, verdicts.get(keys.model ?? "") ?? []);
  return h(
    "div",
    { key: "existing", class: "fields" },
    field(recipe, "model", { options, hint: t.existingWhy }, ({ model }) => choose({ model: model || undefined })),
    isKnown && !draft.taught[draft.recipe] && field(recipe, "version", { type: "number", options: [["", t.newestVersion], ...versions] }, ({ version }) => editRecipe(draft, { version: version || undefined })),
  );
}

/** A name under which teaching replaces no model of another recipe. @param {Setup} setup */
function proposedName({ draft, set, teaching }) {
  const [{ model }, line] = [recipeOf(draft), lineOf(draft)];
  const others = Object.entries(recipesOf(draft.settings)).flatMap(([number, other]) => (number === draft.recipe ? [] : [other.model]));
  const base = set.recipe ? `${set.station}-${set.recipe}` : set.station;
  const taken = new Set([...others, ...news.models.map(({ name }) => name)]);
  const isOwn = (/** @type {string | undefined} */ name) => name && (name === line?.model ? !others.includes(name) && (dependents(name)?.length ?? 0) <= 1 : !taken.has(name));
  const unused = Array.from({ length: taken.size + 1 }, (_, at) => (at ? `${base}-${at + 1}` : base)).find((name) => !taken.has(name));
  return [teaching.data?.taught?.model, model, line?.model].find(isOwn) ?? unused;
}

/** @param {Setup} setup @param {ReturnType<typeof reportOfDraft>} current */
function startForm(setup, current) {
  const { draft } = setup;
  const [good, bad] = [examples(setup, "good").length, examples(setup, "bad").length];
  if (good < GOOD_MIN) return setup.teaching.data && h("p", null, t.moreGoodNeeded(GOOD_MIN - good), " ", h("a", { href: setupLink(draft.name, "images") }, t.setupSteps.images));
  const [options, recipe] = [optionsOf(setup), recipeOf(draft)];
  /** @param {SubmitEvent} event */
  const onsubmit = (event) => {
    const [{ model, size }, { surface, colour, presence, keep_odd = false }] = [formData(event), optionsOf(setup)];
    // The recipe keeps its threshold, unless that is on the scale of a model that was not taught.
    const kept = current.taught || recipe.model === model ? (current.threshold ?? recipe.threshold) : undefined;
    act(setup, async () => {
      // An empty region is the whole image, also where the running station still has one.
      await call("teaching.start", { ...setup.set, model, size: Number(size), surface, colour, presence, keep_odd, region: recipeOf(draft).region ?? [] });
      draft.awaited[setup.set.recipe] = { since: Date.now(), lastEnded: options.ended_ms, threshold: kept ?? SUGGESTED };
      edit(draft, {});
    });
  };
  const size = String(options.size ?? 224);
  return h(
    "form",
    { key: "form", name: "teach", class: "row", onsubmit },
    h("label", null, t.modelName, h("input", { name: "model", required: true, value: proposedName(setup), autocomplete: "off", spellcheck: "false" })),
    h("label", null, t.resolution, h("select", { name: "size", value: size, onchange: (/** @type {any} */ { target }) => setOption("size", target.value) }, Object.entries({ [size]: size, ...t.resolutions }).map(([value, text]) => h("option", { value }, text)))),
    Object.keys(t.checkNames).map((check) => checkSwitch(check, options[check])),
    setup.teaching.data.taught?.odd.length > 0 && h("label", { key: "odd", class: "radio" }, h("input", { type: "checkbox", checked: Boolean(options.keep_odd), onchange: (/** @type {any} */ { target }) => setOption("keep_odd", target.checked) }), t.keepOdd),
    h("button", { class: setup.teaching.data.taught ? "quiet" : "main", "aria-disabled": String(page.isBusy) }, setup.teaching.data.taught ? t.teachAgain : t.teach),
    h("p", { class: "small" }, t.teachFrom(good, bad), " ", t.checksWhy),
  );
}

/** @param {string} name @param {unknown} value */
const setOption = (name, value) => setPage({ options: { ...page.options, [name]: value } });

/** @param {string} check @param {boolean} [isOn] */
function checkSwitch(check, isOn) {
  const onchange = (/** @type {any} */ { target }) => setOption(check, target.value === "auto" ? undefined : target.value === "true");
  return h("label", { key: check }, t.checkNames[check], h("select", { value: String(isOn ?? "auto"), onchange }, Object.entries(t.switchStates).map(([value, text]) => h("option", { value }, text))));
}

/** @param {Setup} setup @param {{station: string, recipe: number, step: string, done: number, total: number}} running @param {boolean} isOwn */
function progress(setup, { station, recipe, step, done, total }, isOwn) {
  if (!isOwn) return h("p", { key: "other", role: "status" }, t.teachingOther(recipe ? `${station}, ${t.recipe} ${recipe}` : station));
  const text = t.teachingSteps[step] ?? t.teachingSteps.starting;
  return h(
    "div",
    { key: "progress", class: "progress" },
    h("p", null, h("b", { role: "status" }, text), total > 1 && ` ${done} / ${total}`),
    // Without a value it shows that something goes on.
    total > 1 ? h("progress", { key: step, max: total, value: done, "aria-label": text }) : h("progress", { key: "unknown", "aria-label": text }),
    h("p", { class: "small" }, t.teachingGoesOn),
    h("button", { class: "quiet", onclick: () => act(setup, () => call("teaching.cancel", { station })) }, t.cancel),
  );
}

/** @param {Setup} setup @param {string} url @param {boolean} isNeeded */
function backbone(setup, url, isNeeded) {
  /** @param {File[]} files */
  const send = ([body]) =>
    act(setup, async () => {
      await ask("/v1/teaching/backbone", { method: "PUT", headers: { "Content-Type": "application/octet-stream" }, body });
      page.note = t.backboneStored;
    });
  return h("details", { key: "backbone", open: isNeeded }, h("summary", null, t.offline), h("p", { class: "small" }, t.backboneWhy), command(url), dropArea({ label: page.isBusy ? t.uploading : t.dropBackbone, isSmall: true }, send), h("p", { role: "status" }, page.note && state("good", page.note)));
}

/** @param {Setup} setup @param {Taught} taught */
const hasSameRegion = ({ draft }, { region }) => String(region ?? "") === String(recipeOf(draft).region ?? "");

/** A report, with what has changed since. @param {Setup} setup @param {Taught} taught @param {number} threshold @param {(threshold: number) => void} set @param {import("./dom.js").Child} actions */
function result(setup, taught, threshold, set, actions) {
  const { region, good, bad, odd } = taught;
  const ids = (/** @type {{id: string}[]} */ images) => images.map((image) => image.id).sort().join();
  // Images that teaching left out have a note of their own.
  const hasSameImages = ids(bad) === ids(examples(setup, "bad")) && ids([...good, ...odd.filter(({ kept }) => !kept)]) === ids(examples(setup, "good"));
  const known = new Set(setup.teaching.data?.images.map((/** @type {any} */ { id }) => id));
  const line = lineOf(setup.draft);
  return [
    [!hasSameRegion(setup, taught) && t.regionChanged, setup.teaching.data && !hasSameImages && t.imagesChanged].map((text) => text && h("p", { key: text, class: "notice" }, shape("warn"), " ", text)),
    !recipeOf(setup.draft).region && proposal(setup, taught.proposed_region),
    report(taught, threshold, {
      set,
      actions: h("div", { key: "use", class: "actions" }, actions),
      line: line?.model === taught.model ? (line.threshold ?? line.serving_threshold) : undefined,
      thumbnail: (id) => (known.has(id) ? thumbnail(setup, id, region) : h("span", { class: "frame" }, h("span", null, t.noImage))),
    }),
  ];
}

/** Shows the frame on a few parts: it could cut off their plain areas. @param {Setup} setup @param {Taught["proposed_region"]} region */
function proposal(setup, region) {
  const images = examples(setup, "good").slice(-PROPOSAL_IMAGES);
  if (!region || images.length < PROPOSAL_IMAGES) return null;
  const onclick = () => {
    editRecipe(setup.draft, { region });
    document.forms.namedItem("teach")?.requestSubmit();
  };
  return h("div", { key: "proposal", class: "ask proposal" }, h("p", null, t.regionProposed), h("div", { class: "gallery" }, images.map(({ id }) => thumbnail(setup, id, region))), h("button", { class: "main", onclick }, t.teachWithRegion));
}

/** Its threshold needs no teaching. @param {Setup} setup @param {ReturnType<typeof reportOfDraft>} current */
function draftsModel(setup, { taught, threshold = SUGGESTED }) {
  const { draft } = setup;
  const set = (/** @type {number} */ next) => editRecipe(draft, { threshold: next });
  const onchange = (/** @type {any} */ { target }) => target.reportValidity() && set(Number(target.value));
  const typed = h("label", { key: "typed" }, t.threshold, h("input", { type: "number", required: true, min: STEP, max: 1 - STEP, step: STEP, value: String(threshold), onchange }));
  // The button that had the focus is gone.
  const waiting = draft.taught[draft.recipe] && h("p", { key: "waiting", role: "status", tabindex: -1, mount: (/** @type {HTMLElement} */ it) => document.activeElement === document.body && it.focus({ preventScroll: true }) }, state("idle", t.modelInDraft));
  const isForeign = waiting && taught && lineOf(draft)?.model !== taught.model && news.models.some(({ name }) => name === taught.model);
  return taught ? result(setup, taught, threshold, set, [isForeign && h("p", { key: "foreign", class: "notice" }, shape("warn"), " ", t.modelExists(taught.model)), typed, waiting]) : typed;
}
