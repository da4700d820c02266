/** An operator's day in Chromium, against two members. Each effect is checked outside the page, too. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename, join, resolve } from "node:path";
import { after, test } from "node:test";

import { assertStatus, go, logOut, open, shot, testOutsidePlant } from "./browser.js";
import { Cluster, IS_PLANT, OUT, ROOT, until } from "./cluster.js";

const PIPELINE = "tray-inspection";
const MARKUP = "=1+1<img src=x onerror=alert(1)>";
/** The shift, oldest first: part number, sample image, and the gateway that is sent it. */
const SHIFT = [["A-1", "good", "press"], ["A-2", "scratched", "weld"], ["A-3", "good", "weld"], ["A-4", "incomplete", "press"], [MARKUP, "mixed", "weld"]];

const cluster = new Cluster(join(OUT, "operator"));
after(() => cluster.close());

const sample = (name) => readFileSync(join(ROOT, `models/samples/${PIPELINE}/${name}.png`));
const button = (scope, name) => scope.getByRole("button", { name, exact: true });
const visit = (view) => page.getByRole("navigation").getByRole("link", { name: view }).click();

function http(member, path, key, options = {}) {
  return fetch(cluster.http(member) + path, { ...options, headers: { ...(key && { "X-Api-Key": key }), ...options.headers } });
}

async function records(query = "") {
  return (await (await http("press", `/v1/records?${query}`, operator)).json()).records ?? [];
}

/** Drops files, by default of `models/`, on the drop zone with this label. */
async function drop(label, ...paths) {
  const files = paths.map((path) => [basename(path), [...readFileSync(resolve(ROOT, "models", path))]]);
  const dataTransfer = await page.evaluateHandle((files) => {
    const transfer = new DataTransfer();
    for (const [name, bytes] of files) transfer.items.add(new File([new Uint8Array(bytes)], name));
    return transfer;
  }, files);
  await page.getByText(label).dispatchEvent("drop", { dataTransfer });
}

/** What the model `gauge` makes of 1 + 2. */
function gauge(member, key) {
  const inputs = [["a", 1], ["b", 2]].map(([name, value]) => ({ name, datatype: "FP32", shape: [1], data: [value] }));
  return http(member, "/v2/models/gauge/infer", key, { method: "POST", body: JSON.stringify({ inputs }) });
}

/** Waits until both gateways respond with this version of `gauge`, and with its sum. */
async function serves(version, sum) {
  for (const member of ["press", "weld"]) {
    await until(`${member} responds with version ${version}`, async () => {
      const response = await (await gauge(member)).json();
      return response.model_version === version && response.outputs[0].data[0] === sum;
    });
  }
}

/** Opens the record of a part from the gallery. */
async function openPart(part) {
  await visit("Parts");
  await page.locator("a.part", { hasText: part }).click();
  return page.getByRole("dialog");
}

cluster.keepModels(PIPELINE, "part-finder", "surface-defects");
await cluster.start("press");
await cluster.start("weld", cluster.run("token", "create").split(" ").slice(1));
await cluster.settle();
const settings = join(cluster.home, "records.toml");
writeFileSync(settings, `[records]\nmodels = ["${PIPELINE}"]\nok_image_share = 1.0\n`);
cluster.run("config", "push", settings);
const [operator] = cluster.run("keys", "create", "--name", "anna", "--role", "operator").split(/\s/);
for (const member of ["press", "weld"]) {
  await until(`${member} knows the key`, async () => (await http(member, "/v1/records", operator)).ok);
  await cluster.recording(member);
}
for (const [part, image, member] of SHIFT) {
  const response = await http(member, `/v2/models/${PIPELINE}/predict`, undefined, { method: "POST", headers: { "X-Lineside-Part": part }, body: sample(image) });
  assert.equal(response.status, 200, await response.text());
}
await until("every part has its record", async () => (await records()).length === SHIFT.length);
const page = await open(cluster.http("press"), { isKeyless: true });

test("an operator logs in with a key", async () => {
  // Where keys are required, the dialog opens by itself.
  if (!IS_PLANT) await button(page, "Log in").first().click();
  await page.getByLabel("API key").fill(operator);
  await button(page.getByRole("dialog"), "Log in").click();
  await button(page, "Log out").waitFor();
});

