/** The first step: which camera, what it sees, its focus and the region. */

import { h } from "./dom.js";
import { polled } from "./live-image.js";
import { ask, call, changed } from "./live.js";
import { regionEditor, regionFields } from "./setup-region.js";
import { connectCamera, edit, editRecipe, field, isStored, recipeOf, stationMembers } from "./setup-draft.js";
import { measureSharpness, sharpnessMeter } from "./setup-sharpness.js";
import { trouble } from "./widgets.js";
import { t } from "./words.js";

/** @typedef {import("./setup-draft.js").Draft} Draft */

/** Longer than the gateway waits for a member's camera, in milliseconds. */
const TEST_TIMEOUT = 30_000;

const LOGIN = { camera_user: {} };
const DELAY = { camera_delay: { placeholder: "0ms", hint: t.delayWhy } };
const FROZEN = { camera_allow_frozen: /** @type {const} */ ({ type: "checkbox", hint: t.frozenWhy }) };
const AUTO = { placeholder: "auto" };

/** The further keys of each kind of address. @type {[RegExp, Record<string, import("./setup-draft.js").Look>][]} */
const SOURCES = [
  [/^(https?|rtsps?):/i, { ...LOGIN, ...DELAY, ...FROZEN }],
  [/^genicam:/i, { camera_trigger: { placeholder: "software" }, camera_mode: { options: Object.entries(t.cameraModes) }, camera_exposure: AUTO, camera_gain: { ...AUTO, type: "number" }, camera_format: AUTO }],
  [/^\//, { camera_size: AUTO, camera_format: AUTO, camera_rate: { ...AUTO, type: "number" }, ...DELAY, ...FROZEN }],
];

/** @param {string} [address] */
const keysOf = (address = "") => SOURCES.find(([pattern]) => pattern.test(address))?.[1];

/** Whether a station is rejected without `camera_delay`. @param {import("./setup-draft.js").Settings} settings */
const needsDelay = ({ camera = "", camera_allow_frozen }) => /^rtsp/i.test(camera) || (/^http/i.test(camera) && !camera_allow_frozen);

/** @type {{member?: string, isBusy?: boolean, cameras?: {camera: string, vendor?: string, model?: string}[], error?: unknown}} */
let search = {};

/** Whether the camera has given an image with the draft's settings: here, or to the running station. @param {import("./setup.js").Setup} setup */
export function isDone({ draft: { settings, stored, secrets, attempt, seen }, station }) {
  if (needsDelay(settings) && !settings.camera_delay) return false;
  const isSame = Object.keys({ ...settings, ...stored.settings, ...secrets }).every((key) => !/^(camera|member$|password|certificate)/.test(key) || (!(key in secrets) && String(settings[key]) === String(stored.settings?.[key])));
  if (isSame && station?.camera) return station.camera.up && seen !== 0;
  return attempt > 0 && seen === attempt;
}

/** A new image of the camera. @param {Draft} draft */
export const testCamera = ({ settings, secrets }) => ask("/v1/cameras/test", { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify({ settings, ...secrets }), signal: AbortSignal.timeout(TEST_TIMEOUT) });

/**
 * The camera's image, once it is connected. Only a missing image is asked for again: cameras lock a user out after a few wrong logins.
 * @param {Draft} draft @param {(picture: import("./figure.js").Picture) => import("./dom.js").Child} show
 */
export function preview(draft, show) {
  const { attempt } = draft;
  const isFinal = (/** @type {any} */ error) => error.code !== "camera_no_image";
  // Fields that are being edited must not reach the camera: the password would go to a mistyped host.
  const { picture, error } = attempt > 0 ? polled(`test ${attempt}`, async () => (draft.attempt === attempt ? testCamera(draft) : undefined), isFinal) : { picture: undefined, error: undefined };
  const shown = error ? undefined : picture;
  const seen = error ? 0 : picture ? attempt : draft.seen;
  if (seen !== draft.seen) changed();
  draft.seen = seen;
  const figure = h(
    "figure",
    { key: "preview", class: "live" },
    h("div", { class: "frame" }, shown?.width ? show(shown) : h("span", null, shown ? t.noPreview : attempt > 0 && !error ? t.connectingCamera : t.noImageYet)),
    shown && h("figcaption", { class: "small" }, h("span", null, t.liveImage), h("span", null, `${shown.width} × ${shown.height}`)),
    trouble(error),
  );
  return { figure, picture: shown, hasFailed: Boolean(error) };
}

/** @param {import("./setup.js").Setup} setup */
export function view({ draft }) {
  const region = recipeOf(draft).region ?? undefined;
  const setRegion = (/** @type {number[] | undefined} */ edges) => editRecipe(draft, { region: edges });
  const onload = (/** @type {Event} */ { target }) => measureSharpness(/** @type {HTMLImageElement} */ (target), region);
  const { figure, picture } = preview(draft, (shown) => [h("img", { src: shown.url, alt: t.liveImage, draggable: "false", onload }), regionEditor(shown, region, setRegion)]);
  return [
    form(draft),
    h("div", { key: "image" }, figure, picture?.width ? h("div", { key: "aim", class: "panel aim" }, sharpnessMeter(), regionFields(picture, region, setRegion)) : null),
  ];
}

/** @param {Draft} draft */
function form(draft) {
  const { settings, secrets } = draft;
  /** @param {import("./setup-draft.js").Settings} keys */
  const set = (keys) => {
    draft.attempt = 0;
    edit(draft, keys);
  };
  /** @param {SubmitEvent} event */
  const onsubmit = (event) => {
    event.preventDefault();
    connectCamera(draft, true);
  };
  /** @param {Event} event */
  const onchange = ({ target }) => {
    const input = /** @type {HTMLInputElement} */ (target);
    input.value = setAddress(draft, input.value.trim());
  };
  /** @param {"password" | "certificate"} name @param {string} [text] */
  const setSecret = (name, text) => {
    if (text) secrets[name] = text;
    else delete secrets[name];
    set({});
  };
  /** @param {import("./setup-draft.js").Settings} keys */
  const setStandby = (keys) => {
    // These keys would be rejected, and have no field any more.
    if (!keys.standby && settings.trigger) edit(draft, { standby_base: undefined, standby_address: undefined }, settings.trigger);
    set(keys);
  };
  // A standby runs the models itself.
  const standbys = stationMembers().filter(({ name, role }) => name !== settings.member && role === "node").map(({ name }) => [name, name]);
  const { camera_user, ...more } = keysOf(settings.camera) ?? {};
  // A network camera's delay has no default, so it is asked for in plain view.
  if (camera_user) delete more.camera_delay;
  const hasPassword = isStored(draft, "has_password");
  return h(
    "form",
    { key: "form", class: "panel fields", onsubmit },
    h("label", { key: "name" }, t.stationName, h("input", { value: settings.name ?? "", required: true, readonly: Boolean(draft.name), maxlength: 48, pattern: "[A-Za-z0-9][\\w.\\-]*", oninput: (/** @type {any} */ { target }) => target.setCustomValidity(target.validity.patternMismatch ? t.nameRule : ""), autocomplete: "off", spellcheck: "false", onchange: (/** @type {any} */ { target }) => set({ name: target.value.trim() }) })),
    // To choose the standby as the member swaps the two.
    field(settings, "member", { options: stationMembers().map(({ name }) => [name, name]) }, ({ member }) => set({ member, ...(member === settings.standby && { standby: settings.member }) })),
    (standbys.length > 0 || settings.standby) && field(settings, "standby", { options: [["", t.withoutStandby], ...standbys], hint: t.standbyWhy }, setStandby),
    h("div", { key: "camera" }, h("label", null, t.cameraAddress, h("input", { value: settings.camera ?? "", required: true, autocomplete: "off", spellcheck: "false", onchange })), h("small", { class: "below" }, "http://…/snapshot.jpg, rtsp://…, genicam://…, /dev/video0")),
    found(draft),
    camera_user &&
      h(
        "div",
        { key: "login", class: "pair" },
        field(settings, "camera_user", camera_user, set),
        h("label", null, t.password, h("input", { type: "password", value: secrets.password ?? "", required: Boolean(settings.camera_user) && !hasPassword, placeholder: hasPassword && t.stored, autocomplete: "new-password", onchange: (/** @type {any} */ { target }) => setSecret("password", target.value) })),
      ),
    camera_user && field(settings, "camera_delay", { required: needsDelay(settings), hint: `${t.delayWhy} ${t.delayMeasure}` }, set),
    /^https:/i.test(settings.camera ?? "") &&
      h("label", { key: "certificate" }, t.cameraCertificate, isStored(draft, "has_certificate") && ` (${t.stored})`, h("input", { type: "file", accept: ".pem,.crt,.cer", onchange: async (/** @type {any} */ { target }) => setSecret("certificate", await target.files[0]?.text()) })),
    Object.keys(more).length > 0 && h("details", { key: "more", open: Object.keys(more).some((key) => key in settings) }, h("summary", null, t.moreSettings), h("div", { class: "fields" }, Object.entries(more).map(([key, look]) => field(settings, key, look, set)))),
    h("div", { key: "actions", class: "actions" }, h("button", { class: draft.attempt > 0 ? "quiet" : "main" }, t.connectCamera), h("button", { type: "button", class: "quiet", "aria-disabled": String(Boolean(search.isBusy)), onclick: () => findCameras(settings.member) }, t.findCameras)),
  );
}

/** Takes an address, and moves a login in it into its own fields. Returns the address without it. @param {Draft} draft @param {string} typed */
function setAddress(draft, typed) {
  const [, scheme, user, password, rest] = /^((?:https?|rtsps?):\/\/)([^/:]*)(?::([^/]*))?@([^@]*)$/i.exec(typed) ?? [];
  const camera = scheme ? scheme + rest : typed;
  const [before, after] = [keysOf(draft.settings.camera), keysOf(camera)];
  // The keys of another kind of camera would be rejected, and have no field any more.
  const stale = before === after ? [] : Object.keys(draft.settings).filter((key) => key.startsWith("camera_") && !(after && key in after));
  if (!after?.camera_user) draft.secrets = {};
  if (password) draft.secrets.password = unescaped(password);
  draft.attempt = 0;
  edit(draft, { ...Object.fromEntries(stale.map((key) => [key, undefined])), camera, ...(user && { camera_user: unescaped(user) }) });
  return camera;
}

/** A pasted password may have a % that is just that. @param {string} text */
function unescaped(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** @param {string} member */
async function findCameras(member) {
  if (search.isBusy) return;
  const own = (search = /** @type {typeof search} */ ({ member, isBusy: true }));
  changed();
  try {
    const { cameras, problem } = await call("cameras.list", { member });
    Object.assign(own, { cameras, error: problem && { message: problem } });
  } catch (error) {
    own.error = error;
  }
  own.isBusy = false;
  changed();
}

/** @param {Draft} draft */
function found(draft) {
  const { member, isBusy, cameras = [], error } = search;
  if (member !== draft.settings.member) return null;
  /** @param {(typeof cameras)[0]} one */
  const pick = ({ camera, vendor, model }) => h("li", null, h("button", { type: "button", class: "quiet", onclick: () => setAddress(draft, camera) }, [vendor, model].filter(Boolean).join(" "), h("small", { class: "below" }, camera)));
  return h("div", { key: "found", class: "found", role: "status" }, cameras.length > 0 ? h("ul", null, cameras.map(pick)) : h("p", { class: "small" }, isBusy ? t.searching : t.noCameras), error ? h("p", { class: "small", lang: "en" }, /** @type {Error} */ (error).message) : null);
}
