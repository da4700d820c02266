/** Models: what there is, how each runs and where, and trying it. */

import { shape } from "./chart.js";
import { dependents } from "./dependents.js";
import { h } from "./dom.js";
import { byName, isPresent, modelState, serves } from "./health.js";
import { call, changed, link, may, mayInfer, news } from "./live.js";
import { recipeSummary, recipesUsing } from "./recipes.js";
import { report } from "./report.js";
import { resource } from "./resource.js";
import { snippets } from "./snippets.js";
import { areMissedDefectsUnknown, teachingReport, thresholdOf } from "./tasks.js";
import { trend } from "./trend.js";
import { tryIt } from "./try.js";
import { isArriving, samplesOffer, uploadResult, uploader } from "./upload.js";
import { versions as versionTable } from "./versions.js";
import { confirmButton, confirmation, facts, state, trouble } from "./widgets.js";
import * as words from "./words.js";

const { t } = words;

let filter = "";

/**
 * What was asked about the model that is shown: the list has no room for all of it.
 * @type {{name: string, state: string, info?: import("./live.js").Model, done?: number, error?: unknown, changes?: unknown, isBusy?: boolean}}
 */
let shown = { name: "", state: "" };

/** @param {string} name */
export function view(name) {
  const models = byName(news.models);
  const wanted = [...models].filter(([one]) => one.toLowerCase().includes(filter.toLowerCase()));
  const versions = models.get(name);
  if (versions) look(name, versions);
  return [
    h(
      "div",
      { class: `catalog${name ? " chosen" : ""}` },
      h(
        "aside",
        null,
        h("h1", null, t.models),
        h("input", { type: "search", placeholder: t.filter, "aria-label": t.filter, oninput: find, value: filter }),
        h("ul", null, ...wanted.map(([one, of]) => entry(one, of, one === name))),
        wanted.length === 0 && h("p", { class: "small" }, models.size === 0 ? t.noModels : t.noMatch),
      ),
      h("article", { key: name, "aria-label": name }, versions ? details(name, versions) : name ? h("p", { class: "small" }, isArriving(name) ? `${name}: ${t.loading}` : t.noMatch) : start(models.size)),
    ),
  ];
}

/** @param {number} models */
function start(models) {
  if (!may("repository.push")) return h("p", { class: "empty" }, models > 0 ? t.choose : t.uploadNeedsLogin);
  return h("section", { class: "panel start" }, h("h2", null, t.addModel), uploader(""), models === 0 && samplesOffer());
}

/** @param {InputEvent} event */
function find(event) {
  filter = /** @type {HTMLInputElement} */ (event.target).value;
  changed();
}

/** @param {string} name @param {import("./live.js").Model[]} versions @param {boolean} isCurrent */
function entry(name, versions, isCurrent) {
  const { level, word } = modelState(versions, news.activity[name], news.diagnostics);
  const label = /** @type {Record<string, any>} */ (t)[word];
  return h(
    "li",
    { key: name },
    h("a", { href: `#models/${encodeURIComponent(name)}`, "aria-current": isCurrent && "true" }, shape(level), h("span", null, name), level !== "good" && h("small", null, label)),
  );
}

/** Asks about a model when it is shown, and again when it has changed or the gateway was lost. @param {string} name @param {import("./live.js").Model[]} versions */
async function look(name, versions) {
  const now = [link.opened, ...versions.map((model) => `${model.version} ${model.state}`)].join();
  if (shown.name === name && shown.state === now) return;
  const asked = (shown = { ...(shown.name === name ? shown : {}), name, state: now });
  // A key need not see them.
  const statistics = call("models.statistics", { model: name }).catch(() => ({ models: [] }));
  try {
    asked.info = await call("models.get", { model: name });
    asked.error = undefined;
  } catch (error) {
    asked.error = error;
  }
  const counted = await statistics;
  asked.done = counted.models.reduce((/** @type {number} */ sum, /** @type {any} */ one) => sum + one.success.count, 0);
  changed();
}

/** @param {string} name @param {import("./live.js").Model[]} versions */
function details(name, versions) {
  const { level, word, reason } = modelState(versions, news.activity[name], news.diagnostics);
  const { info, error } = shown;
  const isServed = versions.some(serves);
  const users = may("models.unload") && isServed ? dependents(name) : [];
  const unload = () => change("models.unload");
  return [
    h("p", { class: "back" }, h("a", { href: "#models" }, "← ", t.models)),
    h(
      "div",
      { class: "title" },
      h("h2", null, name),
      state(level, /** @type {Record<string, any>} */ (t)[word]),
      h(
        "span",
        { class: "actions" },
        may("models.load") && !isServed && h("button", { key: "change", class: "main", disabled: shown.isBusy, onclick: () => change("models.load") }, t.loadModel),
        may("models.unload") && isServed && (users?.length ? confirmButton("unload", t.unloadModel) : h("button", { key: "change", class: "quiet", disabled: shown.isBusy || !users, onclick: unload }, t.unloadModel)),
      ),
    ),
    Boolean(users?.length) && confirmation("unload", t.unloadAsk(name, users?.join(", ") ?? ""), t.unloadModel, unload),
    uploadResult(name),
    reason && h("p", { class: "finding" }, reason),
    areMissedDefectsUnknown(name) && h("p", { class: "finding" }, t.missedDefectsUnknown),
    trouble(shown.changes),
    trouble(error),
    trend(name, versions.some((model) => model.tasks?.includes("predict"))),
    info && mayInfer() && h("section", { key: "try", class: "panel try", "aria-label": t.tryIt }, h("h3", null, t.tryIt), isServed ? tryIt(info) : h("p", null, t.notNow)),
    info && teachingReport(info) && reportPanel(info),
    h("section", { key: "versions", class: "panel versions" }, h("h3", null, t.versions), versionTable(name), may("repository.push") && uploader(name)),
    h("section", { key: "about", class: "panel about" }, about(name)),
    info && isServed && h("section", { key: "code", class: "panel" }, h("h3", null, t.fromPrograms), snippets(info)),
  ];
}

