/** A viewer's panel at the line, with required keys: through power cuts, a frozen gateway and the end of its key. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { after, test } from "node:test";

import { assertAccessible, assertFits, go, keyOf, logOut, open } from "./browser.js";
import { Cluster, IS_FULL, OUT, ROOT, until } from "./cluster.js";
import { exposure } from "./line.js";

const LONG = "DMC-2027-0104-L3-000000000471";
const SCREEN = { viewport: { width: 1024, height: 768 } };
/** For `just check-all`. A skipped test would fail `just check`. */
const testInFull = IS_FULL ? test : () => {};

let scene = "ok-05";
const camera = createServer((_, response) => response.end(exposure(join(ROOT, "models/samples/surface-defects", `${scene}.png`))));
await once(camera.listen(0, "127.0.0.1"), "listening");
const cluster = new Cluster(join(OUT, "panel")).keepModels("surface-defects");
after(async () => {
  cluster.close();
  camera.close();
  await panel.context().close();
});
await cluster.start("press");
const station = `name = "belt"\nmember = "press"\nmodel = "surface-defects"\ndeadline = "30s"\nrecord = true\ncamera = "http://127.0.0.1:${camera.address().port}/"\ncamera_allow_frozen = true`;
writeFileSync(join(cluster.home, "line.toml"), `gateway.keys = "required"\n[[stations]]\n${station}\n`);
cluster.run("config", "push", join(cluster.home, "line.toml"));

async function createKey(name, role) {
  const { key } = JSON.parse(cluster.run("keys", "create", "--name", name, "--role", role, "--json"));
  await cluster.accepts("press", key);
  return key;
}
const [viewer, operator] = [await createKey("panel", "viewer"), await createKey("anna", "operator")];

async function inspect(part, image) {
  scene = image;
  await until("the station works", async () => (await cluster.call("stations.list", {}, operator)).result.stations[0]?.problems.length === 0);
  await cluster.recording("press");
  await cluster.call("stations.trigger", { station: "belt", part }, operator);
}

const address = (view) => `${cluster.http("press")}/#${view}`;
const switchOn = (view) => open(address(view), { ...SCREEN, isKeyless: true, profile: join(cluster.home, "profile") });
let panel = await switchOn("stations/belt");
const outcome = (tone, text) => panel.locator(`.outcome.${tone}`, { hasText: text }).waitFor();
const counters = () => panel.locator(".run .figures dd").allInnerTexts();

/** Kills the browser, which gets no time to save anything, and starts it again. */
async function cutPower(view = "stations/belt") {
  const browser = panel.context().browser();
  const { processInfo } = await (await browser.newBrowserCDPSession()).send("SystemInfo.getProcessInfo");
  const gone = once(browser, "disconnected");
  for (const { id } of processInfo.filter(({ type }) => type === "browser" || type.includes("Storage")).reverse()) process.kill(id, "SIGKILL");
  await gone;
  panel = await switchOn(view);
}

/** All that outlives a tab, as text. */
const stored = async (tab) => JSON.stringify(await tab.context().storageState({ indexedDB: true }));

async function enter(key) {
  await panel.getByLabel("API key").fill(key);
  await panel.keyboard.press("Enter");
  await panel.locator(".run").waitFor();
}

test("a viewer's panel is back after a power cut that follows its login at once", async () => {
  await inspect("1", "crack-15");
  await enter(viewer);
  await until("the key is stored", async () => (await stored(panel)).includes(viewer));
  await cutPower();
  await outcome("bad", "Part 1");
});

test("the last NOK is held while good parts push it out of the strip, whose numbers are whole", async () => {
  await panel.getByRole("button", { name: "Hold last NOK" }).click();
  for (let part = 2; part <= 7; part++) await inspect(LONG + part, "ok-05");
  await panel.locator(".last-parts .part", { hasText: `${LONG}7` }).waitFor();
  assert.equal(await panel.locator(".last-parts .part.nok").count(), 0);
  await outcome("bad", /Held.*Part 1/);
  const isCut = (all) => all.map((one) => one.scrollWidth > one.clientWidth || one.getBoundingClientRect().right > one.closest("a").getBoundingClientRect().right);
  assert.deepEqual(await panel.locator(".last-parts .number").evaluateAll(isCut), Array(6).fill(false));
  assert.equal(await panel.evaluate(() => document.documentElement.scrollHeight), 768);
  await inspect("8", "crack-15");
  await outcome("bad", /Held.*Part 8/);
  await panel.getByRole("button", { name: "Last part" }).click();
});

test("a verdict is grey within 3 s of a frozen gateway, and has its colour again afterwards", async () => {
  const times = [];
  // The machine itself may freeze during a try.
  while (times.length < 4 && !times.some((ms) => ms <= 3000)) {
    await outcome("bad", "Part 8");
    const begun = performance.now();
    cluster.kill("press", "SIGSTOP");
    await panel.waitForFunction(() => document.querySelector(".outcome.idle") && document.querySelector(".lost"));
    times.push(performance.now() - begun);
    cluster.kill("press", "SIGCONT");
  }
  assert.ok(times.at(-1) <= 3000, String(times));
  await outcome("bad", "Part 8");
});

testInFull("a verdict keeps its colour while the gateway is well, also if the browser stalls", async () => {
  const seen = await panel.evaluate(async () => {
    const [element, classes] = [document.querySelector(".outcome"), []];
    new window.MutationObserver(() => classes.push(element.className)).observe(element, { attributes: true });
    for (const end = performance.now() + 3000; performance.now() < end; );
    await new Promise((done) => setTimeout(done, 5000));
    return classes;
  });
  assert.deepEqual(seen, []);
});

