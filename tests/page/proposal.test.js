/** Teaching from small parts on a plain belt proposes a region, which only the engineer applies. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { join } from "node:path";
import { after, test } from "node:test";

import { assertAccessible, assertFits, confirmReview, go, open, shot } from "./browser.js";
import { Cluster, OUT } from "./cluster.js";

const TEACHING = { timeout: 600_000 };
const [WIDTH, HEIGHT, IMAGES] = [640, 480, 12];
// Left, top, right and bottom.
const PART = [240, 160, 420, 300];

/** Runs in the browser. Each image has its own grain. */
function draw([width, height, [left, top, right, bottom], seed]) {
  const canvas = Object.assign(document.createElement("canvas"), { width, height });
  const pen = canvas.getContext("2d");
  for (let [y, random] = [0, seed + 1]; y < height; y += 4) {
    for (let x = 0; x < width; x += 4) {
      random = (random * 48271) % 2147483647;
      const isBright = left <= x && x < right && top <= y && y < bottom && x % 20 < 12;
      pen.fillStyle = `hsl(0 0% ${(isBright ? 80 : 30) + (random % 3)}%)`;
      pen.fillRect(x, y, 4, 4);
    }
  }
  return canvas.toDataURL().split(",")[1];
}

const files = [];
let frames = 0;
const camera = createServer((_, response) => response.end(files[frames++ % IMAGES].buffer));
await once(camera.listen(0, "127.0.0.1"), "listening");
const cluster = new Cluster(join(OUT, "proposal")).keepModels();
after(() => {
  cluster.close();
  camera.close();
});
await cluster.start("press");

test("a proposed region holds the part, and reaches the station once it is taken", async () => {
  const page = await open(`${cluster.http("press")}/${/#code=\S+/.exec(cluster.run("login", "--role", "engineer"))[0]}`);
  const button = (name) => page.getByRole("button", { name, exact: true });
  for (let seed = 0; seed < IMAGES; seed++) {
    files.push({ name: `${seed}.png`, mimeType: "image/png", buffer: Buffer.from(await page.evaluate(draw, [WIDTH, HEIGHT, PART, seed]), "base64") });
  }
  await go(page, "setup");
  await page.getByLabel("Station name").fill("combs");
  await page.getByLabel("Camera address").fill(`http://127.0.0.1:${camera.address().port}/`);
  await page.keyboard.press("Tab");
  await page.getByLabel("Image delay").fill("0s");
  await page.keyboard.press("Enter");
  await page.getByRole("link", { name: "Next: Images" }).click();
  await button("Files").click();
  await page.getByLabel(/Drop images of good parts/).setInputFiles(files);
  await page.getByText(`Good parts: ${IMAGES}`).waitFor();
  await page.getByRole("link", { name: "Next: Teach" }).click();
  await button("Teach").click();
  await page.locator(".proposal img").nth(3).waitFor(TEACHING);
  await assertAccessible(page, "proposal");
  await assertFits(page, "proposal");
  await shot(page, "setup-proposal");

  await button("Teach again with this region").click();
  await page.getByRole("progressbar").waitFor();
  await page.getByRole("progressbar").waitFor({ state: "detached", ...TEACHING });
  assert.equal(await page.locator(".proposal").count(), 0);
  await go(page, "setup?step=review");
  await confirmReview(page);
  await button("Apply").click();
  await page.locator(".run").waitFor(TEACHING);
  const [left, top, right, bottom] = JSON.parse(cluster.run("stations", "--json")).stations[0].recipe_details[0].region;
  assert.ok(left <= PART[0] && top <= PART[1] && PART[2] <= right && PART[3] <= bottom, `${[left, top, right, bottom]}`);
  assert.ok((right - left) * (bottom - top) < (WIDTH * HEIGHT) / 2);
});