/** An engineer gets the chart of the setup. The text is what every key may read. @param {import("./live.js").Model} info */
function reportPanel(info) {
  const { name, version } = info;
  const { data, error } = may("stations.manage") ? resource(`report ${name} ${version}`, Infinity, () => call("teaching.report", { model: name, version })) : { data: undefined, error: undefined };
  const threshold = data?.threshold ?? thresholdOf(info);
  const text = h("pre", { key: "text", class: "report", lang: "en", tabindex: 0 }, teachingReport(info));
  return h(
    "section",
    { key: "report", class: "panel taught" },
    h("h3", null, `${t.teachingReport}, ${t.version} ${version}`),
    facts(threshold !== undefined && [t.servingThreshold, words.score(threshold)], ...recipesUsing(name).map((recipe) => /** @type {[string, string]} */ ([recipe.title, recipeSummary(recipe)]))),
    trouble(error),
    data?.taught && threshold !== undefined ? [report(data.taught, threshold), h("details", { key: "text" }, h("summary", null, t.details), text)] : text,
  );
}

/** @param {string} name */
function about(name) {
  const { info, done } = shown;
  const engine = info?.engine;
  return [
    info && !engine?.text && h("div", { class: "tensors" }, tensors(t.takes, info.inputs), tensors(t.gives, info.outputs)),
    h("div", null, h("h3", null, t.where), places(name)),
    engine &&
      facts(
        [t.runsOn, [engine.provider || "cpu", engine.precision, t.threads(engine.threads)].filter(Boolean).join(", ")],
        engine.memory_bytes > 0 && [t.memory, words.size(engine.memory_bytes)],
        done !== undefined && [t.requests, t.done(words.number(done))],
        notes(engine).length > 0 && [t.findings, h("ul", null, ...notes(engine).map((text) => h("li", null, text)))],
      ),
  ];
}

/** @param {any} engine @returns {string[]} */
const notes = (engine) => [engine.task_rejection, ...(engine.warnings ?? []), engine.finding, engine.isolation?.killed_by].filter(Boolean);

/** @param {string} title @param {import("./live.js").Tensor[]} list */
function tensors(title, list) {
  return h(
    "div",
    null,
    h("h3", null, title),
    h("ul", null, ...list.map((one) => h("li", null, h("b", null, one.name), " ", h("code", null, `${one.datatype} ${shapeOf(one.shape)}`)))),
  );
}

/** @param {number[]} shape */
const shapeOf = (shape) => `[${shape.map((side) => (side < 0 ? "n" : side)).join(", ")}]`;

/** Which machine has which versions, and how. @param {string} name */
function places(name) {
  const rows = news.members?.members.filter(isPresent) ?? [];
  const having = rows.map((row) => ({ row, own: row.member?.models.filter((model) => model.name === name) ?? [] })).filter(({ own }) => own.length > 0);
  return h(
    "ul",
    { class: "places" },
    ...having.flatMap(({ row, own }) =>
      own.map((model) => {
        const { level, word } = modelState([model]);
        const told = /** @type {Record<string, any>} */ (t)[word];
        return h("li", { key: row.node + model.version }, shape(level), h("b", null, row.name), ` ${t.version} ${model.version} ${told}`, model.reason && h("span", { class: "small" }, model.reason));
      }),
    ),
  );
}

/** @param {string} method */
async function change(method) {
  const { name } = shown;
  Object.assign(shown, { isBusy: true, changes: undefined });
  changed();
  const changes = await changeModel(method, name);
  // Another model may be shown by now.
  if (shown.name === name) Object.assign(shown, { isBusy: false, state: "", changes });
  changed();
}

/** Loads or unloads a model on all its nodes, and resolves to the first error. @param {string} method @param {string} model */
export async function changeModel(method, model) {
  try {
    const failed = (await call(method, { model })).nodes.find((/** @type {any} */ one) => !one.done && !one.absent);
    return failed && { message: `${failed.name}: ${failed.reason}` };
  } catch (error) {
    return error;
  }
}
