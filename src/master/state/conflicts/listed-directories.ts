/**
 * Decides whether a directory inode may show the children of the UFS directory at its path, which
 * may have been created, replaced or restricted outside Weir.
 */
import { areSameRights } from "../../../rpc/inode-rules/rights.ts";
import type { UfsEntry } from "../../../rpc/protocol/commands/leader-ufs.ts";
import { type Context, refuse } from "../context/context.ts";
import type { Inode } from "../core/model.ts";
import { renameAfterConflict } from "./conflicts.ts";
import { ufsMayHave } from "../writeback/queue-rows.ts";
import { wouldTakePrefix } from "../mounts/object-stores.ts";
import {
  adoptRights,
  mergeOutsideRights,
  setBaseRights,
  showsOtherRights,
  storedRightsOf,
} from "../writeback/ufs-rights.ts";
import { rightsOf } from "../core/queries.ts";
import { existsInUfs } from "../core/file-states.ts";

/**
 * Reconciles a directory with `entry`, its UFS status as of log index `index`. Returns false if the
 * entry is another directory, whose children must stay out of this one.
 */
export function admitDirectory(
  context: Context,
  directory: Inode,
  entry: UfsEntry | undefined,
  index: number,
): boolean {
  const rights = storedRightsOf(entry, directory.baseRights?.rights);
  if (rights === undefined) return entry === undefined || admitPrefix(context, directory, entry);
  const seen = { link: directory.link, rights, index };
  if (existsInUfs(directory)) {
    if (!showsOtherRights(context.state, directory, seen.link, entry!)) return true;
    return mergeOutsideRights(context, directory, seen);
  }
  const isAlike = areSameRights(rightsOf(context.state, directory), rights);
  // Otherwise the queued mkdir will either find its own result or conflict.
  if (ufsMayHave(directory)) return isAlike;
  if (!isAlike && directory.childCount > 0) {
    renameAfterConflict(context, directory, "copy");
    return false;
  }
  adoptRights(context, directory.id, rights);
  setBaseRights(context, directory, seen);
  return true;
}

/** Like `admitDirectory`, for an entry that shows no stored rights. */
function admitPrefix(context: Context, directory: Inode, { uid }: UfsEntry): boolean {
  if (existsInUfs(directory)) return true;
  if (directory.uid === uid || !wouldTakePrefix(context.state, directory)) return true;
  // A queued mkdir will either find its own result or conflict.
  if (!ufsMayHave(directory)) renameAfterConflict(context, directory, "copy");
  return false;
}

/**
 * Fails with `Stale` if the UFS shows unknown rights while a change of the directory's attributes
 * is queued. Only the worker can tell whether Weir has set them.
 */
export function requireKnownRights(
  context: Context,
  directory: Inode,
  entry: UfsEntry | undefined,
): void {
  const [rights, base] = [storedRightsOf(entry), directory.baseRights?.rights];
  if (directory.attributesOp === undefined || rights === undefined || base === undefined) return;
  if (areSameRights(rights, base) || areSameRights(rights, rightsOf(context.state, directory)))
    return;
  refuse("Stale", "the directory's permissions are being changed");
}
