/** Logging in, by a link or with a key, and logging out. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { HTTPS_ROOT, IS_DIRECT, PREFIX, SAVE_CA, ask, call, changed, connect, isLoggedIn, isStorable, key, link, logIn, news, unstoreKey } from "./live.js";
import { pause } from "./retry.js";
import { tellTabs } from "./tabs.js";
import { closeDialog, command, formData, showModal, trouble } from "./widgets.js";
import { t } from "./words.js";

/** How long logging out waits for the gateway, in milliseconds. */
const LOGOUT_TIMEOUT = 10_000;

/** What the names of stations' drafts begin with, in the browser's storage. */
export const DRAFTS = `lineside${PREFIX}.station.`;

export const ENGINEER_LOGIN = "lineside login --role engineer";

let isAsking = false;
let hasLogoutFailed = false;
/** Why the last link did not log in. @type {unknown} */
let linkError;

/** @param {boolean} wanted */
function setAsking(wanted) {
  isAsking = wanted;
  linkError = undefined;
  changed();
}

/** Who is logged in, and the button that changes it. */
export function account() {
  if (!isLoggedIn()) return h("button", { key: "account", class: "quiet", onclick: () => setAsking(true) }, t.logIn);
  return [h("span", { class: "small wide", title: news.caller?.id }, news.caller?.name), key() && h("button", { key: "account", class: "quiet", onclick: logOut }, t.logOut)];
}

/** In place of what the caller may not see or do. @param {string} text */
export function loginHint(text) {
  if (!news.at) return null;
  return h("div", { class: "empty" }, h("p", null, text), isLoggedIn() ? h("p", { class: "small" }, t.lacksRight) : h("button", { class: "main", onclick: () => setAsking(true) }, t.howToLogIn));
}

/** How to get the right to change stations: for a day, or for good. */
export const engineerHint = () =>
  h(
    "div",
    { key: "engineer", class: "empty" },
    h("p", null, t.setupNeedsLogin),
    command(ENGINEER_LOGIN),
    h("p", null, t.lastingKey),
    command("lineside keys create --name NAME --role engineer"),
    h("button", { class: "quiet", onclick: () => setAsking(true) }, t.enterKey),
  );

export function loginDialog() {
  if (!isAsking && !link.needsKey) return null;
  const input = h("input", { type: "password", name: "key", required: true, autofocus: true, pattern: "\\s*lsk_[\\w\\-]+\\s*", title: "lsk_…", autocomplete: "off", spellcheck: "false", placeholder: "lsk_…" });
  return h(
    "dialog",
    { key: "login", "aria-labelledby": "login-title", mount: showModal, onclose: closed },
    h(
      "form",
      { onsubmit: submitKey },
      h("h2", { id: "login-title" }, t.logIn),
      trouble(linkError) ?? h("p", null, link.needsKey ? (link.isRejected ? t.keyRefused : t.needsKey) : t.loginWhy),
      h("div", { key: "link" }, h("p", { class: "small" }, t.loginCommand), command("lineside login"), h("p", { class: "small" }, t.engineerLogin), command(ENGINEER_LOGIN)),
      !isSecureContext && plainWarning(),
      h("label", { key: "key" }, t.apiKey, input),
      h("p", { class: "small" }, t.keyPlace),
      h("div", { class: "actions" }, h("button", { class: "main" }, t.logIn), !link.needsKey && h("button", { type: "button", class: "quiet", onclick: closeDialog }, t.cancel)),
    ),
  );
}

function plainWarning() {
  const secure = IS_DIRECT && [" ", t.useHttps, " ", h("a", { href: `${HTTPS_ROOT}/${location.hash}` }, HTTPS_ROOT)];
  return h("div", { key: "plain" }, h("p", { class: "notice" }, shape("warn"), " ", t.noHttps, secure), IS_DIRECT && [h("p", { class: "small" }, t.browserCa), command(SAVE_CA)]);
}

/** @param {Event} event */
function closed({ target }) {
  setAsking(false);
  // Without a key there is nothing to see behind it.
  const dialog = /** @type {HTMLDialogElement} */ (target);
  if (link.needsKey && dialog.isConnected && !dialog.open) dialog.showModal();
}

/** @param {string} secret */
function logInEverywhere(secret) {
  logIn(secret);
  tellTabs({ key: secret });
}

/** @param {SubmitEvent} event */
function submitKey(event) {
  logInEverywhere(formData(event).key);
  closeDialog(event);
}

/** Ends the session at the gateway. */
async function logOut() {
  // A panel's key has no session, and must be gone even if the gateway is.
  if (isStorable()) return forgetKey();
  // A session's end may close its connection before the response.
  const ended = call("auth.logout").then(() => true, () => ask("/v2").then(() => false, ({ status }) => status === 401));
  if (await Promise.race([ended, pause(LOGOUT_TIMEOUT)])) return forgetKey();
  hasLogoutFailed = true;
  changed();
}

export const logoutFailure = () => hasLogoutFailed && h("p", { key: "logout", class: "notice", role: "alert" }, shape("warn"), " ", t.logoutFailed, " ", h("button", { class: "link", onclick: forgetKey }, t.forgetKey));

export const storeFailure = () => link.hasStoreFailed && h("p", { key: "store", class: "notice", role: "alert" }, shape("warn"), " ", t.keyNotStored);

/** The reload drops all that the key let the page see. */
async function forgetKey() {
  // First, or a tab that reloads would find it again.
  await unstoreKey();
  tellTabs({ ended: key() });
  // Drafts name cameras and PLCs. What another application on this host has stored stays.
  for (const name of Object.keys(localStorage)) if (name.startsWith(DRAFTS)) localStorage.removeItem(name);
  logIn("");
  location.reload();
}

/**
 * Takes a link's secret from the fragment, which no server or log sees: a code of `lineside login`, or a key. It may follow a
 * view, as in `#stations/press-1?login=KEY`.
 */
export function takeLogin() {
  const [, view = "", kind, secret] = /^(?:#|(#.+)[?&])(login|code)=([\w-]+)$/.exec(location.hash) ?? [];
  if (!kind) return false;
  history.replaceState(null, "", location.pathname + location.search + view);
  if (kind === "login") logInEverywhere(secret);
  else redeem(secret);
  return true;
}

/** @param {string} code */
async function redeem(code) {
  try {
    const response = await ask("/v1/login", { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify({ code }) }, "");
    logInEverywhere((await response.json()).key);
    setAsking(false);
  } catch (error) {
    isAsking = true;
    linkError = /** @type {{status?: number}} */ (error).status === 401 ? { message: t.linkUsed } : error;
    connect();
    changed();
  }
}
