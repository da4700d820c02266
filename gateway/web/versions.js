/** A model's versions, and the rollback to one of them. */

import { h } from "./dom.js";
import { call, may } from "./live.js";
import { expire, resource } from "./resource.js";
import { confirmButton, confirmation, isAsked, state, table, trouble } from "./widgets.js";
import { dateTime, t } from "./words.js";

/** How often they are loaded, in milliseconds. */
const EVERY = 3000;

/** @type {Record<string, string>} */
const LEVELS = { serving: "good", canary: "warn", failed_rollout: "bad" };

/** @param {string} model */
export function versions(model) {
  const history = resource(`history ${model}`, EVERY, () => call("models.history", { model }));
  /** @type {{version: string, state: string, nodes: string[], at_ms?: number}[]} */
  const all = history.data?.versions ?? [];
  if (all.length === 0) return trouble(history.error);
  const current = all.find((one) => one.state === "serving")?.version;
  const rows = all.map(({ version, state: word, nodes, at_ms }) => {
    const id = `${model} ${version}`;
    const [label, verb] = word === "rolled_back" ? [t.serveVersionAgain(version), t.serveAgain] : [t.rollBackTo(version), t.rollBack];
    const isTarget = version !== current && ["serving", "idle", "rolled_back"].includes(word);
    const added = history.data.history.find((/** @type {any} */ change) => change.version === version && ["push", "add", "replace"].includes(change.action));
    const rollBack = async () => {
      await call("models.rollback", { model, to: version });
      expire(history);
    };
    const cells = [
      h("b", null, `${t.version} ${version}`),
      state(LEVELS[word] ?? "idle", t.versionStates[word === "idle" && Number(version) < Number(current) ? "retired" : word] ?? word),
      [added?.at_ms || at_ms ? dateTime(added?.at_ms || at_ms) : "–", added?.by && h("small", { class: "below" }, added.by)],
      nodes.join(", ") || "–",
      isTarget && may("repository.push") && confirmButton(id, verb, label),
    ];
    return { key: version, cells, more: isAsked(id) && question(model, version, (text, isHarmful) => confirmation(id, text, isHarmful ? t.breakDependents : verb, rollBack)) };
  });
  return table(t.versions, [t.version, t.state, t.added, t.machines, ""], rows);
}

/**
 * Asks only once a member has tried the version, so that nobody confirms before the consequences are known.
 * @param {string} model @param {string} to @param {(text: string, isHarmful: boolean) => import("./dom.js").Child} confirm
 */
function question(model, to, confirm) {
  const { data, error } = resource(`rollback ${model} ${to}`, Infinity, () => call("models.check_rollback", { model, to }));
  if (!data && !error) return h("p", { role: "status" }, t.checkingRollback);
  // A failed check does not block it: a rollback may be urgent.
  const { dependents = [], broken = [] } = data ?? {};
  return [
    trouble(error && { message: t.rollbackUnchecked(error.message) }),
    broken.length > 0 && h("div", { class: "notice", role: "alert" }, h("b", null, t.wouldBreak), h("ul", { lang: "en" }, broken.map((/** @type {string} */ text) => h("li", null, text)))),
    confirm([t.rollBackAsk(model, to), dependents.length > 0 && broken.length === 0 ? t.usedBy(dependents.join(", ")) : ""].join(" ").trim(), broken.length > 0),
  ];
}
