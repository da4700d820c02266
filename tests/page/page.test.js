/** The page in Chromium, as people use it, against a cluster of three. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { after, test } from "node:test";

import { assertAccessible, assertFits, browser, go, open, shot, testOutsidePlant } from "./browser.js";
import { Cluster, DETECTING, IS_FULL, IS_PLANT, OUT, PATIENCE_MS, ROOT, until } from "./cluster.js";

const VIEWS = ["overview", "parts", "machines", "models", "models/add", "models/marks", "models/table-classes", "requests", "jobs", "upstreams"];

const cluster = new Cluster();
after(() => cluster.close());

await cluster.start("press", ["up"], true);
const page = await open(await cluster.ownerLink());

test("who has read nothing gets from the printed address to a first answer", async () => {
  await page.getByRole("heading", { name: "Everything is healthy" }).waitFor();
  assert.equal(new URL(page.url()).hash, "", "the login is in no history");
  await page.getByRole("link", { name: "add", exact: true }).click();
  await page.getByRole("button", { name: "Run", exact: true }).click();
  await page.locator(".outputs .values", { hasText: "2" }).waitFor();
});

test("the footer says that the debug binary is unoptimised", { skip: "LINESIDE" in process.env }, async () => {
  await page.getByRole("contentinfo").getByText("Unoptimised build").waitFor();
});

test("the page makes the line with which a second machine joins, and sees it come", async () => {
  await page.getByRole("link", { name: "Machines" }).click();
  await page.getByRole("button", { name: "Add a machine" }).click();
  await page.getByLabel("Name (optional)").fill("weld");
  await page.getByRole("button", { name: "Create join command" }).click();
  const line = await page.locator(".panel pre").innerText();
  assert.match(line, /^lineside up --join ls1\./);
  await cluster.start("weld", line.split(" ").slice(1));
  await page.getByText("weld has joined").waitFor();
  await page.getByRole("button", { name: "Add a machine" }).click();
});

test("a third one takes part, and all are on the map", async () => {
  await cluster.start("paint", cluster.run("token", "create").split(" ").slice(1));
  await cluster.settle();
  await page.getByRole("heading", { name: "3 machines" }).waitFor();
  for (const name of ["CPU", "Memory", "Disk", "Share of the work"]) await until(name, async () => (await page.getByRole("meter", { name }).count()) === 3);
  await shot(page, "machines");
});

test("every view follows every other one", async () => {
  for (const view of ["Overview", "Requests", "Models", "Overview", "Jobs", "Parts", "Keys", "Machines", "Overview"]) {
    // This cluster has had no job and no part, so these have no tab.
    if (["Jobs", "Parts"].includes(view)) await go(page, view.toLowerCase());
    await page.getByRole("navigation").getByRole("link", { name: view }).click();
    await page.locator(`main.${view.toLowerCase()}`).waitFor();
  }
  for (const typed of ["constructor", "now", "models/100%", "parts?range=constructor"]) {
    await go(page, typed);
    await page.locator("main :is(h1, h2)").first().waitFor();
  }
});

/** Sends a PNG file to the model that is shown. */
const chooseImage = () => page.locator(".try .drop input").setInputFiles(join(ROOT, "models/samples/color/green.png"));

/** Answers the next request for a prediction with this document, for what no small model gives on every input. */
const predictOnce = (json) => page.route("**/predict", (route) => route.fulfill({ json }), { times: 1 });

test("an anomaly detector shows its score and its heat map", async () => {
  await go(page, "models/anomaly");
  await page.getByRole("article", { name: "anomaly" }).locator(".try .drop").waitFor();
  await chooseImage();
  await page.getByRole("meter", { name: "Anomaly score" }).waitFor();
  await page.locator("svg.boxes rect.heat").waitFor();
  await shot(page, "anomaly");
});

test("a model that was taught without bad images says so, on its page and in the overview", async () => {
  const unknown = "nothing is known about missed defects";
  await go(page, "models/anomaly");
  await page.getByRole("article", { name: "anomaly" }).getByText(unknown).waitFor();
  await page.getByRole("heading", { name: "Teaching report" }).waitFor();
  await go(page, "overview");
  await page.getByRole("article", { name: "anomaly" }).getByText(unknown).waitFor();
  assert.equal(await page.getByText(unknown).count(), 1);
});

