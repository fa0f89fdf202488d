/** What the error of a store says of a side effect: that there was nothing to do, or that trying again is in vain. */
import type { ErrorCode } from "../../lib/errors.ts";
import type { WritebackOp } from "../state/core/model.ts";
import { mountOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";

const hopeless: ReadonlySet<ErrorCode> = new Set<ErrorCode>([
  "InvalidArgument",
  "NotSupported",
  "NameTooLong",
  "ReadOnly",
  "TooLarge",
]);

/** Whether the store is as it should be. */
export function isNothingToDo(reader: StateReader, op: WritebackOp, code: ErrorCode): boolean {
  return code === "NameTooLong" && isNoKey(reader, op);
}

/** Whether the store will refuse every further attempt. */
export function isHopeless(code: ErrorCode): boolean {
  return hopeless.has(code);
}

/**
 * Whether what is too long to be removed cannot be there: a bucket has no such keys. A local store may well have such a path,
 * since a directory above it was moved.
 */
function isNoKey(reader: StateReader, { action, mountId }: WritebackOp): boolean {
  if (action.kind !== "delete") return false;
  const mount = mountOf(reader, mountId);
  return mount?.layers === undefined && mount?.uri.startsWith("s3:") === true;
}
