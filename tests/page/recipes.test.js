/** A running line is changed in Chromium, while its PLC inspects two parts a second. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";

import { confirmReview, go, lookAt, open } from "./browser.js";
import { Cluster, OUT, ROOT, until } from "./cluster.js";
import { NOK, OK, exposure, startPlc } from "./line.js";

const STATION = "press-1";
const PART_MS = 500;
const TEACHING_MS = 600_000;

const sample = (name) => join(ROOT, "models/samples/surface-defects", `${name}.png`);
const goodPlates = (first) => Array.from({ length: 10 }, (_, at) => sample(`ok-${String(first + at).padStart(2, "0")}`));

/** What the belt brings. No recipe is taught from these at first. */
const SCENES = ["ok-18", "crack-15", "ok-19", "stain-16"].map(sample);

/** Longer than the station's deadline, so that only a station that is away loses a part. */
const plc = await startPlc(15);

test("each part is judged by one revision, while the other product never changes", changeLine);

async function changeLine(t) {
  let scene = SCENES[0];
  const camera = createServer((_, response) => response.end(exposure(scene)));
  await once(camera.listen(0, "127.0.0.1"), "listening");
  const cluster = new Cluster(join(OUT, "recipes"));
  /** `recipes` are those that the belt brings in turn. */
  const belt = { isRunning: true, isRestarting: false, recipes: [0], parts: [], stopped: Promise.resolve() };
  t.after(async () => {
    belt.isRunning = false;
    await belt.stopped;
    cluster.close();
    camera.close();
  });
  cluster.keepModels();
  await cluster.start("press");
  const { key } = JSON.parse(cluster.run("keys", "create", "--name", "anna", "--role", "engineer", "--json"));
  await cluster.accepts("press", key);

  async function call(method, params) {
    const { result, error } = await cluster.call(method, { ...(!["stations.list", "stations.apply"].includes(method) && { station: STATION }), ...params }, key);
    assert.equal(error, undefined, method);
    return result;
  }
  async function http(path, body) {
    const response = await fetch(cluster.http("press") + path, { method: body ? "POST" : "GET", headers: { "X-Api-Key": key, "Content-Type": "application/octet-stream" }, body });
    if (!response.ok) assert.fail(`${path}: ${response.status} ${await response.text()}`);
    return response.json();
  }
  const station = async () => (await call("stations.list")).stations[0];

  const page = await open(`${cluster.http("press")}/#login=${key}`, { viewport: { width: 1440, height: 900 } });
  const button = (name) => page.getByRole("button", { name, exact: true });
  const step = (name) => page.getByRole("list", { name: "Steps" }).getByRole("link", { name }).click();
  const look = (name) => lookAt(page, `recipes-${name}`);

  /** By revision, the threshold and each scene's score: from the model itself, with a region that this test cuts out. */
  const oracle = new Map();
  /** Waits until the line has switched and has judged each scene, and returns the recipes' revisions. */
  async function switched() {
    const { line } = await call("stations.settings");
    await until("the switch", async () => {
      const running = (await station())?.recipe_details ?? {};
      return Object.entries(line).every(([number, { revision }]) => running[number]?.revision === revision);
    });
    for (const { revision, model, version, region, threshold } of Object.values(line)) {
      const scores = new Map();
      for (const path of SCENES) scores.set(path, (await http(`/v2/models/${model}/versions/${version}/predict`, await cropped(page, path, region))).anomaly.score);
      if (!oracle.has(revision)) oracle.set(revision, { scores, threshold: threshold ?? 0.5 });
    }
    return Object.values(line).map(({ revision }) => revision);
  }
  /** Waits until each recipe has seen each scene. */
  async function round() {
    const wanted = belt.parts.length + 2 * SCENES.length + 1;
    await until("a round of parts", () => belt.parts.length >= wanted);
  }
  async function apply() {
    await confirmReview(page);
    await button("Apply").click();
    await page.getByRole("heading", { name: STATION, exact: true }).waitFor({ timeout: 150_000 });
    return switched();
  }
  async function teach(verb, inset) {
    await step("Camera");
    for (const [edge, value] of Object.entries({ Left: inset, Top: inset, Right: 64 - inset, Bottom: 64 - inset })) {
      await page.getByLabel(edge, { exact: true }).fill(String(value));
      await page.getByLabel(edge, { exact: true }).press("Tab");
      await page.locator(".beside mark", { hasText: String(value) }).first().waitFor();
    }
    await step("Teach");
    await page.getByLabel("Resolution").selectOption("112");
    assert.equal(await page.getByLabel("Model name").inputValue(), `${STATION}-2`);
    await button(verb).click();
    await page.getByText("It is in the draft").waitFor({ timeout: TEACHING_MS });
  }

  // The line of the first week, by the calls of the wizard: one product, and a PLC that knows no recipes.
  for (const path of goodPlates(5)) await http(`/v1/teaching/${STATION}/images?label=good`, readFileSync(path));
  await call("teaching.start", { model: "plates", size: 112 });
  let taught;
  for (const end = Date.now() + TEACHING_MS; !taught; await pause(PART_MS)) {
    const now = await call("teaching.get");
    assert.ok(!now.error && Date.now() < end, now.error ?? "teaching does not end");
    taught = !now.running && now.taught;
  }
  const settings = { name: STATION, member: "press", record: true, deadline: "10s", model: "plates", threshold: 0.5, camera: `http://127.0.0.1:${camera.address().port}/`, camera_delay: "0s", trigger: { kind: "modbus-client", address: plc.address } };
  await call("stations.apply", { settings, taught: { 0: taught.id }, accept: true });
  const [plates] = await switched();
  await cluster.recording("press");
  await until("the devices", async () => (({ camera, plc }) => camera?.up && plc?.connected)(await station()));
  belt.stopped = (async () => {
    for (let part = 1; belt.isRunning; part++) {
      const [next, recipe, wasRestarting] = [pause(PART_MS), belt.recipes[part % belt.recipes.length], belt.isRestarting];
      scene = SCENES[(part >> 1) % SCENES.length];
      const read = await plc.trigger(part, recipe);
      belt.parts.push({ part, recipe, scene, read, isOfRestart: wasRestarting || belt.isRestarting });
      await next;
    }
  })();

  // A second product.
  await go(page, `setup/${STATION}?step=images`);
  await button("Add a recipe").click();
  await page.getByLabel("Name", { exact: true }).fill("Lids");
  await look("add");
  await button("Add to the draft").click();
  await page.getByRole("row", { name: "Model – –" }).waitFor();
  await button("Files").click();
  await page.getByLabel(/Drop images of good parts/).setInputFiles(goodPlates(8));
  await page.getByRole("heading", { name: "Good parts: 10" }).waitFor();
  await teach("Teach", 2);
  await step("Review");
  await page.getByLabel(/register 3 \(40004\) holds only these recipes' numbers: 0, 2, and that the PLC leaves 9 \(40010\)/).waitFor({ timeout: TEACHING_MS });
  assert.equal(await button("Apply").getAttribute("aria-disabled"), "true");
  await look("second");
  const [, lids] = await apply();
  // The PLC's program is changed later.
  await round();
  belt.recipes = [0, 2];
  await round();
  await look("station");

  // Three corrections, and a new region.
  const { records: latest } = await http(`/v1/records?station=${STATION}&limit=8`);
  for (const { id } of latest.filter(({ recipe }) => recipe === 2).slice(0, 3)) {
    await go(page, `parts/${id}?station=${STATION}`);
    await button("This verdict was wrong").click();
    await page.locator("dialog rect.heat").waitFor();
    await button("Save correction").click();
    await button("Undo correction").waitFor();
  }
  await look("part");
  await button("Enlarge the image").click();
  await button("2×").click();
  await look("enlarged");
  await page.keyboard.press("Escape");
  await page.getByRole("link", { name: "Teach again" }).click();
  await button("Add the corrected parts").waitFor();
  await look("corrections");
  await button("Add the corrected parts").click();
  await until("13 images", async () => (await call("teaching.get", { recipe: 2 })).images.length === 13);
  await teach("Teach again", 4);
  await look("teach");
  assert.equal((await station()).recipe_details[2].revision, lids);
  await step("Review");
  await page.getByText("Recipe 2, Region: 2, 2, 62, 62 → 4, 4, 60, 60").waitFor();
  const [, retaught] = await apply();
  await round();

  // The earlier revision.
  await page.getByRole("link", { name: "History" }).click();
  await button("Restore").first().waitFor();
  await look("history");
  await button("Restore").first().click();
  assert.deepEqual(await apply(), [plates, lids]);
  await round();
  const inspected = belt.parts.length;
  const { counts } = await station();
  assert.ok(counts.ok + counts.nok >= inspected && counts.errors + counts.missed === 0, JSON.stringify([counts, inspected]));

  // A restart, which also ends a teaching run.
  await call("teaching.start", { model: "plates", size: 448 });
  await until("teaching is under way", async () => (await call("teaching.get")).running?.total > 0);
  belt.isRestarting = true;
  const ended = once(cluster.members.get("press").process, "exit");
  cluster.kill("press", "SIGTERM");
  await ended;
  await cluster.start("press");
  await cluster.recording("press");
  const back = belt.parts.length;
  await until("both recipes judge", () => belt.parts.length >= back + 2 && belt.parts.slice(-2).every(({ read }) => [OK, NOK].includes(read.result)));
  belt.isRestarting = false;
  await go(page, `setup/${STATION}?step=teach&recipe=0`);
  await page.getByText("A restart ended the last teaching run").waitFor();

  // A threshold at which every part passes.
  await page.locator(".recipe select").selectOption("2");
  await page.getByRole("row", { name: `Model ${STATION}-2` }).waitFor();
  await page.getByRole("spinbutton", { name: "Threshold" }).fill("0.999");
  await page.getByRole("spinbutton", { name: "Threshold" }).press("Tab");
  await page.getByRole("row", { name: "Threshold 0.500 0.999" }).waitFor();
  await step("Review");
  await page.getByLabel(/parts which the line rejects may pass/).waitFor({ timeout: TEACHING_MS });
  await page.getByRole("region", { name: "Comparison for 2: Lids" }).locator("li.part img").first().waitFor();
  assert.equal(await button("Apply").getAttribute("aria-disabled"), "true");
  await look("review");
  const [, lenient] = await apply();
  await round();

  // Images without a click for each.
  await go(page, `setup/${STATION}?step=images&recipe=0`);
  for (const source of ["Records", "Camera"]) {
    await button(source).click();
    await page.getByRole("spinbutton", { name: "Images", exact: true }).fill("2");
    await button("Collect good parts").click();
    await page.getByText("Collected 2 of 2").waitFor();
    await look(`collect-${source.toLowerCase()}`);
  }
  await page.getByRole("heading", { name: "Good parts: 14" }).waitFor();

  // The model's page judges as the recipe does.
  await go(page, `models/${STATION}-2`);
  await page.getByLabel("Try as").waitFor();
  await page.getByLabel(/Drop an image here/).setInputFiles(SCENES[1]);
  await page.locator(".prediction", { hasText: oracle.get(lenient).scores.get(SCENES[1]).toFixed(3) }).getByText("OK", { exact: true }).waitFor();
  await page.locator(".taught .plot").waitFor();
  await look("model");

  belt.isRunning = false;
  await belt.stopped;
  const records = new Map();
  await until("the last record", async () => (await http(`/v1/records?station=${STATION}&part=${belt.parts.length}`)).records.length > 0);
  for (let cursor = ""; cursor !== null; ) {
    const found = await http(`/v1/records?station=${STATION}&limit=1000${cursor && `&cursor=${cursor}`}`);
    for (const record of found.records) records.set(Number(record.part), record);
    cursor = found.next;
  }
  const order = { 0: [], 2: [] };
  for (const { part, recipe, scene: path, read } of belt.parts.filter(({ isOfRestart }) => !isOfRestart)) {
    const record = records.get(part);
    const about = JSON.stringify({ part, recipe, path, read, record });
    const revision = oracle.get(record?.recipe_revision);
    assert.ok(revision, about);
    const score = revision.scores.get(path);
    assert.ok(Math.abs(record.score - score) < 1e-4, `${score}: ${about}`);
    assert.deepEqual([read.part, read.result, record.verdict], score > revision.threshold ? [part, NOK, "nok"] : [part, OK, "ok"], about);
    if (order[recipe].at(-1) !== record.recipe_revision) order[recipe].push(record.recipe_revision);
  }
  assert.deepEqual(order, { 0: [plates], 2: [lids, retaught, lids, lenient] });
}

/** A region of a PNG file, as a PNG file. */
async function cropped(page, path, region) {
  if (!region) return readFileSync(path);
  const cut = async ([bytes, [left, top, right, bottom]]) => {
    const canvas = new OffscreenCanvas(right - left, bottom - top);
    canvas.getContext("2d").drawImage(await window.createImageBitmap(new File([new Uint8Array(bytes)], "part.png")), -left, -top);
    return [...new Uint8Array(await (await canvas.convertToBlob()).arrayBuffer())];
  };
  return Buffer.from(await page.evaluate(cut, [[...readFileSync(path)], region]));
}
