/** The harness catches each kind of fault, on pages of a server of its own. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, test } from "node:test";

import { assertNoFaults, faults, open } from "./browser.js";
import { until } from "./cluster.js";

// `/?html=…` is that page, and any other path ends with its status.
const server = createServer((request, response) => {
  const url = new URL(request.url, "http://localhost");
  response.writeHead(Number(/\d{3}$/.exec(url.pathname)?.[0] ?? 200), { "Content-Type": "text/html", "Content-Security-Policy": "style-src 'self'" });
  response.end(url.searchParams.get("html"));
});
await once(server.listen(0, "127.0.0.1").unref(), "listening");
after(() => server.close());
const { port } = server.address();
const show = (html) => open(`http://127.0.0.1:${port}/?html=${encodeURIComponent(html)}`);

for (const [fault, html] of [
  ["an exception", "<script>missing()</script>"],
  ["an exception", "<script>Promise.reject(new Error())</script>"],
  ["a CSP violation", "<style>p { color: red }</style>"],
  ["a foreign host", `<img src="http://localhost:${port}/200">`],
  ["a missing file", '<script src="404"></script>'],
  ["a missing file", '<img src="page/404">'],
  ["a 500", '<script>fetch("500")</script>'],
]) {
  test(`${fault} fails a test: ${html}`, async () => {
    const page = await show(html);
    await until(fault, () => faults.some((found) => found.startsWith(fault)));
    await page.context().close();
    assert.throws(assertNoFaults, new RegExp(fault));
  });
}

test("other statuses fail no test", async () => {
  const page = await show('<img src="v1/records/404">');
  for (const status of [400, 401, 403, 404, 429, 502, 503, 504]) assert.equal(await page.evaluate(async (path) => (await fetch(path)).status, `${status}`), status);
  await page.context().close();
});
