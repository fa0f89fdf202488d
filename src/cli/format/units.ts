/** Parses option values, such as sizes, numbers and durations with unit suffixes. */
import { InvalidArgumentError } from "commander";
import { expectedTime, parseTimeMs } from "../../lib/as-of.ts";
import { count, duration, interval, type Quantity, size } from "../../lib/units.ts";

/** Returns an option parser for a quantity. It throws if the text is invalid. */
function parserOf(quantity: Quantity): (text: string) => number {
  return (text) => {
    const value = quantity.parse(text);
    if (value === undefined) throw new InvalidArgumentError(`expected ${quantity.expected}`);
    return value;
  };
}

export const parseSize = parserOf(size);
export const parseNumber = parserOf(count);
export const parseDuration = parserOf(duration);
export const parseInterval = parserOf(interval);

/** Returns a parser for the integers from 1 to `max`. `noun` names the value in errors. */
export function integerUpTo(max: number, noun = "number"): (text: string) => number {
  return (text) => {
    const value = Number(text);
    if (Number.isInteger(value) && value >= 1 && value <= max) return value;
    throw new InvalidArgumentError(`expected a ${noun} from 1 to ${max}`);
  };
}

export const parseReplicas = integerUpTo(8);

/** Parses an octal mode such as `755` or `0644`. */
export function parseMode(text: string): number {
  if (!/^0?[0-7]{1,4}$/.test(text))
    throw new InvalidArgumentError("expected an octal mode such as 755");
  return Number.parseInt(text, 8);
}

/** The values accepted by --write-type and --read-type. */
export const writeTypes = ["MUST_CACHE", "ASYNC_THROUGH", "CACHE_THROUGH", "THROUGH"] as const;
export const readTypes = ["CACHE", "CACHE_PROMOTE", "NO_CACHE"] as const;

export function parseTime(text: string): Date {
  const timeMs = parseTimeMs(text, Date.now());
  if (timeMs === undefined) throw new InvalidArgumentError(`expected ${expectedTime}`);
  return new Date(timeMs);
}
