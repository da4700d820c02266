/** Overview: what is wrong and what mends it, then the busy stations and models, then the idle ones. */

import { kindOf } from "./alarms.js";
import { bars, fitted, shape } from "./chart.js";
import { h } from "./dom.js";
import { byName, findings, isPresent, modelState, total } from "./health.js";
import { call, changed, gatewayLink, isViewer, link, may, news, now } from "./live.js";
import { loginHint } from "./login.js";
import { changeModel } from "./models.js";
import { pathView } from "./path.js";
import { getRecords, marked, partsLink, tile, uncountedLegend, unreachable } from "./records.js";
import { resource } from "./resource.js";
import { pairLine } from "./standby.js";
import { hasStations, setupLink, stationLink } from "./stations.js";
import { layersOf, requestLayers } from "./trend.js";
import { areMissedDefectsUnknown, stepsOf } from "./tasks.js";
import { samplesOffer, uploader } from "./upload.js";
import { command, trouble } from "./widgets.js";
import * as words from "./words.js";

const { t } = words;

/** Findings that are told in full; the rest is counted. */
const TOLD_MAX = 4;

/** Cards of a display on a wall, and of its strip: more could not be read from afar. */
const [WALL_CARDS_MAX, WALL_STRIP_MAX] = [24, 4];

/** Cards that show their last NOK images, and the images of each: every one is an original. */
const [IMAGE_CARDS_MAX, WALL_IMAGE_CARDS_MAX, IMAGES] = [6, 2, 4];

/** A line counts as busy for this many minutes after its last part, and a model after its last rejected request. */
const BUSY_MINUTES = 15;

/** The minutes of the NOK share that stands beside that of the hour. */
const RECENT_MINUTES = 5;

/** How often stations and NOK images are loaded, in milliseconds. */
const EVERY = 3000;

const RANKS = { bad: 0, warn: 1, good: 2, idle: 3 };

/**
 * A station with its models, or a model. `word` says what is wrong with it, if anything is.
 * @typedef {{name: string, models: string[], isStation: boolean, level: import("./health.js").Level, word?: string,
 *   parts?: import("./live.js").PartCounts, activity?: import("./live.js").Activity, traffic?: import("./live.js").Traffic, isBusy: boolean,
 *   station?: import("./stations.js").Station}} Subject
 */

/** The lines that unblock the page: in the gateway's settings, or in those of nginx. */
const UNBLOCKS = {
  name: `[gateway]\nallowed_origins = ["${location.origin}"]`,
  host: "proxy_set_header Host $http_host;",
  socket: "proxy_http_version 1.1;\nproxy_set_header Upgrade $http_upgrade;\nproxy_set_header Connection upgrade;",
};

/** The load that an alarm's button has started. @type {{model?: string, isBusy?: boolean, error?: unknown}} */
let loading = {};

/** What somebody has to know. @returns {import("./health.js").Finding[]} */
export function troubles() {
  if (link.needsKey) return [{ level: "warn", what: link.isRejected ? t.keyRefused : t.needsKey }];
  if (link.blocked) return [{ level: "bad", what: t.blocked[link.blocked], why: t.blockedWhy[link.blocked], command: UNBLOCKS[link.blocked] }];
  if (link.lost && link.isLimited) return [{ level: "warn", what: t.pageLimited, why: t.gatewayLostWhy }];
  if (link.lost) return [{ level: "bad", what: t.gatewayLost(words.exact(link.lost)), why: t.gatewayLostWhy }];
  return findings(news, words, now());
}

/** Links to the same view at the gateways that were there last. */
export function otherGateways() {
  const others = news.members?.members.filter((row) => isPresent(row) && row.member?.http && row.node !== news.members?.answered_by) ?? [];
  return others.length > 0 && h("span", { class: "gateways" }, t.otherGateways, others.map(({ name, member }) => h("a", { href: gatewayLink(member?.http ?? "", location.hash) }, name)));
}

