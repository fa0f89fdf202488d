/**
 * Converts the replicated state of the formats that no master runs any more, one format at a time
 * (docs/internals/versions.md). Masters and backups share these steps. Pure.
 *
 * Invariants
 * 1. The result depends only on the rows, not on a clock or a log position. Masters on different hosts
 *    convert their own state, and those with equal rows must get equal ones.
 * 2. A step never changes once it is released, for the same reason.
 */
import { assert } from "../lib/assert.ts";
import { firstConvertedFormat, firstDirectFormat } from "../lib/codec/format-version.ts";
import { withoutClients } from "./clients.ts";
import { from15 } from "./from-15.ts";
import { from16 } from "./from-16.ts";
import type { Rows } from "./rows.ts";

/** The step from `firstConvertedFormat` to the next format, and so on up to `firstDirectFormat`. */
const steps: readonly ((rows: Rows) => Promise<Rows>)[] = [from15, from16];

/**
 * Returns a view of the rows of `format` that masters can run on. That is `rows` itself, unless the
 * format precedes `firstDirectFormat`.
 * @throws WeirError `NotSupported` for a state that has no equivalent; the message has the remedy
 */
export async function convertRows(rows: Rows, format: number): Promise<Rows> {
  if (format >= firstDirectFormat) return rows;
  assert(format >= firstConvertedFormat, "a format without a step is converted");
  let converted = withoutClients(rows);
  for (const step of steps.slice(format - firstConvertedFormat)) converted = await step(converted);
  return converted;
}
