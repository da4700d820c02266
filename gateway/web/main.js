/** The frame of the page: which view is shown, who is logged in, and when it is drawn again. */

import { shape } from "./chart.js";
import { h, show } from "./dom.js";
import { isPresent, machineState } from "./health.js";
import * as jobs from "./jobs.js";
import { changed, connect, key, link, logIn, news, now, onNews, watch } from "./live.js";
import * as machines from "./machines.js";
import * as models from "./models.js";
import * as nowView from "./now.js";
import { command } from "./parts.js";
import * as requests from "./requests.js";
import * as upstreams from "./upstreams.js";
import { exact, t } from "./words.js";

/** @type {Record<string, {title: string, view: (rest: string) => import("./dom.js").Child, isListed?: () => boolean}>} */
const VIEWS = {
  now: { title: t.now, view: () => nowView.view(false) },
  machines: { title: t.machines, view: machines.view },
  models: { title: t.models, view: models.view },
  requests: { title: t.requests, view: requests.view },
  jobs: { title: t.jobs, view: jobs.view },
  upstreams: { title: t.upstreams, view: upstreams.view, isListed: upstreams.exist },
};

/** The view for a display above the line: what `now` shows, as large as it goes. */
const WALL = "wall";

const body = document.body;
let isAsking = false;

/** The view that the address names, and what it names in it. */
function route() {
  const [name, ...rest] = location.hash.slice(1).split("/");
  return { name: Object.hasOwn(VIEWS, name) || name === WALL ? name : "now", rest: decoded(rest.join("/")) };
}

/** An address may have been typed: then a % can be just that. @param {string} text */
function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

function draw() {
  const { name, rest } = route();
  const isWall = name === WALL;
  const [worst] = nowView.troubles();
  document.title = `${worst ? worst.what : isWall ? t.allWell : VIEWS[name].title} – Lineside`;
  body.className = isWall ? WALL : "";
  show(
    body,
    !isWall && h("a", { key: "skip", class: "skip", href: "#content", onclick: toContent }, t.skip),
    // Read aloud when it changes: the numbers beside it would never be silent.
    h("p", { key: "told", class: "unseen", role: "status" }, worst?.short ?? worst?.what ?? (news.at ? t.allWell : t.connecting)),
    !isWall && h("header", { key: "header" }, ...top(name)),
    // `now` says it itself.
    link.lost > 0 && !["now", WALL].includes(name) && h("p", { key: "lost", class: "lost" }, shape("bad"), " ", worst.what),
    h("main", { key: "content", id: "content", tabindex: "-1", class: name }, isWall ? nowView.view(true) : VIEWS[name].view(rest)),
    isWall && h("footer", { key: "wall" }, ...wallFooter()),
    !isWall && h("footer", { key: "footer" }, ...footer()),
    (isAsking || link.needsKey) && loginDialog(),
  );
}

/** @param {string} current */
function top(current) {
  const ailing = news.members?.members.filter((row) => ["warn", "bad"].includes(machineState(row).level)).length ?? 0;
  const listed = Object.entries(VIEWS).filter(([, { isListed }]) => isListed?.() ?? true);
  return [
    h("a", { class: "brand", href: "#now" }, brand(), "Lineside"),
    h(
      "nav",
      { "aria-label": t.pages },
      ...listed.map(([name, { title }]) =>
        h(
          "a",
          { href: `#${name}`, "aria-current": name === current && "page" },
          title,
          name === "machines" && ailing > 0 && h("span", { class: "badge" }, ailing),
        ),
      ),
    ),
    h(
      "div",
      { class: "tools" },
      current === "now" && h("button", { class: "quiet wide", onclick: toWall }, t.fullScreen),
      key()
        ? h("button", { class: "quiet", onclick: logOut }, t.logOut)
        : h("button", { class: "quiet", onclick: () => ask(true) }, t.logIn),
    ),
  ];
}

/** A line with its stations. */
const brand = () =>
  h(
    "svg",
    { viewBox: "0 0 28 20", "aria-hidden": "true" },
    h("path", { d: "M0 17h28" }),
    h("path", { class: "stations", d: "M3 5h6v8H3zM11 2h6v11h-6zM19 7h6v6h-6z" }),
  );

