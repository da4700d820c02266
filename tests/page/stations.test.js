/** A station in Chromium: its page with the live image, one alarm for one cause, and its parts in bulk. */

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { after, test } from "node:test";

import { assertAccessible, assertFits, assertStatus, confirmReview, go, keyOf, logOut, open, shot } from "./browser.js";
import { Cluster, OUT, ROOT, until } from "./cluster.js";

const MODELS = ["part-finder", "surface-defects", "tray-inspection"];

let scene = "good";
const camera = createServer((_, response) => response.end(readFileSync(join(ROOT, "models/samples/tray-inspection", `${scene}.png`))));
await new Promise((listens) => camera.listen(0, "127.0.0.1", listens));

const cluster = new Cluster(join(OUT, "stations"));
after(() => {
  cluster.close();
  camera.close();
});
cluster.keepModels(...MODELS);
await cluster.start("press");
await cluster.start("weld", cluster.run("token", "create").split(" ").slice(1));
await cluster.settle();

// The station runs on weld, and the browser asks press.
const station = (name, more) =>
  `[[stations]]\nname = "${name}"\nmember = "weld"\nmodel = "tray-inspection"\ndeadline = "30s"\nrecord = true\n` +
  `camera = "http://127.0.0.1:${camera.address().port}/"\ncamera_allow_frozen = true\n${more}\n`;
function push(settings) {
  writeFileSync(join(cluster.home, "stations.toml"), settings);
  cluster.run("config", "push", join(cluster.home, "stations.toml"));
}
push(station("belt", ""));

const page = await open(`${cluster.http("press")}/${/#code=\S+/.exec(cluster.run("login"))[0]}`);
const button = (name) => page.getByRole("button", { name, exact: true });
const inspect = async (part) => (await cluster.call("stations.trigger", { station: "belt", part })).result;

test("a station's page shows what its camera sees, and inspects a part", async () => {
  await page.getByRole("navigation").getByRole("link", { name: "Stations" }).click();
  await page.getByRole("link", { name: "belt" }).click();
  await button("Live image").click();
  const live = page.getByRole("img", { name: "Live image" });
  const first = await live.getAttribute("src");
  await until("a later image", async () => (await live.getAttribute("src")) !== first);
  scene = "scratched";
  await button("Last part").click();
  await button("Trigger").click();
  await page.getByRole("heading", { name: "NOK" }).waitFor();
  await page.locator(".last-parts a.part.nok img").waitFor();
  await page.locator(".judged rect.bad").first().waitFor();
  await button("Details").click();
  await page.locator(".measure", { hasText: /Sharpness\s*[\d.]+Limit/ }).waitFor();
  // The values are those of the whole image, as the limits are, and not those of a crop.
  assert.equal(await page.locator(".measure .state.good").count(), 3);
  await page.getByText(/^\S+ m?s of at most 30 s/).waitFor();
  await page.getByText(/^p99 of recent parts \(1\): /).waitFor();
  await shot(page, "station");
});

test("a pipeline's score is that of its record", async () => {
  const { score } = await inspect("scored");
  const [record] = await until("its record", () => {
    const { records } = JSON.parse(cluster.run("records", "--part", "scored", "--json"));
    return records.length > 0 && records;
  });
  assert.ok(score > 0.5);
  assert.equal(score, record.score);
});

test("a station, its pipeline and the steps are one card", async () => {
  await fetch(`${cluster.http("press")}/v2/models/tray-inspection/predict`, { method: "POST", body: readFileSync(join(ROOT, "models/samples/tray-inspection/good.png")) });
  await go(page, "overview");
  await page.getByRole("article", { name: "belt" }).getByRole("link", { name: "part-finder" }).waitFor();
  await page.getByRole("article", { name: "belt" }).getByText("10 min ago").waitFor();
  assert.deepEqual([await page.getByRole("article").count(), await page.getByRole("list", { name: "Idle" }).count()], [1, 0]);
});

