/** Data that a view needs beside the feed: loaded while the view asks for it, and released when it no longer does. */

import { changed, link } from "./live.js";

/** The timeout of one load, in milliseconds. */
const TIMEOUT = 30_000;

/**
 * @typedef {{data?: any, error?: any, loadedAt: number, opened: number, isUsed: boolean, loading?: AbortController,
 *   release?: (data: any) => void}} Resource
 */

/** Gets the data of the load before, if any. @typedef {(signal: AbortSignal, before: any) => Promise<any>} Load */

/** @type {Map<string, Resource>} */
const resources = new Map();

/**
 * The resource with this key. It is loaded again after `everyMs`, and on a new connection, which may have another key.
 * @param {string} key @param {number} everyMs @param {Load} load @param {(data: any) => void} [release]
 */
export function resource(key, everyMs, load, release) {
  const own = resources.get(key) ?? { loadedAt: 0, opened: 0, isUsed: true, release };
  resources.set(key, own);
  own.isUsed = true;
  const isStale = own.opened !== link.opened || (performance.now() - own.loadedAt > everyMs && !document.hidden);
  if (link.isOpen && !own.loading && isStale) refresh(own, load).then(() => everyMs < Infinity && setTimeout(changed, everyMs + 1));
  return own;
}

/** @param {Resource} own @param {Load} load */
async function refresh(own, load) {
  const loading = (own.loading = new AbortController());
  const timer = setTimeout(() => loading.abort(new Error("the gateway did not respond in time")), TIMEOUT);
  own.opened = link.opened;
  try {
    const data = await load(loading.signal, own.data);
    const unused = loading.signal.aborted ? data : own.data;
    if (unused) own.release?.(unused);
    if (!loading.signal.aborted) Object.assign(own, { data, error: undefined });
  } catch (error) {
    own.error = error;
    // Otherwise what is loaded only once would stay missing after a long wait for the rate limit.
    if (loading.signal.aborted) own.opened = 0;
  }
  clearTimeout(timer);
  Object.assign(own, { loading: undefined, loadedAt: performance.now() });
  changed();
}

/** Has it loaded again at the next draw. @param {Resource} own */
export function expire(own) {
  own.opened = 0;
  changed();
}

/** Releases what the last draw did not ask for. */
export function sweep() {
  for (const [key, own] of resources) {
    if (!own.isUsed) {
      own.loading?.abort();
      if (own.data) own.release?.(own.data);
      resources.delete(key);
    }
    own.isUsed = false;
  }
}
