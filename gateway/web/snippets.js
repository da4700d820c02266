/** The same request from programs: each runs as it stands. */

import { h } from "./dom.js";
import { CA_FILE, HTTPS_ROOT, IS_DIRECT, IS_LOOPBACK, ROOT, SAVE_CA, changed, key } from "./live.js";
import { quoted } from "./health.js";
import { command } from "./widgets.js";
import { DOCUMENTS, QUERY, TEXT, exampleRow, routeOf, specOf } from "./tasks.js";
import { t } from "./words.js";

const LANGUAGES = ["curl", "Python", "Rust"];

const MAY_USE_CA = IS_DIRECT && (!IS_LOOPBACK || location.protocol === "https:");

let language = LANGUAGES[0];
/** As with default settings. The page cannot tell whether HTTPS is off, or has a certificate of another CA. */
let usesCa = MAY_USE_CA;

/** @param {import("./live.js").Model} model */
export function snippets(model) {
  const example = requestOf(model);
  if (!example.json && !example.file && !example.zeros) return [h("a", { href: "docs" }, t.reference)];
  return [
    h(
      "div",
      { class: "choice", role: "group", "aria-label": t.fromPrograms },
      ...LANGUAGES.map((name) => h("button", { "aria-pressed": String(name === language), onclick: () => choose(name) }, name)),
    ),
    command(written(language, example), language),
    MAY_USE_CA && h("label", { class: "radio" }, h("input", { type: "checkbox", checked: usesCa, onchange: toggleCa }), t.withClusterCa),
    h("p", { class: "small" }, IS_LOOPBACK ? t.keyForOthers : t.keyForSnippet),
    command("lineside keys create --name NAME"),
    usesCa && [h("p", { class: "small" }, t.caForSnippet), command(SAVE_CA)],
  ];
}

function toggleCa() {
  usesCa = !usesCa;
  changed();
}

/** @param {string} name */
function choose(name) {
  language = name;
  changed();
}

/**
 * A first request: JSON, a file, or so many bytes that are zero, for the one tensor of a model that is too long to write.
 * @typedef {{path: string, json?: object, file?: string, zeros?: number}} Example
 */

/** Requests that show more than the example in a task's description. */
const EXAMPLES = new Map(/** @type {[string, (model: import("./live.js").Model) => object][]} */ ([
  ["classify", () => ({ text: TEXT })],
  ["table", (model) => ({ rows: [exampleRow(model)] })],
  ["rerank", ({ name }) => ({ model: name, query: QUERY, documents: DOCUMENTS })],
  ["embed", ({ name }) => ({ model: name, input: ["The bearing is hot", "A scratch on the plate"] })],
]));

/** @param {import("./live.js").Model} model @returns {Example} */
export function requestOf(model) {
  const { name, engine, inputs } = model;
  const path = `/v2/models/${encodeURIComponent(name)}`;
  if (engine?.text) {
    return engine.text.chats
      ? { path: "/v1/chat/completions", json: { model: name, max_tokens: 100, messages: [{ role: "user", content: "Why do bearings wear?" }] } }
      : { path: "/v1/completions", json: { model: name, max_tokens: 100, prompt: "Bearings wear because" } };
  }
  const spec = specOf(model);
  if (spec?.media === "image") return { path: routeOf(spec, model), file: "part.jpg" };
  if (spec) return { path: routeOf(spec, model), json: EXAMPLES.get(spec.section)?.(model) ?? JSON.parse(spec.example) };
  const [only, ...others] = inputs;
  if (only && others.length === 0 && !isWritten(only)) return { path: `${path}/infer`, zeros: elements(only) * bytesOf(only.datatype) };
  // Several tensors, of which one is too long: no example of a line or two.
  if (!inputs.every(isWritten)) return { path: `${path}/infer` };
  return { path: `${path}/infer`, json: { inputs: inputs.map(sample) } };
}

/** Most values of a tensor that are written out. */
const WRITTEN_MAX = 64;

/** Whether an example has room for its values, which JSON has no form for in 16 bits. @param {import("./live.js").Tensor} tensor */
const isWritten = (tensor) => elements(tensor) <= WRITTEN_MAX && !["FP16", "BF16"].includes(tensor.datatype);

