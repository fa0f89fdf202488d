/** Failures of operations on a mount: what programs get, and what is worth a line in the log. */
import { type ErrorCode, errnoOf, toWeirError } from "../lib/errors.ts";
import type { Logger } from "../lib/logger.ts";

/** Everyday answers of a file system. */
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

/** The negative errno of a failure; `operation` is what failed, as in "cannot read". */
export function errnoFor(thrown: unknown, operation: string, logger: Logger): number {
  const error = toWeirError(thrown, `Cannot ${operation}`);
  if (!expected.has(error.code)) {
    logger.warn({ operation, code: error.code, error: error.message }, "operation failed");
  }
  return errnoOf[error.code];
}
