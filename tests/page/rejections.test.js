/** Keys' limits, and rejected requests in each view, up to the README's limit of one request a second. */

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, test } from "node:test";

import { go, lookAt, open, testOutsidePlant } from "./browser.js";
import { Cluster, OUT, until } from "./cluster.js";

const cluster = new Cluster(join(OUT, "rejections")).keepModels("add", "embed");
after(() => cluster.close());
await cluster.start("press", ["up"], true);
await cluster.settle();
const page = await open(await cluster.ownerLink());
const button = (name) => page.getByRole("button", { name, exact: true });
const rowOf = (id) => page.getByRole("row").filter({ hasText: id }).first();
const figure = (tab, model, name) => tab.getByRole("article", { name: model }).locator(".figures div", { hasText: name }).locator("dd");

/** Sends a request, and returns its status. */
async function send(model, headers = {}, body = '{"a": [1], "b": [2]}', route = "generate") {
  const response = await fetch(`${cluster.http("press")}/v2/models/${model}/${route}`, { method: "POST", headers, body });
  await response.arrayBuffer();
  return response.status;
}

/** Creates a key in the form. */
async function create(name, rate, burst) {
  await button("New key").click();
  for (const [label, text] of [["Name", name], ["Rate", rate], ["Burst", burst]]) await page.getByLabel(label, { exact: true }).fill(text);
  await button("Create key").click();
  return { id: await page.locator(".secret [role=status] small").innerText(), headers: { "X-Api-Key": await page.locator(".secret pre").innerText() } };
}

/** Opens a tab whose messages from the gateway pass through `reviver`. */
async function openEdited(view, reviver) {
  const tab = await open(`${cluster.http("press")}/#${view}`);
  await tab.routeWebSocket(/rpc\/ws/, (socket) => socket.connectToServer().onMessage((text) => socket.send(JSON.stringify(JSON.parse(text, reviver)))));
  await tab.reload();
  return tab;
}

let limited, other;

test("keys show their ids and limits, and a limit can be changed", async () => {
  await go(page, "keys");
  [limited, other] = [await create("scanner", "1/h", "2"), await create("camera", "", "")];
  await rowOf(limited.id).getByText("1/h, burst 2").waitFor();
  await rowOf(other.id).getByText("Gateway's default").waitFor();

  const save = async (rate) => {
    await page.getByLabel("Rate", { exact: true }).fill(rate);
    await button("Save limit").click();
  };
  await button("Change the limit of camera").click();
  await save("fast");
  await page.getByRole("alert").filter({ hasText: "expected a rate" }).waitFor();
  await lookAt(page, "key-limit");
  await save("30/min");
  await rowOf(other.id).getByText("30/min, burst 1").waitFor();
  await button("Change the limit of camera").click();
  assert.equal(await page.getByLabel("Rate", { exact: true }).inputValue(), "30/min");
  await save("");
  await rowOf(other.id).getByText("Gateway's default").waitFor();
  assert.equal(await send("add", other.headers), 200);

  await button("Revoke camera").click();
  await page.getByText(`Whoever uses camera (${other.id})`).waitFor();
  await button("Revoke").click();
  await rowOf(other.id).getByText("revoked").waitFor();
  assert.equal(await rowOf(other.id).getByRole("button").count(), 0);
});

test("the overview and a model's chart count rejections, also if no request was served", async () => {
  const statuses = [];
  for (const model of ["add", "add", "add", "add", "add", "embed"]) statuses.push(await send(model, limited.headers));
  assert.deepEqual(statuses, [200, 200, 429, 429, 429, 429]);
  assert.equal(await send("add", {}, "{"), 400);
  await go(page, "overview");
  for (const [model, name, count] of [["add", "Rate-limited", 3], ["add", "Other rejections", 1], ["embed", "Rate-limited", 1]]) {
    await figure(page, model, name).getByText(String(count), { exact: true }).waitFor();
  }
  await page.getByRole("list", { name: "Gateways" }).getByText("Rate-limited: 4 since the start").waitFor();
  assert.equal(await page.getByRole("list", { name: "Idle" }).count(), 0);
  await lookAt(page, "rejections-overview");

  await go(page, "models/add");
  for (const text of ["Rate-limited 3", "Other rejections 1", "succeeded 3", /^p99 [\d.]+ [µm]?s$/]) await page.locator(".chart .legend").getByText(text).waitFor();
  await lookAt(page, "rejections-chart");
});

