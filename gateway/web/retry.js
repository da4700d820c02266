/** Repeats what the gateway has not executed, after the time that it asks for. */

/** How long one request is repeated, in milliseconds. */
const PATIENCE = 120_000;

/** The same while the gateway is busy. So is one with a full disk, and its message must not wait for long. */
const BUSY_PATIENCE = 10_000;

/** The least time between two retries, in milliseconds: a gallery's images would otherwise all return at once. */
const SPACING = 200;

/** When the retries that wait are due, in order. @type {number[]} */
let due = [];

/** @param {number} ms */
export const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Sends again while the error has a `retryAfter`. @template T @param {() => Promise<T>} send @param {AbortSignal | null} [signal] @returns {Promise<T>} */
export async function withRetries(send, signal) {
  const begun = performance.now();
  for (;;) {
    signal?.throwIfAborted();
    try {
      return await send();
    } catch (error) {
      const [now, { retryAfter = Infinity, code = "" }] = [performance.now(), /** @type {{retryAfter?: number, code?: string}} */ (error)];
      const at = due.reduce((own, other) => (Math.abs(own - other) < SPACING ? other + SPACING : own), now + Math.max(retryAfter, SPACING));
      if (at - begun > (/^busy$/i.test(code) ? BUSY_PATIENCE : PATIENCE)) throw error;
      due = [...due.filter((other) => other > now), at].sort((a, b) => a - b);
      await pause(at - now);
    }
  }
}