test("after the member's restart the key is still there, and the parts that the counters lack are marked", async () => {
  cluster.kill("press");
  await panel.locator(".lost").waitFor();
  const restarted = Date.now();
  await cluster.start("press");
  await outcome("idle", /Part 8.*not counted/);
  assert.deepEqual([await counters(), await panel.locator(".part.uncounted").count()], [["0", "0", "0", "0"], 6]);
  const since = (await cluster.call("stations.list", {}, operator)).result.stations[0].counts_since_ms;
  assert.ok(since >= restarted);
  await panel.getByText(`Counted since ${new Date(since).toLocaleTimeString("en-GB")}`).waitFor();
  assert.ok((await stored(panel)).includes(viewer));
  await assertAccessible(panel, "restarted");
  await inspect("9", "ok-05");
  await outcome("good", "Part 9");
  await until("one counted part", async () => String([await counters(), await panel.locator(".part:not(.uncounted)").count()]) === "1,0,0,0,1");
  await go(panel, "overview");
  await until("the overview marks both NOK parts", async () => (await panel.locator(".card .part.nok.uncounted").count()) === 2);
  await go(panel, "stations/belt");
});

testInFull("a viewer is offered only what it can use", async () => {
  const views = [
    ["overview", "article", []],
    ["stations", "tbody tr", []],
    ["stations/belt?show=details", ".devices", ["Last part", "Hold last NOK", "Live image", "Details"]],
    ["setup/belt", ".command", ["Show the station", "Copy", "Copy", "Enter a key"]],
    ["parts", "a.part", ["Download CSV", "All", "NOK", "Unsure", "Error", "OK"]],
    ["models/surface-defects", ".command", ["Hour", "Shift", "Week", "curl", "Python", "Rust", "Copy", "Copy"]],
    ["machines", ".machine", []],
    ["jobs", ".empty", []],
    ["keys", ".empty", []],
  ];
  const offered = [];
  for (const [view, ready] of views) {
    await go(panel, view);
    await panel.locator(`main.${/^\w+/.exec(view)[0]} ${ready}`).first().waitFor();
    // A finding's command comes and goes with the machine's state.
    const controls = panel.locator("main :is(button, .button, input[type=file]):not(:is(.verdict, .others, .finding) *)");
    offered.push([view, ready, (await controls.allTextContents()).map((text) => text.trim())]);
  }
  assert.deepEqual(offered, views);
  await go(panel, "stations/belt");
});

testInFull("a login is offered the lifetimes that it gets, and neither it nor an operator's key is stored", async () => {
  const tab = await open(`${cluster.http("press")}/${/#code=\S+/.exec(cluster.run("login"))[0]}`);
  await tab.getByRole("link", { name: "Keys" }).click();
  await tab.getByRole("button", { name: "New key" }).click();
  const [role, lifetimes] = [tab.locator("select[name=role]"), tab.locator("select[name=days] option")];
  await role.waitFor();
  assert.deepEqual(await role.locator("option").allTextContents(), ["Application", "Viewer", "Operator"]);
  assert.deepEqual(await lifetimes.allTextContents(), ["1 year", "1 day", "30 days", "90 days"]);
  await role.selectOption("viewer");
  await tab.getByText("lineside keys create --name NAME --role viewer").waitFor();
  const [offer, ...others] = await lifetimes.allTextContents();
  assert.deepEqual(others, []);
  await tab.getByLabel("Name", { exact: true }).fill("brief");
  await tab.getByRole("button", { name: "Create key" }).click();
  await tab.getByText(`Valid ${offer.replace("Until", "until")}.`).waitFor();

  await go(tab, `keys?login=${operator}`);
  await tab.getByRole("row", { name: /anna.*yours/ }).waitFor();
  assert.doesNotMatch(await stored(tab), /lsk_/);
  await tab.context().close();
});

testInFull("the run screen fits in each language", async () => {
  for (const locale of ["de", "zh-CN"]) {
    const tab = await open(address(`stations/belt?show=nok&login=${viewer}`), { ...SCREEN, locale, isKeyless: true });
    await tab.locator(".run:has(.judged img) .held").waitFor();
    assert.equal(new URL(tab.url()).hash, "#stations/belt?show=nok");
    assert.equal(await tab.evaluate(() => document.documentElement.scrollHeight), 768);
    await tab.setViewportSize({ width: 320, height: 800 });
    await assertFits(tab, locale);
    await tab.context().close();
  }
});

testInFull("an operator's visit leaves the panel its key, and the panel's own logout outlasts a power cut", async () => {
  await go(panel, `stations/belt?login=${operator}`);
  await panel.getByRole("button", { name: "Trigger" }).waitFor();
  await logOut(panel);
  await panel.locator(".run").waitFor();
  assert.equal(await keyOf(panel), viewer);
  await logOut(panel);
  await cutPower();
  await panel.getByRole("dialog").getByText("This gateway needs an API key.").waitFor();
  await enter(viewer);
  await until("the key is stored", async () => (await stored(panel)).includes(viewer));
});

test("revoking the key takes the data and the key from an open panel", async () => {
  await panel.locator(".last-parts .part").first().waitFor();
  cluster.run("keys", "revoke", "panel");
  await panel.getByRole("dialog").getByText("The key is invalid or has expired.").waitFor();
  assert.deepEqual([await panel.locator(".run, .part").count(), await keyOf(panel)], [0, null]);
  assert.doesNotMatch(await stored(panel), /lsk_/);
});