test("polygons, visible keypoints and rotated boxes are drawn, and a cut list says so", async () => {
  await go(page, "models/marks");
  await page.getByRole("article", { name: "marks" }).locator(".try .drop").waitFor();
  const corners = [[4, 1], [8, 4], [4, 8], [1, 4]];
  const box = { label: "bolt", index: 0, score: 0.9, box: [1, 1, 8, 8] };
  await predictOnce({ boxes: [{ ...box, polygons: [corners], keypoints: [[2, 2, 0.9], [3, 3, 0.1]] }, { ...box, rotated: { corners } }], truncated: true });
  await chooseImage();
  await page.getByText("The list is truncated").waitFor();
  const counts = () => Promise.all(["polygon", "circle", "rect"].map((tag) => page.locator(`svg.boxes ${tag}`).count()));
  await until("all shapes", async () => (await counts()).join() === "2,1,1");
});

test("a pipeline shows its boxes with their second labels, and its steps, also on a phone and in every language", async () => {
  for (const [locale, width, version] of [["en", 1280, "Version 1"], ["de", 320, "Version 1"], ["zh-CN", 320, "版本 1"]]) {
    const tab = await open(`${cluster.http("press")}/#models/tray-inspection`, { locale, viewport: { width, height: 900 } });
    await tab.locator(".try .drop input").setInputFiles(join(ROOT, "models/samples/tray-inspection/scratched.png"));
    await tab.locator(".prediction .word", { hasText: "NOK" }).waitFor();
    await until("six boxes", async () => (await tab.locator("svg.boxes rect").count()) === 6);
    const counts = [tab.locator("svg.boxes rect.good"), tab.locator("svg.boxes text", { hasText: /^scratch \d[.,]\d{3}$/ }), tab.locator("svg.boxes rect.bad")];
    assert.deepEqual(await Promise.all(counts.map((found) => found.count())), [5, 1, 1]);
    const steps = await tab.locator(".steps tbody tr").allTextContents();
    assert.match(steps.join("\n"), new RegExp(`^partspart-finder${version}[\\d.,]+ [µm]?s\nsurfacesurface-defects${version}[\\d.,]+ [µm]?s$`));
    assert.ok(await tab.evaluate(() => document.documentElement.scrollWidth <= window.innerWidth), `${locale} scrolls sideways`);
    await tab.screenshot({ path: join(OUT, "screenshots", `pipeline-${locale}.png`), fullPage: true });
    await tab.context().close();
  }
});

test("regions, nested boxes, whole-image results and skipped steps are shown, and their names stay text", async () => {
  await go(page, "models/tray-inspection");
  await page.getByRole("article", { name: "tray-inspection" }).locator(".try .drop").waitFor();
  const name = "<img src=x onerror=alert(1)>";
  const inner = { label: "bolt", index: 0, score: 0.9, box: [4, 4, 20, 20], results: { rust: { anomaly: { score: 0.75, anomalous: true } } } };
  await predictOnce({
    reasons: [name],
    boxes: [{ label: "left", index: 0, box: [0, 0, 30, 30], results: { bolts: { boxes: [inner] }, kind: { labels: [{ label: name, score: 0.5 }] } } }],
    steps: [{ name: "rule", state: "done", time_ms: 0, outputs: [{ name: "ok", data: [true] }] }, { name, model: name, version: "2", state: "skipped" }],
  });
  await chooseImage();
  await until("both boxes", async () => (await page.locator("svg.boxes rect").count()) === 2);
  assert.deepEqual(await page.locator("svg.boxes text").allTextContents(), ["left", `${name} 0.500`, "bolt 0.900", "anomalous 0.750"]);
  const text = await page.locator(".prediction").innerText();
  assert.match(text, /rule ok \[true\].*skipped/s);
  assert.doesNotMatch(text, /NaN|undefined/);
  assert.equal(await page.locator("main img").count(), 1, "the image and no other");
});

test("a text gets its labels", async () => {
  await go(page, "models/text-labels");
  await page.getByLabel("Your text").fill("the bearing is hot");
  await page.getByRole("button", { name: "Run", exact: true }).click();
  await page.locator(".prediction meter").first().waitFor();
});

