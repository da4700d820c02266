/** The web UI and /docs behind each proxy, and what the page and the log say where it is blocked. tests/plant/run starts this. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { after, test } from "node:test";

import { assertStatus, go, logOut, open, shot } from "./browser.js";
import { Cluster, HOST, PREFIX, until } from "./cluster.js";

const cluster = new Cluster();
after(() => cluster.close());
await cluster.start("press");
await cluster.settle();
const [, port] = cluster.address("press").http.split(":");
const asGuest = (origin) => open(`${origin}/#login=${cluster.guestKey}`);

for (const kind of ["nginx", "haproxy"]) {
  test(`under ${kind}'s path prefix, an operator logs in and runs a model, also from /docs`, async () => {
    const root = kind === "nginx" ? cluster.http("press") : (await cluster.proxy("press", kind)) + PREFIX;
    // Without the slash, which the proxy adds.
    const page = await open(root + /#code=\S+/.exec(cluster.run("login"))[0]);
    // The proxy also serves the gateway at /, so a URL without the prefix would go unnoticed.
    const urls = [];
    page.on("request", (request) => urls.push(request.url()));
    page.on("websocket", (socket) => urls.push(socket.url().replace(/^ws/, "http")));
    await page.getByRole("button", { name: "Log out" }).waitFor();
    await page.reload();
    await go(page, "models/add");
    await page.getByRole("button", { name: "Run", exact: true }).click();
    await page.locator(".outputs .values", { hasText: "2" }).waitFor();
    const snippet = await page.getByLabel("curl", { exact: true }).innerText();
    assert.ok(snippet.includes(`${root}/v2/models/add/`) && !snippet.includes("--cacert"), snippet);

    await page.getByRole("contentinfo").getByRole("link").click();
    await page.locator("#live > summary").click();
    await page.locator("#live").getByRole("button", { name: "Send" }).click();
    await page.locator("#live [aria-live]", { hasText: /"live":\s*true/ }).waitFor();
    assert.ok((await page.locator("#live .curl pre").innerText()).includes(`${root}/livez`));

    await page.goto(`${root}/`);
    await page.evaluate(() => localStorage.setItem("another application", "stays"));
    await logOut(page);
    assert.equal(await page.evaluate(() => localStorage.getItem("another application")), "stays");
    assert.deepEqual(urls.filter((url) => !url.startsWith(`${root}/`) && !url.startsWith("data:")), []);
    await page.context().close();
  });
}

test("a name under .internal works over plain HTTP", async () => {
  const page = await asGuest(`http://vision.plant.internal:${port}`);
  await page.getByText("1 machine").first().waitFor();
  await page.context().close();
});

test("over plain HTTP on another machine, the login and the snippets lead to HTTPS", async () => {
  const [plain, secure] = ["http", "https"].map((scheme) => `${scheme}://vision.plant.internal:${port}`);
  const page = await open(`${plain}/#models/add`);
  const dialog = page.getByRole("dialog");
  assert.equal(await dialog.getByRole("link").getAttribute("href"), `${secure}/#models/add`);
  await dialog.getByLabel("API key").fill(cluster.guestKey);
  await dialog.getByRole("button", { name: "Log in" }).click();
  const snippet = page.getByLabel("curl", { exact: true });
  assert.match(await snippet.innerText(), new RegExp(`${secure}/.* --cacert lineside-ca.pem -H "X-Api-Key`));
  await page.getByLabel("HTTPS with the cluster's CA").uncheck();
  await snippet.getByText(`${plain}/`).waitFor();

  await page.goto(`${plain}/docs#live`);
  assert.equal(await page.locator("#live .curl pre").innerText(), `curl --cacert lineside-ca.pem '${secure}/livez'`);
  await page.context().close();
});

const without = (header) => () => cluster.proxy("press", "nginx", `/proxy_set_header ${header} /d`);
for (const [origin, heading, shown, logged] of [
  [() => `http://${HOST}:${port}`, "blocks this page's host name", `allowed_origins = ["http://${HOST}:${port}"]`, `allowed_origins = ['http://${HOST}:${port}']`],
  [without("Host"), "changes this page's Host header", "proxy_set_header Host $http_host;"],
  [without("Upgrade"), "blocks this page's WebSocket", "proxy_set_header Upgrade $http_upgrade;"],
]) {
  test(`the page and the log name the line to add where something ${heading}`, async () => {
    const page = await asGuest(await origin());
    await page.getByRole("heading", { name: heading }).waitFor();
    assert.ok((await page.locator(".verdict pre").innerText()).includes(shown));
    if (heading.includes("host name")) await assertStatus(page, /./, 403);
    await shot(page, heading.split(" ").at(-1));
    await until("the log has the line", () => readFileSync(join(cluster.home, "press.log"), "utf8").includes(logged ?? shown));
    await page.context().close();
  });
}
