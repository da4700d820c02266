/** Machines: the map of the cluster, what is wrong with each, and how another one joins. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { findings, isPresent, labelOf, machineState } from "./health.js";
import { call, changed, gatewayLink, isLoggedIn, isViewer, may, news, now } from "./live.js";
import { command, confirmButton, confirmation, facts, state, trouble } from "./widgets.js";
import * as words from "./words.js";

const { t } = words;

/** Slots that are drawn one by one; more are a number. */
const SLOTS_MAX = 32;

/** Orders of an operator, by their methods. */
const CORDON = "member.cordon";
const UNDRAIN = "member.undrain";
const DRAIN = "member.drain";

/** What came of the last order to a machine. @type {{node: string, error?: unknown}} */
let ordered = { node: "" };

/** The line for one more machine. @type {{isOpen: boolean, line?: string, error?: unknown, known: Set<string>}} */
const joining = { isOpen: false, known: new Set() };

export function view() {
  const rows = news.members?.members ?? [];
  const present = rows.filter(isPresent).length;
  return [
    h(
      "div",
      { class: "title" },
      h("h1", null, present < rows.length ? t.machinesRunning(present, rows.length) : t.machineCount(present)),
      isLoggedIn() && !isViewer() && h("button", { class: "main", "aria-expanded": String(joining.isOpen), onclick: openJoining }, t.addMachine),
    ),
    joining.isOpen && joinPanel(rows),
    h("ul", { class: "map" }, ...[...rows].sort(byPresence).map(machine)),
  ];
}

/** @param {import("./live.js").Row} a @param {import("./live.js").Row} b */
const byPresence = (a, b) => Number(isGone(a)) - Number(isGone(b)) || a.name.localeCompare(b.name);

/** @param {import("./live.js").Row} row */
const isGone = (row) => row.state === "left" || row.state === "revoked";

/** @param {import("./live.js").Row} row */
function machine(row) {
  const { node, name, member } = row;
  const isHere = node === news.members?.answered_by;
  const only = { ...news, members: { cluster: "", answered_by: "", members: [row] }, models: [] };
  const found = findings(only, words, now()).filter((finding) => finding.at === name);
  const own = machineState(row);
  const { level, word } = own.level === "good" && found.length > 0 ? { level: "warn", word: "attention" } : own;
  return h(
    "li",
    { key: node, class: `machine ${level}` },
    h(
      "div",
      { class: "head" },
      h("h2", null, shape(level), h("span", null, labelOf(row, news.members?.members ?? []))),
      h("span", { class: "word" }, /** @type {Record<string, any>} */ (t)[word]),
    ),
    ...found.map(({ what, why, command: mends }) => h("div", { class: "finding" }, h("p", null, h("strong", null, what), " ", why), mends && command(mends))),
    isPresent(row) && usageOf(node),
    member && isPresent(row) && loadOf(member, row.role === "node"),
    member &&
      facts(
        row.role === "node" && [t.models, modelsOf(member)],
        [t.version, member.software],
        member.certificate_expires > 0 && [t.certificate, t.ends(words.until(member.certificate_expires * 1000))],
        [t.address, row.address],
        may("logs.read") && isPresent(row) && [t.log, h("a", { href: `#logs/${node}`, "aria-label": t.logOf(row.name) }, t.logShow)],
      ),
    (isHere || member?.authority) &&
      h("p", { class: "small" }, [isHere && t.thisGateway, member?.authority && t.hasAuthority].filter(Boolean).join(", ")),
    isPresent(row) && lossesOf(node),
    isPresent(row) && member && actions(row, member, isHere),
  );
}

/** @param {import("./live.js").Member} member */
function modelsOf(member) {
  const served = new Set(member.models.filter((model) => model.state === "READY").map((model) => model.name));
  const all = new Set(member.models.map((model) => model.name));
  return served.size === all.size ? words.number(all.size) : `${served.size} / ${all.size}`;
}

/** What `lineside status --redundancy` says of a machine. @param {string} node */
function lossesOf(node) {
  const losses = news.redundancy.find((one) => one.node === node)?.losses;
  if (!losses) return null;
  if (losses.length === 0) return h("p", { class: "small" }, t.noLosses);
  const lines = losses.map(({ what, remedy }) => h("li", null, h("strong", null, what), h("br", null), remedy));
  return h("details", { key: "losses", class: "losses" }, h("summary", null, t.losses(losses.length)), h("ul", { class: "small", lang: "en" }, lines));
}

/** @param {string} node */
function usageOf(node) {
  const { cpu, cores, memory, disk, share } = news.machines.find((one) => one.node === node) ?? {};
  /** @param {string} name @param {number} value @param {string} text */
  const gauge = (name, value, text) => h("div", null, h("dt", null, name), h("dd", null, h("span", null, text), h("meter", { value, "aria-label": name })));
  /** @param {string} name @param {import("./live.js").Space} [space] */
  const spaceGauge = (name, space) => space && gauge(name, space.used / (space.total || 1), `${words.size(space.used)} / ${words.size(space.total)}`.replace(/ (\w+)( \/ .* \1)$/, "$2"));
  const gauges = [
    cpu !== undefined && gauge("CPU", cpu, `${words.share(cpu)}${cores ? ` · ${t.cores(cores)}` : ""}`),
    spaceGauge(t.memory, memory),
    spaceGauge(t.disk, disk),
  ];
  return gauges.some(Boolean) && h("dl", { class: "gauges" }, gauges, gauge(t.workShare, share ?? 0, share === undefined ? "–" : words.share(share)));
}

