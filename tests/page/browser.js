/** Chromium, and tabs in it that report what no page may do. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { after, afterEach, test } from "node:test";

import { HOST, IS_FULL, IS_PLANT, OUT, PATIENCE_MS, PREFIX, ROOT, guestKeys, until } from "./cluster.js";
import { watchFaults } from "./faults.js";

const modules = createRequire(join(ROOT, "target/page-modules/package.json"));
const { chromium } = modules("playwright-core");
const AXE = modules.resolve("axe-core/axe.min.js");

const browserPath = process.env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
// Without these it looks for the hosts of its makers.
const quiet = ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-first-run", "--disable-quic"];
// Chromium takes no certificate from the environment.
const ofPlant = IS_PLANT ? ["--ignore-certificate-errors", `--host-resolver-rules=MAP ${HOST} 127.0.0.1, MAP *.internal 127.0.0.1`] : [];
const LAUNCH = { executablePath: browserPath, args: [...quiet, ...ofPlant] };
export const browser = await chromium.launch(LAUNCH);
/** The faults of all tabs since the last test. @type {string[]} */
export const faults = [];
export const assertNoFaults = () => assert.deepEqual(faults.splice(0), []);
afterEach(assertNoFaults);
after(() => browser.close());
mkdirSync(join(OUT, "screenshots"), { recursive: true });

/** A test of visitors without a key, or of gateways with settings of their own. A plant has neither. */
export const testOutsidePlant = IS_PLANT ? () => {} : test;

/** By tab, its responses with a status of 400 or more. */
const errorResponses = new WeakMap();

/**
 * A tab that writes down what must not happen in it. In a plant it is a guest's, unless it has a login link or `isKeyless`.
 * With a `profile`, a directory, it is in a browser of its own, which keeps its storage there.
 */
export async function open(address, { isKeyless = false, profile = "", ...options } = {}) {
  const settings = { viewport: { width: 1280, height: 800 }, locale: "en-GB", ...options };
  const context = await (profile ? chromium.launchPersistentContext(profile, { ...LAUNCH, ...settings }) : browser.newContext(settings));
  // To see a change without a build: the files of the page as they are now.
  if (process.env.LINESIDE_PAGE_FILES) {
    await context.route("**/page/*.{js,css}", (route) => route.fulfill({ path: join(ROOT, "gateway/web", route.request().url().split("/").at(-1)) }));
  }
  context.setDefaultTimeout(PATIENCE_MS);
  const page = await context.newPage();
  const own = new URL(address).host;
  watchFaults(page, own, (fault) => faults.push(fault));
  errorResponses.set(page, []);
  page.on("response", (response) => response.status() >= 400 && errorResponses.get(page).push(response));
  const [root, view] = address.split("#");
  const guestKey = !isKeyless && !/#(login|code)=/.test(address) && guestKeys.get(own);
  await page.goto(guestKey ? `${root}#login=${guestKey}` : address);
  // A translation comes after the load event. To go to a view before that would drop the link's secret.
  await until("the link is taken", () => !/#(login|code)=/.test(page.url()));
  if (guestKey && view) await go(page, view);
  return page;
}

/** The key that a tab is logged in with. */
export const keyOf = (page) => page.evaluate((name) => window.sessionStorage.getItem(name), `lineside${PREFIX}.key`);

export const shot = (page, name) => page.screenshot({ path: join(OUT, "screenshots", `${name}.png`) });

/** Goes to a view as a person does who knows its address. */
export async function go(page, view) {
  await page.evaluate((hash) => (location.hash = hash), view);
}

/** Logs out, and waits for the reload that follows. */
export async function logOut(page) {
  await Promise.all([page.waitForEvent("load"), page.getByRole("button", { name: "Log out" }).click()]);
}

/** Waits until a tab has had a response with this status, from a path that matches. */
export const assertStatus = (page, path, status) =>
  until(`a ${status} from ${path}`, () => errorResponses.get(page).some((response) => response.status() === status && path.test(new URL(response.url()).pathname)));

export async function assertAccessible(page, what) {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(readFileSync(AXE, "utf8"));
  const { violations } = await page.evaluate(() => window.axe.run({ preload: false }));
  const told = violations.map(({ id, nodes }) => `${id}: ${nodes.map((node) => `${node.html} ${node.failureSummary}`).join("\n")}`);
  assert.deepEqual(told, [], `${what}: ${told.join("\n")}`);
}

/** Checks the screen as it is now. The full run also saves it, in both widths and schemes. */
export async function lookAt(page, name) {
  const viewport = page.viewportSize();
  await assertAccessible(page, name);
  for (const width of IS_FULL ? [1440, 390] : []) {
    await page.setViewportSize({ width, height: 900 });
    for (const colorScheme of ["dark", "light"]) {
      await page.emulateMedia({ colorScheme });
      await assertAccessible(page, `${name}, ${colorScheme}`);
      // A dialog covers only the window.
      await page.screenshot({ path: join(OUT, "screenshots", `${name}-${width}-${colorScheme}.png`), fullPage: (await page.locator("dialog[open]").count()) === 0 });
    }
  }
  await page.setViewportSize({ width: 320, height: 900 });
  await assertFits(page, name);
  await page.setViewportSize(viewport);
}

/** Waits for the review of a station's draft, and confirms whatever it has found. */
export async function confirmReview(page) {
  await page.locator(".step.review .problems").waitFor({ timeout: 300_000 });
  for (const box of await page.locator(".step.review .notice input").all()) await box.check();
}

/** Neither the page nor an open dialog scrolls sideways. */
export async function assertFits(page, what) {
  const excess = await page.evaluate(() => Math.max(...[...document.querySelectorAll("html, dialog")].map((it) => it.scrollWidth - it.clientWidth)));
  assert.equal(excess, 0, `${what} is too wide`);
}