test("a request is found by each of its ids and by its key's, and its code stays on one line", async () => {
  const inputs = ["a", "b"].map((name) => ({ name, datatype: "FP32", shape: [1], data: [1] }));
  await send("add", { "X-Request-Id": "in-header" }, JSON.stringify({ id: "in-body", inputs }), "infer");
  await go(page, "requests");
  const search = page.getByRole("searchbox");
  for (const id of ["in-header", "in-body"]) {
    await search.fill("no-such-id");
    await page.getByText("no such request").waitFor();
    await search.fill(id);
    await page.getByRole("cell", { name: "add", exact: true }).first().waitFor();
  }
  await search.fill(limited.id);
  const code = rowOf(limited.id).locator(".code", { hasText: "RATE_LIMITED" });
  for (const width of [320, 760, 1280]) {
    await page.setViewportSize({ width, height: 800 });
    assert.ok(await code.evaluate((it) => it.getBoundingClientRect().height < 30 && it.getBoundingClientRect().right <= it.closest("td").getBoundingClientRect().right), `at ${width}`);
  }
  await lookAt(page, "rejections-requests");
});

test("the usage has each client's counts, a chart and the quotas", async () => {
  const { key } = JSON.parse(cluster.run("keys", "create", "--name", "lab", "--quota", "requests=3/month", "--json"));
  await cluster.accepts("press", key);
  for (const status of [200, 200, 200, 429]) assert.equal(await send("add", { "X-Api-Key": key }), status);
  await go(page, "usage");
  const row = page.getByRole("table", { name: "Usage" }).getByRole("row").filter({ hasText: "lab" });
  await row.waitFor();
  assert.deepEqual((await row.getByRole("cell").allInnerTexts()).slice(-7, -1), ["add", "3", "1", "0", "3", "0"]);
  await page.getByRole("table", { name: "Quotas" }).getByText(/3 \(100/).waitFor();
  await lookAt(page, "usage");
  await row.getByRole("link").click();
  for (const text of ["Requests 3", "Rejected 1"]) await page.locator(".chart .legend").getByText(text, { exact: true }).waitFor();
});

testOutsidePlant("an error that was retried is in both lists", async () => {
  const tab = await openEdited("requests", (_, value) => (value?.code === "RATE_LIMITED" ? { ...value, kinds: ["rejected", "retried"] } : value));
  await until("both lists", async () => (await tab.getByRole("table").filter({ hasText: "RATE_LIMITED" }).count()) === 2);
  await tab.getByRole("table", { name: "Slow or retried" }).getByText("RATE_LIMITED").first().waitFor();
  await tab.context().close();
});

testOutsidePlant("a request that found the cluster busy is charted as rejected, and not as an error too", async () => {
  const last = (count) => [...Array(59).fill(0), count];
  const edited = { calls: last(9), failed: last(6), busy: last(4) };
  const tab = await openEdited("models/add", (name, value) => (Array.isArray(value) && edited[name]) || value);
  await tab.locator(".chart .legend").getByText(/^error 2$/i).waitFor();
  await tab.context().close();
});

testOutsidePlant("the page opens and shows the rejections while its own address has no quota left", async () => {
  await page.context().close();
  writeFileSync(join(cluster.home, "limit.toml"), "gateway = { rate_per_second = 1, burst = 5 }\n");
  cluster.run("config", "push", join(cluster.home, "limit.toml"));
  let count = 4;
  await until("the limit", async () => {
    const statuses = await Promise.all(Array.from({ length: 20 }, () => send("add")));
    count += statuses.filter((status) => status === 429).length;
    return count > 4;
  });
  const tab = await open(`${cluster.http("press")}/`);
  await figure(tab, "add", "Rate-limited").getByText(String(count), { exact: true }).waitFor();
  await tab.context().close();
});
