/**
 * Takes a screenshot of a view of the web UI, for tests/manual. It fails if the view does not show the text.
 *
 *   node view.js LOGIN-LINK VIEW TEXT FILE
 */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createRequire } from "node:module";

import { watchFaults } from "./faults.js";

const { chromium } = createRequire(new URL("../../target/page-modules/package.json", import.meta.url))("playwright-core");
const WIDTH = 1280;
const [link, view, text, path] = process.argv.slice(2);

const executablePath = process.env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
const browser = await chromium.launch({ executablePath, args: ["--disable-background-networking", "--disable-component-update"] });
try {
  // Lower than any view, so that the picture ends where the view does.
  const page = await browser.newPage({ viewport: { width: WIDTH, height: 400 }, locale: "en-GB", reducedMotion: "reduce" });
  page.setDefaultTimeout(120_000);
  const faults = [];
  watchFaults(page, new URL(link).host, (fault) => faults.push(fault));
  await page.goto(link);
  await page.getByRole("button", { name: "Log out" }).waitFor();
  await page.evaluate((hash) => (location.hash = hash), view);
  const wanted = page.getByText(text).filter({ visible: true }).first();
  await wanted.waitFor();
  // A station's image takes the height that the window has left.
  const height = await page.evaluate(() => (document.querySelector(".run") ? 800 : Math.min(document.documentElement.scrollHeight, 900)));
  await page.setViewportSize({ width: WIDTH, height });
  await page.waitForFunction(() => [...document.images].every((image) => image.complete || image.loading === "lazy"));
  await wanted.waitFor();
  await page.screenshot({ path, fullPage: true });
  assert.deepEqual(faults, []);
} finally {
  await browser.close();
}
