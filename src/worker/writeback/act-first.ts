/** Decides which write-back operations send their conditional request before examining the UFS. */
import { maxSingleUploadBytes } from "../../lib/s3-limits.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { BaseVersion } from "../../rpc/protocol/conflicts.ts";
import { replacedSource } from "../../rpc/protocol/types/layouts.ts";
import type { UfsAction } from "../../rpc/protocol/worker/ufs-actions.ts";
import type { UnderFileSystem } from "../../ufs/types.ts";

/** Returns whether one condition on one key expresses all that the action requires. */
export function mayActFirst(ufs: UnderFileSystem, action: UfsAction): boolean {
  if (!capabilitiesOf(ufs).hasConditionalPut) return false;
  if ("isConditional" in action && action.isConditional === true) return false;
  // A marker would give its owner the objects that others have stored below the prefix. An exclusive
  // mkdir must conflict with those, and the marker's own condition does not see them.
  if (action.kind === "mkdir") return action.isExclusive !== true && action.hasMarker !== false;
  if (action.kind === "rename") return action.of === "file" && isCertain(action.targetBase);
  if (action.kind === "restore") return isCertain(action.base) && action.base.object === undefined;
  if (action.kind !== "persist") return false;
  const { path, base, layout, retainAt } = action;
  if (!isCertain(base)) return false;
  if ((retainAt ?? replacedSource(layout, path)) !== undefined) return false;
  // A large upload would learn of a conflict only after its last part.
  return layout.status.size <= maxSingleUploadBytes;
}

/** Returns whether the name can have only the object of `base`, or none if it names none. */
function isCertain(base: BaseVersion | undefined): boolean {
  return base?.uploads.length === 0 && (base.target ?? base.observed) === undefined;
}
