/**
 * What 100 open pages cost a gateway, in percent of a core, and one of them in bytes a second:
 * `LINESIDE=target/release/lineside node tests/page/cost.js [PAGES]`
 */

import { readFileSync } from "node:fs";

import { Cluster, until } from "./cluster.js";

const PAGES = Number(process.argv[2] ?? 100);
const SECONDS = 30;

/** Requests a second at another gateway, for the second figure. */
const REQUESTS = 130;

/** Hundredths of a second that a process has computed. @param {number} pid */
function computed(pid) {
  const fields = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1].split(" ");
  return Number(fields[11]) + Number(fields[12]);
}

const pause = (seconds) => new Promise((done) => setTimeout(done, seconds * 1000));

// A benchmark keeps the product's defaults.
const cluster = new Cluster(undefined, {});
try {
  await cluster.start("press");
  for (const name of ["weld", "paint"]) await cluster.start(name, cluster.run("token", "create").split(" ").slice(1));
  await cluster.settle();
  const { pid } = cluster.address("press");
  let bytes = 0;
  const measure = async () => {
    const before = computed(pid);
    bytes = 0;
    await pause(SECONDS);
    return (computed(pid) - before) / SECONDS;
  };
  const body = JSON.stringify({ a: [1], b: [2] });
  const loads = async () => {
    let isOver = false;
    const url = `${cluster.http("weld")}/v2/models/add/generate`;
    const sent = (async () => {
      while (!isOver) {
        fetch(url, { method: "POST", body }).then((answer) => answer.text(), () => {});
        await pause(1 / REQUESTS);
      }
    })();
    const percent = await measure();
    isOver = true;
    await sent;
    return percent;
  };
  const idle = await measure();
  let told = 0;
  const sockets = Array.from({ length: PAGES }, () => new WebSocket(`${cluster.http("press").replace("http", "ws")}/rpc/ws`, "jsonrpc-2.0"));
  for (const socket of sockets) {
    socket.onopen = () => socket.send('{"jsonrpc":"2.0","id":1,"method":"gateway.watch"}');
    socket.onmessage = ({ data }) => {
      told += 1;
      bytes += data.length;
    };
  }
  await until("every page is told", () => told > 3 * PAGES);
  const idleWithPages = await measure();
  const perPage = bytes / PAGES / SECONDS;
  const busyWithPages = await loads();
  for (const socket of sockets) socket.close();
  const busy = await loads();
  console.log(`${PAGES} pages, idle cluster: ${(idleWithPages - idle).toFixed(1)} % of a core, ${perPage.toFixed(0)} bytes a second each`);
  console.log(`${PAGES} pages, ${REQUESTS} requests a second elsewhere: ${(busyWithPages - busy).toFixed(1)} % of a core`);
} finally {
  cluster.close();
}
process.exit(0);
