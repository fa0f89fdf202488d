/** The rights of a directory that several layers of a union contribute entries to. */
import { isPublic, limitedTo, withMode } from "../../rpc/inode-rules/rights.ts";
import type { UfsStat } from "../entries.ts";

/**
 * Returns the status `upper`, restricted so that it admits nobody who cannot enter `lower`. Write
 * permission comes from `upper` alone, because a lower layer is often read-only.
 */
export function guardingLower<S extends UfsStat>(upper: S, lower: UfsStat): S {
  if (isPublic(lower)) return upper;
  const { mode, uid, gid, acls, hasGuessedRights } = lower;
  if (upper.hasDefaultRights === true)
    return { ...upper, mode, uid, gid, acls, hasGuessedRights, hasDefaultRights: undefined };
  const limit = withMode(lower, mode | ((mode & 0o111) << 1));
  // An owner can undo any restriction, so a directory with two owners goes to the superuser.
  return { ...upper, ...limitedTo(upper, limit), uid: upper.uid === uid ? uid : 0 };
}

/** Returns whether one layer's directory admits users whom the union, which shows `shown`, keeps out. */
export function isMoreOpen(own: UfsStat, shown: UfsStat): boolean {
  if (isPublic(shown) || shown.hasDefaultRights === true) return false;
  return own.hasDefaultRights === true || ((limitedTo(own, shown).mode ^ own.mode) & 0o055) !== 0;
}
