/** The time at which an as-of mount shows its bucket. Pure. */
import { duration } from "./units.ts";

/** The UFS option that holds the time, in the form of `Date.toISOString`. It never changes. */
export const asOfOption = "asOf";

export function isAsOf(mount: { readonly options: Readonly<Record<string, string>> } | undefined) {
  return mount?.options[asOfOption] !== undefined;
}

export const expectedTime =
  'a time such as 2026-03-01, "2026-03-01 14:30", 2026-03-01T14:30:00Z, "2h ago" or now';

const isoTime =
  /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d{1,9})?)?) ?(Z|UTC|[+-]\d\d(?::?\d\d)?)?)?$/i;

/**
 * Parses an ISO 8601 time, a date, a duration before `nowMs` or "now" to Unix milliseconds. Without
 * a zone, the time is local. A date stands for its start. Returns undefined for invalid text.
 */
export function parseTimeMs(text: string, nowMs: number): number | undefined {
  const agoMs = text === "now" ? 0 : duration.parse(text.replace(/ ago$/, ""));
  if (agoMs !== undefined) return agoMs <= nowMs ? nowMs - agoMs : undefined;
  const [, date, time = "00:00", zone = ""] = isoTime.exec(text.trim()) ?? [];
  // Date.parse would accept February 30.
  if (date === undefined || !new Date(date).toJSON()?.startsWith(date)) return undefined;
  const offset = zone.replace(/^(utc|z)$/i, "Z").replace(/^(.\d\d)$/, "$1:00");
  const timeMs = Date.parse(`${date}T${time}${offset}`);
  return Number.isNaN(timeMs) ? undefined : timeMs;
}
