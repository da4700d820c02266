/** Trying a model: a picture, a question, texts to compare, or tensors. */

import { shape } from "./chart.js";
import { h } from "./dom.js";
import { ask, changed, news } from "./live.js";
import { trouble } from "./parts.js";
import { bytesOf, least } from "./snippets.js";
import { digits, duration, number, t } from "./words.js";

/**
 * What was tried, of the model that is shown. `stop` ends what runs.
 * @typedef {{model: string, answer?: any, error?: unknown, took?: string, picture?: string, isBusy?: boolean, stop?: AbortController}} Try
 */

/** @type {Try} */
let tried = { model: "" };

/** @param {import("./live.js").Model} model */
export function tryIt(model) {
  if (tried.model !== model.name) {
    tried.stop?.abort();
    if (tried.picture) URL.revokeObjectURL(tried.picture);
    tried = { model: model.name };
  }
  const form = model.engine?.text ? question : model.tasks?.includes("predict") ? picture : model.tasks?.includes("embed") ? texts : tensors;
  return [form(model), trouble(tried.error), tried.took && h("p", { class: "small" }, tried.took)];
}

/**
 * Runs something, and shows what became of it. `work` writes into its own try: another one may have begun meanwhile.
 * @param {(own: Try, stop: AbortSignal) => Promise<void>} work
 */
async function run(work) {
  tried.stop?.abort();
  const stop = new AbortController();
  /** @type {Try} */
  const own = { model: tried.model, picture: tried.picture, isBusy: true, stop };
  tried = own;
  changed();
  try {
    await work(own, stop.signal);
  } catch (error) {
    if (/** @type {Error} */ (error).name !== "AbortError") own.error = error;
  }
  own.isBusy = false;
  changed();
}

/** Who answered, and how fast. @param {Response} answer @param {number} began */
function flight(answer, began) {
  const node = answer.headers.get("x-lineside-node");
  const name = news.members?.members.find((row) => row.node === node)?.name ?? "";
  return t.took(duration((performance.now() - began) * 1000), name);
}

// A picture.

/** @param {import("./live.js").Model} model */
function picture(model) {
  /** @param {File | undefined} file */
  const send = (file) => file && predict(model.name, file);
  /** @param {Event} event */
  const choose = ({ target }) => {
    const input = /** @type {HTMLInputElement} */ (target);
    send(input.files?.[0]);
    // The same file can be chosen again.
    input.value = "";
  };
  return h(
    "div",
    {
      class: `drop${tried.picture ? " full" : ""}`,
      ondragover: (/** @type {Event} */ event) => event.preventDefault(),
      ondrop: (/** @type {DragEvent} */ event) => {
        event.preventDefault();
        send(event.dataTransfer?.files[0]);
      },
    },
    h(
      "label",
      { class: "choose" },
      tried.picture ? t.anotherPicture : t.dropPicture,
      h("input", { type: "file", accept: "image/*", onchange: choose }),
    ),
    tried.picture && h("div", { class: "result" }, shownPicture(), tried.answer && prediction(tried.answer)),
  );
}

/** @param {string} model @param {File} file */
function predict(model, file) {
  if (tried.picture) URL.revokeObjectURL(tried.picture);
  tried.picture = URL.createObjectURL(file);
  return run(async (own, signal) => {
    const began = performance.now();
    const answer = await ask(`/v2/models/${encodeURIComponent(model)}/predict`, { method: "POST", body: file, signal });
    Object.assign(own, { answer: await answer.json(), took: flight(answer, began) });
  });
}

function shownPicture() {
  const { boxes } = tried.answer ?? {};
  return h(
    "figure",
    null,
    h("img", { src: tried.picture, alt: t.picture, onload: changed }),
    boxes?.length > 0 && drawn(boxes),
  );
}

/** The boxes over the picture, in its own pixels. @param {{box: number[], label?: string, index: number, score: number}[]} boxes */
function drawn(boxes) {
  const image = document.querySelector("figure img");
  if (!(image instanceof HTMLImageElement) || image.naturalWidth === 0) return null;
  const { naturalWidth: width, naturalHeight: height } = image;
  const letter = Math.max(width, height) / 28;
  return h(
    "svg",
    { class: "boxes", viewBox: `0 0 ${width} ${height}`, "aria-hidden": "true" },
    ...boxes.map(({ box: [left, top, right, bottom], label, index, score }) => [
      h("rect", { x: left, y: top, width: right - left, height: bottom - top }),
      // In the right half it ends with its box: it would leave the picture.
      h("text", { x: left > width / 2 ? right : left, "text-anchor": left > width / 2 && "end", y: Math.max(letter, top - letter / 3), "font-size": letter }, `${label ?? index} ${digits(score)}`),
    ]),
  );
}

