/** Formats quantities for display. An unknown quantity is shown as a dash. */
import { durationText } from "../../src/lib/units.ts";

type Quantity = number | null | undefined;

export const dash = "–";
const byteUnits = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

export function formatBytes(bytes: Quantity): string {
  if (bytes == null) return dash;
  if (bytes < 0) return `-${formatBytes(-bytes)}`;
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), byteUnits.length - 1);
  const value = bytes / 1024 ** power;
  return `${Number(value.toFixed(power === 0 || value >= 100 ? 0 : 1))} ${byteUnits[power]}`;
}

export function formatRate(bytesPerSecond: Quantity): string {
  return bytesPerSecond == null ? dash : `${formatBytes(bytesPerSecond)}/s`;
}

export function formatCount(count: Quantity): string {
  return count == null ? dash : Math.round(count).toLocaleString("en-US");
}

/** Formats a share from 0 to 1. Only the whole is shown as 100%. */
export function formatPercent(share: Quantity): string {
  return share == null ? dash : `${share >= 1 ? 100 : Math.min(Math.round(share * 100), 99)}%`;
}

export function formatDuration(ms: Quantity): string {
  if (ms == null) return dash;
  // Fractions of a second would make ages flicker with each refresh.
  return durationText(ms < 1000 ? Math.round(ms) : ms - (ms % 1000));
}

export function formatAgo(timeMs: number): string {
  const ageMs = Date.now() - timeMs;
  return ageMs < 2000 ? "just now" : `${formatDuration(ageMs)} ago`;
}

/** Returns the local time of day, such as `14:03:59`. */
export function formatClock(time: number | string): string {
  return new Date(time).toTimeString().slice(0, 8);
}

/** Returns the local date and time, such as `2025-01-31 14:03:59`. */
export function formatTime(time: number | string): string {
  return new Date(time).toLocaleString("sv-SE"); // the locale that follows ISO 8601
}

/** Returns a string unchanged, and anything else as JSON. */
export function formatValue(value: unknown): string {
  if (value == null) return dash;
  return typeof value === "string" ? value : JSON.stringify(value);
}

export function plural(count: number, noun: string, nouns = `${noun}s`): string {
  return `${formatCount(count)} ${count === 1 ? noun : nouns}`;
}
