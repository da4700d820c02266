/** From an empty cluster to its recorded parts, in Chromium: the login link, samples, uploads, the gallery and keys. */

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, test } from "node:test";

import { assertAccessible, assertFits, assertStatus, go, keyOf, logOut, open, shot } from "./browser.js";
import { Cluster, IS_FULL, IS_PLANT, OUT, ROOT, until } from "./cluster.js";

const MARKUP = "<img src=x onerror=alert(1)>";

const cluster = new Cluster(join(OUT, "parts"));
after(() => cluster.close());
cluster.keepModels();
await cluster.start("press");

const loginLink = () => `${cluster.http("press")}/${/#code=\S+/.exec(cluster.run("login"))[0]}`;
const link = loginLink();
const page = await open(link);
const button = (name) => page.getByRole("button", { name, exact: true });
const sample = (name) => join(ROOT, "models/samples/tray-inspection", `${name}.png`);

async function inspect(image, part, gateway = "press") {
  const url = `${cluster.http(gateway)}/v2/models/tray-inspection/predict`;
  const response = await fetch(url, { method: "POST", headers: { "X-Lineside-Part": part }, body: readFileSync(sample(image)) });
  await response.arrayBuffer();
  return response.ok;
}

/** Waits until the gallery shows these part numbers. */
const shows = (...parts) =>
  until(`the parts ${parts}`, async () => {
    const texts = await page.locator(".gallery a").allTextContents();
    return texts.map((text) => text.split("#")[1]).join() === parts.join();
  });

async function download(name) {
  const started = page.waitForEvent("download");
  await button(name).click();
  const file = await started;
  return { name: file.suggestedFilename(), bytes: readFileSync(await file.path()) };
}

test("a login link works once, and leaves no trace in the address", async () => {
  await button("Log out").waitFor();
  assert.equal(new URL(page.url()).hash, "");
  const second = await open(link);
  await second.getByRole("dialog").getByText("This link was used already").waitFor();
  if (!IS_PLANT) {
    await second.keyboard.press("Escape");
    await second.getByText("Log in to upload a model").waitFor();
  }
  await assertStatus(second, /login/, 401);
  await second.context().close();
});

test("an empty cluster offers a drop zone and the samples, which find a scratch", async () => {
  await page.getByLabel("Drop a model here").waitFor({ state: "attached" });
  await shot(page, "empty");
  await button("Install the samples").click();
  await button("Try a bad part").click();
  await page.locator(".prediction .word", { hasText: "NOK" }).waitFor();
});

test("a dropped model comes with its settings, and what is no model is rejected", async () => {
  await go(page, "models");
  const drop = async (files) => {
    const dataTransfer = await page.evaluateHandle((all) => {
      const transfer = new DataTransfer();
      for (const [name, bytes] of all) transfer.items.add(new File([new Uint8Array(bytes)], name));
      return transfer;
    }, Object.entries(files).map(([name, bytes]) => [name, [...bytes]]));
    await page.locator(".start .drop").dispatchEvent("drop", { dataTransfer });
  };
  await drop({ "notes.txt": Buffer.from("no model") });
  await page.getByRole("alert").filter({ hasText: ".onnx" }).waitFor();
  await drop({ "broken.onnx": Buffer.from("no model") });
  await button("Upload").click();
  await page.getByRole("alert").waitFor();
  await assertStatus(page, /broken/, 400);
  const read = (name) => readFileSync(join(ROOT, "models/repository/color", name));
  await drop({ "hue.onnx": read("1/model.onnx"), "model.toml": read("model.toml") });
  await until("the file's name", async () => (await page.getByLabel("Model name").inputValue()) === "hue");
  await page.keyboard.press("Enter");
  await page.getByText("hue version 1 is uploaded").waitFor();
  await page.getByLabel("Drop an image here").setInputFiles(join(ROOT, "models/samples/color/green.png"));
  await page.locator(".prediction li:first-child", { hasText: "green" }).waitFor();
});

test("parts say how to switch recording on, and that works", async () => {
  await go(page, "parts");
  await page.getByRole("heading", { name: "Recording is off" }).waitFor();
  const settings = join(cluster.home, "records.toml");
  writeFileSync(settings, `${await page.locator(".empty pre").first().innerText()}\nok_image_share = 0.0\n`);
  cluster.run("config", "push", settings);
  await page.getByRole("heading", { name: "No recorded parts match" }).waitFor();
  await cluster.recording("press");
  assert.ok(await inspect("scratched", "1"));
  await shows("1");
});

test("the gallery holds still until new parts are asked for, and filters them", async () => {
  for (const [image, part] of [["good", "2"], ["incomplete", "3"], ["mixed", MARKUP]]) assert.ok(await inspect(image, part));
  await until("all are recorded", async () => cluster.run("records").includes(MARKUP));
  await button("Show new parts").waitFor();
  await shows("1");
  await button("Show new parts").click();
  // The good one has no image, and comes last.
  await shows(MARKUP, "3", "1", "2");
  await until("the boxes of three trays", async () => (await page.locator("svg.boxes rect").count()) === 17);
  assert.equal(await page.locator("main img").count(), 3, "the images and no other");
  await shot(page, "parts");
  await button("NOK").click();
  await shows(MARKUP, "3", "1");
  await page.getByLabel("Label").fill("scratch");
  await page.keyboard.press("Enter");
  await shows("1");
  await go(page, "parts?part=2");
  await shows("2");
  await page.getByLabel("Time").selectOption("custom");
  await page.getByLabel("From", { exact: true }).fill("2099-01-01T00:00");
  await page.getByRole("heading", { name: "No recorded parts match" }).waitFor();
});

