/** The devices of a line: a camera's images, and a PLC. */

import { spawn } from "node:child_process";
import { Console } from "node:console";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { after } from "node:test";
import { crc32 } from "node:zlib";

import { ROOT } from "./cluster.js";

export const VENV = join(ROOT, "target/page-venv");

/** The values of the PLC's register for the result. */
export const [OK, NOK, ERROR] = [1, 2, 3];

let shots = 0;

/** A PNG file with a comment before its last chunk, so that no two are equal. */
export function exposure(path) {
  const [file, comment] = [readFileSync(path), Buffer.from(`\0\0\0\x10tEXtComment\0${String(++shots).padStart(8)}0000`)];
  comment.writeUInt32BE(crc32(comment.subarray(4, -4)), comment.length - 4);
  return Buffer.concat([file.subarray(0, -12), comment, file.subarray(-12)]);
}

/** A PLC that a station polls by Modbus TCP. `trigger` returns what it reads for a part. */
export async function startPlc(timeoutSeconds = 60) {
  const plc = spawn(join(VENV, "bin/python"), ["-B", join(ROOT, "tests/page/plc.py"), String(timeoutSeconds)], { stdio: ["pipe", "pipe", "inherit"] });
  after(() => plc.kill());
  const input = new Console(plc.stdin);
  const lines = createInterface(plc.stdout)[Symbol.asyncIterator]();
  const address = `127.0.0.1:${(await lines.next()).value}`;
  async function trigger(part, recipe = 0) {
    input.log(`${part} ${recipe}`);
    return JSON.parse((await lines.next()).value);
  }
  return { address, trigger, stop: () => plc.kill() };
}
