/** The texts in the browser's language, and numbers and times as people there write them. */

import de from "./de.js";
import en from "./en.js";
import zh from "./zh.js";
import { now } from "./live.js";

/** @type {Record<string, import("./en.js").Texts>} */
const ALL = { en, de, zh };

// A display on a wall has the language that somebody once gave it: `?lang=de` goes first.
const wanted = [new URLSearchParams(location.search).get("lang")?.slice(0, 2) ?? "", ...navigator.languages];

const tag = wanted.find((one) => one.slice(0, 2).toLowerCase() in ALL) ?? "en";

/** All texts. */
export const t = ALL[tag.slice(0, 2).toLowerCase()];

document.documentElement.lang = t.locale;

/** @param {Intl.NumberFormatOptions} options */
const format = (options) => new Intl.NumberFormat(tag, options);
const whole = format({ maximumFractionDigits: 0 });
const one = format({ maximumFractionDigits: 1 });
const three = format({ maximumSignificantDigits: 3 });
const short = format({ notation: "compact", maximumFractionDigits: 1 });
const percent = format({ style: "percent", maximumFractionDigits: 1 });
const clock = new Intl.DateTimeFormat(tag, { hourCycle: "h23", hour: "2-digit", minute: "2-digit" });
const clockWithSeconds = new Intl.DateTimeFormat(tag, { hourCycle: "h23", hour: "2-digit", minute: "2-digit", second: "2-digit" });
const dayWithSeconds = new Intl.DateTimeFormat(tag, { hourCycle: "h23", day: "numeric", month: "short", hour: "2-digit", minute: "2-digit", second: "2-digit" });
const day = new Intl.DateTimeFormat(tag, { hourCycle: "h23", day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });
const relative = new Intl.RelativeTimeFormat(tag, { numeric: "auto" });

/** A number of things: all digits as long as they are few. @param {number} n */
export const number = (n) => (n < 100_000 ? whole : short).format(n);

/** @param {number} n */
export const rate = (n) => (n < 10 ? one : n < 100_000 ? whole : short).format(n);

/** @param {number} part */
export const share = (part) => percent.format(part);

/** Any number to three digits. @param {number} n */
export const digits = (n) => three.format(n);

/** How long something took. @param {number} us */
export function duration(us) {
  if (us < 1000) return `${whole.format(us)} µs`;
  if (us < 1_000_000) return `${(us < 10_000 ? one : whole).format(us / 1000)} ms`;
  return `${one.format(us / 1_000_000)} s`;
}

/** @param {number} bytes */
export function size(bytes) {
  const unit = ["B", "KB", "MB", "GB"].findIndex((_, at) => bytes < 1024 ** (at + 1) || at === 3);
  return `${(unit < 2 ? whole : one).format(bytes / 1024 ** unit)} ${["B", "KB", "MB", "GB"][unit]}`;
}

/** @param {number} at */
const isToday = (at) => Math.abs(now() - at) < 12 * 3_600_000;

/** The time of day, with the day where it is another one. @param {number} at */
export const time = (at) => (isToday(at) ? clock : day).format(at);

/** The same to the second. @param {number} at */
export const exact = (at) => (isToday(at) ? clockWithSeconds : dayWithSeconds).format(at);

/** "in 29 days". @param {number} at */
export function until(at) {
  const hours = (at - now()) / 3_600_000;
  if (Math.abs(hours) < 1) return relative.format(Math.round(hours * 60), "minute");
  return Math.abs(hours) < 48 ? relative.format(Math.round(hours), "hour") : relative.format(Math.round(hours / 24), "day");
}
