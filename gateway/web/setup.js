/** Adding or changing a station, step by step. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { call, gatewayLink, may, news } from "./live.js";
import { ENGINEER_LOGIN, engineerHint } from "./login.js";
import { resource } from "./resource.js";
import * as camera from "./setup-camera.js";
import { discard, isApplied, openDraft, rebase, recipesOf, startFrom } from "./setup-draft.js";
import { historyOf } from "./setup-history.js";
import * as images from "./setup-images.js";
import * as plc from "./setup-plc.js";
import { recipePanel } from "./setup-recipes.js";
import * as review from "./setup-review.js";
import * as teach from "./setup-teach.js";
import { setupLink, stationLink } from "./stations.js";
import { command, confirmButton, confirmation, trouble } from "./widgets.js";
import { t } from "./words.js";

/**
 * What a step gets. `station` is the one that runs under this name, `set` names the images of the recipe that is
 * shown, and `teaching` has the response of `teaching.get` for them.
 * @typedef {{draft: import("./setup-draft.js").Draft, station?: import("./stations.js").Station,
 *   set: {station: string, recipe: number}, teaching: import("./resource.js").Resource}} Setup
 */

/** @type {Record<string, {view: (setup: Setup) => import("./dom.js").Child, isDone: (setup: Setup) => boolean}>} */
const STEPS = { camera, images, teach, plc, review };

/** How often the stations and the teaching are loaded, in milliseconds. */
const EVERY = 1000;

const NAME = /^[A-Za-z0-9][\w.-]{0,47}$/;

/** @param {string} name Empty for a new station. @param {Record<string, string>} query */
export function view(name, query) {
  const isHistory = Boolean(name) && query.step === "history";
  const links = name && h("div", { class: "actions" }, h("a", { class: "button", href: stationLink(name) }, t.showStation), may("stations.manage") && h("a", { class: "button", href: setupLink(name, isHistory ? "" : "history") }, isHistory ? t.change : t.history));
  const title = h("div", { key: "title", class: "title" }, h("h1", null, isHistory ? t.historyOf(name) : name ? t.changeStation(name) : t.addStation), links);
  if (!news.at) return title;
  const { here, hosts = [] } = news.caller?.keys ?? {};
  // A login at this gateway would not help.
  if (!here && hosts.length > 0) return [title, elsewhere(name, hosts)];
  if (!may("stations.manage")) return [title, engineerHint()];
  if (!here) return [title, news.caller && h("p", { class: "empty" }, t.noCaHost)];
  const { draft, error } = openDraft(name);
  if (!draft) return [title, trouble(error)];
  if (isHistory) return [title, historyOf(draft)];

  const numbers = Object.keys(recipesOf(draft.settings));
  draft.recipe = [query.recipe, draft.recipe].find((number) => numbers.includes(number)) ?? numbers[0];
  const own = draft.settings.name ?? "";
  const station = resource("stations", EVERY, () => call("stations.list")).data?.stations.find((/** @type {any} */ one) => one.name === own);
  // The images of a new station must not join those of another one.
  const isTaken = !name && Boolean(station) && !draft.isBusy;
  const isNamed = NAME.test(own) && !isTaken;
  const set = { station: own, recipe: Number(draft.recipe) };
  /** @param {string} recipe */
  const teachingOf = (recipe) => resource(`teaching ${own} ${recipe}`, EVERY, async () => (isNamed ? { askedAt: Date.now(), ...(await call("teaching.get", { ...set, recipe: Number(recipe) })) } : undefined));
  for (const recipe of Object.keys(draft.awaited)) teach.takeResult(draft, recipe, teachingOf(recipe).data);
  const teaching = teachingOf(draft.recipe);
  const setup = { draft, station: name ? station : undefined, set, teaching };
  const names = Object.keys(STEPS);
  const step = isNamed && names.includes(query.step) ? query.step : names[0];
  const [before, next] = [-1, 1].map((by) => names[names.indexOf(step) + by]);
  /** @param {string} one @param {number} at */
  const tab = (one, at) => h("li", null, h("a", { href: isNamed && setupLink(name, one), "aria-current": one === step && "step" }, STEPS[one].isDone(setup) ? shape("good") : h("i", null, at + 1), t.setupSteps[one]));
  return [
    title,
    h("ol", { key: "steps", class: "stepper", "aria-label": t.steps }, names.map(tab)),
    trouble(isTaken && { message: t.nameTaken(own) }),
    name && standing(draft, step),
    // A first station needs no word of recipes until it has images.
    (name || draft.settings.recipes ? ["camera", "images", "teach"] : ["teach"]).includes(step) && recipePanel(setup, step),
    h("div", { key: step, class: `step ${step}` }, STEPS[step].view(setup)),
    h("div", { key: "turn", class: "actions turn" }, before ? h("a", { class: "button", href: setupLink(name, before) }, t.back) : name && confirmButton("remove", t.removeStation), next && isNamed && h("a", { class: "button main", href: setupLink(name, next) }, t.nextStep(t.setupSteps[next]))),
    confirmation("remove", t.removeStationAsk(name), t.removeStation, () => remove(draft)),
  ];
}

/** @param {import("./setup-draft.js").Draft} draft */
async function remove(draft) {
  await call("stations.remove", { station: draft.name, revision: draft.stored.revision });
  discard(draft);
  location.hash = "stations";
}

/** How the draft stands to the line. @param {import("./setup-draft.js").Draft} draft @param {string} step */
function standing(draft, step) {
  const { name, revision, stored } = draft;
  if (revision === stored.revision || draft.isBusy) return h("p", { key: "standing", class: "small standing" }, isApplied(draft) ? t.noDraft : [t.draftWaits, " ", step !== "review" && h("a", { href: setupLink(name, "review") }, t.setupSteps.review)]);
  return h(
    "div",
    { key: "outdated", class: "notice fields standing", role: "alert" },
    h("p", null, shape("warn"), " ", t.draftOutdated),
    h("div", { class: "actions" }, h("button", { onclick: () => startFrom(draft, stored.settings ?? {}) }, t.startFromLine), h("button", { class: "quiet", onclick: () => rebase(draft) }, t.keepDraft)),
  );
}

/** @param {string} station @param {{name: string, http?: string}[]} hosts */
function elsewhere(station, hosts) {
  const links = hosts.map(({ name, http }) => h("p", null, h("b", null, name), " ", http && h("a", { href: gatewayLink(http, setupLink(station)) }, t.openPage)));
  return h("div", { class: "empty" }, h("p", null, t.setupElsewhere), links, h("p", null, t.runThere), command(hosts.some(({ http }) => http) ? ENGINEER_LOGIN : "lineside config push stations.toml"));
}