test("unloading a step needs a confirmation, and gives one alarm whose button mends it", async () => {
  await go(page, "models/part-finder");
  await page.locator("button[aria-expanded]", { hasText: "Unload" }).click();
  await page.getByText("these stop giving results: pipeline tray-inspection, station belt.").waitFor();
  await shot(page, "unload");
  await page.getByRole("group", { name: "Unload" }).getByRole("button", { name: "Unload" }).click();
  await button("Load").waitFor();
  await go(page, "overview");
  await until("errors", async () => (await inspect("lost")).result === "error");
  for (let count = 0; count < 5; count++) await inspect("lost");
  await page.getByRole("heading", { name: "belt cannot inspect: part-finder was unloaded" }).waitFor();
  await page.getByText("the last inspection ended with error").waitFor({ state: "attached" });
  assert.equal(await page.locator(".others").count(), 0);
  await page.getByRole("article", { name: "belt" }).getByText("no model").waitFor();
  await shot(page, "alarm");
  await button("Load part-finder").click();
  await until("a verdict", async () => (await inspect("back")).result === "NOK");
});

test("arrow keys turn the pages both ways, also while parts come", async () => {
  scene = "good";
  for (let part = 1; part <= 50; part++) await inspect(String(part));
  await until("all are recorded", () => cluster.run("records", "--part", "50").includes("belt"));
  await go(page, "parts?station=belt&verdict=ok");
  await page.locator(".gallery a", { hasText: /#3$/ }).click();
  await inspect("51");
  for (const [key, part] of [["ArrowRight", 2], ["ArrowRight", 1], ["ArrowLeft", 2], ["ArrowLeft", 3], ["ArrowLeft", 4]]) {
    await page.locator(`dialog [aria-label="${key === "ArrowLeft" ? "Newer" : "Older"}"][aria-disabled="false"]`).waitFor();
    await page.keyboard.press(key);
    await page.getByRole("heading", { name: new RegExp(`Part ${part}$`) }).waitFor();
  }
  await page.keyboard.press("Escape");
});

test("several parts are corrected at once, and found again as they are shown", async () => {
  const shows = (...parts) => until(`the parts ${parts}`, async () => (await page.locator(".gallery a").count()) === parts.length);
  await go(page, "parts?station=belt");
  await button("Correct several").click();
  await page.getByRole("checkbox", { name: /#49$/ }).click();
  await page.getByRole("checkbox", { name: /#48$/ }).press("Space");
  await page.getByText("2 selected").waitFor();
  await shot(page, "selection");
  await button("Mark as NOK").click();
  await page.getByText("0 selected").waitFor();
  await page.getByLabel("Only corrected").check();
  await shows("49", "48");
  await page.getByLabel("Part number").fill("#48");
  await page.keyboard.press("Enter");
  await shows("48");
  await page.getByLabel("With semicolons").check();
  const [download] = await Promise.all([page.waitForEvent("download"), button("Download CSV").click()]);
  assert.match(readFileSync(await download.path(), "utf8"), /;belt;48;nok;.*;part-finder=1 surface-defects=1;/);
  await go(page, "parts?label=Scratch");
  await shows("", "scored", "back");
});

test("a PLC's signals are shown by name, and the station's views pass axe and fit a phone", async () => {
  push(station("plc", 'trigger = { kind = "modbus-server", listen = "127.0.0.1:0", allow = ["127.0.0.1"] }'));
  const key = await keyOf(page);
  const tab = await open(`${cluster.http("press")}/#login=${key}`, { colorScheme: "dark", locale: "de", bypassCSP: true, viewport: { width: 320, height: 800 } });
  for (const [view, ready] of [["overview", ".verdict.bad details"], ["stations", "tbody tr + tr"], ["stations/belt", ".judged img"], ["stations/plc?show=details", ".signals dt:has-text('Quittung')"]]) {
    await go(tab, view);
    await tab.locator(ready).first().waitFor();
    await assertAccessible(tab, view);
    await assertFits(tab, view);
  }
  assert.equal(await tab.getByRole("button", { name: "Auslösen" }).count(), 0);
  await tab.context().close();
});

test("settings are dropped alone, and a rollback that would break a station says so", async () => {
  const sample = join(ROOT, "models/repository/surface-defects");
  writeFileSync(join(cluster.home, "bare.onnx"), readFileSync(join(sample, "1/model.onnx")));
  cluster.run("models", "push", join(cluster.home, "bare.onnx"));
  push(station("late", "").replace("tray-inspection", "bare"));
  await go(page, "models/bare");
  for (const version of [2, 3]) {
    const buffer = Buffer.from(`${readFileSync(join(sample, "model.toml"), "utf8")}# ${version}\n`);
    await page.getByLabel(/Drop a new version/).setInputFiles({ name: "model.toml", mimeType: "text/plain", buffer });
    await page.getByText("It is used by: station late").waitFor();
    await button("Upload").click();
    await page.getByRole("row", { name: new RegExp(`Version ${version} serving`) }).waitFor();
  }
  await button("Roll back to version 2").click();
  await page.getByText(/All machines will serve version 2.*It is used by: the station late/).waitFor();
  await button("Roll back to version 1").click();
  await page.getByRole("alert").getByText("the station late needs bare, whose version 1").waitFor();
  await button("Roll back and stop them").scrollIntoViewIfNeeded();
  await shot(page, "rollback-breaks");
});

test("an engineer is sent to the CA host, and there gives a station an existing model", async () => {
  const { key } = JSON.parse(cluster.run("keys", "create", "--name", "anna", "--role", "engineer", "--json"));
  await until("the key is known", async () => (await fetch(`${cluster.http("weld")}/v1/records`, { headers: { "X-Api-Key": key } })).ok);
  const elsewhere = await open(`${cluster.http("weld")}/#login=${key}`);
  await go(elsewhere, "setup/belt");
  assert.equal(await elsewhere.getByRole("link", { name: "Open its web UI" }).getAttribute("href"), `${new URL(elsewhere.url()).protocol}//${cluster.address("press").http}/#setup/belt`);
  await elsewhere.context().close();

  const tab = await open(`${cluster.http("press")}/#login=${key}`, { locale: "de", viewport: { width: 320, height: 800 } });
  for (const [step, ready] of [["camera", ".sharpness"], ["images", ".add"], ["plc", "select"], ["teach", ".choice"]]) {
    await go(tab, `setup/belt?step=${step}`);
    await tab.locator(`.step.${step} ${ready}`).waitFor();
    await assertFits(tab, step);
  }
  await tab.getByText("Kein Internet?").click();
  await tab.getByLabel(/Backbone hier ablegen/).setInputFiles({ name: "model.safetensors", mimeType: "text/plain", buffer: Buffer.from("no weights") });
  await tab.getByRole("alert").getByText("this file is not the backbone").waitFor();
  await assertStatus(tab, /backbone/, 400);
  await tab.getByRole("button", { name: "Vorhandenes Modell verwenden" }).click();
  await tab.getByRole("combobox", { name: /^Modell/ }).selectOption("surface-defects");
  await go(tab, "setup/belt?step=review");
  await tab.getByText("Modell: tray-inspection → surface-defects").waitFor();
  await confirmReview(tab);
  await assertFits(tab, "review");
  await tab.getByRole("button", { name: "Übernehmen", exact: true }).click();
  await until("the new model", async () => (await inspect("new"))?.model === "surface-defects");
  await tab.context().close();
});

test("a recipe is copied and removed in the draft alone, and an earlier revision is restored", async () => {
  const { key } = JSON.parse(cluster.run("keys", "create", "--name", "ben", "--role", "engineer", "--json"));
  await cluster.accepts("press", key);
  const tab = await open(`${cluster.http("press")}/#login=${key}`);
  const press = (name, within = tab) => within.getByRole("button", { name, exact: true }).click();
  const name = '<img src=x onerror="alert(1)">';
  await go(tab, "setup/belt?step=teach");
  await press("Copy the recipe");
  await tab.getByLabel("Name", { exact: true }).fill(name);
  await press("Add to the draft");
  await tab.getByRole("row", { name: "Model – surface-defects" }).waitFor();
  assert.deepEqual(await tab.locator(".recipe option").allTextContents(), ["0: surface-defects", `2: ${name}`]);
  await press("Remove the recipe");
  await press("Remove the recipe", tab.getByRole("group"));
  await tab.getByRole("row", { name: "Model surface-defects surface-defects" }).waitFor();
  assert.equal((await cluster.call("stations.settings", { station: "belt" }, key)).result.settings.recipes, undefined);

  await tab.getByRole("link", { name: "History" }).click();
  await tab.locator(".revisions > li").first().filter({ hasText: /anna.*Model: tray-inspection → surface-defects/ }).waitFor();
  await assertAccessible(tab, "history");
  await press("Restore", tab.locator(".revisions > li").last());
  await confirmReview(tab);
  await press("Apply");
  await until("the earlier model", async () => (await inspect("restored"))?.model === "tray-inspection");
  await tab.context().close();
});

test("a second tab is logged in, and out with the first", async () => {
  const second = await page.context().newPage();
  await second.goto(cluster.http("press"));
  await second.getByRole("button", { name: "Log out" }).waitFor();
  await logOut(page);
  await second.getByRole("button", { name: "Log in" }).first().waitFor();
});
