/** Maps failed operations to errno values and logs the unexpected ones. */
import { type ErrorCode, errnoOf, toWeirError } from "../lib/errors.ts";
import type { Logger } from "../lib/logger.ts";

/** Routine file system errors, which are not logged. */
const expected: ReadonlySet<ErrorCode> = new Set([
  "NotFound",
  "AlreadyExists",
  "NotDirectory",
  "IsDirectory",
  "NotEmpty",
  "PermissionDenied",
  "NotPermitted",
  "ReadOnly",
  "CrossMount",
  "InvalidArgument",
  "NoData",
  "NotSupported",
  "Stale",
  "Locked",
  "Deadlock",
]);

/** Returns the negative errno for an error. `operation` is a verb such as "read". */
export function errnoFor(thrown: unknown, operation: string, logger: Logger): number {
  const error = toWeirError(thrown, `Cannot ${operation}`);
  if (!expected.has(error.code)) {
    logger.warn({ operation, code: error.code, error: error.message }, "operation failed");
  }
  return errnoOf[error.code];
}