test("a part says why it was NOK, and is corrected by keyboard", async () => {
  await go(page, "parts?verdict=nok");
  await shows(MARKUP, "3", "1");
  await page.locator("a.part").nth(1).press("Enter");
  const why = page.getByRole("region", { name: "Why" });
  await why.getByText("found 5, expected 6").waitFor();
  await page.keyboard.press("ArrowRight");
  await why.getByText(/^scratch \d\.\d{3}$/).waitFor();
  assert.deepEqual((await download("Download image")).bytes, readFileSync(sample("scratched")));
  await button("This verdict was wrong").press("Enter");
  await page.getByRole("radio", { name: "OK", exact: true, checked: true }).press("Enter");
  await page.getByRole("dialog").getByText("Corrected to OK").waitFor();
  await page.reload();
  await page.getByRole("dialog").getByText("Corrected to OK").waitFor();
  await shot(page, "part");
  await button("Undo correction").click();
  await button("This verdict was wrong").waitFor();
  await page.keyboard.press("Escape");
  await until("the gallery's address", () => page.url().endsWith("#parts?verdict=nok"));
});

test("the overview has the NOK share and the last NOK images, and the model a chart", async () => {
  await go(page, "overview");
  const card = page.getByRole("article", { name: "tray-inspection" });
  // The sample that was tried counts too: four of five.
  await card.locator("dd", { hasText: /^80\s%$/ }).first().waitFor();
  await until("three images", async () => (await card.locator("a.part.nok img").count()) === 3);
  await card.getByRole("link", { name: "part-finder" }).waitFor();
  await card.getByRole("link", { name: "tray-inspection" }).click();
  for (const [period, unit] of [["Week", "Per 3 hours"], ["Shift", "Per 10 minutes"]]) {
    await button(period).click();
    const chart = page.locator("figure.chart", { hasText: unit });
    await chart.getByText("NOK 3").waitFor();
    // It fits the minutes that have parts.
    assert.equal(await chart.locator("svg rect").count(), 10);
    assert.ok((await chart.locator(".x span").count()) >= 2);
  }
});

test("the views of who is logged in pass axe, and fit a phone", async () => {
  const key = await keyOf(page);
  for (const [colorScheme, locale, width] of [["dark", "de", 320], ["light", "en", 1280]].slice(0, IS_FULL ? undefined : 1)) {
    const tab = await open(`${cluster.http("press")}/#login=${key}`, { colorScheme, locale, bypassCSP: true, viewport: { width, height: 800 } });
    const check = async (view, ready) => {
      await tab.locator(ready).first().waitFor();
      await assertAccessible(tab, view);
      await assertFits(tab, view);
    };
    for (const [view, ready] of [["overview", "a.part img"], ["models/tray-inspection", ".chart"], ["keys", IS_PLANT ? "main.keys tbody tr" : ".empty"], ["parts", "main.parts a.part img"]]) {
      await go(tab, view);
      await check(view, ready);
    }
    await tab.locator("a.part").first().click();
    await check("a part", "dialog img");
    await tab.context().close();
  }
});

test("bad parts in a row do not leave the overview green", async () => {
  await go(page, "overview");
  const body = readFileSync(join(ROOT, "models/samples/surface-defects/crack-00.png"));
  for (let count = 0; count < 100; count++) await (await fetch(`${cluster.http("press")}/v2/models/surface-defects/predict`, { method: "POST", body })).arrayBuffer();
  await page.getByRole("heading", { name: "surface-defects: NOK share has jumped" }).waitFor();
  await page.locator("article.card.warn:first-child", { hasText: "surface-defects" }).waitFor();
  await shot(page, "nok-jump");
});

test("a member that cannot be asked is named, also by the download", async () => {
  await cluster.start("weld", cluster.run("token", "create").split(" ").slice(1));
  await until("weld records a part", async () => (await inspect("good", "weld-5", "weld")) && cluster.run("records", "--part", "weld-5").includes("weld-5"));
  await go(page, "parts?part=weld-5");
  await page.locator(".gallery a").first().waitFor();
  cluster.kill("weld");
  await go(page, "parts?model=tray-inspection");
  await page.getByText("No response from weld").waitFor();
  const { name, bytes } = await download("Download CSV");
  assert.match(name, /-partial\.csv$/);
  assert.equal(bytes.toString().trim().split("\n").length, 5, "the header and the four parts of press");
});

test("a key is shown once, and revoked after a question", async () => {
  await go(page, "keys");
  await button("New key").click();
  await page.getByLabel("Name", { exact: true }).fill("camera-7");
  await button("Create key").click();
  const key = await page.locator(".secret pre").innerText();
  const isValid = async () => (await fetch(`${cluster.http("press")}/v2/models`, { headers: { "X-Api-Key": key } })).ok;
  await until("the key works", isValid);
  await page.getByRole("link", { name: "Machines" }).click();
  await page.getByRole("link", { name: "Keys" }).click();
  await button("Revoke camera-7").click();
  assert.equal(await page.locator(".secret").count(), 0);
  await button("Revoke").click();
  await page.getByRole("row", { name: /camera-7.*revoked/ }).waitFor();
  await until("the key is rejected", async () => !(await isValid()));
});

test("logging out ends the session at the gateway", async () => {
  const key = await keyOf(page);
  await logOut(page);
  await button("Log in").first().waitFor();
  assert.equal((await fetch(`${cluster.http("press")}/v1/records`, { headers: { "X-Api-Key": key } })).status, 401);
});