/** The shape with 1 wherever it is free. @param {import("./live.js").Tensor} tensor */
export const least = ({ shape }) => shape.map((side) => (side < 0 ? 1 : side));

/** @param {import("./live.js").Tensor} tensor */
const elements = (tensor) => least(tensor).reduce((product, side) => product * side, 1);

/** Bytes of an element: the digits of its type's name are its bits. @param {string} datatype */
export const bytesOf = (datatype) => Number(/\d+$/.exec(datatype)?.[0] ?? 8) / 8;

/** @param {import("./live.js").Tensor} tensor */
function sample(tensor) {
  const { name, datatype } = tensor;
  const value = datatype === "BYTES" ? "text" : datatype === "BOOL" ? true : 1;
  return { name, datatype, shape: least(tensor), data: Array(elements(tensor)).fill(value) };
}

/** @param {string} language @param {Example} example */
function written(language, { path, json, file, zeros }) {
  const url = (usesCa ? HTTPS_ROOT : ROOT) + path;
  const needsKey = Boolean(key()) || !IS_LOOPBACK;
  const raw = "Inference-Header-Content-Length";
  if (language === "curl") {
    const head = (usesCa ? ` --cacert ${CA_FILE}` : "") + (needsKey ? ' -H "X-Api-Key: $LINESIDE_KEY"' : "") + (zeros ? ` -H "${raw}: 0"` : "");
    if (zeros) return `head -c ${zeros} /dev/zero | curl -s ${quoted(url)}${head} --data-binary @- -o answer.bin`;
    return `curl -s ${quoted(url)}${head} ${file ? `--data-binary @${file}` : `-d ${quoted(JSON.stringify(json))}`}`;
  }
  if (language === "Python") {
    const content = zeros ? `bytes(${zeros})` : file ? `open("${file}", "rb").read()` : `json.dumps(${python(json)}).encode()`;
    const heads = [needsKey && '"X-Api-Key": os.environ["LINESIDE_KEY"]', zeros && `"${raw}": "0"`].filter(Boolean);
    const answer = `urllib.request.urlopen(request${usesCa ? `, context=ssl.create_default_context(cafile="${CA_FILE}")` : ""})`;
    return `import json, ${needsKey ? "os, " : ""}${usesCa ? "ssl, " : ""}urllib.request

request = urllib.request.Request("${url}", ${content}${heads.length > 0 ? `, {${heads.join(", ")}}` : ""})
print(${zeros ? `${answer}.read()[:1000]` : `json.load(${answer})`})`;
  }
  const heads = [needsKey && '.header("X-Api-Key", std::env::var("LINESIDE_KEY")?)', zeros && `.header("${raw}", "0")`];
  const send = zeros ? `.send(&vec![0; ${zeros}][..])?` : file ? `.send(&std::fs::read("${file}")?[..])?` : `.send_json(serde_json::json!(${JSON.stringify(json)}))?`;
  const print = zeros ? `println!("{} bytes", answer.body_mut().read_to_vec()?.len());` : `println!("{}", answer.body_mut().read_json::<serde_json::Value>()?);`;
  const agent = `let ca = ureq::tls::Certificate::from_pem(&std::fs::read("${CA_FILE}")?)?;
    let tls = ureq::tls::TlsConfig::builder().root_certs([ca].into()).build();
    let agent = ureq::Agent::config_builder().tls_config(tls).build().new_agent();
    `;
  return `// cargo add serde_json; cargo add ureq ${url.startsWith("https:") ? "" : "--no-default-features "}--features json
fn main() -> Result<(), Box<dyn std::error::Error>> {
    ${usesCa ? agent : ""}let mut answer = ${usesCa ? "agent." : "ureq::"}post("${url}")
        ${[...heads, send].filter(Boolean).join("\n        ")};
    ${print}
    Ok(())
}`;
}

/** JSON as Python has it. @param {any} value @returns {string} */
function python(value) {
  if (Array.isArray(value)) return `[${value.map(python).join(", ")}]`;
  if (value === true) return "True";
  if (typeof value !== "object") return JSON.stringify(value);
  return `{${Object.entries(value).map(([name, one]) => `${JSON.stringify(name)}: ${python(one)}`).join(", ")}}`;
}
