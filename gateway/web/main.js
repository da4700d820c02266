/** The frame of the page: which view is shown, who is logged in, and when it is drawn again. */

import { shape } from "./chart.js";
import { h, show } from "./dom.js";
import { dismissEnlarged } from "./enlarge.js";
import { isPresent, machineState } from "./health.js";
import * as jobs from "./jobs.js";
import { sweepLiveImage } from "./live-image.js";
import { changed, connect, key, link, logIn, may, news, now, onNews, storedKey } from "./live.js";
import { account, loginDialog, logoutFailure, storeFailure, takeLogin } from "./login.js";
import * as machines from "./machines.js";
import * as models from "./models.js";
import * as overview from "./overview.js";
import * as parts from "./parts.js";
import { sweep } from "./resource.js";
import * as stations from "./stations.js";
import { shareLogin } from "./tabs.js";
import * as upstreams from "./upstreams.js";
import { dismissConfirmation, trouble } from "./widgets.js";
import { exact, t } from "./words.js";

/** @typedef {(rest: string, query: Record<string, string>) => import("./dom.js").Child} View */

/** @type {Record<string, {title: string, view: View, isListed?: () => boolean}>} */
const VIEWS = {
  overview: { title: t.overview, view: () => overview.view(false) },
  stations: { title: t.stations, view: stations.view, isListed: stations.exist },
  setup: { title: t.stations, view: onDemand(t.stations, () => import("./setup.js")), isListed: () => false },
  parts: { title: t.parts, view: parts.view, isListed: parts.exist },
  models: { title: t.models, view: models.view },
  requests: { title: t.requests, view: onDemand(t.requests, () => import("./requests.js")) },
  usage: { title: t.usage, view: onDemand(t.usage, () => import("./usage.js")), isListed: () => may("requests.get") || may("infer") },
  jobs: { title: t.jobs, view: jobs.view, isListed: jobs.exist },
  machines: { title: t.machines, view: machines.view },
  logs: { title: t.log, view: onDemand(t.log, () => import("./logs.js")), isListed: () => false },
  upstreams: { title: t.upstreams, view: upstreams.view, isListed: upstreams.exist },
  keys: { title: t.keys, view: onDemand(t.keys, () => import("./keys.js")), isListed: () => may("keys.manage") },
};

/** The view for a display above the line: the overview, as large as it goes. */
const WALL = "wall";

const body = document.body;

/** A view that few need, whose modules are no part of the first load. @param {string} title @param {() => Promise<{view: View}>} load @returns {View} */
function onDemand(title, load) {
  /** @type {{view?: View, hasFailed?: boolean} | undefined} */
  let loaded;
  return (rest, query) => {
    if (!loaded && link.isOpen) {
      loaded = {};
      load().then(({ view }) => (loaded = { view }), () => (loaded = { hasFailed: true })).then(changed);
    }
    if (loaded?.view) return loaded.view(rest, query);
    // A browser does not fetch a module again that it once failed to get.
    return [h("div", { key: "title", class: "title" }, h("h1", null, title)), loaded?.hasFailed && [trouble({ message: t.viewNotLoaded }), h("button", { onclick: () => location.reload() }, t.retry)]];
  };
}

/** The view that the address names, and what it names in it. */
function route() {
  const [path, query] = location.hash.slice(1).split("?");
  const [name, ...rest] = path.split("/");
  return { name: Object.hasOwn(VIEWS, name) || name === WALL ? name : "overview", rest: decoded(rest.join("/")), query: Object.fromEntries(new URLSearchParams(query)) };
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
  const { name, rest, query } = route();
  const isWall = name === WALL;
  const [worst] = overview.troubles();
  document.title = `${worst ? worst.what : isWall ? t.allWell : VIEWS[name].title} – Lineside`;
  body.className = isWall ? WALL : "";
  body.classList.toggle("stale", link.lost > 0);
  const focusedView = document.activeElement?.closest("main");
  show(
    body,
    !isWall && h("a", { key: "skip", class: "skip", href: "#content", onclick: toContent }, t.skip),
    // Read aloud when it changes: the numbers beside it would never be silent.
    h("p", { key: "told", class: "unseen", role: "status" }, worst?.short ?? worst?.what ?? (news.at ? t.allWell : t.connecting)),
    !isWall && h("header", { key: "header" }, ...top(name === "setup" ? "stations" : name === "logs" ? "machines" : name)),
    // The overview says it itself.
    link.lost > 0 && !["overview", WALL].includes(name) && h("p", { key: "lost", class: "lost", role: "alert" }, shape("bad"), " ", worst.what, overview.otherGateways()),
    logoutFailure(),
    storeFailure(),
    h("main", { key: `content ${name}`, id: "content", tabindex: "-1", class: name }, isWall ? overview.view(true) : VIEWS[name].view(rest, query)),
    isWall && h("footer", { key: "wall" }, ...wallFooter()),
    !isWall && h("footer", { key: "footer" }, ...footer()),
    loginDialog(),
  );
  // The button that led to this view is gone, as after Apply.
  if (focusedView?.isConnected === false && document.activeElement === body) document.getElementById("content")?.focus({ preventScroll: true });
  sweep();
  sweepLiveImage();
}

/** @param {string} current */
function top(current) {
  const ailing = news.members?.members.filter((row) => ["warn", "bad"].includes(machineState(row).level)).length ?? 0;
  const listed = Object.entries(VIEWS).filter(([name, { isListed }]) => (isListed?.() ?? true) || name === current);
  return [
    h("a", { class: "brand", href: "#overview" }, brand(), "Lineside"),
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
      current === "overview" && h("button", { class: "quiet wide", onclick: toWall }, t.fullScreen),
      account(),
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
    document.querySelector("meta[name=unoptimised]") && h("span", null, t.unoptimised),
    h("a", { href: "docs" }, t.reference),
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
  location.hash = "overview";
  if (document.fullscreenElement) document.exitFullscreen();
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
let lastView = route().name;
addEventListener("hashchange", () => {
  takeLogin();
  dismissConfirmation();
  dismissEnlarged();
  draw();
  const { name } = route();
  // A part opens over its gallery, which keeps its place.
  if (name !== "parts" || lastView !== name) scrollTo(0, 0);
  lastView = name;
});
// A file that misses its drop zone would replace the page.
for (const type of ["dragover", "drop"]) addEventListener(type, (event) => /** @type {DragEvent} */ (event).dataTransfer?.types.includes("Files") && event.preventDefault());
addEventListener("fullscreenchange", () => {
  if (!document.fullscreenElement && route().name === WALL) location.hash = "overview";
});
// Times go on without news.
setInterval(changed, 1000);
/** @param {string} shared */
function takeShared(shared) {
  logIn(shared);
  // The reload drops all that the key let the page see.
  if (!shared) location.reload();
}
// A link connects by itself, and so does a key from another tab.
const [hasLink, hadKey] = [takeLogin(), Boolean(key())];
Promise.all([storedKey(), shareLogin(key, takeShared)]).then(([stored]) => !hasLink && (hadKey ? connect() : key() || logIn(stored)));
draw();