/** @param {any} answer */
function prediction({ verdict, labels, boxes }) {
  const things = boxes ?? labels ?? [];
  return h(
    "div",
    { class: "prediction", role: "status" },
    // Which word means a good part is the model's own setting; these are the usual ones.
    verdict && h("p", { class: `word ${verdict === "OK" ? "good" : verdict === "NOK" ? "bad" : ""}` }, verdict === "OK" ? shape("good") : verdict === "NOK" && shape("bad"), verdict),
    boxes && h("p", null, boxes.length > 0 ? t.found(boxes.length) : t.nothingFound),
    h(
      "ol",
      null,
      ...things.map((/** @type {any} */ { label, index, score }) =>
        h("li", null, h("span", null, label ?? index), h("meter", { min: 0, max: 1, value: Math.min(1, Math.max(0, score)), "aria-label": label ?? index }), h("span", null, digits(score))),
      ),
    ),
  );
}

// A question.

/** @param {import("./live.js").Model} model */
function question(model) {
  return h(
    "form",
    {
      onsubmit: (/** @type {SubmitEvent} */ event) => {
        event.preventDefault();
        const data = new FormData(/** @type {HTMLFormElement} */ (event.target));
        write(model, String(data.get("question")));
      },
    },
    h("label", null, t.question, h("textarea", { name: "question", rows: 3, required: true, mount: (/** @type {HTMLTextAreaElement} */ it) => (it.value = "Why do bearings wear?"), onkeydown: sendByKey })),
    h("div", { class: "actions" }, tried.isBusy ? h("button", { key: "stop", type: "button", class: "quiet", onclick: () => tried.stop?.abort() }, t.stop) : h("button", { key: "ask", class: "main" }, t.send)),
    tried.answer !== undefined && h("p", { class: "answer", "aria-busy": String(Boolean(tried.isBusy)) }, tried.answer),
  );
}

/** Control and Enter send. @param {KeyboardEvent} event */
function sendByKey(event) {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) /** @type {HTMLTextAreaElement} */ (event.target).form?.requestSubmit();
}

/** @param {import("./live.js").Model} model @param {string} text */
function write(model, text) {
  const { chats } = model.engine.text;
  const body = { model: model.name, stream: true, max_tokens: 400, ...(chats ? { messages: [{ role: "user", content: text }] } : { prompt: text }) };
  return run(async (own, signal) => {
    own.answer = "";
    const answer = await ask(chats ? "/v1/chat/completions" : "/v1/completions", { method: "POST", body: JSON.stringify(body), signal });
    let began = 0;
    let tokens = 0;
    for await (const event of events(answer)) {
      const [choice] = event.choices ?? [];
      const piece = choice?.delta?.content ?? choice?.text;
      if (event.error) throw new Error(event.error.message);
      if (!piece) continue;
      began ||= performance.now();
      tokens += 1;
      own.answer += piece;
      own.took = t.tokens(tokens, tokens > 1 ? digits((tokens - 1) / ((performance.now() - began) / 1000)) : "–");
      changed();
    }
  });
}

/** The JSON of server-sent events, as they come. @param {Response} answer */
async function* events(answer) {
  const reader = /** @type {ReadableStream<Uint8Array>} */ (answer.body).getReader();
  const decoder = new TextDecoder();
  let text = "";
  try {
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      text += decoder.decode(value, { stream: true });
      const whole = text.split("\n\n");
      text = whole.pop() ?? "";
      for (const event of whole) {
        const data = event.replace(/^data: /, "");
        if (data.startsWith("{")) yield JSON.parse(data);
      }
    }
  } finally {
    // Whoever wants no more ends the text, too.
    reader.cancel().catch(() => {});
  }
}

// Texts to compare.