test("entities are marked by characters, and the text stays text", async () => {
  await go(page, "models/entities");
  const text = "🔧 <img src=x onerror=alert(1)> Maria";
  await page.getByRole("article", { name: "entities" }).getByLabel("Your text").fill(text);
  const run = page.getByRole("button", { name: "Run", exact: true });
  await run.click();
  await page.locator(".entities").waitFor();
  await predictOnce({ entities: [{ label: "PERSON", score: 0.9, text: "Maria", start: 31, end: 36 }] });
  await run.click();
  await page.locator(".entities mark", { hasText: /^MariaPERSON$/ }).waitFor();
  assert.equal(await page.locator(".entities").textContent(), `${text}PERSON`);
  await shot(page, "entities");
});

test("documents are reranked", async () => {
  await go(page, "models/reranker");
  await page.getByLabel("Documents, one per line").fill("<b>the bearing is hot</b>\na scratch");
  await page.getByRole("button", { name: "Rerank" }).click();
  await page.locator(".prediction li", { hasText: "<b>the bearing is hot</b>" }).waitFor();
  assert.equal(await page.locator(".prediction li").count(), 2);
});

test("a table is pasted or chosen, and each row gets its class", async () => {
  await go(page, "models/table-classes");
  const classes = page.locator(".rows td", { hasText: /^(good|worn)$/ });
  await page.getByLabel("Rows, as CSV or JSON").waitFor();
  await page.getByRole("button", { name: "Run", exact: true }).click();
  await until("the example's row", async () => (await classes.count()) === 1);
  const buffer = Buffer.from("\ufefftemperature;pressure\r\n71,5;2,1\r\n20;1\r\n");
  await page.locator(".try .drop input").setInputFiles({ name: "shift.csv", mimeType: "application/vnd.ms-excel", buffer });
  await until("the file's rows", async () => (await classes.count()) === 2);
  await shot(page, "table");
});

test("the snippets run as they stand", async () => {
  const anonymous = await open(`${cluster.http("press")}/#models`);
  for (const [model, expected] of [["add", /sum.*2\.0/s], ["text-labels", /labels.*score/s], ["reranker", /relevance_score/], ["table-classes", /good|worn/]]) {
    await go(anonymous, `models/${model}`);
    const article = anonymous.getByRole("article", { name: model });
    for (const [language, program] of [["curl", "sh"], ["Python", "python3"]]) {
      await article.getByRole("button", { name: language }).click();
      const text = await article.getByLabel(language, { exact: true }).innerText();
      const answer = execFileSync(program, ["-c", text], { encoding: "utf8", env: { ...process.env, LINESIDE_KEY: cluster.guestKey } });
      assert.match(answer, expected, `${model}, ${language}: ${answer}`);
    }
  }
  await anonymous.context().close();
});

test("a picture dropped on a model gets its boxes and a verdict, and labels stay text", async () => {
  await go(page, "models/marks");
  const drop = page.getByRole("article", { name: "marks" }).locator(".try .drop");
  await drop.waitFor();
  // A plate with three marks, drawn here.
  const file = await page.evaluateHandle(async () => {
    const canvas = new OffscreenCanvas(1280, 960);
    const plate = /** @type {OffscreenCanvasRenderingContext2D} */ (canvas.getContext("2d"));
    plate.fillStyle = "#b8bec4";
    plate.fillRect(0, 0, 1280, 960);
    for (let y = 0; y < 960; y += 3) {
      plate.fillStyle = `rgb(255 255 255 / ${(Math.sin(y * 12.9) + 1) * 6}%)`;
      plate.fillRect(0, y, 1280, 2);
    }
    plate.fillStyle = "#111";
    for (const [x, y, width, height, turn] of [[180, 130, 70, 16, 0.5], [790, 480, 45, 30, 0], [1100, 800, 80, 12, -0.4]]) {
      plate.beginPath();
      plate.ellipse(x, y, width, height, turn, 0, 7);
      plate.fill();
    }
    const transfer = new DataTransfer();
    transfer.items.add(new File([await canvas.convertToBlob()], "part.png", { type: "image/png" }));
    return transfer;
  });
  await drop.dispatchEvent("drop", { dataTransfer: file });
  await page.locator(".prediction .word", { hasText: "NOK" }).waitFor();
  await until("three boxes", async () => (await page.locator("svg.boxes rect").count()) === 3);
  assert.match(await page.locator("svg.boxes text").first().textContent(), /^<img src=x onerror="alert\(1\)"> \d\.\d{3}/);
  assert.equal(await page.locator("main img").count(), 1, "the picture and no other");
  await shot(page, "picture");
});

