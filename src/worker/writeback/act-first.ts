/** Decides which write-back operations send their conditional request before examining the UFS. */
import { isObjectStoreUri, maxSingleUploadBytes } from "../../lib/s3-limits.ts";
import type { UfsAction } from "../../rpc/protocol/tasks.ts";
import type { UnderFileSystem } from "../../ufs/types.ts";

/** Returns whether one condition on one key expresses all that the action requires. */
export function mayActFirst({ uri }: UnderFileSystem, action: UfsAction): boolean {
  if (!isObjectStoreUri(uri)) return false;
  // An exclusive directory must not adopt the objects below it, which only a listing shows.
  if (action.kind === "mkdir") return action.isExclusive !== true && action.hasMarker !== false;
  if (action.kind !== "persist") return false;
  const { base, layout, isConditional, retainAt } = action;
  if (base === undefined || isConditional === true || retainAt !== undefined) return false;
  // A large upload would learn of a conflict only after its last part.
  if (layout.status.size > maxSingleUploadBytes) return false;
  return (base.object ?? base.target ?? base.observed) === undefined && base.uploads.length === 0;
}
