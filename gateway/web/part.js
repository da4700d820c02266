/** One part: its image, why it got its verdict, and the operator's correction. */

import { h } from "./dom.js";
import { enlargeable } from "./enlarge.js";
import { ask, changed, may } from "./live.js";
import { prediction } from "./prediction.js";
import { VERDICTS, causes, correctRecord, hasImage, heatmapOf, partsLink, recordImage, recordPath, storedImage, verdictTag } from "./records.js";
import { expire, resource } from "./resource.js";
import { setupLink } from "./stations.js";
import { closeDialog, facts, focus, formData, save, showModal, trouble } from "./widgets.js";
import { dateTime, duration, localTime, t } from "./words.js";

/** @typedef {import("./records.js").PartRecord} PartRecord */

/** Causes that are listed: a detector may find hundreds, and the prediction below has all. */
const CAUSES_MAX = 6;

/** @type {{id: string, isCorrecting?: boolean, hasCorrected?: boolean, error?: unknown}} */
let shown = { id: "" };

let wantsHeatmap = true;

/**
 * @param {string} id @param {PartRecord[]} records The gallery behind it. @param {Record<string, string>} filters
 * @param {(step: number) => (() => void) | undefined} turn What opens the nearest part of the newer or the older page.
 */
export function detail(id, records, filters, turn) {
  if (shown.id !== id) shown = { id };
  const at = records.findIndex((record) => record.id === id);
  const { data: record, error } = at >= 0 ? { data: records[at], error: null } : resource(`record ${id}`, Infinity, async (signal) => (await ask(recordPath(id), { signal })).json());
  /** @param {number} step */
  const neighbour = (step) => (at < 0 ? undefined : records[at + step] ? () => location.replace(partsLink(filters, records[at + step].id)) : turn(step));
  const move = (/** @type {number} */ step) => neighbour(step)?.();
  /** @param {KeyboardEvent} event */
  const onkeydown = ({ key, altKey }) => {
    if (!shown.isCorrecting && !altKey && (key === "ArrowLeft" || key === "ArrowRight")) move(key === "ArrowLeft" ? -1 : 1);
  };
  const onclose = () => {
    shown = { id: "" };
    location.replace(partsLink(filters));
  };
  return h(
    "dialog",
    { key: "part", class: "detail", "aria-labelledby": "part-title", mount: showModal, onclose, onkeydown },
    h(
      "div",
      { class: "title" },
      h("h2", { id: "part-title" }, record && verdictTag(record.verdict), " ", record?.part ? t.partNamed(record.part) : t.part),
      h(
        "span",
        { class: "actions" },
        h("button", { class: "quiet", "aria-label": t.newer, "aria-disabled": String(!neighbour(-1)), onclick: () => move(-1) }, "←"),
        h("button", { class: "quiet", "aria-label": t.older, "aria-disabled": String(!neighbour(1)), onclick: () => move(1) }, "→"),
        h("button", { class: "quiet", autofocus: true, onclick: closeDialog }, t.close),
      ),
    ),
    record ? h("div", { class: "sides" }, figure(record), h("div", null, about(record))) : trouble(error),
  );
}

/** The image, and where the version that judged it finds the defect. @param {PartRecord} record */
function figure(record) {
  const { id, prediction: result } = record;
  if (!hasImage(record)) return h("figure", null, h("div", { class: "frame" }, recordImage(record, true)));
  const heat = result?.anomaly && wantsHeatmap ? heatmapOf(id) : undefined;
  const onchange = () => {
    wantsHeatmap = !wantsHeatmap;
    changed();
  };
  const status = heat?.data ? t.heatmapBy(heat.data.version) : heat?.error && !heat.loading ? [h("span", { lang: "en" }, heat.error.message), " ", heat.error.status !== 400 && h("button", { class: "link", onclick: () => expire(heat) }, t.retry)] : heat && t.loading;
  return h(
    "figure",
    null,
    enlargeable(id, storedImage(id, { ...result, region: heat?.data?.region ?? result?.region }, true, heat?.data?.url)),
    h("figcaption", { class: "small" }, result?.anomaly && [h("label", { class: "radio" }, h("input", { type: "checkbox", checked: wantsHeatmap, onchange }), t.heatmap), h("span", { role: "status" }, status)], !record.image && h("span", null, t.imageBuffered)),
  );
}

