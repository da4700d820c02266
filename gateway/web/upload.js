/** Uploading a model, and installing the samples. */

import { dependents } from "./dependents.js";
import { h } from "./dom.js";
import { ROOT, Refused, call, changed, key, news } from "./live.js";
import { withRetries } from "./retry.js";
import { stepsOf } from "./tasks.js";
import { dropArea, focus, formData, state, trouble } from "./widgets.js";
import { size, t } from "./words.js";

/** The file that is the model itself; others that come with it are its settings, labels and tokenizer. */
const MODEL_FILE = /\.(onnx|gguf|wasm)$/i;

/**
 * `target` is the model on whose page the files were dropped, or empty. `sent` is the share of the bytes while they go.
 * Files that are `settingsOnly` become a new version with the model that serves.
 * @type {{target: string, files?: File[], settingsOnly?: boolean, sent?: number, request?: AbortController, error?: unknown,
 *   done?: {name: string, version: string, inherited?: string[], state?: string, warnings?: string[]}}}
 */
let upload = { target: "" };

/** @type {{isBusy?: boolean, error?: unknown, models?: string[]}} */
let samples = {};

/** Whether this model was just uploaded: the feed may not list it yet. @param {string} model */
export const isArriving = (model) => upload.done?.name === model || Boolean(samples.models?.includes(model));

/** @param {typeof upload} next */
function setUpload(next) {
  upload.request?.abort();
  upload = next;
  changed();
}

/** The drop zone for a new version of `target`, or without one for any model. @param {string} target */
export function uploader(target) {
  const { files, error } = upload.target === target ? upload : /** @type {typeof upload} */ ({});
  return dropArea(
    { label: target ? t.dropVersion : t.dropModel, hint: target ? stepsOf(target).length === 0 && t.settingsAlone : t.modelFiles, isSmall: Boolean(target || files), isMultiple: true },
    (dropped) => choose(target, dropped),
    files && uploadForm(target, files),
    trouble(error),
  );
}

/** At the top of the model's page, where its state says whether it loads. @param {string} model */
export function uploadResult(model) {
  if (upload.done?.name !== model) return null;
  const { version, inherited = [], warnings = [] } = upload.done;
  return h("p", { key: `uploaded ${version}`, role: "status", mount: () => scrollTo(0, 0) }, state("good", t.uploaded(model, version)), upload.done.state === "canary" && ` (${t.versionStates.canary})`,
    inherited.length > 0 && h("small", null, " ", t.inherited(inherited.join(", "))),
    warnings.map((text) => h("span", { class: "below", lang: "en" }, state("warn", text))));
}

/** @param {string} target @param {File[]} dropped */
function choose(target, dropped) {
  const models = dropped.filter((file) => MODEL_FILE.test(file.name));
  if (target && models.length === 0 && stepsOf(target).length === 0) return setUpload({ target, files: dropped, settingsOnly: true });
  // A pipeline is its TOML file alone.
  const isPipeline = dropped.length === 1 && dropped[0].name.endsWith(".toml");
  if (models.length !== 1 && !isPipeline) return setUpload({ target, error: { message: t.modelFiles } });
  setUpload({ target, files: [...dropped.filter((file) => !models.includes(file)), ...models] });
}

/** @param {string} target @param {File[]} files The model is the last. */
function uploadForm(target, files) {
  const { sent, settingsOnly, error } = upload;
  const passesBadParts = error instanceof Refused && error.code.toUpperCase() === "MODEL_REJECTED";
  const users = target && dependents(target)?.join(", ");
  const stem = files[files.length - 1].name.replace(/\.\w+$/, "").replace(/[^\w.-]+/g, "-");
  return h(
    "form",
    { key: files.map((file) => file.name).join(), class: "row ask", onsubmit: (/** @type {SubmitEvent} */ event) => send(formData(event).name ?? target, files, event.submitter?.id === "accept") },
    h("p", null, files.map((file) => [h("b", null, file.name), h("small", null, ` ${size(file.size)} `)])),
    !target && h("label", null, t.modelName, h("input", { name: "name", required: true, value: stem === "model" ? "" : stem, autocomplete: "off", spellcheck: "false", mount: focus })),
    h("button", { class: "main", disabled: sent !== undefined, mount: target && focus }, t.upload),
    passesBadParts && h("button", { id: "accept", class: "quiet" }, t.uploadAnyway),
    // Once all is sent, the gateway goes on by itself.
    sent !== 1 && h("button", { type: "button", class: "quiet", onclick: () => setUpload({ target }) }, t.cancel),
    sent === undefined ? news.models.length > 0 && h("p", { class: "small" }, settingsOnly ? t.settingsOnlyWhy : t.uploadWhy, users && ` ${t.usedBy(users)}`) : h("p", { role: "status" }, h("meter", { value: sent, "aria-label": t.upload }), sent < 1 ? t.uploading : t.validating),
  );
}

/** @param {string} name @param {File[]} files @param {boolean} accept Whether it may pass known bad parts. */
async function send(name, files, accept) {
  const [own, address, request] = [upload, location.hash, new AbortController()];
  const query = files.slice(0, own.settingsOnly ? undefined : -1).map((file) => `with=${encodeURIComponent(file.name)}:${file.size}`).concat(accept ? "accept=true" : []).join("&");
  const path = `/v2/repository/models/${encodeURIComponent(name)}${query && `?${query}`}`;
  Object.assign(own, { request, sent: 0, error: undefined });
  changed();
  try {
    upload = { target: name, done: await withRetries(() => put(path, new Blob(files), own), request.signal) };
    // A large file takes minutes: who has moved on meanwhile stays there.
    if (location.hash === address) location.hash = `models/${encodeURIComponent(name)}`;
  } catch (error) {
    Object.assign(own, { sent: undefined, error });
  }
  changed();
}

/** Unlike `fetch`, it reports how much was sent. @param {string} path @param {Blob} body @param {typeof upload} own @returns {Promise<any>} */
function put(path, body, own) {
  const request = new XMLHttpRequest();
  request.open("PUT", ROOT + path);
  if (key()) request.setRequestHeader("X-Api-Key", key());
  request.responseType = "json";
  request.upload.onprogress = ({ loaded, total }) => {
    own.sent = loaded / total;
    changed();
  };
  own.request?.signal.addEventListener("abort", () => request.abort());
  return new Promise((resolve, reject) => {
    request.onloadend = () => {
      const { status, response } = request;
      if (status >= 200 && status <= 299) return resolve(response);
      own.sent = 0;
      reject(new Refused(status ? { ...response, status } : { message: t.uploadBroke }, request.getResponseHeader("Retry-After")));
    };
    request.send(body);
  });
}

export function samplesOffer() {
  return h("div", { class: "samples" }, h("p", null, t.samplesWhy, " ", t.samplesLimit), h("button", { class: "quiet", disabled: samples.isBusy, onclick: installSamples }, t.installSamples), trouble(samples.error));
}

async function installSamples() {
  samples = { isBusy: true };
  changed();
  try {
    samples = await call("samples.install");
    location.hash = "models/tray-inspection";
  } catch (error) {
    samples = { error };
  }
  changed();
}