/** @param {boolean} isWall */
export function view(isWall) {
  const found = troubles();
  const [worst, ...others] = found;
  const models = byName(news.models);
  const subjects = subjectsOf(models, found).sort(byTrouble);
  const busy = subjects.filter((one) => one.isBusy);
  const idle = subjects.filter((one) => !one.isBusy);
  const shown = busy.slice(0, isWall ? WALL_CARDS_MAX : undefined);
  const plain = shown.filter((one) => !one.parts);
  // Models without verdicts get smaller cards. On a wall, these have one strip below the others.
  const small = !isWall || (plain.length < shown.length && plain.length <= WALL_STRIP_MAX) ? plain : [];
  const large = shown.filter((one) => !small.includes(one));
  const withImages = isWall && large.length > WALL_IMAGE_CARDS_MAX ? 0 : IMAGE_CARDS_MAX;
  return [
    h("section", { key: "verdict", class: `verdict ${worst?.level ?? "good"}` }, verdict(worst, models.size)),
    others.length > 0 &&
      h(
        "ul",
        { key: "others", class: "others" },
        others.slice(0, TOLD_MAX).map((one) => h("li", null, shape(one.level), h("div", null, told(one, "h2")))),
        others.length > TOLD_MAX && h("li", null, t.more(others.length - TOLD_MAX)),
      ),
    (isWall || large.length > 0) && h("div", { key: "large", class: "cards large", style: { "--columns": columns(large.length) } }, large.map((one, at) => card(one, at < withImages))),
    small.length > 0 && h("div", { key: "small", class: "cards" }, small.map((one) => card(one, false))),
    busy.length > shown.length && h("p", { class: "small" }, t.more(busy.length - shown.length)),
    !isWall && !link.lost && (models.size > 0 || found.length > 0) && pathView(),
    idle.length > 0 && h("div", { key: "idle", class: "idle-row" }, h("h2", null, t.idle), h("ul", { "aria-label": t.idle }, idle.map(chip))),
    // A cluster that is busy with other work needs no such offer.
    news.members && !isWall && !isViewer() && !hasStations() && busy.length === 0 && stationOffer(),
    models.size === 0 && news.members && !isWall && h("section", { key: "start", class: "panel start" }, h("h2", null, t.noModels), may("repository.push") ? [uploader(""), samplesOffer()] : loginHint(t.uploadNeedsLogin)),
  ];
}

const stationOffer = () => h("section", { key: "offer", class: "panel start" }, h("div", { class: "samples" }, h("p", null, t.stationOffer), h("a", { class: "button main", href: setupLink("") }, t.addStation)));

/** @param {import("./health.js").Finding | undefined} worst @param {number} models */
function verdict(worst, models) {
  if (!news.at && !worst) return [shape("idle"), h("div", null, h("h1", null, t.connecting))];
  if (worst) return [shape(worst.level), h("div", null, told(worst, "h1"), link.lost > 0 && otherGateways())];
  // A key may see the models alone.
  const machines = news.members?.members.filter(isPresent).length;
  const rate = total(Object.values(news.activity).map((one) => one.rate));
  return [shape("good"), h("div", null, h("h1", null, t.allWell), h("p", null, t.summary(machines, models, words.rate(rate))))];
}

/** @param {import("./health.js").Finding} finding @param {string} heading */
function told({ what, why, command: mends, details = [], stations = [], load }, heading) {
  return [
    h(heading, null, what),
    why && h("p", null, why),
    mends && command(mends),
    stations.length > 0 &&
      h(
        "div",
        { class: "actions" },
        load && may("models.load") && h("button", { class: "main", disabled: loading.isBusy, onclick: () => loadModel(load) }, t.loadNamed(load)),
        h("a", { class: "button", href: stations.length === 1 ? stationLink(stations[0]) : "#stations" }, stations.length === 1 ? t.showStation : t.stations),
      ),
    trouble(loading.model === load && loading.error),
    details.length > 0 && h("details", null, h("summary", null, t.details), h("ul", { class: "small", lang: "en" }, details.map((text) => h("li", null, text)))),
  ];
}

/** @param {string} model */
async function loadModel(model) {
  const own = (loading = /** @type {typeof loading} */ ({ model, isBusy: true }));
  changed();
  own.error = await changeModel("models.load", model);
  own.isBusy = false;
  changed();
}

/** Parts of the last minutes. @param {import("./live.js").PartCounts} parts */
const partCount = ({ ok, nok, unsure, error }, minutes = 60) => total([ok, nok, unsure, error].map((counts) => total(counts.slice(-minutes))));

/**
 * A station's card stands for its models too, and that of a busy pipeline for its steps. An alarm stands for the models at fault.
 * @param {Map<string, import("./live.js").Model[]>} models @param {import("./health.js").Finding[]} found
 */
