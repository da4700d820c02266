/** The screen at the line: the judged image with its verdict, the recipe and the counters. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { enlargeable } from "./enlarge.js";
import { liveImage } from "./live-image.js";
import { may, now } from "./live.js";
import { loginHint } from "./login.js";
import { recipeTitle } from "./recipes.js";
import { VERDICTS, causes, hasImage, heatmapOf, imageOf, recordImage, storedImage } from "./records.js";
import { pairLine } from "./standby.js";
import { facts } from "./widgets.js";
import { exact, number, score, t } from "./words.js";

/** @typedef {import("./stations.js").Station} Station */
/** @typedef {import("./records.js").PartRecord} PartRecord */

/** How long a part may stay on the screen after a later one, in milliseconds: a fast line is always ahead of the page. */
const LAG_MAX = 5000;

/** The part that is shown, and the one whose image is on its way. @type {{shown?: PartRecord, next?: PartRecord}} */
let parts = {};

/**
 * Whether the counters have a part. They start anew with the station, while records stay.
 * @param {Station} station @param {PartRecord} record @param {number} [later] How many parts followed it.
 */
export function isCounted({ counts: { ok = 0, nok = 0, errors = 0 } = {}, counts_since_ms: since, standby }, record, later = 0) {
  // A pair's counters are the sum of two, either of which may have started anew.
  const isTimeEnough = Boolean(since) && !standby;
  return record.time_ms >= (since ?? 0) && (isTimeEnough || later < ok + nok + errors);
}

/** Changes parts only when the next one's image is there, so that both change together. @param {Station} station @param {PartRecord | undefined} latest @param {boolean} isHeld */
function shownRecord({ name, last }, latest, isHeld) {
  /** @param {PartRecord} one */
  const fits = (one) => (isHeld ? one.verdict === "nok" : !last || one.time_ms >= last.time_ms || now() - one.time_ms < LAG_MAX);
  const current = (/** @type {PartRecord | undefined} */ one) => (one?.station === name && fits(one) ? one : undefined);
  const next = current(parts.next) ?? current(latest);
  const isLoading = next && hasImage(next) && imageOf(next.id).loadedAt === 0;
  parts = isLoading ? { shown: current(parts.shown), next } : { shown: next };
  return parts.shown;
}

/**
 * `records` has the latest part first, or the latest NOK if that `isHeld`. `isKnown`: the gateway responds.
 * @typedef {{records?: PartRecord[], isLive: boolean, isHeld: boolean, isKnown: boolean, isWell: boolean}} Look
 */

/** @param {Station} station @param {Look} look */
export function runScreen(station, look) {
  const { records, isLive, isHeld } = look;
  const { counts, counts_since_ms: since, last, running, recipes = {}, recipe_details: details = {} } = station;
  const record = isLive ? undefined : shownRecord(station, records?.[0], isHeld);
  const recipe = (record ?? last)?.recipe ?? (Object.keys(recipes).length > 0 ? undefined : 0);
  /** @param {string} key @param {string} label */
  const count = (key, label) => h("div", null, h("dt", null, label), h("dd", null, number(counts?.[key] ?? 0)));
  return h(
    "div",
    { key: "run", class: "run" },
    !may("records") ? loginHint(t.liveNeedsLogin) : isLive && running ? liveImage(station) : h("figure", { key: "judged", class: "judged" }, judgedImage(record)),
    h(
      "section",
      { key: "state", "aria-label": t.state },
      !isLive && outcome(station, record, look),
      counts && h("p", { key: "since", class: "small since" }, since ? t.countedSince(exact(since)) : t.countedSinceStart),
      counts && h("dl", { key: "counts", class: "figures" }, count("ok", "OK"), count("nok", "NOK"), count("errors", t.errors), count("missed", t.missed)),
      facts([t.recipe, details[recipe] ? recipeTitle(recipe, details[recipe]) : "–"]),
      station.standby && h("p", { class: "small" }, pairLine(station)),
    ),
  );
}

/** @param {PartRecord} [record] */
function judgedImage(record) {
  if (!record || !hasImage(record)) return h("div", { class: "frame" }, record ? recordImage(record, true) : h("span", null, t.noImage));
  const { id, verdict, prediction } = record;
  // A heat map costs a run of the model, and that of a good part shows nothing.
  const heat = prediction?.anomaly && verdict !== "ok" ? heatmapOf(id).data : undefined;
  return enlargeable("judged", storedImage(id, { ...prediction, region: heat?.region ?? prediction?.region }, true, heat?.url));
}

/** The verdict of the record whose image is shown, or else the station's last. @param {Station} station @param {PartRecord | undefined} shown @param {Look} look */
function outcome(station, shown, { records, isHeld, isKnown, isWell }) {
  const last = isHeld ? undefined : station.last;
  const record = shown ?? (last ? undefined : records?.[0]);
  if (!record && !last) return h("div", { key: "outcome", class: "outcome idle" }, h("h2", null, isHeld ? (records ? t.noNokRecorded : "–") : station.counts ? t.noPartSinceStart : "–"));
  const { part, time_ms, score: value } = record ?? last;
  const [level, word] = VERDICTS[record?.verdict ?? last.result.toLowerCase()] ?? VERDICTS.none;
  const isEarlier = record && !isCounted(station, record);
  // From across the hall, a colour says that the verdict is current, and green that the line runs.
  const tone = !isKnown || isEarlier || (level === "good" && !isWell) ? "idle" : level;
  const why = record ? level !== "good" && causes(record)[0] : last.error?.name;
  return h(
    "div",
    { key: "outcome", class: `outcome ${tone}` },
    isHeld && h("p", { key: "held", class: "held" }, t.held),
    h("h2", null, h("b", { class: !["good", "bad"].includes(level) && "long" }, shape(tone), " ", word), " ", part && t.partNamed(part)),
    h("p", null, [exact(time_ms), typeof value === "number" && `${t.score} ${score(value)}`].filter(Boolean).join(" · ")),
    why && h("p", null, why),
    isEarlier && station.counts && h("p", null, t.notCounted),
  );
}
