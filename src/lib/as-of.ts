/** The time at which an as-of mount shows its bucket, or to which a restore returns. Pure. */
import { duration } from "./units.ts";

/** The UFS option that holds the time, in the form of `Date.toISOString`. It never changes. */
export const asOfOption = "asOf";

export function isAsOf(mount: { readonly options: Readonly<Record<string, string>> } | undefined) {
  return mount?.options[asOfOption] !== undefined;
}

/** Maximum number of files that one step of a restore handles. */
export const maxRunFiles = 32;

export const expectedTime =
  'a time such as "2h ago", 14:30, "yesterday 17:00", "2026-03-01 14:30" or 2026-03-01T14:30:00Z';

const clockTime = String.raw`(\d\d?:\d\d(?::\d\d(?:[.,]\d{1,9})?)?) ?(z|utc|gmt|[+-]\d\d(?::?\d\d)?)?`;
const isoTime = new RegExp(String.raw`^(\d{4}-\d\d-\d\d)(?:[t ]${clockTime})?$`);
/** It takes no zone, in which "today" could be another day. */
const recentTime = /^(?:(today|yesterday) (?:at )?)?(\d\d?:\d\d(?::\d\d)?)$/;

/** The units of `duration`, by the words that `date -d` and Git accept for them. */
const unitWords = [
  [/(?:seconds?|secs?)$/, "s"],
  [/(?:minutes?|mins)$/, "min"],
  [/(?:hours?|hrs?)$/, "h"],
  [/days?$/, "d"],
  [/weeks?$/, "w"],
] as const;

/**
 * Parses a time to Unix milliseconds: an ISO 8601 time, a date, a time of today or yesterday, a duration
 * before `nowMs`, "now", "yesterday", or "@" and Unix seconds. Without a zone, the time is local. A date
 * stands for its start. Returns undefined for invalid text.
 */
export function parseTimeMs(typed: string, nowMs: number): number | undefined {
  const text = typed.trim().toLowerCase().replace(/\s+/g, " ");
  const agoMs = ageOf(text);
  if (agoMs !== undefined) return agoMs <= nowMs ? nowMs - agoMs : undefined;
  if (/^@\d{1,11}(\.\d{1,9})?$/.test(text)) return Math.floor(Number(text.slice(1)) * 1000);
  const [, day, clock] = recentTime.exec(text) ?? [];
  const full =
    clock === undefined ? text : `${localDateOf(nowMs, day === "yesterday" ? -1 : 0)} ${clock}`;
  const [, date, time = "00:00", zone = ""] = isoTime.exec(full) ?? [];
  // Date.parse would accept February 30.
  if (date === undefined || !new Date(date).toJSON()?.startsWith(date)) return undefined;
  const offset = zone.replace(/^[a-z]+$/, "Z").replace(/^(.\d\d)$/, "$1:00");
  const timeMs = Date.parse(`${date}T${time.replace(/^\d:/, "0$&").replace(",", ".")}${offset}`);
  return Number.isNaN(timeMs) ? undefined : timeMs;
}

function ageOf(text: string): number | undefined {
  if (text === "now") return 0;
  // As for `date -d`, that is this time of the day before.
  if (text === "yesterday") return duration.parse("1d");
  const span = text.replace(/ ago$/, "").replace(/^an? /, "1 ");
  return duration.parse(unitWords.reduce((each, [word, unit]) => each.replace(word, unit), span));
}

/** Returns the local date `days` after that of `nowMs`, as YYYY-MM-DD. */
function localDateOf(nowMs: number, days: number): string {
  const now = new Date(nowMs);
  const day = new Date(Date.UTC(now.getFullYear(), now.getMonth(), now.getDate() + days));
  return day.toISOString().slice(0, 10);
}