/** @param {import("./live.js").Model} model */
function texts(model) {
  const compare = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const data = new FormData(/** @type {HTMLFormElement} */ (event.target));
    const input = String(data.get("texts")).split("\n").map((line) => line.trim()).filter(Boolean).slice(0, 12);
    run(async (own, signal) => {
      const began = performance.now();
      const answer = await ask("/v1/embeddings", { method: "POST", body: JSON.stringify({ model: model.name, input }), signal });
      const vectors = (await answer.json()).data.map((/** @type {any} */ one) => one.embedding);
      Object.assign(own, { answer: { input, vectors }, took: flight(answer, began) });
    });
  };
  const example = "The bearing is hot\nThe bearing makes noise\nA scratch on the plate";
  return h(
    "form",
    { onsubmit: compare },
    h("label", null, t.texts, h("textarea", { name: "texts", rows: 4, required: true, mount: (/** @type {HTMLTextAreaElement} */ it) => (it.value = example) })),
    h("div", { class: "actions" }, h("button", { class: "main", disabled: tried.isBusy }, t.compare)),
    tried.answer && likeness(tried.answer),
  );
}

/** @param {{input: string[], vectors: number[][]}} answer */
function likeness({ input, vectors }) {
  return h(
    "div",
    { class: "scroll", tabindex: "0", role: "group", "aria-label": t.likeness },
    h(
      "table",
      { class: "likeness" },
      h("caption", null, t.likeness),
      h("tbody", null, ...input.map((text, row) => h("tr", null, h("th", { scope: "row" }, text), ...vectors.slice(0, row + 1).map((other) => cell(cosine(vectors[row], other)))))),
    ),
  );
}

/** @param {number} like */
const cell = (like) => h("td", { style: { "--like": String(Math.max(0, like)) } }, like.toFixed(2));

/** @param {number[]} a @param {number[]} b */
function cosine(a, b) {
  const dot = (/** @type {number[]} */ x, /** @type {number[]} */ y) => x.reduce((sum, value, at) => sum + value * y[at], 0);
  return dot(a, b) / Math.sqrt(dot(a, a) * dot(b, b) || 1);
}

// Tensors.

/** Values of an output that are shown. */
const SHOWN_MAX = 16;

/** @param {import("./live.js").Model} model */
function tensors(model) {
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const data = new FormData(/** @type {HTMLFormElement} */ (event.target));
    run(async (own, signal) => {
      const { head, payload } = inferRequest(model.inputs.map((input) => filled(input, data)));
      const began = performance.now();
      const answer = await ask(`/v2/models/${encodeURIComponent(model.name)}/infer`, {
        method: "POST",
        body: new Blob([head, ...payload]),
        headers: { "Inference-Header-Content-Length": String(new Blob([head]).size) },
        signal,
      });
      Object.assign(own, { answer: (await answer.json()).outputs.map(summary), took: flight(answer, began) });
    });
  };
  return h(
    "form",
    { onsubmit: submit },
    ...model.inputs.map(input),
    h("div", { class: "actions" }, h("button", { class: "main", disabled: tried.isBusy }, tried.isBusy ? t.running : t.run)),
    Array.isArray(tried.answer) && h("div", { class: "outputs", role: "status" }, ...tried.answer.map(output)),
  );
}

/** How one input is filled: by hand while it is short. @param {import("./live.js").Tensor} tensor */
function input(tensor) {
  const { name, datatype } = tensor;
  const sides = least(tensor);
  const size = sides.reduce((product, side) => product * side, 1);
  const isShort = size <= 64 && !/FP16|BF16/.test(datatype);
  const value = datatype === "BYTES" ? "text" : datatype === "BOOL" ? "true" : "1";
  return h(
    "fieldset",
    { key: name },
    h("legend", null, name, " ", h("code", null, datatype)),
    h("label", null, t.shape, h("input", { name: `${name}/shape`, required: true, pattern: "\\s*\\d+([ ,×x]+\\d+)*\\s*", mount: (/** @type {HTMLInputElement} */ it) => (it.value = sides.join(" × ")), readonly: !tensor.shape.includes(-1) })),
    h(
      "label",
      null,
      t.values,
      h("select", { name: `${name}/fill`, mount: (/** @type {HTMLSelectElement} */ it) => (it.value = isShort ? "typed" : "random") }, h("option", { value: "typed" }, t.typed), datatype !== "BYTES" && h("option", { value: "random" }, t.random), datatype !== "BYTES" && h("option", { value: "zeros" }, t.zeros)),
    ),
    h("textarea", { name: `${name}/values`, "aria-label": `${name}: ${t.values}`, rows: 2, mount: (/** @type {HTMLTextAreaElement} */ it) => (it.value = isShort ? Array(size).fill(value).join(" ") : "") }),
  );
}

