/**
 * Write-back of hard links. In most kinds of UFS, each link of a file has its own object. host-links.ts
 * has the exceptions for a local one.
 *
 * Invariants
 * 1. The primary link's object is the file's content. The other links' objects are copies, which
 *    Weir reads only if the primary object is changed or deleted from outside.
 * 2. When the primary link is removed, its object is renamed onto the next link (`dropFileLink`),
 *    so the content survives even if no copy was written.
 * 3. While a mount has hard links, its trees are removed entry by entry, so that removing a primary
 *    link always renames its object onto the next link.
 * 4. A link that is changed from outside becomes a separate file. The others keep their content.
 */
import type { MountId, WritebackOpId } from "../../../lib/ids.ts";
import type { BaseVersion, ObjectVersion } from "../../../rpc/protocol/conflicts.ts";
import type { UfsEntry } from "../../../rpc/protocol/commands/leader-ufs.ts";
import type { PointReader } from "../../metastore/types.ts";
import { baseOf } from "./base-versions.ts";
import { type Context, patchMount, refuse } from "../context/context.ts";
import {
  hasLaterCtime,
  isLocalFingerprint,
  layerOf,
  mayBeSameObject,
} from "../mounts/fingerprints.ts";
import { arrivalKey, writebackOpKey } from "../core/keys.ts";
import { type Inode, type Link, storedId } from "../core/model.ts";
import { type WritebackOp, writebackOp } from "../core/records/writeback.ts";
import { clusterOf, edgeOf, inodeOf, isPrimaryLink, linksOf, mountOf } from "../core/queries.ts";
import { writebackOpOf } from "../core/op-queries.ts";
import { isSharedObject } from "./host-links.ts";
import { storedRightsOf } from "./ufs-rights.ts";

/** Updates a mount's hard link count, unless the mount no longer exists. */
export function countHardLink(context: Context, mountId: MountId, delta: 1 | -1): void {
  const mount = mountOf(context.state, mountId);
  if (mount !== undefined) patchMount(context, mountId, { hardLinks: mount.hardLinks + delta });
}

/** Returns the file's hard links whose UFS objects are copies of its last persisted version. */
export function currentLinkObjects(
  reader: PointReader,
  file: Inode,
): { link: Link; object: ObjectVersion }[] {
  if (file.hasOtherObjects !== true) return [];
  return linksOf(reader, file.id).flatMap((link) => {
    const { object, copyOf, inode } = baseOf(reader, link);
    // Until a queued rename has run, its target holds the object of the replaced file.
    const isCurrent = inode === file.id && copyOf === file.persistedVersion;
    return object !== undefined && isCurrent ? [{ link, object }] : [];
  });
}

/** Returns whether a UFS listing shows that one of a file's hard links was changed externally. */
export function hasDiverged(
  reader: PointReader,
  file: Inode,
  parent: Link["parent"],
  entry: UfsEntry,
): boolean {
  if (file.kind !== "file" || file.nlink < 2) return false;
  const { object, rights } = baseOf(reader, { parent, name: entry.name });
  if (object === undefined) return true;
  if (isSharedObject(reader, file, { parent, name: entry.name }, entry)) return false;
  const copy = localCopyAt(reader, file, parent, entry);
  if (copy !== undefined && isComparable(copy, entry)) {
    const isSame = mayBeSameObject(object.fingerprint, entry.fingerprint, { hasNewTime: false });
    return !isSame || hasLaterCtime(entry.fingerprint, object.fingerprint);
  }
  // Ignore a different mtime while the mount has queued write-back, because Weir's own attribute
  // update may have changed it.
  const hasNewTime = mountOf(reader, file.mountId)?.pendingOps !== 0;
  if (mayBeSameObject(object.fingerprint, entry.fingerprint, { hasNewTime })) return false;
  const stored = storedRightsOf(entry);
  if (stored !== undefined && stored.uid !== file.uid && stored.uid !== rights?.uid) return true;
  // A different fingerprint does not prove an external change, because Weir's own renames can
  // change the ETag or union layer. Renames preserve the size and the mtime (to 1 ms), so compare
  // those instead.
  const isListedTime = ({ sec, nsec }: Inode["mtime"]) =>
    Math.abs((sec - entry.mtime.sec) * 1e9 + nsec - entry.mtime.nsec) < 1e6;
  return entry.size !== object.size || ![object.mtime, file.mtime].some(isListedTime);
}

/**
 * Returns whether a sync must record the entry of a local copy that has not diverged, so that later ones can
 * compare its ctime. Format 17 did not keep that, and a union's rename of a directory copies its files.
 */
export function isUntrackedCopy(
  reader: PointReader,
  file: Inode,
  parent: Link["parent"],
  entry: UfsEntry,
): boolean {
  const copy = localCopyAt(reader, file, parent, entry);
  return copy !== undefined && !isComparable(copy, entry) && clusterOf(reader)!.version >= 18;
}

/** Returns the base version of a further hard link that is a local file of its own, unless Weir is changing it. */
function localCopyAt(reader: PointReader, file: Inode, parent: Link["parent"], entry: UfsEntry) {
  const link = { parent, name: entry.name };
  if (file.kind !== "file" || file.nlink < 2 || !isLocalFingerprint(entry.fingerprint)) return;
  if (isPrimaryLink(reader, file, link) || isSharedObject(reader, file, link, entry)) return;
  const base = baseOf(reader, link);
  const update = base.updateOp && writebackOpOf(reader, base.updateOp as WritebackOpId);
  const isChanging = update && update.failed === undefined;
  return base.object === undefined || base.copyOf === undefined || isChanging ? undefined : base;
}

function isComparable({ hasLatestCtime, object }: BaseVersion, entry: UfsEntry): boolean {
  return hasLatestCtime === true && layerOf(object!.fingerprint) === layerOf(entry.fingerprint);
}

/** Returns whether the operation writes the UFS object of a non-primary hard link. */
export function isHardLinkWrite({ action, arrival }: WritebackOp): boolean {
  return (action.kind === "persist" || action.kind === "symlink") && arrival !== undefined;
}

/** Returns the failed write of a hard link, if it is the latest operation on that name. */
export function failedLinkWrite(
  { state }: Context,
  inode: Inode,
  link: Link,
): WritebackOp | undefined {
  if (inode.nlink < 2) return undefined;
  const id = state.read(storedId, arrivalKey(link.parent, link.name));
  const op =
    id === undefined
      ? undefined
      : state.read(writebackOp, writebackOpKey(inode.mountId, id as WritebackOpId));
  if (op?.failed === undefined || !isHardLinkWrite(op)) return undefined;
  return op.action.inode === inode.id ? op : undefined;
}

/**
 * Refuses to discard the failed upload of a hard link that still exists. The link would have no UFS
 * object, so the next metadata sync would remove it.
 */
export function requireDiscardable(context: Context, { id, action, arrival }: WritebackOp): void {
  if (action.kind !== "persist" || arrival === undefined) return;
  const { directory: parent, name } = arrival;
  const inode = inodeOf(context.state, action.inode);
  if (inode === undefined || inode.nlink === 0 || inode.persistedVersion !== inode.version) return;
  if (edgeOf(context.state, parent, name)?.child !== inode.id) return;
  if (failedLinkWrite(context, inode, { parent, name })?.id !== id) return;
  const detail = `the UFS has the file under another name only; rename or remove "${name}" first`;
  refuse("InvalidArgument", detail);
}
