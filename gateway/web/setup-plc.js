/** The fourth step: what triggers the station, the register map, and the handshake as it happens. */

import { h } from "./dom.js";
import { applyResult } from "./setup-compare.js";
import { apply, edit, field, isApplied, recipesOf } from "./setup-draft.js";
import { SIDES, isPlcWell, plcState, signals } from "./station-panels.js";
import { setupLink } from "./stations.js";
import { trouble } from "./widgets.js";
import { t } from "./words.js";

/** @typedef {import("./setup-draft.js").Settings} Settings */
/** @typedef {import("./setup-draft.js").Look} Look */

/** @param {number} usual @returns {Look} */
const number = (usual) => ({ type: "number", placeholder: String(usual) });

/** @param {string} placeholder @returns {Look} */
const needed = (placeholder) => ({ required: true, placeholder });

const MAP = { base: number(0), part_id_length: number(0) };

/** How far the standby's block lies behind the member's, unless the settings say. */
const STANDBY_OFFSET = 40;

/** @param {Settings} _ @param {number} at */
const holding = (_, at) => `${at} (${at < 9999 ? 40_001 + at : 400_001 + at})`;

/**
 * The keys of each kind, and how its PLC calls a register.
 * @type {Record<string, {keys: Record<string, Look>, address?: (trigger: Settings, at: number, isFromPlc: boolean) => string}>}
 */
const KINDS = {
  call: { keys: {} },
  timer: { keys: { interval: needed("1s") } },
  "modbus-client": {
    keys: { address: needed("10.0.0.9:502"), unit: number(1), read_from: { options: Object.entries(t.registerTables) }, ...MAP },
    address: (trigger, at, isFromPlc) => (isFromPlc && trigger.read_from === "input" ? `${at} (${at < 9999 ? 30_001 + at : 300_001 + at})` : holding(trigger, at)),
  },
  "modbus-server": { keys: { listen: needed("0.0.0.0:5020"), allow: { ...needed("10.0.0.9"), type: "list" }, ...MAP }, address: holding },
  "ethernet-ip": { keys: { address: needed("10.0.0.9"), tag: needed("Line"), slot: number(0), ...MAP }, address: ({ tag = "" }, at) => `${tag}[${at}]` },
  s7: { keys: { address: needed("10.0.0.9"), db: { ...needed("1"), type: "number" }, rack: number(0), slot: number(1), ...MAP }, address: ({ db = "" }, at) => `DB${db}.DBW${2 * at}` },
};

/** @param {import("./setup.js").Setup} setup */
export function isDone({ draft: { settings, stored }, station }) {
  const { keys, address } = KINDS[settings.trigger?.kind] ?? {};
  // Only a connection proves a PLC's settings.
  if (address) return Boolean(station && isPlcWell(station)) && JSON.stringify(settings.trigger) === JSON.stringify(stored.settings?.trigger);
  return Boolean(keys) && Object.entries(keys).every(([key, { required }]) => !required || key in settings.trigger);
}

/** The offsets of a part's recipe, and of its result's. */
const [RECIPE, RESULT_RECIPE] = [3, 9];

/** What a line's triggers have to send after Apply, if those that it has now could fail. @param {import("./setup-draft.js").Draft} draft */
export function triggerChange({ settings, stored }) {
  const [before, numbers, trigger] = [Object.keys(stored.line ?? {}), Object.keys(recipesOf(settings)), settings.trigger ?? {}];
  const { address } = KINDS[trigger.kind] ?? {};
  const hasOtherRegisters = address && before.length > 0 && !settings.recipes !== !stored.settings?.recipes;
  if (!hasOtherRegisters && before.every((one) => numbers.includes(one))) return undefined;
  if (!address) return settings.recipes ? t.acceptCallRecipes(numbers.join(", ")) : t.acceptCallNoRecipe;
  const [own, result] = [RECIPE, RESULT_RECIPE].map((offset) => address(trigger, (trigger.base ?? 0) + offset, offset === RECIPE));
  return settings.recipes ? t.acceptPlcRecipes(numbers.join(", "), own, result) : t.acceptPlcNoRecipe(own);
}

