/**
 * Makes the screenshots of README and of the web UI's guide from the running demo: `just screenshot`.
 *
 * Needs what tests/page/run needs, and pngquant.
 */

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { ROOT, until } from "./cluster.js";

const { chromium } = createRequire(join(ROOT, "target/page-modules/package.json"))("playwright-core");

const VIEWPORT = { width: 1440, height: 900 };

const executablePath = process.env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
const browser = await chromium.launch({ executablePath, args: ["--disable-background-networking", "--disable-component-update"] });
// Outside the repository, the demo finds no language model to load.
const demo = spawn(process.env.LINESIDE ?? join(ROOT, "target/debug/lineside"), ["demo", "--seconds", "60"], { cwd: tmpdir(), stdio: ["ignore", "inherit", "pipe"] });
const ended = once(demo, "exit");
let progress = "";
demo.stderr.on("data", (text) => (progress += text)).pipe(process.stderr);

async function save(page, file) {
  const input = await page.screenshot({ fullPage: true });
  writeFileSync(join(ROOT, file), execFileSync("pngquant", ["--nofs", "--speed", "1", "--strip", "64", "-"], { input }));
}

try {
  const [, address] = await until("the gateway", () => /HTTP on (\S+),/.exec(progress));
  const page = await browser.newPage({ viewport: VIEWPORT, locale: "en-GB", reducedMotion: "reduce" });
  await page.goto(address);
  await until("the kill", () => progress.includes("killing"));
  await page.getByText(/^down$/i).first().waitFor();
  await save(page, "docs/page.png");

  await until("the restart", () => progress.includes("is back"));
  const [link] = await until("the login link", () => /http:\/\/\S+#code=\S+(?=\n)/.exec(progress));
  // A link that differs only in its fragment would not load the page again.
  await page.goto("about:blank");
  await page.goto(link);
  await page.getByRole("button", { name: "Log out" }).waitFor();
  await page.evaluate(() => (location.hash = "stations/tray-check"));
  await page.locator(".judged img").waitFor();
  await page.locator(".outcome.bad").waitFor();
  await page.waitForFunction(() => [...document.querySelectorAll("a.part")].every((part) => part.querySelector("svg.boxes rect")));
  await save(page, "docs/guides/run-screen.png");
} finally {
  demo.kill();
  await Promise.all([ended, browser.close()]);
}
