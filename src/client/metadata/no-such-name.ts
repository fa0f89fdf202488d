import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";

/**
 * Returns the error for a name that is known to be absent. Every create begins with such a lookup,
 * and a stack trace would cost more than the lookup itself, so the error has none.
 */
export function noSuchName(parent: InodeId, name: string): WeirError {
  const { stackTraceLimit } = Error;
  Error.stackTraceLimit = 0;
  const text = `Cannot find "${name}" in directory ${parent}: there is no such name`;
  const error = new WeirError("NotFound", text);
  Error.stackTraceLimit = stackTraceLimit;
  return error;
}