/** @param {import("./live.js").Member} member @param {boolean} isNode */
function loadOf({ load }, isNode) {
  if (!isNode) return h("p", { class: "small" }, t.runsNoModels);
  const running = Math.min(load.running, load.slots);
  const text = [t.busy(load.running, load.slots), load.queued > 0 && t.waiting(load.queued)].filter(Boolean).join(", ");
  return h(
    "div",
    { class: "load" },
    load.slots <= SLOTS_MAX &&
      h("span", { class: "slots", "aria-hidden": "true" }, ...Array.from({ length: load.slots }, (_, at) => h("i", { class: at < running && "busy" }))),
    h("span", null, text),
  );
}

/** @param {import("./live.js").Row} row @param {import("./live.js").Member} member @param {boolean} isHere */
function actions(row, member, isHere) {
  if (![CORDON, UNDRAIN, DRAIN].some(may) || member.draining) return null;
  const page = member.http && !isHere && gatewayLink(member.http, "#machines");
  // Nobody can make one machine empty another, but for the one with the authority's key.
  const canOrder = isHere || news.members?.members.some((one) => one.node === news.members?.answered_by && one.member?.authority);
  if (!canOrder) return h("p", { class: "small" }, t.ownOnly, " ", page && h("a", { href: page }, t.openPage));
  return [
    h(
      "div",
      { class: "actions" },
      row.role === "node" &&
        (member.cordoned
          ? may(UNDRAIN) && h("button", { key: CORDON, class: "quiet", onclick: () => order(row, UNDRAIN) }, t.undrain)
          : may(CORDON) && h("button", { key: CORDON, class: "quiet", onclick: () => order(row, CORDON) }, t.cordon)),
      may(DRAIN) && confirmButton(row.node, t.drain),
    ),
    confirmation(row.node, t.drainAsk(row.name), t.drainDo(row.name), () => call(DRAIN, { node: row.node })),
    ordered.node === row.node && trouble(ordered.error),
  ];
}

/** @param {import("./live.js").Row} row @param {string} method */
async function order({ node }, method) {
  ordered = { node };
  changed();
  try {
    await call(method, { node });
  } catch (error) {
    ordered = { node, error };
  }
  changed();
}

function openJoining() {
  Object.assign(joining, { isOpen: !joining.isOpen, line: undefined, error: undefined });
  changed();
}

/** @param {import("./live.js").Row[]} rows */
function joinPanel(rows) {
  const holders = rows.filter((row) => isPresent(row) && row.member?.authority);
  const isHere = holders.some((row) => row.node === news.members?.answered_by);
  const newcomers = joining.line ? rows.filter((row) => isPresent(row) && !joining.known.has(row.node)) : [];
  return h("section", { class: "panel", "aria-label": t.addMachine }, ...steps());

  function steps() {
    if (joining.line) {
      return [
        h("p", null, t.joinPaste),
        command(joining.line, t.addMachine),
        newcomers.length > 0
          ? newcomers.map((row) => h("p", { key: row.node, role: "status" }, state("good", t.joined(row.name))))
          : h("p", { class: "small", role: "status" }, t.joinWaits),
      ];
    }
    const byHand = [h("p", { class: "small" }, t.joinByHand), command("lineside token create")];
    if (holders.length === 0) return [h("p", null, t.noCaHost)];
    if (!isHere) {
      const { name, member } = holders[0];
      // Without that right, the page there would only name the command too.
      const page = may("tokens.create") && member?.http && gatewayLink(member.http, "#machines");
      return [h("p", null, t.joinElsewhere(name), " ", page && h("a", { href: page }, t.openPage)), page ? byHand : byHand[1]];
    }
    if (!may("tokens.create")) return [h("p", null, t.joinNeedsKey), byHand];
    return [
      h(
        "form",
        { class: "row", onsubmit: makeLine },
        h("label", null, t.joinWhat, h("select", { name: "role" }, h("option", { value: "node" }, t.joinNode), h("option", { value: "gateway" }, t.joinGateway))),
        h("label", null, t.joinName, h("input", { name: "name", maxlength: 48, pattern: "[A-Za-z0-9_.\\-]+", autocomplete: "off", spellcheck: "false" })),
        h("button", { class: "main" }, t.makeLine),
      ),
      trouble(joining.error),
    ];
  }
}

/** @param {SubmitEvent} event */
async function makeLine(event) {
  event.preventDefault();
  const data = new FormData(/** @type {HTMLFormElement} */ (event.target));
  const name = String(data.get("name")).trim();
  joining.error = undefined;
  try {
    const { line } = await call("tokens.create", { role: data.get("role"), ...(name ? { name } : {}) });
    joining.line = line;
    joining.known = new Set(news.members?.members.map((row) => row.node));
  } catch (error) {
    joining.error = error;
  }
  changed();
}