function subjectsOf(models, found) {
  const [stations, all] = [stationSubjects(found), [...models].map(modelSubject)];
  const ofStations = stations.flatMap((station) => station.models);
  const steps = [...stations, ...all].filter((one) => one.isBusy).flatMap((one) => one.models.flatMap(stepsOf));
  const covered = found.flatMap((finding) => finding.covered ?? []);
  /** @param {Subject} model */
  const isShownElsewhere = ({ name, level, isBusy }) => covered.includes(name) || (level === "good" && (ofStations.includes(name) || (steps.includes(name) && !isBusy)));
  return [...stations, ...all.filter((model) => !isShownElsewhere(model))];
}

/** @param {import("./health.js").Finding[]} found @returns {Subject[]} */
function stationSubjects(found) {
  const names = new Set(news.parts.flatMap((row) => row.station ?? []));
  // A member tells the others only its first few problems.
  const list = names.size > 0 ? resource("stations", EVERY, () => call("stations.list")).data : undefined;
  return [...names].map((name) => {
    const rows = news.parts.filter((row) => row.station === name);
    const sum = (/** @type {"ok" | "nok" | "unsure" | "error"} */ verdict) => rows[0][verdict].map((_, at) => total(rows.map((row) => row[verdict][at] ?? 0)));
    const parts = { ...rows[0], ok: sum("ok"), nok: sum("nok"), unsure: sum("unsure"), error: sum("error") };
    const station = list?.stations.find((/** @type {any} */ one) => one.name === name);
    const problems = station?.problems ?? [];
    const cause = found.find((finding) => finding.stations?.includes(name))?.word ?? (problems.length > 0 && t.causes[kindOf(problems)]);
    const word = cause || t.warnings[rows.find((row) => row.warning)?.warning ?? ""] || (station?.standby?.ready === false ? t.noStandby : undefined);
    const level = cause ? "bad" : word ? "warn" : "good";
    return { name, models: rows.map((row) => row.model).filter(Boolean), isStation: true, station, level, word, parts, isBusy: Boolean(word) || partCount(parts, BUSY_MINUTES) > 0 };
  });
}

/** @param {[string, import("./live.js").Model[]]} entry @returns {Subject} */
function modelSubject([name, versions]) {
  const [activity, traffic] = [news.activity[name], news.traffic[name]];
  const { level, word } = modelState(versions, activity, news.diagnostics.filter((one) => one.about !== "quality"));
  const all = news.parts.find((row) => row.model === name && !row.station);
  const parts = all && (all.warning || partCount(all, BUSY_MINUTES) > 0) ? all : undefined;
  const subject = { name, models: [name], isStation: false, parts, activity, traffic };
  if (level !== "good") return { ...subject, level, word: /** @type {Record<string, any>} */ (t)[word], isBusy: level !== "idle" };
  if (parts?.warning) return { ...subject, level: "warn", word: t.warnings[parts.warning], isBusy: true };
  const hasRejections = Boolean(traffic) && [traffic.limited, traffic.rejected].some((counts) => total(counts.slice(-BUSY_MINUTES)) > 0);
  return { ...subject, level, isBusy: Boolean(parts) || activity?.calls_now > 0 || hasRejections };
}

/** What needs somebody first; within that a card keeps its place. @param {Subject} a @param {Subject} b */
const byTrouble = (a, b) => RANKS[a.level] - RANKS[b.level] || Number(b.isStation) - Number(a.isStation) || a.name.localeCompare(b.name);

/** So many that the cards of a display are somewhat wider than high. @param {number} cards */
const columns = (cards) => String(Math.max(1, Math.min(cards, Math.ceil(Math.sqrt((cards * innerWidth) / innerHeight / 1.8)))));

/** @param {string} model */
const modelLink = (model) => `#models/${encodeURIComponent(model)}`;

/** @param {Subject} subject */
const linkOf = ({ name, isStation }) => (isStation ? stationLink(name) : modelLink(name));

/** @param {Subject} subject */
const chip = (subject) => h("li", { key: linkOf(subject) }, h("a", { href: linkOf(subject) }, shape(subject.level), subject.name, subject.word && h("small", null, subject.word)));