test("scores have three decimals, and stay on one line", async () => {
  await predictOnce({ labels: [0.99999, 0.5, 1e-9].map((score, index) => ({ label: "crack", index, score })) });
  await chooseImage();
  const scores = page.locator(".prediction li span:last-child");
  await until("three scores", async () => (await scores.allTextContents()).join() === "1.000,0.500,0.000");
  const heights = await scores.evaluateAll((all) => all.map((it) => it.offsetHeight));
  assert.equal(new Set(heights).size, 1);
});

test("a conversation streams, can be stopped, and sends its earlier turns", async () => {
  await go(page, "models/talk");
  const say = async (text) => {
    const request = page.waitForRequest("**/v1/chat/completions");
    await page.getByLabel("Your question").fill(text);
    await page.keyboard.press("Enter");
    const { messages } = (await request).postDataJSON();
    await until("the text grows", async () => (await page.locator(".answer").count()) === (messages.length + 1) / 2);
    const stop = page.getByRole("button", { name: "Stop" });
    // The text may come to its own end first.
    if (await stop.isVisible()) await stop.click({ timeout: 2_000 }).catch(() => {});
    await page.getByRole("button", { name: "Ask" }).waitFor();
    return messages.map(({ role }) => role);
  };
  const events = 'data: {"choices":[{"delta":{"content":"<b>rust</b>"}}]}\n\n';
  // The small model's own response would fill its context.
  await page.route("**/v1/chat/completions", (route) => route.fulfill({ body: events }), { times: 1 });
  assert.deepEqual(await say("<script>alert(1)</script>"), ["user"]);
  assert.deepEqual(await say("the weld ~"), ["user", "assistant", "user"]);
  assert.equal(await page.locator(".answer").first().innerText(), "<b>rust</b>");
  await page.getByText(/tokens?, .* per second/).waitFor();
  await shot(page, "text");
  await page.getByRole("button", { name: "New conversation" }).click();
  await page.getByRole("log").waitFor({ state: "detached" });
});

test("texts are compared", async () => {
  await go(page, "models/embed");
  await page.getByRole("button", { name: "Compare" }).click();
  await until("a table", async () => (await page.locator(".likeness td").count()) === 6);
  await shot(page, "likeness");
});

testOutsidePlant("without a key the page looks, and changes and shows nothing of others", async () => {
  const anonymous = await open(`${cluster.http("press")}/#machines`);
  await anonymous.getByRole("heading", { name: "weld" }).waitFor();
  assert.equal(await anonymous.getByRole("button", { name: /Cordon|Uncordon|Shut down|Add a machine/ }).count(), 0);
  await go(anonymous, "models/add");
  await anonymous.getByRole("table", { name: "Versions" }).waitFor();
  assert.equal(await anonymous.locator("input[type=file]").or(anonymous.getByRole("button", { name: /Unload|Roll back/ })).or(anonymous.getByRole("link", { name: "Keys" })).count(), 0);
  await go(anonymous, "parts");
  await anonymous.getByText("Log in to see the inspected parts").waitFor();
  await go(anonymous, "requests");
  await anonymous.locator(".list .link").first().click();
  assert.equal(await anonymous.locator(".more img, .more pre").count(), 0);
  await anonymous.context().close();
});

testOutsidePlant("a key that may do everything with models cannot shut a machine down", async () => {
  const key = cluster.run("keys", "create", "--name", "models", "--method", "*").split(/\s/)[0];
  await until("the key is known", async () => !(await cluster.call("models.list", {}, key)).error);
  const other = await open(`${cluster.http("press")}/#machines`);
  await other.getByRole("button", { name: "Log in" }).click();
  await other.getByLabel("API key").fill(key);
  await other.getByRole("dialog").getByRole("button", { name: "Log in" }).click();
  await other.getByRole("button", { name: "Log out" }).waitFor();
  await go(other, "models/add");
  await other.getByRole("button", { name: "Unload" }).waitFor();
  await go(other, "machines");
  assert.equal(await other.getByRole("button", { name: /Cordon|Uncordon|Shut down/ }).count(), 0);
  const { result } = await cluster.call("cluster.members");
  const refused = await cluster.call("member.drain", { node: result.members[0].node }, key);
  assert.equal(refused.error.data.name, "PERMISSION_DENIED");
  await other.context().close();
});

