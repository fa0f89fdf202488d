/**
 * Tells the rights that Weir left on a UFS entry from those set by other programs. A worker only
 * reports a difference; master/state/writeback/ufs-rights.ts decides what follows from it.
 */
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import {
  haveSamePermissions,
  patchRights,
  pickRights,
  type Rights,
  type RightsPatch,
  withMode,
  withoutAcls,
} from "../../rpc/inode-rules/rights.ts";
import { storedMode, unfinishedDirectoryMode } from "../../ufs/local/attributes.ts";
import type { UnderFileSystem } from "../../ufs/types.ts";
import type { UfsStat } from "../../ufs/entries.ts";
import { modeForOtherGroup } from "../../ufs/permissions.ts";

/** The owner of what root creates on NFS with `root_squash`, and an unknown HDFS user. */
const nobody = 65_534;

/** Returns whether the entry has the owner that it gets from a worker that may not call chown. */
export function hasWorkersOwner({ uid }: Rights): boolean {
  return uid === nobody || (uid !== 0 && uid === process.geteuid?.());
}

/** Returns whether the entry has the rights that the UFS stores for `wanted`. */
export function isStoredForm(seen: UfsStat, wanted: Rights): boolean {
  if (seen.hasDefaultRights === true) return true;
  const isOwner = (seen.uid === wanted.uid && seen.gid === wanted.gid) || hasWorkersOwner(seen);
  return isOwner && hasPermissions(seen, wanted);
}

function hasPermissions(seen: UfsStat, wanted: Rights): boolean {
  if (seen.kind === "symlink") return true;
  const storable = seen.acls === undefined ? withoutAcls(wanted) : wanted;
  const granted = [storable.mode, ...(seen.gid === wanted.gid ? [] : [modeForOtherGroup(wanted)])];
  const local = granted.map((mode) => storedMode(mode, { isDirectory: seen.kind === "directory" }));
  return [storable.mode, ...local].some((mode) =>
    haveSamePermissions(seen, withMode(storable, mode)),
  );
}

/** Returns `rights` after a change of some of them. */
export function afterChange(rights: Rights, change: RightsPatch): Rights {
  return withMode(patchRights(rights, change), change.mode ?? rights.mode);
}

/**
 * Returns the entry's rights if they are neither the `base` rights nor the result of an earlier,
 * possibly partial, attempt to make `change`.
 */
export function outsideRights(
  seen: UfsStat,
  base: Rights | undefined,
  change: RightsPatch,
): Rights | undefined {
  if (base === undefined || seen.hasDefaultRights === true) return undefined;
  const known = [base, afterChange(base, change)];
  const isKnown =
    known.some(({ uid }) => uid === seen.uid) &&
    known.some(({ gid }) => gid === seen.gid) &&
    known.some((rights) => hasPermissions(seen, rights));
  return isKnown ? undefined : pickRights(seen);
}

/** Returns whether an attempted mkdir for `wanted` can have stopped in this state. */
export function mayBeUnfinished(seen: UfsStat, wanted: Rights): boolean {
  if (hasUnfinishedMode(seen))
    return seen.uid === 0 || seen.uid === wanted.uid || hasWorkersOwner(seen);
  return isStoredForm(seen, { ...wanted, mode: wanted.mode | 0o1000 });
}

export function hasUnfinishedMode({ mode }: Rights): boolean {
  return (mode & 0o1077) === (unfinishedDirectoryMode & 0o1077);
}

export function hasRightsInMetadata(ufs: UnderFileSystem): boolean {
  return capabilitiesOf(ufs).ownership === "metadata";
}
