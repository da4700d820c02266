/** Keys: the cluster's API keys, created, limited and revoked on the CA host. */

import { h } from "./dom.js";
import { call, changed, gatewayLink, may, news, now } from "./live.js";
import { loginHint } from "./login.js";
import { expire, resource } from "./resource.js";
import { command, confirmation, confirmButton, focus, formData, state, table, trouble } from "./widgets.js";
import { dateTime, limitRate, number, t, until } from "./words.js";

/** How often the list is loaded, in milliseconds. */
const EVERY = 5000;

/** Lifetimes to choose from, in days. */
const DAYS = [1, 30, 90];

/** A day, in seconds. */
const DAY = 86_400;

/** The API takes a burst of 32 bits. */
const BURST_MAX = 2 ** 32 - 1;

/** @type {Record<string, [string, string]>} */
const STATES = { live: ["good", t.valid], expired: ["idle", t.expired], revoked: ["idle", t.revoked] };

/** @type {Record<string, string>} */
const ROLES = { client: t.roleClient, viewer: t.roleViewer, operator: t.roleOperator, engineer: t.roleEngineer };

/** @type {{isOpen?: boolean, isBusy?: boolean, role?: string, created?: {key: string, id: string, name: string, expires: number | null}, error?: unknown}} */
let form = {};

/** @typedef {import("./resource.js").Resource} Resource */
/** @typedef {{rate: string, per_second: number, burst: number}} KeyLimit */

export function view() {
  const heading = h("h1", null, t.keys);
  if (!may("keys.manage")) return [h("div", { class: "title" }, heading), loginHint(t.keysNeedLogin)];
  const { here, hosts = [] } = news.caller?.keys ?? {};
  if (!here) return [h("div", { class: "title" }, heading), news.caller && elsewhere(hosts)];
  const list = resource("keys", EVERY, () => call("keys.list"));
  // A secret is gone when its view is left: the list is then loaded anew.
  if (!list.data && form.created) form = {};
  const keys = list.data?.keys ?? [];
  return [
    h("div", { class: "title" }, heading, h("button", { class: "main", "aria-expanded": String(Boolean(form.isOpen)), onclick: () => setForm({ isOpen: !form.isOpen }) }, t.newKey)),
    form.isOpen && list.data && creation(list),
    form.created && secret(form.created),
    trouble(form.error ?? list.error),
    keys.length > 0 ? table(t.keys, [t.name, t.state, t.models, t.rights, t.rateLimit, t.expires, ""], keys.map((/** @type {any} */ one) => row(one, list))) : list.data && h("div", { class: "empty" }, h("p", null, t.noKeys)),
  ];
}

/** @param {typeof form} next */
function setForm(next) {
  form = next;
  changed();
}

/** @param {{name: string, http?: string}[]} hosts */
function elsewhere(hosts) {
  const links = hosts.map(({ name, http }) => h("p", null, h("b", null, name), " ", http && h("a", { href: gatewayLink(http, "#keys") }, t.openPage)));
  return h("div", { class: "empty" }, h("p", null, t.keysElsewhere), links, command("lineside keys create --name NAME"));
}

/** @param {Resource} list */
function creation(list) {
  /** When a key would expire by default, for each role that the caller may give. @type {Record<string, number>} */
  const ends = list.data.default_expires;
  const roles = Object.keys(ROLES).filter((one) => one in ends);
  if (roles.length === 0) return h("div", { key: "creation", class: "empty" }, h("p", null, t.lacksRight), command("lineside keys create --name NAME"));
  const role = form.role ?? roles[0];
  const endsWithCaller = ends[role] === news.caller?.expires;
  const lifetimes = DAYS.filter((days) => now() / 1000 + days * DAY < ends[role]);
  const onchange = (/** @type {Event} */ { target }) => setForm({ ...form, role: /** @type {HTMLSelectElement} */ (target).value });
  return h(
    "form",
    { key: "creation", class: "panel row", onsubmit: (/** @type {SubmitEvent} */ event) => create(formData(event), list) },
    h("label", null, t.name, h("input", { name: "name", required: true, maxlength: 48, autocomplete: "off", spellcheck: "false", mount: focus })),
    h("label", null, t.joinWhat, h("select", { name: "role", onchange }, roles.map((value) => h("option", { value }, ROLES[value])))),
    h("label", null, t.models, h("input", { name: "models", placeholder: news.caller?.models.join(", "), autocomplete: "off", spellcheck: "false" })),
    h("label", null, t.validFor, h("select", { name: "days" }, h("option", { value: "" }, endsWithCaller ? t.untilTime(dateTime(ends[role] * 1000)) : t.oneYear), lifetimes.map((days) => h("option", { value: String(days) }, t.days(days))))),
    limitInputs(),
    h("button", { class: "main", disabled: form.isBusy }, t.createKey),
    h("p", { class: "small" }, t.keyRolesWhy, " ", t.keyLimitWhy),
    endsWithCaller && h("p", { class: "small" }, t.keyEndsWithYours, " ", h("code", null, `lineside keys create --name NAME --role ${role}`)),
  );
}

