/** Classifies the UFS errors of write-back operations as harmless or permanent. */
import type { ErrorCode } from "../../lib/errors.ts";
import type { WritebackOp } from "../state/core/model.ts";
import { mountOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";

const permanentCodes: ReadonlySet<ErrorCode> = new Set<ErrorCode>([
  "InvalidArgument",
  "NotSupported",
  "NameTooLong",
  "ReadOnly",
  "TooLarge",
]);

/** Returns true if the error implies that the UFS is already in the desired state. */
export function isNothingToDo(reader: StateReader, op: WritebackOp, code: ErrorCode): boolean {
  return code === "NameTooLong" && isS3Delete(reader, op);
}

/** Returns true if the UFS will reject every retry. */
export function isPermanentUfsError(code: ErrorCode): boolean {
  return permanentCodes.has(code);
}

/**
 * Returns true for a deletion in S3, where an overlong key cannot exist. A local UFS can contain an
 * overlong path after an ancestor was renamed.
 */
function isS3Delete(reader: StateReader, { action, mountId }: WritebackOp): boolean {
  if (action.kind !== "delete") return false;
  const mount = mountOf(reader, mountId);
  return mount?.layers === undefined && mount?.uri.startsWith("s3:") === true;
}
