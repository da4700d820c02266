/** A model's versions, and the rollback to one of them. */

import { dependents } from "./dependents.js";
import { h } from "./dom.js";
import { call, may } from "./live.js";
import { expire, resource } from "./resource.js";
import { confirmButton, confirmation, state, table, trouble } from "./widgets.js";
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
  const users = (may("repository.push") && all.length > 1 && dependents(model)?.join(", ")) || "";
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
      state(LEVELS[word] ?? "idle", t.versionStates[word] ?? word),
      [added?.at_ms || at_ms ? dateTime(added?.at_ms || at_ms) : "–", added?.by && h("small", { class: "below" }, added.by)],
      nodes.join(", ") || "–",
      isTarget && may("repository.push") && confirmButton(id, verb, label),
    ];
    return { key: version, cells, more: confirmation(id, [t.rollBackAsk(model, version), users && t.usedBy(users)].join(" ").trim(), verb, rollBack) };
  });
  return table(t.versions, [t.version, t.state, t.added, t.machines, ""], rows);
}