test("the last pictures are seen again by whoever may", async () => {
  await go(page, "requests");
  await page.locator("tr", { hasText: /marks.*NOK/ }).locator("button").first().click();
  await page.locator(".more pre", { hasText: "NOK" }).waitFor();
  await page.getByRole("button", { name: "Run again" }).click();
  // The new answer says which model it is of.
  await page.locator(".more pre", { hasText: '"model_name": "marks"' }).waitFor();
  await shot(page, "requests");
});

test("equal errors are one row, the lists hold still while one is open, and a long one shows all on request", async () => {
  const wrong = async (model) => assert.equal((await fetch(`${cluster.http("press")}/v2/models/${model}/infer`, { method: "POST", body: "{}" })).status, 404);
  const errors = page.getByRole("table", { name: "Recent errors" });
  // The request of the test before is still open.
  await page.getByText("The lists are paused").waitFor();
  for (let count = 0; count < 3; count++) await wrong("none");
  const other = await open(`${cluster.http("press")}/#requests`);
  await other.getByRole("table", { name: "Recent errors" }).getByRole("row", { name: /none.*×3/ }).waitFor();
  await other.context().close();
  assert.equal(await errors.getByRole("row", { name: /none/ }).count(), 0);
  await page.getByRole("button", { expanded: true }).click();
  await errors.getByRole("row", { name: IS_PLANT ? /none.*×3/ : /127\.0\.0\.1 none.*×3/ }).waitFor();
  for (let count = 0; count < 20; count++) await wrong(`none-${count}`);
  // The list of all requests has such a button too, and may get it first.
  await page.locator("section", { hasText: "Recent errors" }).getByRole("button", { name: /Show all/ }).click();
  await errors.locator("tbody tr").nth(19).waitFor();
});

testOutsidePlant("a job is cancelled by an operator, and not without a login", async () => {
  const body = JSON.stringify({ model: "add", input: { a: [1], b: [2] }, scheduled_at: "2099-01-01T00:00:00Z" });
  await fetch(`${cluster.http("press")}/v1/predictions`, { method: "POST", body });
  const anonymous = await open(`${cluster.http("press")}/#jobs`);
  await anonymous.locator("td", { hasText: "queued" }).waitFor();
  assert.equal(await anonymous.locator("tbody").getByRole("button", { name: "Cancel" }).count(), 0);
  await go(page, "jobs");
  await page.locator("tbody").getByRole("button", { name: "Cancel" }).click();
  await anonymous.locator("td", { hasText: "cancelled" }).waitFor();
  await shot(page, "jobs");
  await anonymous.context().close();
});

test("a machine's card names what only it has, with the remedy", async () => {
  await go(page, "machines");
  const losses = page.locator(".machine .losses", { hasText: "the only CA host" });
  await losses.getByText(/Only on this machine/).click();
  await losses.getByText(/lineside certs add-host/).waitFor();
  await shot(page, "redundancy");
});

test("a cordoned machine takes no work until it is told to", async () => {
  await go(page, "machines");
  const weld = page.locator(".machine", { hasText: "weld" });
  await weld.getByRole("button", { name: "Cordon", exact: true }).click();
  await weld.getByRole("button", { name: "Uncordon" }).click();
  await weld.getByRole("button", { name: "Cordon", exact: true }).waitFor();
});