/**
 * One input as it is sent: its values as JSON, or as bytes.
 * @param {import("./live.js").Tensor} tensor @param {FormData} data
 * @returns {{name: string, datatype: string, shape: number[], values?: string[], bytes?: Uint8Array<ArrayBuffer>}}
 */
function filled(tensor, data) {
  const { name, datatype } = tensor;
  const sides = String(data.get(`${name}/shape`)).match(/\d+/g)?.map(Number) ?? [];
  const size = sides.reduce((product, side) => product * side, 1);
  const fill = data.get(`${name}/fill`);
  if (fill !== "typed") return { name, datatype, shape: sides, bytes: fill === "zeros" ? new Uint8Array(size * bytesOf(datatype)) : randomBytes(datatype, size) };
  const text = String(data.get(`${name}/values`)).trim();
  const values = datatype === "BYTES" ? text.split("\n") : text.split(/[\s,;]+/).filter(Boolean);
  // The one side that is free follows from what was typed.
  if (tensor.shape.length === 1 && tensor.shape[0] < 0) sides[0] = values.length;
  else if (values.length !== size) throw new Error(t.badNumbers(name, values.length, size));
  return { name, datatype, shape: sides, values };
}

/** Numbers from 0 to 1, or small whole ones. @param {string} datatype @param {number} size */
function randomBytes(datatype, size) {
  const width = bytesOf(datatype);
  const view = new DataView(new ArrayBuffer(size * width));
  for (let at = 0; at < size; at++) {
    const chance = Math.random();
    if (datatype === "FP32") view.setFloat32(at * width, chance, true);
    else if (datatype === "FP64") view.setFloat64(at * width, chance, true);
    // From a half to one: the bits behind the exponent are as they come.
    else if (datatype === "FP16") view.setUint16(at * width, 0x3800 | (chance * 0x400), true);
    else if (datatype === "BF16") view.setUint16(at * width, 0x3f00 | (chance * 0x80), true);
    else view.setUint8(at * width, datatype === "BOOL" ? Math.round(chance) : chance * 100);
  }
  return new Uint8Array(view.buffer);
}

/** A request of the Open Inference Protocol: JSON, and the bytes behind it. @param {ReturnType<typeof filled>[]} inputs */
function inferRequest(inputs) {
  const list = inputs.map(({ name, datatype, shape: sides, values, bytes }) => {
    const front = `{"name":${JSON.stringify(name)},"datatype":"${datatype}","shape":[${sides}]`;
    if (bytes) return `${front},"parameters":{"binary_data_size":${bytes.length}}}`;
    // Numbers go as they were typed: one of 64 bits has more digits than a number here can hold.
    const isText = datatype === "BYTES";
    return `${front},"data":[${values?.map((value) => (isText ? JSON.stringify(value) : literal(name, value)))}]}`;
  });
  return { head: `{"inputs":[${list}]}`, payload: inputs.flatMap(({ bytes }) => (bytes ? [bytes] : [])) };
}

/** @param {string} name @param {string} value */
function literal(name, value) {
  if (/^(true|false|-?\d+(\.\d+)?([eE][-+]?\d+)?)$/.test(value)) return value;
  throw new Error(`${name}: ${value}?`);
}

/**
 * What is shown of an output. It may have millions of values, which are looked at once, and not kept.
 * @param {{name: string, datatype: string, shape: number[], data: any[]}} tensor
 */
function summary({ name, datatype, shape: sides, data }) {
  const flat = data.flat(Infinity);
  const show = (/** @type {any} */ value) => (typeof value === "number" ? digits(value) : String(value));
  const isRanking = flat.length > SHOWN_MAX && typeof flat[0] === "number";
  const ranked = isRanking ? flat.map((value, at) => [value, at]).sort((a, b) => b[0] - a[0]).slice(0, 5) : [];
  return {
    name,
    type: `${datatype} [${sides.join(", ")}]`,
    first: flat.slice(0, SHOWN_MAX).map(show).join("  "),
    count: flat.length,
    highest: ranked.map(([value, at]) => `${at}: ${show(value)}`).join("  "),
  };
}

/** @param {ReturnType<typeof summary>} output */
function output({ name, type, first, count, highest }) {
  return h(
    "div",
    { key: name },
    h("h4", null, name, " ", h("code", null, type)),
    h("p", { class: "values" }, first, count > SHOWN_MAX && ` … ${t.numbers(number(count))}`),
    highest && h("p", { class: "values" }, "max ", highest),
  );
}
