/** Parses option values, such as sizes, numbers and durations with unit suffixes. */
import { InvalidArgumentError } from "commander";

const sizes: Readonly<Record<string, number>> = {
  "": 1,
  B: 1,
  kB: 1e3,
  MB: 1e6,
  GB: 1e9,
  TB: 1e12,
  PB: 1e15,
  KiB: 2 ** 10,
  MiB: 2 ** 20,
  GiB: 2 ** 30,
  TiB: 2 ** 40,
  PiB: 2 ** 50,
};
const numbers: Readonly<Record<string, number>> = { "": 1, k: 1e3, M: 1e6, G: 1e9 };
const durations: Readonly<Record<string, number>> = {
  ms: 1,
  s: 1000,
  min: 60_000,
  h: 3_600_000,
  d: 86_400_000,
  w: 604_800_000,
};

/** Parses `10GiB`, `500 MB` or `4096` into bytes. */
export function parseSize(text: string): number {
  return scaled(text, sizes, "a size such as 4096, 500MB or 10GiB");
}

/** Parses a count such as `1M`, `250k` or `7`. */
export function parseNumber(text: string): number {
  return scaled(text, numbers, "a number such as 7, 250k or 1M");
}

/** Returns a parser for the integers from 1 to `max`. `noun` names the value in errors. */
export function integerUpTo(max: number, noun = "number"): (text: string) => number {
  return (text) => {
    const value = Number(text);
    if (Number.isInteger(value) && value >= 1 && value <= max) return value;
    throw new InvalidArgumentError(`expected a ${noun} from 1 to ${max}`);
  };
}

export const parseReplicas = integerUpTo(8);

/** Parses `500ms`, `90s`, `10min`, `12h` or `7d` into milliseconds. */
export function parseDuration(text: string): number {
  return scaled(text, durations, "a duration such as 90s, 10min, 12h or 7d");
}

/** Parses a sync interval into milliseconds: a duration, `always` (0) or `never` (-1). */
export function parseInterval(text: string): number {
  if (text === "never") return -1;
  if (text === "always") return 0;
  return scaled(text, durations, "always, never, or a time such as 500ms, 60s or 5min");
}

function scaled(text: string, units: Readonly<Record<string, number>>, expected: string): number {
  const [, figure, unit] = /^([0-9]+(?:\.[0-9]+)?) ?([A-Za-z]*)$/.exec(text.trim()) ?? [];
  const scale = unit === undefined ? undefined : units[unit];
  const value = Math.round(Number(figure) * (scale ?? Number.NaN));
  if (!Number.isSafeInteger(value)) throw new InvalidArgumentError(`expected ${expected}`);
  return value;
}

/** Parses an octal mode such as `755` or `0644`. */
export function parseMode(text: string): number {
  if (!/^[0-7]{1,5}$/.test(text))
    throw new InvalidArgumentError("expected an octal mode such as 755");
  return Number.parseInt(text, 8);
}

/** Formats a duration in the largest unit that divides it evenly. */
export function spanText(durationMs: number): string {
  const fitting = Object.entries(durations).filter(([, scale]) => durationMs % scale === 0);
  const [unit, scale] = fitting[fitting.length - 1]!;
  return `${durationMs / scale} ${unit}`;
}

/** The values accepted by --write-type and --read-type. */
export const writeTypes = ["MUST_CACHE", "ASYNC_THROUGH", "CACHE_THROUGH", "THROUGH"] as const;
export const readTypes = ["CACHE", "CACHE_PROMOTE", "NO_CACHE"] as const;