test("a killed machine is silent, then down, and works again when it is back", async () => {
  const pair = new Cluster(join(OUT, "killed"), DETECTING).keepModels("add");
  let isOver = false;
  try {
    await pair.start("press");
    await pair.start("weld", pair.run("token", "create").split(" ").slice(1));
    await pair.settle();
    const tab = await open(`${pair.http("press")}/`);
    const body = JSON.stringify({ a: [1], b: [2] });
    const load = until("the load ends", async () => {
      await (await fetch(`${pair.http("press")}/v2/models/add/generate`, { method: "POST", body })).text();
      return isOver;
    });
    await tab.getByRole("article", { name: "add" }).getByText("Requests per second").waitFor();
    const node = (name) => tab.getByRole("list", { name: "Nodes" }).getByRole("listitem").filter({ hasText: name });
    await tab.getByRole("region", { name: "Path of requests" }).getByText("least_load").waitFor();
    await tab.getByRole("list", { name: "Gateways" }).getByText(/100\s%/).waitFor();
    await node("weld").getByText(/in flight/).waitFor();
    await shot(tab, "overview");
    const began = Date.now();
    const since = () => `${((Date.now() - began) / 1000).toFixed(1)} s`;
    pair.kill("weld");
    await tab.getByRole("heading", { name: /weld (has not responded|has been down)/ }).waitFor();
    const silent = since();
    await tab.getByRole("heading", { name: /weld has been down/ }).waitFor();
    console.log(`weld: silent after ${silent}, down after ${since()}`);
    await node("weld").getByText("down", { exact: true }).waitFor();
    await node("press").getByText(/100\s%/).waitFor();
    await shot(tab, "down");
    await go(tab, "machines");
    await tab.getByRole("heading", { name: "1 of 2 machines running" }).waitFor();
    await go(tab, "overview");
    isOver = true;
    await load;
    await pair.start("weld");
    await tab.getByRole("heading", { name: "Everything is healthy" }).waitFor();
    await tab.context().close();
  } finally {
    isOver = true;
    pair.close();
  }
});

test("a gateway that says nothing any more is told, with the time", async () => {
  const other = await open(`${cluster.http("paint")}/`);
  await other.getByRole("heading", { name: "Everything is healthy" }).waitFor();
  // As a machine without power: its connections stand.
  cluster.kill("paint", "SIGSTOP");
  await other.getByRole("heading", { name: /This gateway has not responded since/ }).waitFor();
  await go(other, "machines");
  await other.locator(".lost", { hasText: "has not responded" }).waitFor();
  await go(other, "overview");
  cluster.kill("paint");
  await cluster.start("paint");
  await other.getByRole("heading", { name: "Everything is healthy" }).waitFor();
  await other.context().close();
});

for (const [colorScheme, locale] of [["light", "en"], ["dark", "de"], ["light", "zh-CN"]].slice(0, IS_FULL ? undefined : 1)) {
  test(`axe finds nothing in ${colorScheme}, ${locale}`, async () => {
    const other = await open(`${cluster.http("press")}/`, { colorScheme, locale, bypassCSP: true });
    for (const view of VIEWS) {
      await go(other, view);
      await other.locator("main :is(h1, h2):visible").first().waitFor();
      await assertAccessible(other, view);
      await shot(other, `${locale}-${view.replace("/", "-")}`);
    }
    await other.context().close();
  });
}

test("a phone shows all of it without sideways scrolling", async () => {
  const phone = await open(`${cluster.http("press")}/`, { viewport: { width: 320, height: 640 } });
  for (const view of VIEWS) {
    await go(phone, view);
    await phone.locator("main :is(h1, h2):visible").first().waitFor();
    await assertFits(phone, view);
    await phone.screenshot({ path: join(OUT, "screenshots", `phone-${view.replace("/", "-")}.png`), fullPage: true });
  }
  await phone.context().close();
});

test("everything can be reached with the keyboard", async () => {
  for (const view of VIEWS) {
    await go(page, view);
    await page.locator("main :is(h1, h2):visible").first().waitFor();
    await page.evaluate(() => /** @type {HTMLElement} */ (document.activeElement).blur());
    const count = () => page.locator("a:visible, button:visible:enabled, input:visible, select:visible, textarea:visible").count();
    const wanted = await count();
    const reached = new Set();
    for (let presses = 0; presses < 3 * wanted + 10 && reached.size < wanted; presses++) {
      await page.keyboard.press("Tab");
      const at = await page.evaluate(() => [...document.querySelectorAll("a, button, input, select, textarea")].indexOf(document.activeElement));
      if (at >= 0) reached.add(at);
    }
    assert.ok(reached.size >= wanted, `${view}: ${reached.size} of ${wanted}`);
  }
});

test("the display above the line fills any screen", async () => {
  for (const [name, width, height] of [["1080p", 1920, 1080], ["4k", 3840, 2160], ["upright", 1080, 1920]]) {
    const wall = await open(`${cluster.http("press")}/#wall`, { viewport: { width, height } });
    await wall.getByRole("heading", { name: "Everything is healthy" }).waitFor();
    const fits = await wall.evaluate(() => document.documentElement.scrollHeight <= window.innerHeight);
    assert.ok(fits, `${name} scrolls`);
    await shot(wall, `wall-${name}`);
    await wall.context().close();
  }
});

