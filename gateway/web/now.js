/** Now: does it work? One sentence, what mends it, and a field for each model. */

import { bars, shape } from "./chart.js";
import { h } from "./dom.js";
import { byName, findings, isPresent, modelState, serves } from "./health.js";
import { key, link, news, now } from "./live.js";
import { command } from "./parts.js";
import * as words from "./words.js";

const { t } = words;

/** Things that are wrong, and told in full; the rest is counted. */
const TOLD_MAX = 4;

/** Fields of a display on a wall: more could not be read from afar. */
const FIELDS_MAX = 24;

/** What somebody has to know. @returns {import("./health.js").Finding[]} */
export function troubles() {
  if (link.needsKey) return [{ level: "warn", what: key() ? t.keyRefused : t.needsKey }];
  if (link.lost) {
    return [{ level: "bad", what: t.gatewayLost(words.exact(link.lost)), why: t.gatewayLostWhy }];
  }
  return findings(news, words, now());
}

/** @param {boolean} isWall */
export function view(isWall) {
  const [worst, ...others] = troubles();
  const models = [...byName(news.models)].sort(byTrouble);
  const shown = models.slice(0, isWall ? FIELDS_MAX : undefined);
  return [
    h("section", { class: `verdict ${worst?.level ?? "good"}` }, verdict(worst, models.length)),
    others.length > 0 &&
      h(
        "ul",
        { class: "others" },
        ...others.slice(0, TOLD_MAX).map((one) => h("li", null, shape(one.level), h("div", null, told(one, "h2")))),
        others.length > TOLD_MAX && h("li", null, t.more(others.length - TOLD_MAX)),
      ),
    h("section", { class: "fields", "aria-label": t.models, style: { "--columns": columns(shown.length) } }, ...shown.map(field)),
    models.length > shown.length && h("p", { class: "small" }, t.more(models.length - shown.length)),
    models.length === 0 && news.members && !worst && h("div", { class: "empty" }, h("h2", null, t.noModels), h("p", null, t.noModelsWhy), command("cp model.onnx MODELS/NAME.onnx")),
  ];
}

/** @param {import("./health.js").Finding | undefined} worst @param {number} models */
function verdict(worst, models) {
  if (!news.at && !worst) return [shape("idle"), h("div", null, h("h1", null, t.connecting))];
  if (worst) return [shape(worst.level), h("div", null, told(worst, "h1"))];
  // A key may see the models alone.
  const machines = news.members?.members.filter(isPresent).length;
  const rate = Object.values(news.activity).reduce((sum, one) => sum + one.rate, 0);
  return [
    shape("good"),
    h("div", null, h("h1", null, t.allWell), h("p", null, t.summary(machines, models, words.rate(rate)))),
  ];
}

/** @param {import("./health.js").Finding} finding @param {string} heading */
function told({ what, why, command: mends }, heading) {
  return [h(heading, null, what), why && h("p", null, why), mends && command(mends)];
}

/** What needs somebody first; within that a field keeps its place. */
function byTrouble(/** @type {[string, import("./live.js").Model[]]} */ a, /** @type {[string, import("./live.js").Model[]]} */ b) {
  const order = { bad: 0, warn: 1, good: 2, idle: 3 };
  /** @param {[string, import("./live.js").Model[]]} entry */
  const rank = ([name, versions]) => order[modelState(versions, news.activity[name], news.diagnostics).level];
  return rank(a) - rank(b) || a[0].localeCompare(b[0]);
}

/** So many that the fields of a display are about as wide as high. @param {number} fields */
function columns(fields) {
  return String(Math.max(1, Math.ceil(Math.sqrt((fields * innerWidth) / innerHeight / 1.5))));
}

/** @param {[string, import("./live.js").Model[]]} model */
function field([name, versions]) {
  const activity = news.activity[name];
  const { level, word } = modelState(versions, activity, news.diagnostics);
  const isUsed = activity && activity.calls_now > 0;
  const state = /** @type {Record<string, any>} */ (t)[word];
  return h(
    "a",
    { key: name, class: `field ${level}${isUsed || level === "bad" || level === "warn" ? "" : " calm"}`, href: `#models/${encodeURIComponent(name)}` },
    h("span", { class: "name" }, shape(level), h("strong", null, name)),
    isUsed && word !== "notServed"
      ? h("span", { class: "rate" }, h("b", null, often(activity)[0]), " ", often(activity)[1], ["failing", "attention"].includes(word) && ` · ${state}`)
      : h("span", { class: "rate word" }, versions.some(serves) && level === "good" ? t.idle : state),
    activity && h("span", { class: "figures" }, ...figures(activity)),
    activity && bars(t.chart(name, Math.max(...activity.calls)), activity.calls, activity.failed),
  );
}

/** How often it is asked: a slow line has a part in half a minute. @param {import("./live.js").Activity} activity */
const often = ({ rate, calls_now }) => (rate < 1 ? [words.number(calls_now), t.lastMinute] : [words.rate(rate), t.perSecond]);

/** @param {import("./live.js").Activity} activity */
function figures({ calls_now, failed_now, p99_us, verdicts = {} }) {
  /** @param {string} value @param {string} behind @param {string} [before] */
  const figure = (value, behind, before) => h("span", null, before, before && " ", h("b", null, value), " ", behind);
  const told = Object.entries(verdicts).reverse();
  return [
    calls_now > 0 && figure(words.duration(p99_us), "", t.within),
    failed_now > 0 && figure(words.number(failed_now), t.errors),
    // The words are the model's own: the good one mostly comes last by its letters.
    told.length > 0 && figure(told.map(([word, count]) => `${words.number(count)} ${word}`).join(", "), t.thisHour),
  ].filter(Boolean);
}