/** @param {import("./setup.js").Setup} setup */
export function view({ draft, station }) {
  const { settings } = draft;
  const trigger = settings.trigger ?? {};
  const { keys, address } = KINDS[trigger.kind] ?? KINDS.call;
  // A line that gives verdicts changes only after a review.
  const isJudging = Object.keys(draft.stored.line ?? {}).length > 0;
  /** @param {SubmitEvent} event */
  const onsubmit = (event) => {
    event.preventDefault();
    if (isJudging) location.hash = setupLink(draft.name, "review");
    else apply(draft, { step: "plc", accept: true });
  };
  // A client of the PLC has a block for each member.
  const hasTwoBlocks = Boolean(settings.standby) && "address" in keys;
  const base = trigger.base ?? 0;
  const bases = hasTwoBlocks ? [base, trigger.standby_base ?? base + STANDBY_OFFSET] : [base];
  const standbyKeys = hasTwoBlocks ? { standby_base: number(base + STANDBY_OFFSET), standby_address: { placeholder: trigger.address } } : {};
  const isLive = isApplied(draft) && station?.plc;
  return [
    h(
      "form",
      { key: "form", class: "panel fields", onsubmit },
      field(trigger, "kind", { options: Object.keys(KINDS).map((kind) => [kind, t.protocols[kind]]) }, ({ kind }) => edit(draft, { trigger: { kind } })),
      Object.entries(/** @type {Record<string, Look>} */ ({ ...keys, ...standbyKeys })).map(([key, look]) => field(trigger, key, look, (values) => edit(draft, values, trigger))),
      field(settings, "deadline", { placeholder: "1s", hint: t.deadlineWhy }, (values) => edit(draft, values)),
      address && !isJudging && !isApplied(draft) && h("div", { key: "apply" }, h("button", { "aria-disabled": String(Boolean(draft.isBusy)) }, t.applyAndConnect), h("small", { class: "below" }, t.applyAndConnectWhy)),
      applyResult(draft),
    ),
    h(
      "div",
      { key: "map" },
      isLive && h("div", { key: "live" }, h("p", { class: "plc-state", role: "status" }, t.plc, " ", plcState(station)), trouble(station.plc.error && { message: station.plc.error }), signals(station)),
      address ? registerMap(settings, hasTwoBlocks, (offset, isFromPlc) => bases.map((first) => address(trigger, first + offset, isFromPlc))) : h("p", { class: "panel" }, t.withoutPlc),
    ),
  ];
}

/** @param {Settings} settings @param {boolean} hasTwoBlocks @param {(offset: number, isFromPlc: boolean) => string[]} addresses */
function registerMap({ member, standby, recipes, trigger }, hasTwoBlocks, addresses) {
  const unused = [...(recipes ? [] : ["recipe", "result_recipe"]), ...(trigger.part_id_length ? [] : ["part_id"]), ...(hasTwoBlocks ? [] : ["selected", "offer", "hash"])];
  /** @type {[string, number][][]} */
  const sides = [SIDES[0], [...SIDES[1], ["heartbeat", 16], ["hash", 6]]];
  /** @param {[string, number][]} side @param {number} at */
  const rows = (side, at) =>
    h(
      "tbody",
      null,
      h("tr", null, h("th", { colspan: 3, scope: "rowgroup" }, at === 0 ? t.fromPlc : t.fromStation)),
      side.filter(([name]) => !unused.includes(name)).map(([name, offset]) => h("tr", null, h("td", null, addresses(offset, at === 0).map((address) => h("code", { class: "below" }, address))), h("td", null, t.signalNames[name]), h("td", { class: "small" }, t.signalValues[name]))),
    );
  return h("section", { key: "map", class: "panel" }, h("h2", null, t.registerMap), hasTwoBlocks && h("p", { key: "blocks", class: "small" }, t.twoBlocks(member, standby)), h("table", { class: "registers", "aria-label": t.registerMap }, sides.map(rows)), h("p", { class: "small" }, t.handshakeHow));
}