test("shutting a machine down asks first", async () => {
  await go(page, "machines");
  const paint = page.locator(".machine", { hasText: "paint" });
  await paint.getByRole("button", { name: "Shut down" }).click();
  await paint.getByRole("button", { name: "Shut paint down" }).click();
  await paint.getByText("left", { exact: true }).waitFor();
});

test("an update after which images are rejected shows, until it is taken back", async () => {
  const wall = await open(cluster.http("press"));
  const image = readFileSync(join(ROOT, "models/samples/surface-defects/ok-00.png"));
  const inspect = async () => {
    const response = await fetch(`${cluster.http("press")}/v2/models/surface-defects/predict`, { method: "POST", body: image });
    await response.arrayBuffer();
    return response.ok;
  };
  await until("an image is inspected", inspect);
  const settings = join(cluster.home, "models/surface-defects/model.toml");
  const before = readFileSync(settings, "utf8");
  const heading = wall.getByRole("heading", { name: "Requests for surface-defects are rejected" });
  try {
    writeFileSync(settings, "");
    await until("the rejections show", async () => !(await inspect()) && heading.isVisible());
    await wall.locator(".verdict.bad").waitFor();
    await shot(wall, "rejected");
  } finally {
    writeFileSync(settings, before);
  }
  await until("they are gone", async () => (await inspect()) && !(await heading.isVisible()));
  await wall.close();
});

testOutsidePlant("a gateway with a route shows its upstream, who answered, and when the upstream is down", async () => {
  assert.equal(await page.getByRole("navigation").getByRole("link", { name: "Upstreams" }).count(), 0);
  const [hq, edge] = ["hq", "edge"].map((name) => new Cluster(join(OUT, name)).keepModels("add"));
  try {
    await hq.start("press");
    await hq.settle();
    const settings = join(edge.home, "lineside.toml");
    const upstream = `[[upstreams]]\nname = "hq"\nurls = ["${hq.http("press")}"]\nprotocol = "lineside"\nrequests_per_day = 1000\n`;
    const route = '[[routes]]\nmodel = "remote-add"\n[[routes.targets]]\nupstream = "hq"\nmodel = "add"\nwhen = ["missing"]\n';
    writeFileSync(settings, upstream + route);
    await edge.start("press", ["up", "--config", settings]);
    const inputs = ["a", "b"].map((name) => ({ name, datatype: "FP32", shape: [1], data: [1] }));
    const add = async () => (await edge.call("infer", { model: "remote-add", inputs })).result;
    await until("the upstream answers", add);
    assert.match(edge.run("upstreams"), /^hq +press +lineside +up /m);
    assert.match(edge.run("upstreams", "--check", "hq"), /^press +remote-add +hq\/add +ok /m);

    const tab = await open(`${edge.http("press")}/`);
    await tab.getByRole("navigation").getByRole("link", { name: "Upstreams" }).click();
    const upstreams = tab.getByRole("table", { name: "Upstreams" });
    await upstreams.getByRole("row", { name: /healthy.*1,000 requests/ }).waitFor();
    await tab.getByRole("table", { name: "Routes" }).getByRole("row", { name: /remote-add.*hq\/add.*missing/ }).waitFor();
    await shot(tab, "upstreams");
    await go(tab, "requests");
    await tab.getByText("hq/add (missing)").first().waitFor();

    hq.close();
    await go(tab, "upstreams");
    await until("the upstream is down", async () => !(await add()) && upstreams.locator(".state.bad", { hasText: "down" }).isVisible());
    assert.throws(() => edge.run("upstreams", "--check"), { status: 1 });
    await go(tab, "overview");
    await tab.getByRole("heading", { name: "An upstream needs attention" }).waitFor();
    await tab.context().close();
  } finally {
    hq.close();
    edge.close();
  }
});

