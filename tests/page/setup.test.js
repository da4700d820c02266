/** From an empty data directory to verdicts in a PLC, in Chromium alone. The camera shows photographs of solar cells. */

import assert from "node:assert/strict";
import { readFileSync, readdirSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { after, test } from "node:test";

import { assertStatus, go, lookAt, open, testOutsidePlant } from "./browser.js";
import { Cluster, OUT, until } from "./cluster.js";
import { ERROR, NOK, OK, VENV, exposure, startPlc } from "./line.js";

const CELLS = join(VENV, "elpv/elpv_dataset/data");
const PASSWORD = "hunter2@#";
const NO_MODEL = 19;

/** Monocrystalline cells with this probability of a defect, by their authors' labels, from many modules. */
function cells(defect, count) {
  const rows = readFileSync(join(CELLS, "labels.csv"), "utf8").trim().split("\n").map((line) => line.split(/\s+/));
  const all = rows.filter(([, share, kind]) => kind === "mono" && Number(share) === defect).map(([file]) => join(CELLS, file));
  return Array.from({ length: count }, (_, at) => all[Math.floor((at * all.length) / count)]);
}
const [good, bad] = [cells(0, 30), cells(1, 5)];

let [scene, rejected] = [good[0], 0];
const camera = createServer((request, response) => {
  if (request.headers.authorization !== `Basic ${Buffer.from(`admin:${PASSWORD}`).toString("base64")}`) {
    rejected += "authorization" in request.headers;
    return response.writeHead(401, { "WWW-Authenticate": 'Basic realm="camera"' }).end("the body of an error");
  }
  response.end(exposure(scene));
});
await new Promise((listens) => camera.listen(0, "127.0.0.1", listens));
const address = `127.0.0.1:${camera.address().port}/snapshot`;

const plc = await startPlc();

/** Shows the camera a part, and has the PLC trigger. Returns what the PLC reads. */
function inspect(part, file) {
  scene = file;
  return plc.trigger(part);
}

const cluster = new Cluster(join(OUT, "setup"));
after(() => {
  cluster.close();
  camera.close();
});
cluster.keepModels();
await cluster.start("press", ["up"], true);
const link = await cluster.ownerLink();
const page = await open(link, { viewport: { width: 1440, height: 900 } });
const button = (name) => page.getByRole("button", { name, exact: true });
const step = (name) => page.getByRole("list", { name: "Steps" }).getByRole("link", { name }).click();
const field = (name) => page.getByLabel(name, { exact: true });
const station = async () => (await cluster.call("stations.list")).result.stations[0];

const look = (name) => lookAt(page, `setup-${name}`);
const cameraTick = page.getByRole("list", { name: "Steps" }).getByRole("link", { name: "Camera" }).locator(".shape.good");

testOutsidePlant("without a login, the first screen leads to a station and to the right login", async () => {
  const visitor = await open(`${cluster.http("press")}/`);
  await visitor.getByRole("link", { name: "Add a station" }).waitFor();
  assert.deepEqual(await visitor.evaluate(() => performance.getEntriesByType("resource").map(({ name }) => name).filter((name) => name.includes("/setup"))), []);
  await visitor.getByRole("link", { name: "Add a station" }).click();
  await visitor.getByText("lineside login --role engineer").waitFor();
  await visitor.getByText("lineside keys create --name NAME --role engineer").waitFor();
  await lookAt(visitor, "setup-login");
  await visitor.context().close();
});

test("a wrong password is a fixed error, and the right one gives the image", async () => {
  await page.getByRole("link", { name: "Add a station" }).waitFor();
  await look("start");
  await page.getByRole("link", { name: "Add a station" }).click();
  await field("Station name").fill("cells");
  await field("Camera address").fill(`http://admin:wrong@${address}`);
  await field("Camera address").press("Tab");
  assert.ok(await field("Image delay").evaluate((input) => input.validity.valueMissing), "the delay is asked for, and has no default");
  await field("Image delay").fill("0s");
  await field("Image delay").press("Enter");
  await page.getByRole("alert").getByText("camera_login").waitFor();
  await assertStatus(page, /camera/, 502);
  assert.ok(rejected > 0);
  assert.equal(await cameraTick.count(), 0);
  assert.deepEqual([await field("Camera address").inputValue(), await field("User").inputValue()], [`http://${address}`, "admin"]);
  assert.doesNotMatch(await page.locator("body").innerText(), /body of an error/);
  await field("Password").fill(PASSWORD);
  await button("Connect").click();
  await page.getByText("300 × 300").waitFor();
  await cameraTick.waitFor();
  await page.locator(".sharpness", { hasText: /Best: [1-9]/ }).waitFor();
});

test("a region is drawn, moved and typed", async () => {
  const { x, y, width, height } = await page.locator(".drawing").boundingBox();
  const at = (left, top) => [x + width / 2 + ((left - 150) * height) / 300, y + (top * height) / 300];
  const edges = () => Promise.all(["Left", "Top", "Right", "Bottom"].map(async (name) => Number(await field(name).inputValue())));
  for (const [from, to, wanted] of [[[280, 280], [10, 10], "10,10,280,280"], [[100, 100], [105, 110], "15,20,285,290"]]) {
    await page.mouse.move(...at(...from));
    await page.mouse.down();
    await page.mouse.move(...at(...to), { steps: 3 });
    await page.mouse.up();
    await until(wanted, async () => String(await edges()) === wanted);
  }
  await field("Top").fill("10");
  await field("Top").press("Tab");
  await until("the draft", async () => (await page.evaluate(() => JSON.stringify(localStorage))).includes("[15,10,285,290]"));
  assert.doesNotMatch(await page.evaluate(() => JSON.stringify(localStorage)), /hunter2|wrong/);
  await look("camera");
});

test("without a model the PLC gets its handshake, and no part passes", async () => {
  await step("PLC");
  await page.getByLabel("Trigger").selectOption("modbus-client");
  await field("PLC address").fill(plc.address);
  await field("Deadline").fill("30s");
  await page.getByRole("row", { name: /12 \(40013\) Result/ }).waitFor();
  await button("Apply and connect").click();
  await page.getByText("PLC connected").waitFor();
  await until("the camera", async () => (await station()).camera.up);
  for (const part of [1, 2]) assert.deepEqual(await inspect(part, good[part - 1]), { result: ERROR, part, error: NO_MODEL, score: 0 });
  await page.locator(".signals .set", { hasText: /Part number\s*2/ }).waitFor();
  await look("plc");
});

test("parts are collected from records, from the camera and from files", async () => {
  const count = (label, n) => page.getByRole("heading", { name: `${label} parts: ${n}`, exact: true }).waitFor();
  await page.getByRole("link", { name: "Back" }).click();
  await page.getByText("Teaching needs 10 more good parts").waitFor();
  await step("Images");
  await button("Records").click();
  await until("both records", async () => (await page.getByRole("checkbox").count()) === 2);
  await button("Select all").click();
  await look("records");
  await button("Add as good").click();
  await count("Good", 2);

  await button("Camera").click();
  await page.getByRole("img", { name: "Live image" }).waitFor();
  for (const [label, files, before] of [["Good", good.slice(2, 20), 2], ["Bad", bad, 0]]) {
    for (const [at, file] of files.entries()) {
      scene = file;
      await button(`Add as ${label.toLowerCase()}`).click();
      await count(label, before + at + 1);
    }
  }
  await look("images");

  await button("Files").click();
  await page.getByLabel(/Drop images of good parts/).setInputFiles([...good.slice(20), good[20], join(CELLS, "labels.csv")]);
  await count("Good", 30);
  await page.getByRole("alert").getByText("labels.csv").waitFor();
  await page.getByRole("alert").getByText("this image was already added").waitFor();
  await assertStatus(page, /images/, 400);
  await look("files");
});

/** The scores that teaching gave the bad images, and the threshold that was chosen. */
let scores, threshold;

test("teaching survives a closed tab, and its threshold is moved", async () => {
  await page.getByRole("link", { name: "Next: Teach" }).click();
  await page.getByLabel("Resolution").selectOption("112");
  await page.getByRole("combobox", { name: /^Colour/ }).selectOption("false");
  await button("Teach").click();
  await page.getByRole("progressbar").waitFor();
  await look("progress");
  const here = page.url();
  await page.goto("about:blank");
  await page.goto(here);
  await page.getByRole("slider", { name: "Threshold" }).waitFor({ timeout: 300_000 });

  const key = /#login=(.*)/.exec(link)[1];
  const { taught } = (await cluster.call("teaching.get", { station: "cells" }, key)).result;
  assert.deepEqual([taught.region, taught.good.length, taught.bad.length], [[15, 10, 285, 290], 30, 5]);
  assert.ok(taught.checks.includes("surface") && !taught.checks.includes("colour"), String(taught.checks));
  await page.getByRole("listitem").getByText("A wrong colour").waitFor();
  // Just above the mildest defect that the suggested threshold finds, so that the PLC shows which of the two counts.
  scores = taught.bad.map(({ score }) => score).sort();
  threshold = Math.ceil(1000 * scores.find((score) => score > 0.5) + 1) / 1000;
  await page.getByRole("slider").fill(String(threshold));
  const moved = [...taught.good, ...taught.bad].filter(({ score }) => 0.5 < score && score <= threshold).length;
  await page.getByRole("heading", { name: `Parts whose verdict changes: ${moved}` }).waitFor();
  await page.locator(".figures div", { hasText: "Bad parts missed" }).getByText(`${scores.filter((score) => score <= threshold).length} of 5`).waitFor();
  await look("threshold");
  await page.getByText("It is in the draft, and reaches the line with Apply").waitFor();
  assert.deepEqual((await cluster.call("models.list")).result.models, []);
});

test("the applied station gives its verdicts to the PLC", async () => {
  await step("Review");
  await page.getByText("All settings").click();
  const table = await page.locator(".command", { hasText: 'model = "cells"' }).innerText();
  assert.match(table, /region = \[15, 10, 285, 290\]/);
  assert.doesNotMatch(table, /hunter2/);
  await page.getByText("Nothing was compared").waitFor();
  await look("review");
  await button("Apply").click();
  await page.getByRole("heading", { name: "cells", exact: true }).waitFor({ timeout: 150_000 });
  await until("the new station", async () => (({ model, camera, plc }) => model === "cells" && camera?.up && plc?.connected)(await station()));

  const results = [];
  for (const [at, file] of bad.entries()) results.push(await inspect(10 + at, file));
  results.sort((a, b) => a.score - b.score);
  assert.deepEqual(results.map(({ result }) => result), scores.map((score) => (score > threshold ? NOK : OK)));
  assert.ok(results.at(-1).result === NOK && results.every(({ score }, at) => Math.abs(score - 1000 * scores[at]) <= 1), JSON.stringify([results, scores]));
  const { result, part } = await inspect(20, good[5]);
  assert.deepEqual([result, part], [OK, 20]);
  await page.getByRole("heading", { name: "OK Part 20" }).waitFor();
  await look("station");
  await page.locator(".last-parts a.part.nok").first().click();
  // The record has the whole image.
  await page.getByRole("dialog").locator('svg[viewBox="0 0 300 300"] .region').waitFor();
  await page.getByRole("dialog").getByText(`Threshold ${threshold.toFixed(3)}`).first().waitFor();
  await page.getByRole("dialog").getByText(/^Failed check: /).first().waitFor();
  await page.getByRole("dialog").locator("rect.heat").waitFor();
  await page.getByRole("dialog").getByRole("button", { name: "Enlarge the image" }).press("Enter");
  await button("4×").click();
  await until("a magnified image", () => page.locator(".stage").evaluate((stage) => stage.scrollWidth > 3 * stage.clientWidth));
  await page.keyboard.press("Escape");
  await page.locator(".stage").waitFor({ state: "detached" });
  await page.keyboard.press("Escape");
  await page.locator("dialog").waitFor({ state: "detached" });
});

test("a changed region is a problem until the model is taught again, and the password is not asked for", async () => {
  await go(page, "stations/cells");
  await page.getByRole("link", { name: "Change" }).click();
  assert.equal(await field("Password").getAttribute("placeholder"), "stored");
  await button("Whole image").click();
  await page.getByRole("row", { name: "Region 15, 10, 285, 290 Whole image" }).waitFor();
  await step("Teach");
  await page.getByText("The region has changed since").waitFor();
  await step("Review");
  await page.getByText("was taught on [15, 10, 285, 290], and gets the whole image").waitFor();
  await button("Discard the draft").click();
  await page.getByRole("group").getByRole("button", { name: "Discard the draft" }).click();
  await page.getByRole("link", { name: "Change" }).waitFor();
});

test("an operator's key cannot change a station, test a camera or start teaching", async () => {
  await go(page, "keys");
  await button("New key").click();
  await field("Name").fill("shift");
  await page.getByLabel("Role").selectOption("operator");
  await button("Create key").click();
  const key = await page.locator(".secret code").innerText();
  const settings = { name: "other", member: "press", record: true, camera: `http://${address}` };
  for (const [method, params] of [["stations.apply", { settings }], ["stations.remove", { station: "cells", revision: "1" }], ["teaching.start", { station: "cells", model: "cells" }]]) {
    for (const caller of [key, undefined]) assert.match((await cluster.call(method, params, caller)).error.data.name, /PERMISSION_DENIED|UNAUTHENTICATED/, method);
  }
  const tested = await fetch(`${cluster.http("press")}/v1/cameras/test`, { method: "POST", headers: { "X-Api-Key": key }, body: JSON.stringify({ settings }) });
  assert.equal(tested.status, 403);

  const operator = await open(`${cluster.http("press")}/#login=${key}`);
  await go(operator, "stations/cells");
  await operator.locator(".judged img").waitFor();
  assert.equal(await operator.getByRole("link", { name: "Change" }).count(), 0);
  await go(operator, "setup/cells");
  await operator.getByText("lineside login --role engineer").waitFor();
  await operator.close();
});

test("a station is removed", async () => {
  await go(page, "setup/cells");
  await button("Remove the station").click();
  await page.getByRole("group").getByRole("button", { name: "Remove the station" }).click();
  await page.getByText("No stations yet").waitFor();
  assert.deepEqual(readdirSync(join(cluster.home, "press/secrets")).filter((file) => file.startsWith("camera-")), []);
});
