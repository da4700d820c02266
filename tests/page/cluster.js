/** Members on this machine: real processes of the binary that was just built. */

import { spawn, execFileSync } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { appendFileSync, cpSync, mkdirSync, openSync, readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { join, resolve } from "node:path";

export const ROOT = resolve(import.meta.dirname, "../..");
/** Under tests/plant/enter: keys are required, and each gateway is behind nginx, with HTTPS and a path prefix. */
export const IS_PLANT = "PLANT" in process.env;
export const HOST = "vision.example.com";
export const PREFIX = IS_PLANT ? "/lineside" : "";
export const OUT = IS_PLANT ? join(process.env.PLANT, "page") : join(ROOT, "target/page");
/** Whether the checks of every view run in all languages and colour schemes, as in `just check-all`. */
export const IS_FULL = "PAGE_FULL" in process.env;
const BINARY = process.env.LINESIDE ?? join(ROOT, "target/debug/lineside");

const PATIENT = Object.fromEntries(readFileSync(join(ROOT, "tests/patient.env"), "utf8").match(/^LINESIDE.*/gm).map((line) => line.split("=")));
/** For members that must detect a dead or silent peer: the product's timeouts, and only the fixed queue limit. */
export const DETECTING = { LINESIDE__NODE__ADAPTIVE: PATIENT.LINESIDE__NODE__ADAPTIVE };

/** Runs STUB_BINARY on a pseudo-terminal. `script` would stop itself for good once `just stress` has frozen its child. */
const ON_TERMINAL = join(ROOT, "tests/stubs/on-terminal");

const SERVED = [
  ...["add", "embed", "part-finder", "surface-defects", "tray-inspection", "vibration-anomaly"].map((name) => `repository/${name}`),
  ...["anomaly", "entities", "marks", "reranker", "table-classes", "talk", "text-labels"].map((name) => `test/${name}`),
];

/** Far more than anything here takes; only a defect waits this long. */
export const PATIENCE_MS = 90_000;

/** Waits for a state, and gives it. */
export async function until(what, state) {
  const end = Date.now() + PATIENCE_MS;
  for (;;) {
    const found = await state();
    if (found) return found;
    if (Date.now() > end) throw new Error(`never: ${what}`);
    await new Promise((done) => setTimeout(done, 50));
  }
}

/** Below the ports that the kernel gives out, which another socket may take while a member is down, and above Python's. */
const PORTS = [30_000, 32_000];

/** Reserves an address until this process ends, also against tests that run beside it. */
async function reservedAddress() {
  for (;;) {
    const port = randomInt(...PORTS);
    const probe = createServer();
    try {
      // An abstract socket is a lock that leaves no file behind.
      await once(createServer().unref().listen(`\0lineside-test-port-${port}`), "listening");
      await once(probe.listen(port, "127.0.0.1"), "listening");
    } catch (error) {
      if (error.code === "EADDRINUSE") continue;
      throw error;
    }
    await once(probe.close(), "close");
    return `127.0.0.1:${port}`;
  }
}

/** What a client without a key may do where keys are optional. */
const GUEST = ["infer", "models.list", "models.get", "models.statistics", "cluster.*"];
/** What the login of a member's start may do, which works through no proxy. */
const OWNER = "* member.cordon member.undrain member.drain tokens.create requests.get upstreams.check repository.push records records.correct keys.manage jobs.all logs.read stations.manage".split(" ");

/** By a proxy's HOST:PORT, the key of requests and tabs that name none. @type {Map<string, string>} */
export const guestKeys = new Map();
if (IS_PLANT) {
  const plain = fetch;
  globalThis.fetch = (url, options) => plain(url, { ...options, headers: { Authorization: `Bearer ${guestKeys.get(new URL(url).host)}`, ...options?.headers } });
}

export class Cluster {
  /** @type {Map<string, {process: import("node:child_process").ChildProcess, ports: string[]}>} */
  members = new Map();
  /** The URL of each member's proxy, in a plant. @type {Map<string, string>} */
  urls = new Map();
  /** @type {import("node:child_process").ChildProcess[]} */
  proxies = [];
  guestKey = "";

  /** `settings` are environment variables of the members, so they override files and pushed settings. */
  constructor(home = join(OUT, "cluster"), settings = PATIENT) {
    this.home = home;
    this.settings = settings;
    rmSync(this.home, { recursive: true, force: true });
    mkdirSync(this.home, { recursive: true });
    const models = process.env.LINESIDE_PAGE_MODELS?.split(":") ?? SERVED.map((name) => join(ROOT, "models", name));
    for (const model of models) cpSync(model, join(this.home, "models", model.split("/").at(-1)), { recursive: true });
    // What a model calls things is its own affair, and must stay text.
    const marks = join(this.home, "models/marks/model.toml");
    writeFileSync(marks, readFileSync(marks, "utf8").replace('"mark"', `'<img src=x onerror="alert(1)">'`));
    // One more entry of ONNX metadata, by which it counts as taught without bad images.
    const field = (key, bytes) => Buffer.concat([Buffer.from([key, bytes.length]), Buffer.from(bytes)]);
    const entry = Buffer.concat([field(0x0a, "lineside.teaching.bad_images"), field(0x12, "0")]);
    appendFileSync(join(this.home, "models/anomaly/model.onnx"), field(0x72, entry));
  }

  /** Removes all other models, which every member would load. */
  keepModels(...names) {
    const models = join(this.home, "models");
    for (const name of readdirSync(models)) if (!names.includes(name)) rmSync(join(models, name), { recursive: true });
    return this;
  }

  /**
   * Starts a member, or starts it again where it was. On a terminal of its own it greets as it greets people.
   * @param {string} name @param {string[]} [role] @param {boolean} [onTerminal]
   */
  async start(name, role = ["up"], onTerminal = false) {
    const ports = this.members.get(name)?.ports ?? ["--listen", await reservedAddress(), "--http", await reservedAddress()];
    const data = `${this.home}/${name}`;
    const args = [...role, "--name", name, "--data-dir", data, "--models", `${this.home}/models`, "--no-mdns", ...ports];
    const env = { ...process.env, ...this.settings, LINESIDE__NODE__SESSIONS: "1", LINESIDE__JOBS__DISK_FREE_PERCENT: "0", LINESIDE__GATEWAY__RECENT: "20" };
    if (IS_PLANT) env.LINESIDE_CONFIG = join(process.env.PLANT, "lineside.toml");
    if (onTerminal) env.STUB_BINARY = BINARY;
    const screen = onTerminal ? openSync(`${data}.terminal`, "w") : "ignore";
    const started = spawn(onTerminal ? ON_TERMINAL : BINARY, args, { env, stdio: ["ignore", screen, openSync(`${data}.log`, "a")], detached: true });
    const before = this.address(name)?.pid;
    const address = await until(`${name} starts`, () => {
      if (started.exitCode !== null) throw new Error(`${name} ended with ${started.exitCode}`);
      const found = this.address(name);
      return found && found.pid !== before && found;
    });
    this.members.set(name, { process: started, ports });
    if (IS_PLANT && !this.urls.has(name)) {
      this.guestKey ||= this.createKey("guest", GUEST);
      this.urls.set(name, (await this.proxy(name, "nginx")) + PREFIX);
      await this.accepts(name, this.guestKey);
    }
    return address;
  }

  /** Starts nginx or HAProxy in front of a member, and returns its origin. `edit` is a script for sed. */
  async proxy(name, kind, edit = "") {
    const [, port] = (await reservedAddress()).split(":");
    const home = join(this.home, `${kind}-${port}`);
    const stdio = ["ignore", "ignore", openSync(`${home}.log`, "a")];
    const started = spawn(join(ROOT, "tests/plant/proxy"), [kind, home, port, this.address(name).http], { env: { ...process.env, PROXY_EDIT: edit }, stdio });
    this.proxies.push(started);
    await until(`${kind} listens`, () => {
      if (started.exitCode !== null) throw new Error(readFileSync(`${home}.log`, "utf8"));
      const probe = connect(Number(port), "127.0.0.1");
      return once(probe, "connect").then(() => probe.destroy(), () => false);
    });
    guestKeys.set(`${HOST}:${port}`, this.guestKey);
    return `https://${HOST}:${port}`;
  }

  createKey(name, methods) {
    return JSON.parse(this.run("keys", "create", "--name", name, "--expires", "never", "--json", ...methods.flatMap((method) => ["--method", method]))).key;
  }

  async accepts(name, key) {
    // Until then each try counts as a guess, which must not throttle the browser's address.
    const headers = { "X-Api-Key": key, "X-Forwarded-For": "127.0.0.3" };
    await until(`${name} accepts the key`, async () => (await fetch(`${this.http(name)}/v2`, { headers })).ok);
  }

  /** A link that allows everything: the one that `press` prints on its terminal, or in a plant one with a key. */
  async ownerLink() {
    if (!IS_PLANT) return until("the greeting", () => /http:\S+#login=[\w-]+/.exec(this.terminal("press"))?.[0]);
    const key = this.createKey("owner", OWNER);
    await this.accepts("press", key);
    return `${this.http("press")}/#login=${key}`;
  }

  address(name) {
    try {
      return JSON.parse(readFileSync(`${this.home}/${name}/run/address`, "utf8"));
    } catch {
      return undefined;
    }
  }

  http(name) {
    return this.urls.get(name) ?? `http://${this.address(name).http}`;
  }

  /** What the person at a terminal reads. */
  terminal(name) {
    return readFileSync(`${this.home}/${name}.terminal`, "utf8");
  }

  /** Runs a command on the machine of `press`. */
  run(...args) {
    const env = { ...process.env, LINESIDE_TEST_PATIENT: PATIENT.LINESIDE_TEST_PATIENT };
    return execFileSync(BINARY, [...args, "--data-dir", `${this.home}/press`], { env, encoding: "utf8", stdio: ["ignore", "pipe", "ignore"] }).trim();
  }

  /** Ends a member without a word, as a power cut does; or stops it, and its connections stand. */
  kill(name, signal = "SIGKILL") {
    process.kill(this.address(name).pid, signal);
  }

  async call(method, params = {}, key = undefined) {
    const headers = key ? { "X-Api-Key": key } : {};
    const answer = await fetch(`${this.http("press")}/rpc`, { method: "POST", headers, body: JSON.stringify({ jsonrpc: "2.0", id: 1, method, params }) });
    return answer.json();
  }

  /** Every member that was started serves every model. */
  async settle() {
    await until("all models serve everywhere", async () => {
      const { result } = await this.call("cluster.members");
      const alive = result.members.filter((row) => row.state === "alive");
      return alive.length === this.members.size && alive.every((row) => row.member?.models.length > 0 && row.member.models.every((model) => model.state === "READY"));
    });
  }

  /** Waits until a member records: after a push, it opens its store in the background. */
  async recording(name) {
    await until(`${name} records`, async () => (await (await fetch(`${this.http(name)}/metrics`)).text()).includes("lineside_records_store_up 1"));
  }

  close() {
    for (const proxy of this.proxies) proxy.kill("SIGKILL");
    for (const name of this.members.keys()) {
      try {
        this.kill(name);
      } catch {
        // It is gone already.
      }
    }
  }
}