testOutsidePlant("a skipped subfolder and a rejected webhook are shown with the jobs, in each language", async () => {
  const receiver = createServer((_, response) => response.writeHead(404).end());
  await new Promise((listening) => receiver.listen(0, "127.0.0.1", listening));
  const plant = new Cluster(join(OUT, "jobs")).keepModels("add");
  try {
    const [settings, folder] = ["lineside.toml", "camera"].map((name) => join(plant.home, name));
    mkdirSync(join(folder, "monday"), { recursive: true });
    writeFileSync(join(folder, "monday/part.json"), "{}");
    const broker = `[[brokers]]\nname = "camera"\nkind = "folder"\nurl = "${folder}"\nmodel = "add"\n`;
    writeFileSync(settings, `[jobs]\nwebhook_hosts = ["127.0.0.1"]\n${broker}`);
    await plant.start("press", ["up", "--config", settings]);
    const body = JSON.stringify({ model: "add", input: { a: [1], b: [2] }, webhook: `http://127.0.0.1:${receiver.address().port}/` });
    await until("a job is accepted", async () => (await fetch(`${plant.http("press")}/v1/predictions`, { method: "POST", body })).ok);
    for (const [locale, ofFolder, ofWebhook] of [
      ["en-GB", /A watched folder.*camera/, /Webhooks do not arrive.*404/],
      ["de-DE", /Ein überwachter Ordner.*camera/, /Webhooks kommen nicht an.*404/],
      ["zh-CN", /监视文件夹.*camera/, /Webhook 未送达.*404/],
    ]) {
      const tab = await open(`${plant.http("press")}/#jobs`, { locale });
      for (const text of [ofFolder, ofWebhook]) await tab.locator("main.jobs p", { hasText: text }).first().waitFor();
      await shot(tab, `jobs-diagnostics-${locale}`);
      await tab.context().close();
    }
  } finally {
    plant.close();
    receiver.close();
  }
});

testOutsidePlant("a page of a listed origin streams a chat, and one of another origin cannot", async () => {
  const site = createServer((_, response) => response.setHeader("Content-Type", "text/html").end("<title>Panel</title>"));
  await new Promise((listening) => site.listen(0, "127.0.0.1", listening));
  const [listed, other] = ["localhost", "127.0.0.1"].map((host) => `http://${host}:${site.address().port}`);
  const shared = new Cluster(join(OUT, "cors")).keepModels("talk");
  const tab = await browser.newPage();
  tab.setDefaultTimeout(PATIENCE_MS);
  try {
    const settings = join(shared.home, "lineside.toml");
    writeFileSync(settings, `[gateway]\nallowed_origins = ["${listed}"]\n`);
    await shared.start("press", ["up", "--config", settings]);
    await shared.settle();
    const chat = async (gateway) => {
      const body = JSON.stringify({ model: "talk", stream: true, max_tokens: 5, messages: [{ role: "user", content: "the weld" }] });
      // These headers need a preflight, as those of OpenAI's client library do.
      const headers = { "Content-Type": "application/json", Authorization: "Bearer none", "X-Stainless-Lang": "js" };
      const response = await fetch(`${gateway}/v1/chat/completions`, { method: "POST", headers, body });
      let events = "";
      for await (const text of response.body.pipeThrough(new TextDecoderStream())) events += text;
      return { id: response.headers.get("x-request-id"), events };
    };
    await tab.goto(listed);
    const { id, events } = await tab.evaluate(chat, shared.http("press"));
    assert.match(id, /^[0-9a-f]{32}$/);
    assert.match(events, /"content":"[^"][^]*data: \[DONE\]/);
    await tab.goto(other);
    await assert.rejects(tab.evaluate(chat, shared.http("press")), /Failed to fetch/);
  } finally {
    await tab.close();
    shared.close();
    site.close();
  }
});

test("the dashboard and the alerts ask for metrics that there are", async () => {
  // This cluster has no station and no backup. The reference is generated from a member that has them.
  const reference = readFileSync(join(ROOT, "docs/reference/metrics.md"), "utf8");
  const optional = reference.match(/lineside_(station|records|backup)_\w+/g);
  const there = (await (await fetch(`${cluster.http("press")}/metrics`)).text()) + optional.join("\n");
  for (const file of ["deploy/config/grafana.json", "deploy/config/alerts.yml"]) {
    const named = readFileSync(join(ROOT, file), "utf8").match(/lineside_\w+/g) ?? [];
    // Only a gateway with HTTPS has a certificate for it.
    const missing = [...new Set(named)].filter((name) => !there.includes(name) && !name.includes("web_certificate"));
    assert.deepEqual(missing, [], file);
  }
  execFileSync("promtool", ["check", "rules", join(ROOT, "deploy/config/alerts.yml")]);
});
