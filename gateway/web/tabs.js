/** Passes the login between the tabs of one gateway. */

import { PREFIX } from "./live.js";

/** How long a new tab waits for another one's key, in milliseconds. */
const PATIENCE = 150;

const channel = new window.BroadcastChannel(`lineside${PREFIX}.login`);

/**
 * Answers other tabs from now on. Resolves once this tab has asked them for a key that it lacks.
 * @param {() => string} key @param {(key: string) => void} take Is called with a tab's new key, or with none after its logout.
 * @returns {Promise<void>}
 */
export function shareLogin(key, take) {
  return new Promise((resolve) => {
    channel.onmessage = ({ data }) => {
      if (data.isWanted && key()) channel.postMessage({ key: key() });
      // A tab that has another key keeps it.
      else if (data.key && !key()) take(data.key);
      else if (data.ended && data.ended === key()) take("");
      if (key()) resolve();
    };
    if (key()) return resolve();
    channel.postMessage({ isWanted: true });
    setTimeout(resolve, PATIENCE);
  });
}

/** @param {{key: string} | {ended: string}} change */
export const tellTabs = (change) => channel.postMessage(change);