/** @param {PartRecord} record */
function about(record) {
  const { time_ms, station, recipe, recipe_revision, model, version, provider, precision, member, client, durations } = record;
  return [
    why(record),
    corrected(record),
    shown.isCorrecting && correctionForm(record),
    h(
      "div",
      { key: "actions", class: "actions" },
      may("records.correct") && !shown.isCorrecting &&
        (record.correction
          ? h("button", { key: "correct", class: "quiet", mount: shown.hasCorrected && focus, onclick: () => correct(record, { verdict: null }) }, t.undoCorrection)
          : h("button", { key: "correct", class: "main", mount: shown.hasCorrected && focus, onclick: () => setCorrecting(true) }, t.wrongVerdict)),
      station && record.correction && hasImage(record) && may("stations.manage") && h("a", { key: "teach", class: "button", href: setupLink(station, "teach", String(recipe ?? 0)) }, t.teachAgain),
      hasImage(record) && h("button", { key: "download", class: "quiet", onclick: () => downloadImage(record) }, t.downloadImage),
    ),
    trouble(shown.error),
    facts(
      [t.time, dateTime(time_ms)],
      station !== null && [t.station, station],
      typeof recipe === "number" && [t.recipe, String(recipe)],
      typeof recipe_revision === "string" && [t.recipeRevision, h("code", null, recipe_revision)],
      model !== "" && [t.model, h("a", { href: `#models/${encodeURIComponent(model)}` }, model)],
      version !== null && [t.version, version],
      typeof provider === "string" && [t.runsOn, precision ? `${provider} (${precision})` : provider],
      client && [t.client, Object.values(client).join(", ")],
      [t.recordedOn, member],
      [t.duration, duration(durations.total_ms * 1000)],
    ),
    record.prediction && h("details", { key: "prediction", open: true }, h("summary", null, t.prediction), prediction({ ...record.prediction, verdict: "", reasons: [] })),
  ];
}

/** @param {PartRecord} record */
function why(record) {
  const { verdict, error, prediction: result } = record;
  const found = causes(record);
  /** @type {string[]} */
  const reasons = [error?.message, verdict === "unsure" && t.unsureWhy, ...(result?.reasons ?? [])].filter(Boolean);
  return h(
    "section",
    { key: "why", class: `why ${(VERDICTS[verdict] ?? VERDICTS.none)[0]}`, "aria-label": t.why },
    h("h3", null, t.why),
    found.slice(0, CAUSES_MAX).map((cause) => h("p", { class: "cause" }, cause)),
    found.length > CAUSES_MAX && h("p", null, t.more(found.length - CAUSES_MAX)),
    reasons.map((reason) => h("p", null, reason)),
    found.length + reasons.length === 0 && h("p", null, verdict === "ok" ? t.nothingWrong : t.nothingFound),
  );
}

/** @param {PartRecord} record */
function corrected({ correction }) {
  if (!correction) return null;
  const { verdict, label, by, time_ms } = correction;
  return h("p", { class: "notice", role: "status" }, h("b", null, t.correctedTo(VERDICTS[verdict][1])), label && ` (${label})`, h("small", null, ` ${by}, ${dateTime(time_ms)}`));
}

/** @param {boolean} isCorrecting */
function setCorrecting(isCorrecting) {
  Object.assign(shown, { isCorrecting, hasCorrected: true, error: undefined });
  changed();
}

/** @param {PartRecord} record */
function correctionForm(record) {
  const opposite = record.verdict === "nok" ? "ok" : "nok";
  /** @param {SubmitEvent} event */
  const onsubmit = (event) => {
    const { verdict, label } = formData(event);
    correct(record, { verdict, ...(label && { label }) });
  };
  /** @param {string} value */
  const radio = (value) => h("label", { class: "radio" }, h("input", { type: "radio", name: "verdict", value, checked: value === opposite, mount: value === opposite && focus }), VERDICTS[value][1]);
  /** @type {string[]} */
  const labels = [...record.labels, ...(record.prediction?.labels ?? [])].flatMap((one) => one.label ?? []);
  return h(
    "form",
    { key: "correction", class: "ask", onsubmit },
    h("fieldset", null, h("legend", null, t.partWas), radio("ok"), radio("nok")),
    h("label", null, t.correctLabel, h("input", { name: "label", list: "labels", maxlength: 128, autocomplete: "off" })),
    h("datalist", { id: "labels" }, [...new Set(labels)].map((label) => h("option", null, label))),
    h("p", { class: "small" }, t.correctionWhy),
    h("div", { class: "actions" }, h("button", { class: "main" }, t.saveCorrection), h("button", { type: "button", class: "quiet", onclick: () => setCorrecting(false) }, t.cancel)),
  );
}

/** @param {PartRecord} record @param {{verdict: string | null, label?: string}} correction */
async function correct(record, correction) {
  const own = shown;
  try {
    // The gallery has this same object.
    await correctRecord(record, correction);
    Object.assign(own, { isCorrecting: false, error: undefined });
  } catch (error) {
    own.error = error;
  }
  changed();
}

/** The original, without boxes. @param {PartRecord} record */
async function downloadImage({ id, station, model, part, verdict, time_ms }) {
  const own = shown;
  const name = [station ?? model, localTime(time_ms).replace(":", ""), part, verdict].filter(Boolean).join("-").replace(/[^\p{L}\p{N}_-]/gu, "_");
  try {
    const file = await (await ask(`${recordPath(id)}/image`)).blob();
    save(file, `${name}.${/^image\/(\w+)$/.exec(file.type)?.[1] ?? "bin"}`);
  } catch (error) {
    own.error = error;
    changed();
  }
}
