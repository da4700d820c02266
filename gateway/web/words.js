/** The texts in the browser's language, and numbers and times as people there write them. */

import en from "./en.js";
import { now } from "./live.js";

/** A translation is fetched only by who reads it. @type {Record<string, () => Promise<{default: import("./en.js").Texts}>>} */
const ALL = { en: async () => ({ default: en }), de: () => import("./de.js"), zh: () => import("./zh.js") };

// A display on a wall has the language that somebody once gave it: `?lang=de` goes first.
const wanted = [new URLSearchParams(location.search).get("lang")?.slice(0, 2) ?? "", ...navigator.languages];

const tag = wanted.find((one) => one.slice(0, 2).toLowerCase() in ALL) ?? "en";

/** All texts. */
export const { default: t } = await ALL[tag.slice(0, 2).toLowerCase()]().catch(ALL.en);

document.documentElement.lang = t.locale;

/** @param {Intl.NumberFormatOptions} options */
const format = (options) => new Intl.NumberFormat(tag, options);
export const whole = format({ maximumFractionDigits: 0 });
const one = format({ maximumFractionDigits: 1 });
const three = format({ maximumSignificantDigits: 3 });
const thousandths = format({ minimumFractionDigits: 3, maximumFractionDigits: 3, useGrouping: false });
const short = format({ notation: "compact", maximumFractionDigits: 1 });
const hours = new Intl.DateTimeFormat(tag, { hourCycle: "h23", hour: "2-digit", minute: "2-digit" });
const clockWithSeconds = new Intl.DateTimeFormat(tag, { hourCycle: "h23", hour: "2-digit", minute: "2-digit", second: "2-digit" });
const dayWithSeconds = new Intl.DateTimeFormat(tag, { hourCycle: "h23", day: "numeric", month: "short", hour: "2-digit", minute: "2-digit", second: "2-digit" });
const day = new Intl.DateTimeFormat(tag, { hourCycle: "h23", day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });
const dayInUtc = new Intl.DateTimeFormat(tag, { day: "numeric", month: "short", timeZone: "UTC" });
const dayOfWeek = new Intl.DateTimeFormat(tag, { weekday: "short" });
const full = new Intl.DateTimeFormat(tag, { hourCycle: "h23", dateStyle: "medium", timeStyle: "medium" });
const relative = new Intl.RelativeTimeFormat(tag, { numeric: "auto" });

export const MINUTE = 60_000;
export const HOUR = 60 * MINUTE;

/** A number of things: all digits as long as they are few. @param {number} n */
export const number = (n) => (n < 100_000 ? whole : short).format(n);

/** @param {number} n */
export const rate = (n) => (n < 10 ? one : n < 100_000 ? whole : short).format(n);

/** A limit per second, which must not be rounded to 0. @param {number} n */
export const limitRate = (n) => (n < 10 ? three.format(n) : rate(n));

/** A share that is neither nothing nor all never reads as 0 % or 100 %. @param {number} part @returns {string} */
export function share(part) {
  if (part > 0 && part < 0.001) return `<\u00a0${share(0.001)}`;
  return `${one.format(100 * (part < 1 ? Math.min(part, 0.999) : part))}\u00a0%`;
}

/** Every score and threshold, in thousandths, as the commands print it and a PLC gets it. @param {number} n */
export const score = (n) => thousandths.format(n);

/** Any number to three digits. @param {number} n */
export const digits = (n) => three.format(n);

/** How long something took. @param {number} us */
export function duration(us) {
  if (us < 1000) return `${whole.format(us)} µs`;
  if (us < 1_000_000) return `${(us < 10_000 ? one : whole).format(us / 1000)} ms`;
  return `${one.format(us / 1_000_000)} s`;
}

const UNITS = ["B", "KB", "MB", "GB", "TB"];

/** @param {number} bytes */
export function size(bytes) {
  const unit = UNITS.findIndex((_, at) => bytes < 1024 ** (at + 1) || at === UNITS.length - 1);
  return `${(unit < 2 ? whole : one).format(bytes / 1024 ** unit)} ${UNITS[unit]}`;
}

/** @param {number} at */
const isToday = (at) => Math.abs(now() - at) < 12 * HOUR;

/** The time of day, with the day where it is another one. @param {number} at */
export const time = (at) => (isToday(at) ? hours : day).format(at);

/** The same to the second. @param {number} at */
export const exact = (at) => (isToday(at) ? clockWithSeconds : dayWithSeconds).format(at);

/** @param {number} at */
export const clock = (at) => hours.format(at);

/** @param {number} at */
export const weekday = (at) => dayOfWeek.format(at);

/** @param {number} at */
export const utcDate = (at) => dayInUtc.format(at);

/** @param {number} at */
export const dateTime = (at) => full.format(at);

/** As a `datetime-local` field has it. @param {number} at */
export const localTime = (at) => new Date(at - new Date(at).getTimezoneOffset() * MINUTE).toISOString().slice(0, 16);

/** "in 29 days". @param {number} at */
export function until(at) {
  const left = (at - now()) / HOUR;
  if (Math.abs(left) < 1) return relative.format(Math.round(left * 60), "minute");
  return Math.abs(left) < 48 ? relative.format(Math.round(left), "hour") : relative.format(Math.round(left / 24), "day");
}
