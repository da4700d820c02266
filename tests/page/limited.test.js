/** An engineer's day and a panel at the line, with required keys and a limit of five requests a second. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { after, test } from "node:test";

import { assertAccessible, assertFits, assertStatus, confirmReview, go, keyOf, logOut, open, shot } from "./browser.js";
import { Cluster, OUT, ROOT, until } from "./cluster.js";
import { NOK, OK, exposure, startPlc } from "./line.js";

const TEACHING = { timeout: 600_000 };
const sample = (name) => join(ROOT, "models/samples/surface-defects", `${name}.png`);

let scene = "ok-05";
const camera = createServer((_, response) => response.end(exposure(sample(scene))));
await once(camera.listen(0, "127.0.0.1"), "listening");
const plc = await startPlc();
const cluster = new Cluster(join(OUT, "limited")).keepModels();
after(() => {
  cluster.close();
  camera.close();
});
await cluster.start("press");
await cluster.start("weld", cluster.run("token", "create").split(" ").slice(1));
writeFileSync(join(cluster.home, "limits.toml"), '[gateway]\nkeys = "required"\nrate_per_second = 5\nburst = 5\n');
cluster.run("config", "push", join(cluster.home, "limits.toml"));

async function logIn(name, role) {
  const { key } = JSON.parse(cluster.run("keys", "create", "--name", name, "--role", role, "--json"));
  await cluster.accepts("press", key);
  return open(`${cluster.http("press")}/#login=${key}`);
}
const page = await logIn("anna", "engineer");
const button = (name, tab = page) => tab.getByRole("button", { name, exact: true });
const next = (step) => page.getByRole("link", { name: `Next: ${step}` }).click();
const station = () => JSON.parse(cluster.run("stations", "--json")).stations[0];

async function fill(label, text, tab = page) {
  await tab.getByLabel(label, { exact: true }).fill(text);
  await tab.keyboard.press("Tab");
}

async function apply(version, tab = page) {
  await confirmReview(tab);
  await button("Apply", tab).click();
  await tab.getByRole("heading", { name: "plates", exact: true }).waitFor(TEACHING);
  await until(`version ${version}`, () => (({ recipe_details, problems }) => recipe_details[0].version === version && problems.length === 0)(station()));
}

async function look(tab, name) {
  for (const [width, height] of [[1440, 900], [390, 844], [1024, 768]]) {
    await tab.setViewportSize({ width, height });
    await assertAccessible(tab, name);
    await assertFits(tab, name);
    await shot(tab, `line-${name}-${width}`);
  }
  if (await tab.locator(".run").count()) assert.equal(await tab.evaluate(() => document.documentElement.scrollHeight), 768, name);
}

test("a station is commissioned with Next alone, and no image is lost", async () => {
  await page.getByRole("link", { name: "Add a station" }).click();
  assert.equal(await page.getByRole("navigation").getByRole("link", { name: /Parts|Jobs/ }).count(), 0);
  await fill("Station name", "Press 1");
  assert.match(await page.getByLabel("Station name").evaluate((input) => input.validationMessage), /without spaces/);
  await fill("Station name", "plates");
  await fill("Camera address", `http://127.0.0.1:${camera.address().port}/`);
  await fill("Image delay", "0s");
  await button("Connect").click();
  await page.getByText("64 × 64").waitFor();
  await next("Images");
  await button("Files").click();
  await page.getByLabel(/Drop images of good parts/).setInputFiles(Array.from({ length: 12 }, (_, at) => sample(`ok-${String(5 + at).padStart(2, "0")}`)));
  await until("all previews", async () => (await page.locator(".examples img").count()) === 12);
  await assertStatus(page, /images/, 429);
  await next("Teach");
  await page.getByLabel("Resolution").selectOption("112");
  await page.getByRole("combobox", { name: /^Colour/ }).selectOption("false");
  await button("Teach").click();
  await page.getByRole("progressbar").waitFor();
  await next("PLC");
  await page.getByLabel("Trigger").selectOption("modbus-client");
  await fill("PLC address", plc.address);
  await fill("Deadline", "30s");
  await next("Review");
  await apply(1);
  assert.equal(await page.evaluate(() => document.activeElement.id), "content");
});

test("teaching again starts from the stored options, and keeps a colleague's change", async () => {
  await go(page, "setup/plates?step=teach");
  await page.reload();
  await button("Teach again").waitFor();
  assert.deepEqual([await page.getByLabel("Resolution").inputValue(), await page.getByRole("combobox", { name: /^Colour/ }).inputValue()], ["112", "false"]);
  await page.getByRole("combobox", { name: /^Colour/ }).selectOption("true");
  await button("Teach again").click();
  await page.getByText("It is in the draft").waitFor(TEACHING);
  await look(page, "teach");

  const colleague = await logIn("ben", "engineer");
  await go(colleague, "setup/plates?step=plc");
  await fill("Deadline", "40s", colleague);
  await go(colleague, "setup/plates?step=review");
  await apply(1, colleague);
  await colleague.context().close();

  await button("Keep the draft").click();
  await next("PLC");
  await next("Review");
  await confirmReview(page);
  await look(page, "review");
  await apply(2);
  assert.equal(station().deadline_ms, 40_000);
});

test("restoring a recipe changes nothing else", async () => {
  await page.getByRole("link", { name: "History" }).click();
  await button("Restore").nth(1).waitFor();
  await look(page, "history");
  await button("Restore").last().click();
  await apply(1);
  assert.equal(station().deadline_ms, 40_000);
});

test("keys show their role, and why one cannot be revoked", async () => {
  await go(page, "keys");
  await page.getByRole("row", { name: /ben.*Engineer.*expires later/ }).waitFor();
  await look(page, "keys");
});

test("logging out ends the session, also when the limit is used up", async () => {
  const tab = await open(`${cluster.http("press")}/${/#code=\S+/.exec(cluster.run("login", "--role", "viewer"))[0]}`);
  await tab.getByText("press, Lineside").waitFor();
  const headers = { Authorization: `Bearer ${await keyOf(tab)}` };
  const status = async () => (await fetch(`${cluster.http("press")}/v1/records`, { headers })).status;
  await until("the limit", async () => (await Promise.all(Array.from({ length: 10 }, status))).includes(429));
  await logOut(tab);
  assert.equal(await status(), 401);
  await tab.context().close();
});

test("a panel shows the judged part, changes nothing, and is not green without its PLC or its gateway", async () => {
  const panel = await logIn("panel", "viewer");
  for (const method of ["stations.trigger", "stations.switch", "teaching.cancel"]) {
    const key = await keyOf(panel);
    await until(`${method} is denied`, async () => (await cluster.call(method, { station: "plates" }, key)).error.data?.name === "PERMISSION_DENIED");
  }
  await go(panel, "stations/plates");
  for (const [part, name, result, ready] of [[1, "crack-15", NOK, ".judged rect.heat"], [2, "ok-06", OK, ".judged img"]]) {
    scene = name;
    assert.equal((await plc.trigger(part)).result, result);
    await panel.locator(result === OK ? ".outcome.good" : ".outcome.bad", { hasText: `Part ${part}` }).waitFor();
    await panel.locator(ready).waitFor();
    await look(panel, name);
  }
  assert.equal(await panel.locator("main .title .actions > *").count(), 0);
  await button("Live image", panel).click();
  await panel.getByRole("img", { name: "Live image" }).waitFor();
  assert.equal(await panel.locator(".outcome, .tag").count(), 0);
  await look(panel, "live");
  await go(page, "parts");
  await page.locator("a.part img").first().waitFor();
  await look(page, "parts");

  plc.stop();
  await button("Details", panel).click();
  await panel.getByText("not connected").waitFor();
  await look(panel, "details");
  await button("Last part", panel).click();
  await panel.locator(".run:has(.judged img) .outcome.idle").waitFor();
  await look(panel, "no-plc");
  await go(page, "overview");
  await look(page, "overview");

  cluster.kill("press");
  assert.equal(await panel.locator(".lost").getByRole("link", { name: "weld" }).getAttribute("href"), `${new URL(panel.url()).protocol}//${cluster.address("weld").http}/#stations/plates`);
  await look(panel, "no-gateway");
  await button("Log out").click();
  await page.getByText("the session may still be valid").waitFor();
  await look(page, "logout");
});