/** @param {KeyLimit | null} [limit] The current one. @param {(input: HTMLElement) => void} [mount] */
function limitInputs(limit, mount) {
  // A default burst stays empty, so that it follows a new rate.
  const burst = limit && limit.burst !== Math.ceil(limit.per_second) ? String(limit.burst) : "";
  return [
    h("label", null, t.keyRate, h("input", { name: "rate", value: limit?.rate ?? "", size: 12, autocomplete: "off", autocapitalize: "none", spellcheck: "false", mount })),
    h("label", null, t.keyBurst, h("input", { name: "burst", value: burst, type: "number", min: 1, max: BURST_MAX })),
  ];
}

/** @param {Record<string, string>} fields @param {Resource} list */
async function create({ name, role, models, days, rate, burst }, list) {
  setForm({ isOpen: true, role, isBusy: true });
  const scope = models.split(/[\s,]+/).filter(Boolean);
  try {
    setForm({ created: await call("keys.create", { name, role, ...(scope.length > 0 && { models: scope }), ...(days && { expires_in_s: Number(days) * DAY }), ...(rate && { rate }), ...(burst && { burst: Number(burst) }) }) });
    expire(list);
  } catch (error) {
    setForm({ isOpen: true, role, error });
  }
}

/** @param {NonNullable<typeof form.created>} created */
function secret({ key, id, name, expires }) {
  return h(
    "section",
    { key: "secret", class: "panel secret", tabindex: "-1", mount: focus },
    h("p", { role: "status" }, state("good", t.keyCreated(name)), " ", h("small", null, id)),
    command(key, t.apiKey),
    h("p", { class: "small" }, t.keyOnce, " ", expires && t.validUntil(dateTime(expires * 1000))),
  );
}

/** The limit that applies to a key. @param {KeyLimit | null} own @param {Omit<KeyLimit, "rate"> | null} fallback */
function limitText(own, fallback) {
  if (own) return t.keyLimit(own.rate, number(own.burst));
  return t.gatewayLimit(fallback ? t.keyLimit(`${limitRate(fallback.per_second)}/s`, number(fallback.burst)) : t.noRateLimit);
}

/** @param {any} key @param {Resource} list @returns {import("./widgets.js").TableRow} */
function row({ id, name, models, methods, role, expires, state: word, revocable, why_not_revocable, local_only, limit, quota, priority, updatable, why_not_updatable }, list) {
  const [named, limitId] = [`${name} (${id})`, `limit ${id}`];
  const label = list.data.keys.some((/** @type {any} */ other) => other.name === name && other.id !== id) ? named : name;
  const update = async (/** @type {Record<string, string>} */ { rate, burst }) => {
    await call("keys.update", { id, rate: rate || null, burst: burst ? Number(burst) : null });
    expire(list);
  };
  // A reason that also prevents revoking is shown once.
  const obstacle = why_not_updatable && why_not_updatable !== why_not_revocable && h("small", null, t.notUpdatable, " ", h("span", { lang: "en" }, why_not_updatable));
  const revoke = async () => {
    await call("keys.revoke", { id });
    expire(list);
  };
  const cells = [
    [h("b", null, name), id === news.caller?.id && h("small", null, ` ${t.yourKey}`), h("small", { class: "below" }, id)],
    state(...(STATES[word] ?? ["idle", word])),
    models.join(", "),
    h("small", null, [ROLES[role] ?? methods.join(", "), ...(local_only ? ["local-only"] : []), ...(priority === "normal" ? [] : [t.keyPriority(priority)])].join(", ")),
    word === "live" ? [h("div", null, limitText(limit, list.data.default_limit)), quota.length > 0 && h("div", null, `${t.quota}: ${quota.join(", ")}`), updatable ? confirmButton(limitId, t.change, t.changeLimit(label)) : obstacle] : "–",
    expires ? until(expires * 1000) : t.never,
    word === "live" && (revocable ? confirmButton(id, t.revoke, t.revokeNamed(label)) : h("small", null, t.notRevocable, " ", h("span", { lang: "en" }, why_not_revocable))),
  ];
  const limitForm = updatable && confirmation(limitId, `${t.limitAsk(named)} ${t.keyLimitWhy}`, t.saveLimit, update, limitInputs(limit, focus));
  return { key: id, cells, more: limitForm || confirmation(id, t.revokeAsk(named), t.revoke, revoke) };
}