/** @param {Subject} subject @param {boolean} hasImages */
function card(subject, hasImages) {
  const { name, models, isStation, station, level, word, parts, activity, traffic } = subject;
  const layers = fitted(parts ? layersOf(parts) : requestLayers(name));
  /** @param {string} label @param {string[]} names */
  const links = (label, names) => names.length > 0 && h("span", { class: "small" }, label, " ", names.map((model, at) => [at > 0 && ", ", h("a", { href: modelLink(model) }, model)]));
  return h(
    "article",
    { key: linkOf(subject), class: `card ${level}`, "aria-label": name },
    h(
      "div",
      { class: "head" },
      h("h2", null, shape(level), h("a", { href: linkOf(subject) }, name)),
      word && h("strong", null, word),
      isStation && links(`${t.station} ·`, models),
      links(`${t.steps}:`, [...new Set(models.flatMap(stepsOf))]),
    ),
    station?.standby && h("p", { key: "pair", class: "small pair-line" }, pairLine(station)),
    models.some(areMissedDefectsUnknown) && h("p", { class: "small" }, t.missedDefectsUnknown),
    h(
      "div",
      { class: "numbers" },
      (parts ?? activity ?? traffic) && h("dl", { class: "figures" }, parts ? partFigures(parts) : requestFigures(activity, traffic), traffic && rejectionFigures(traffic)),
      (parts ?? activity ?? traffic) && h("div", { class: "history" }, bars(layers), h("p", { class: "small" }, h("span", null, t.minutesAgo(layers[0].values.length)), h("span", null, t.now))),
    ),
    parts && hasImages && may("records") && lastNok(isStation ? { station: name } : { model: name }, total(parts.nok)),
  );
}

/** @param {string} value @param {string} name */
const figure = (value, name) => h("div", null, h("dt", null, name), h("dd", null, value));

/** @param {number[]} counts @param {string} name */
const ifAny = (counts, name) => total(counts) > 0 && figure(words.number(total(counts)), name);

/** @param {import("./live.js").Traffic} traffic */
const rejectionFigures = ({ limited, rejected }) => [ifAny(limited, t.inLastHour(t.rateLimited)), ifAny(rejected, t.inLastHour(t.otherRejected))];

/** @param {import("./live.js").PartCounts} parts */
function partFigures(parts) {
  /** @param {number} minutes */
  const nokShare = (minutes) => {
    const [ok, nok] = [parts.ok, parts.nok].map((counts) => total(counts.slice(-minutes)));
    return ok + nok > 0 ? words.share(nok / (ok + nok)) : "–";
  };
  return [
    figure(nokShare(60), t.nokThisHour),
    figure(nokShare(RECENT_MINUTES), t.lastMinutes(RECENT_MINUTES)),
    figure(words.number(partCount(parts)), t.parts),
    figure(words.number(total(parts.nok)), "NOK"),
    ifAny(parts.unsure, t.unsure),
    ifAny(parts.error, t.errors),
  ];
}

/** @param {import("./live.js").Activity} [activity] @param {import("./live.js").Traffic} [traffic] */
function requestFigures(activity, traffic) {
  const { rate = 0, calls_now = 0, failed_now = 0, p99_us = 0 } = activity ?? {};
  const requests = calls_now + (traffic ? traffic.limited_now + traffic.rejected_now - traffic.busy_now : 0);
  return [
    // A slow line has a part in half a minute.
    rate < 1 ? figure(words.number(requests), t.lastMinute) : figure(words.rate(rate), t.perSecond),
    calls_now > 0 && figure(words.duration(p99_us), t.within),
    failed_now > 0 && figure(words.number(failed_now), t.errors),
  ];
}

/** @param {{station?: string, model?: string}} source @param {number} counted The card's NOK count, which covers an hour at most, and nothing before a restart. */
function lastNok(source, counted) {
  const filters = { ...source, verdict: "nok" };
  const load = (/** @type {AbortSignal} */ signal) => getRecords("", { ...filters, from: Math.round(now() - 8 * words.HOUR), limit: IMAGES }, signal);
  const { data, error } = resource(`nok ${partsLink(filters)}`, EVERY, load);
  if (!data) return trouble(error);
  /** @type {import("./records.js").PartRecord[]} */
  const records = data.records;
  return [
    h("p", { class: "small last" }, h("span", null, records.length > 0 ? t.lastNok : data.recording ? t.noNok : t.recordingOff), records.length > counted && uncountedLegend(), (data.recording || !isViewer()) && h("a", { href: partsLink(source) }, data.recording ? t.showParts : t.switchRecordingOn)),
    unreachable(data.unreachable),
    records.length > 0 && h("div", { class: "gallery" }, records.map((record, at) => marked(tile(record, filters, true), at < counted))),
  ];
}