test("an operator finds why a part was NOK, also if another gateway took it", async () => {
  await visit("Parts");
  await until("all parts", async () => (await page.locator("a.part").count()) === SHIFT.length);
  await button(page.getByRole("group", { name: "Verdict" }), "NOK").click();
  await until("the bad parts", async () => (await page.locator("a.part").count()) === 3);
  await shot(page, "operator-parts");
  await page.getByLabel("Part number").fill("A-2");
  await page.getByLabel("Part number").press("Enter");
  await until("one part", async () => (await page.locator("a.part").count()) === 1);
  await page.locator("a.part").click();
  const record = page.getByRole("dialog");
  assert.match(await record.getByRole("region", { name: "Why" }).innerText(), /scratch/);
  // The sample's scratch is in the middle of the lower row.
  const scratched = record.locator("svg.boxes rect.bad");
  await scratched.waitFor();
  assert.deepEqual(await scratched.evaluate((rect) => ["x", "y"].map((side) => Math.round(rect.getAttribute(side)))), [97, 97]);
  await shot(page, "operator-why");
  const [download] = await Promise.all([page.waitForEvent("download"), button(record, "Download image").click()]);
  assert.ok(readFileSync(await download.path()).equals(sample("scratched")), "the image is the original");
  await button(record, "Close").click();
});

test("a part number with markup stays text", async () => {
  const record = await openPart(MARKUP);
  await record.getByText(MARKUP).first().waitFor();
  assert.equal(await page.locator('img[src="x"]').count(), 0);
  await button(record, "Close").click();
});

test("an operator marks a verdict as wrong", async () => {
  const record = await openPart("A-2");
  await button(record, "This verdict was wrong").click();
  await record.getByRole("radio", { name: "OK", exact: true }).check();
  await button(record, "Save correction").click();
  await record.getByText("Corrected to OK").waitFor();
  await button(record, "Close").click();
  const corrected = await records("corrected=true");
  assert.deepEqual(corrected.map(({ part, verdict, correction }) => [part, verdict, correction.verdict]), [["A-2", "nok", "ok"]]);
  assert.match(corrected[0].correction.by, /anna/);
});

test("an operator downloads the shift, with the correction and without a formula", async () => {
  await visit("Parts");
  const [download] = await Promise.all([page.waitForEvent("download"), button(page, "Download CSV").click()]);
  assert.match(download.suggestedFilename(), /\.csv$/);
  const read = "import csv, json, sys; print(json.dumps(list(csv.DictReader(open(sys.argv[1], encoding='utf-8-sig', newline='')))))";
  const rows = JSON.parse(execFileSync("python3", ["-c", read, await download.path()], { encoding: "utf8" }));
  assert.deepEqual(rows.map((row) => [row.part, row.verdict, row.recorded_verdict, row.member]).reverse(), [
    ["A-1", "ok", "ok", "press"],
    ["A-2", "ok", "nok", "weld"],
    ["A-3", "ok", "ok", "weld"],
    ["A-4", "nok", "nok", "press"],
    [`'${MARKUP}`, "nok", "nok", "weld"],
  ]);
  assert.equal(rows.find((row) => row.part === "A-2").recorded_label, "scratch");
});

test("a model that is dropped with its settings gives verdicts", async () => {
  await visit("Models");
  await drop("Drop a model here, or choose one", "repository/color/1/model.onnx", "repository/color/model.toml");
  await page.getByLabel("Model name").fill("paint");
  await button(page, "Upload").click();
  await page.getByText("paint version 1 is uploaded").waitFor();
  const body = readFileSync(join(ROOT, "models/samples/color/red.png"));
  await until("red is NOK", async () => (await (await http("weld", "/v2/models/paint/predict", undefined, { method: "POST", body })).json()).verdict === "NOK");
});

test("an operator uploads a model and a second version, and rolls back", async () => {
  await visit("Models");
  await drop("Drop a model here, or choose one", "repository/add/1/model.onnx");
  await page.getByLabel("Model name").fill("gauge");
  await button(page, "Upload").click();
  await page.getByText("gauge version 1 is uploaded").waitFor();
  await serves("1", 3);

  await page.locator('main a[href="#models/gauge"]').first().click();
  await drop("Drop a new version here, or choose one", "test/add-offset/1/model.onnx");
  await button(page, "Upload").click();
  await page.getByText("gauge version 2 is uploaded").waitFor();
  await serves("2", 4);

  await button(page, "Roll back to version 1").click();
  await button(page, "Roll back").click();
  await page.getByRole("table", { name: "Versions" }).getByRole("row", { name: /Version 1.*serving.*press.*weld/ }).waitFor();
  await serves("1", 3);
  await shot(page, "operator-rolled-back");
});

