/** A station with a standby in Chromium: it is set up, switched, and loses its active member. */

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { after, test } from "node:test";

import { assertAccessible, assertFits, confirmReview, go, keyOf, open, shot } from "./browser.js";
import { Cluster, DETECTING, IS_FULL, OUT, ROOT, until } from "./cluster.js";

const MODEL = "surface-defects";

const camera = createServer((_, response) => response.end(readFileSync(join(ROOT, "models/samples", MODEL, "scratch-00.png"))));
await new Promise((listens) => camera.listen(0, "127.0.0.1", listens));

const cluster = new Cluster(join(OUT, "standby"), DETECTING);
after(() => {
  cluster.close();
  camera.close();
});
cluster.keepModels(MODEL);
await cluster.start("press");
await cluster.start("weld", cluster.run("token", "create").split(" ").slice(1));
await cluster.settle();
const settings = join(cluster.home, "stations.toml");
writeFileSync(settings, `[[stations]]\nname = "belt"\nmember = "press"\nmodel = "${MODEL}"\ndeadline = "30s"\nrecord = true\ncamera = "http://127.0.0.1:${camera.address().port}/"\ncamera_allow_frozen = true\n`);
cluster.run("config", "push", settings);

const page = await open(`${cluster.http("press")}/${/#code=\S+/.exec(cluster.run("login", "--role", "engineer"))[0]}`, { viewport: { width: 1280, height: 1400 } });
const button = (name) => page.getByRole("button", { name, exact: true });
const panel = page.getByRole("region", { name: "Standby" });
const shows = (text) => panel.getByRole("status").filter({ hasText: text }).waitFor();

/** Has a part inspected, and waits until the page lists it with its member. */
async function inspect(part, member) {
  assert.equal((await cluster.call("stations.trigger", { station: "belt", part })).result?.result, "NOK");
  await page.locator(".last-parts a.part", { hasText: `${member} #${part}` }).waitFor();
}

async function seesLiveImage() {
  await button("Live image").click();
  await page.getByRole("img", { name: "Live image" }).waitFor();
  await button("Details").click();
}

test("an engineer chooses a standby, and sees both blocks of a PLC's registers", async () => {
  await go(page, "setup/belt");
  await page.getByRole("combobox", { name: /^Standby/ }).selectOption("weld");
  await go(page, "setup/belt?step=plc");
  await page.getByLabel("Trigger").selectOption("modbus-client");
  await page.getByRole("row", { name: /4 \(40005\)\s*44 \(40045\)\s*Selected/ }).waitFor();
  await page.getByLabel("Trigger").selectOption("call");
  await go(page, "setup/belt?step=review");
  await page.getByText("All settings").click();
  await page.getByText('standby = "weld"').waitFor();
  await confirmReview(page);
  await page.locator('button[aria-disabled="false"]', { hasText: "Apply" }).click();
  await until("it is applied", async () => (await cluster.call("stations.list")).result.stations[0].standby?.ready);
  await go(page, "stations/belt?show=details");
  await shows(/Active\s*press\s*Standby\s*weld\s*ready/);
  await inspect("1", "press");
});

test("the keyboard switches to the standby, and the parts of both are one list", async () => {
  await button("Switch to weld").press("Enter");
  await page.getByText("press finishes its part").waitFor();
  await page.keyboard.press("Enter");
  await shows(/Active\s*weld\s*Standby\s*press\s*ready/);
  await panel.getByRole("row", { name: /press → weld.*handed over/ }).waitFor();
  await page.locator("button:focus", { hasText: "Switch to press" }).waitFor();
  await inspect("2", "weld");
  assert.equal(await page.locator(".last-parts a.part").count(), 2);
  await until("the counters have both", async () => (await page.locator(".last-parts .uncounted").count()) === 0);
  assert.match(cluster.run("records"), /MEMBER\n.* weld\n.* press$/);
  await seesLiveImage();
  await shot(page, "standby-before");
  await go(page, "overview");
  await page.getByRole("article", { name: "belt" }).getByText(/Active: weld · Standby: press\s*ready/).waitFor();
  await go(page, "stations/belt?show=details");
  await shows(/Active\s*weld/);
});

test("the standby takes over from a killed member, and the page says what is missing", async () => {
  cluster.kill("weld");
  await shows(/Active\s*press\s*Standby\s*weld\s*not ready\s*it does not respond/);
  await shot(page, "standby-during");
  await panel.getByRole("row", { name: /weld → press.*did not respond/ }).waitFor();
  await inspect("3", "press");
  await page.getByText("No response from weld: parts recorded there are missing.").waitFor();
  await seesLiveImage();
  assert.equal(await button("Switch to weld").count(), 0);
  await shot(page, "standby-after");
  await go(page, "overview");
  await page.getByRole("article", { name: "belt" }).getByText("standby not ready").waitFor();
  await page.getByText("belt has no standby that could take over").first().waitFor({ state: "attached" });
  await shot(page, "standby-alarm");
});

test("the panel passes axe and fits a phone, with its question open", async () => {
  const key = await keyOf(page);
  for (const locale of IS_FULL ? ["de", "en", "zh"] : ["de"]) {
    const tab = await open(`${cluster.http("press")}/#login=${key}`, { locale, bypassCSP: true, viewport: { width: 320, height: 800 } });
    await go(tab, "stations/belt?show=details");
    await tab.locator(".standby button[aria-expanded]").click();
    await tab.locator(".standby summary").click();
    await assertAccessible(tab, locale);
    await assertFits(tab, locale);
    await tab.context().close();
  }
});

test("an engineer confirms that the absent member is disconnected, and it returns as the standby", async () => {
  await go(page, "stations/belt?show=details");
  await button("Go on without weld").click();
  await button("It is disconnected").click();
  await button("It is disconnected").waitFor({ state: "detached" });
  await cluster.start("weld");
  await shows(/Active\s*press\s*Standby\s*weld\s*ready/);
  await until("the parts of both", async () => (await page.locator(".last-parts a.part").count()) === 3);
  await shot(page, "standby-back");
});
