/** The schema of a configuration key that holds a size or a duration. */
import * as z from "zod";
import type { Quantity } from "../units.ts";

/**
 * Accepts a value with a unit, such as `30s`, or a plain number in the unit that ends the key's
 * name. `min` and `max` are in that unit, and so is the result.
 */
export function measure(quantity: Quantity, min: number, max = Number.MAX_SAFE_INTEGER) {
  const error = `expected ${quantity.expected}`;
  const number = z.number().int().min(min).max(max);
  const text = z.string().regex(quantity.pattern, error);
  return z.union([number, text.transform((each) => quantity.parse(each)).pipe(number)], error);
}