function footer() {
  const own = self();
  return [
    own && h("span", null, `${own.name}, Lineside ${own.member?.software ?? ""}`),
    h("a", { href: "/docs" }, t.reference),
  ];
}

/** A clock shows that the display is alive. */
function wallFooter() {
  return [
    h("span", null, self()?.name),
    h("time", null, exact(now())),
    h("button", { class: "quiet", onclick: leaveWall }, t.leaveFullScreen),
  ];
}

const self = () => news.members?.members.find((row) => row.node === news.members?.answered_by && isPresent(row));

/** @param {MouseEvent} event */
function toContent(event) {
  event.preventDefault();
  document.getElementById("content")?.focus();
}

async function toWall() {
  location.hash = WALL;
  // A browser may refuse it; then the view fills the window.
  await document.documentElement.requestFullscreen?.().catch(() => {});
}

function leaveWall() {
  location.hash = "now";
  if (document.fullscreenElement) document.exitFullscreen();
}

/** @param {boolean} wanted */
function ask(wanted) {
  isAsking = wanted;
  draw();
}

function loginDialog() {
  const input = h("input", { type: "password", name: "key", required: true, pattern: "\\s*lsk_[\\w\\-]+\\s*", title: "lsk_…", autocomplete: "off", spellcheck: "false", placeholder: "lsk_…" });
  return h(
    "dialog",
    { key: "login", "aria-labelledby": "login-title", mount: (/** @type {HTMLDialogElement} */ it) => it.showModal(), onclose: closed },
    h(
      "form",
      { onsubmit: submitKey },
      h("h2", { id: "login-title" }, t.logIn),
      h("p", null, link.needsKey ? (key() ? t.keyRefused : t.needsKey) : t.loginWhy),
      h("label", null, t.apiKey, input),
      h("p", { class: "small" }, t.keyPlace, " ", t.keyCommand),
      command("lineside keys create --name me --method '*'"),
      h(
        "div",
        { class: "actions" },
        h("button", { class: "main" }, t.logIn),
        !link.needsKey && h("button", { type: "button", class: "quiet", onclick: closeDialog }, t.cancel),
      ),
    ),
  );
}

/** Closes the dialog that something is in, which gives the focus back. @param {Event} event */
const closeDialog = ({ target }) => /** @type {Element} */ (target).closest("dialog")?.close();

/** @param {Event} event */
function closed({ target }) {
  ask(false);
  // Without a key there is nothing to see behind it.
  const dialog = /** @type {HTMLDialogElement} */ (target);
  if (dialog.isConnected && !dialog.open) dialog.showModal();
}

/** @param {SubmitEvent} event */
function submitKey(event) {
  event.preventDefault();
  const data = new FormData(/** @type {HTMLFormElement} */ (event.target));
  closeDialog(event);
  isAsking = false;
  logIn(String(data.get("key")).trim());
  draw();
}

/** What the key let the page see goes with it. */
function logOut() {
  logIn("");
  location.reload();
}

/** The address that `lineside up` prints has a login behind the `#`, which no server and no log ever sees. */
function takeLogin() {
  const found = /^#login=(lsk_[\w-]+)$/.exec(location.hash);
  if (!found) return false;
  history.replaceState(null, "", location.pathname + location.search);
  logIn(found[1]);
  return true;
}

/** The release that this page is of. */
let release = "";

/** Another release has another page: a display is open for months, and nobody loads it again. */
function renew() {
  const served = self()?.member?.software ?? "";
  if (release && served && served !== release) location.reload();
  release ||= served;
}

let isDue = false;
onNews(() => {
  renew();
  if (isDue) return;
  isDue = true;
  // Also in a tab behind others, whose title names the worst trouble.
  setTimeout(() => {
    isDue = false;
    draw();
  });
});
addEventListener("hashchange", () => {
  takeLogin();
  draw();
  scrollTo(0, 0);
});
addEventListener("fullscreenchange", () => {
  if (!document.fullscreenElement && route().name === WALL) location.hash = "now";
});
// Times go on without news.
setInterval(() => {
  watch();
  changed();
}, 1000);
if (!takeLogin()) connect();
draw();