test("a version that passes the bad parts of the shift is uploaded only on a second click", async () => {
  const lax = join(OUT, "operator", `${PIPELINE}.toml`);
  writeFileSync(lax, '[[steps]]\nname = "parts"\nmodel = "part-finder"\n\n[verdict]\nrequire = [{ step = "parts", min_count = 1 }]\n');
  await go(page, `models/${PIPELINE}`);
  await drop("Drop a new version here, or choose one", lax);
  await button(page, "Upload").click();
  await page.getByRole("alert").filter({ hasText: /recorded parts|confirmed as bad/ }).waitFor();
  await shot(page, "operator-known-bad");
  await button(page, "Upload anyway").click();
  await page.getByText(`${PIPELINE} version 2 is uploaded`).waitFor();
});

test("an operator creates a key, which works within its scope until it is revoked", async () => {
  await visit("Keys");
  await button(page, "New key").click();
  await page.getByLabel("Name", { exact: true }).fill("camera-7");
  await page.getByLabel("Models").fill("gauge");
  await button(page, "Create key").click();
  const key = await page.locator(".secret pre").innerText();
  await shot(page, "operator-key");
  await until("the other gateway accepts the key", async () => (await gauge("weld", key)).ok);
  assert.equal((await http("weld", "/v1/records", key)).status, 403);
  const outside = await http("weld", `/v2/models/${PIPELINE}/predict`, key, { method: "POST", body: sample("good") });
  assert.ok([403, 404].includes(outside.status), `another model responds with ${outside.status}`);

  await button(page, "Revoke camera-7").click();
  await button(page, "Revoke").click();
  await until("the other gateway rejects the key", async () => (await gauge("weld", key)).status === 401);
});

test("an operator follows the log of another machine, whose markup stays text", async () => {
  await visit("Machines");
  await page.getByRole("link", { name: "Log of weld" }).click();
  await page.getByRole("heading", { name: "Log of weld" }).waitFor();
  await page.locator("main td code").first().waitFor();
  const broken = join(cluster.home, "models/chain.toml");
  writeFileSync(broken, `[[steps]]\n"${MARKUP}" = 1\n`);
  await page.locator("main td code", { hasText: MARKUP }).first().waitFor();
  rmSync(broken);
  assert.equal(await page.locator("main img").count(), 0);
  await shot(page, "operator-log");
});

test("a login link works once", async () => {
  const [printed, code] = /http:\/\/\S+(#code=\S+)/.exec(cluster.run("login"));
  const link = IS_PLANT ? `${cluster.http("press")}/${code}` : printed;
  const first = await open(link);
  await button(first, "Log out").waitFor();
  assert.doesNotMatch(first.url(), /code=/);
  await first.getByRole("navigation").getByRole("link", { name: "Parts" }).click();
  await first.locator("a.part").first().waitFor();

  const second = await open(link);
  await second.getByRole("alert").filter({ hasText: /link|code/ }).waitFor();
  assert.equal(await button(second, "Log out").count(), 0);
  await assertStatus(second, /login/, 401);
  await Promise.all([first, second].map((tab) => tab.context().close()));
});

testOutsidePlant("who is not logged in is offered no change and sees no record", async () => {
  const [{ id }] = await records("part=A-4");
  for (const path of ["", `/${id}`, `/${id}/image`, "/csv", "/series"]) {
    assert.ok([401, 403].includes((await http("press", `/v1/records${path}`)).status), path);
  }
  await logOut(page);
  const views = [["overview", PIPELINE], ["parts", /log in/i], [`parts/${id}`, /log in/i], ["models", "gauge"], ["models/gauge", "Version 2"], ["machines", "weld"], ["logs", /log in/i], ["keys", /log in/i]];
  for (const [view, shown] of views) {
    await go(page, view);
    await page.locator(`main.${view.split("/")[0]}`).getByText(shown).first().waitFor();
    const changes = page.getByRole("button", { name: /Upload|Roll back|Serve again|Unload|New key|Revoke|verdict was wrong|Cordon|Shut down|Add a machine/ });
    assert.deepEqual(await changes.or(page.getByText(/Drop a (model|new version)/)).allInnerTexts(), [], view);
    assert.equal(await page.locator("a.part").or(page.getByText("A-4")).count(), 0, view);
  }
});
