/** Trying a model on tensors. */

import { h } from "./dom.js";
import { SHOWN_MAX } from "./prediction.js";
import { bytesOf, least } from "./snippets.js";
import { pathOf, post, runButton, submits, tried } from "./trial.js";
import { digits, number, t } from "./words.js";

/** @param {import("./live.js").Model} model */
export function tensors(model) {
  const onsubmit = submits(async (own, data) => {
    const { head, payload } = inferRequest(model.inputs.map((input) => filled(input, data)));
    const headers = { "Inference-Header-Content-Length": String(new Blob([head]).size) };
    own.answer = (await post(own, pathOf(model, "infer"), new Blob([head, ...payload]), headers)).outputs.map(summary);
  });
  return h("form", { onsubmit }, ...model.inputs.map(input), runButton(), Array.isArray(tried.answer) && h("div", { class: "outputs", role: "status" }, ...tried.answer.map(output)));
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
