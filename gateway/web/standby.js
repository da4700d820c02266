/** A station's two members: which one is active, whether the other one is ready, and the switches between them. */

import { h } from "./dom.js";
import { call, may } from "./live.js";
import { expire } from "./resource.js";
import { confirmButton, confirmation, facts, state, table } from "./widgets.js";
import { exact, t } from "./words.js";

/**
 * @typedef {import("./stations.js").Station} Station
 * @typedef {{member: string, ready: boolean, reason: string | null}} Standby
 * @typedef {{time_ms: number, from: string, to: string, cause: string}} Switch
 */

/** The reason of a standby that may be off, or may be running behind a broken cable. */
const ABSENT = "it does not respond";

/** @param {Standby} standby */
const readiness = ({ ready }) => (ready ? state("good", t.standbyReady) : state("warn", t.standbyNotReady));

/** The active member and its standby, in one line. @param {Station} station */
export const pairLine = ({ member, active, standby }) => standby && (active ? [`${t.active}: ${member} · ${t.standby}: ${standby.member} `, readiness(standby)] : t.neitherActive(member, standby.member));

/** @param {Station} station @param {import("./resource.js").Resource} list */
export function standbyPanel({ name, member, running, active, outdated, standby, switches = [] }, list) {
  if (!standby) return null;
  /** @param {{to: string, force?: boolean}} params */
  const change = (params) => () => call("stations.switch", { station: name, ...params }).finally(() => expire(list));
  // The ids name the members, so that a question that was open during a takeover does not turn into its opposite.
  const [planned, forced] = [`switch to ${standby.member}`, `without ${standby.member}`];
  const canSwitch = may("member.cordon") && active && standby.reason !== ABSENT;
  const canForce = may("stations.manage") && running && !outdated && standby.reason === ABSENT;
  const button = confirmButton(planned, t.switchTo(standby.member));
  // It stays one element when the members change places, and so gets the focus back.
  button.props.key = "switch";
  return h(
    "section",
    { key: "standby", class: "panel standby", "aria-label": t.standby },
    h("div", { key: "head", class: "toolbar" }, h("h2", null, t.standby), h("div", { class: "actions" }, canSwitch && button, canForce && confirmButton(forced, t.goOnWithout(standby.member)))),
    h("div", { key: "pair", role: "status" }, facts([t.active, active ? h("b", null, member) : state("bad", t.neitherActive(member, standby.member))], [t.standby, [h("b", null, standby.member), " ", readiness(standby), standby.reason && h("small", { class: "below", lang: "en" }, standby.reason)]])),
    h("div", { key: "ask" }, confirmation(planned, t.switchAsk(member, standby.member), t.switchNow, change({ to: standby.member })), canForce && confirmation(forced, t.goOnWithoutAsk(member, standby.member), t.confirmDisconnected, change({ to: member, force: true }))),
    switchList(switches),
  );
}

/** The latest switch, and the earlier ones on request. @param {Switch[]} switches */
function switchList(switches) {
  const rows = switches.map(({ time_ms, from, to, cause }) => ({ cells: [h("time", null, exact(time_ms)), `${from} → ${to}`, h("span", { lang: "en" }, cause)] })).reverse();
  const heads = [t.time, t.switchHead, t.why];
  return [
    rows.length > 0 && table(t.lastSwitch, heads, rows.slice(0, 1)),
    rows.length > 1 && h("details", { key: "earlier" }, h("summary", null, `${t.earlierSwitches} (${rows.length - 1})`), table(t.earlierSwitches, heads, rows.slice(1))),
  ];
}
