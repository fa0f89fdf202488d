/**
 * Compares what a UFS shows with the metastore. Does no I/O.
 *
 * An outside chmod keeps an object's ETag. A sync therefore reads the attributes of each file whose
 * listed time is not the recorded one.
 */
import type { UfsEntry } from "../../rpc/protocol/commands/leader-ufs.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Inode, Link } from "../state/core/model.ts";
import { clusterOf, isPrimaryLink, isRefreshable, mountOf } from "../state/core/queries.ts";
import {
  isCacheDirectory,
  isSameKind,
  survivesUfsRemoval,
} from "../state/commands/namespace/load.ts";
import { bucketObjectOf } from "../state/mounts/object-stores.ts";
import { baseRightsOf, showsOtherRights } from "../state/writeback/ufs-rights.ts";
import { isValidName } from "../state/namespace/links.ts";
import { hasNewStoreTime, hasUnrecordedTime } from "../state/writeback/base-versions.ts";
import { hasDiverged, isUntrackedCopy } from "../state/writeback/hard-links.ts";
import { showsChangeOf } from "../state/writeback/host-links.ts";
import { outsideXattrs } from "../state/writeback/host-xattrs.ts";
import { sourceOf, uploadOpOf } from "../state/core/file-states.ts";

export type Verdict =
  | "same"
  /** The UFS lacks the inode, but removing it would lose data. */
  | "kept"
  | "changed"
  /** Possibly changed, and its mtime or rights are needed, which a bucket listing does not include. */
  | "inexact"
  /** Unchanged, but the UFS refused to show its rights earlier. */
  | "guessed"
  /** Missing from the UFS, or replaced by another kind of file. */
  | "gone";

/** Compares the inode at `link` with the UFS entry of that name, if there is one. */
export function compareEntry(
  reader: PointReader,
  inode: Inode,
  link: Link,
  entry: UfsEntry | undefined,
  { isLookup = false } = {},
): Verdict {
  if (entry === undefined || !isSameKind(inode, entry)) {
    const mount = mountOf(reader, inode.mountId);
    const isReplaced = entry !== undefined;
    return mount === undefined || survivesUfsRemoval(inode, mount, { isReplaced })
      ? "kept"
      : "gone";
  }
  if (isRefreshable(inode) && hasDiverged(reader, inode, link.parent, entry)) return "inexact";
  if (isRefreshable(inode) && isUntrackedCopy(reader, inode, link.parent, entry)) return "changed";
  const isChanged =
    isRefreshable(inode) &&
    sourceOf(inode)?.fingerprint !== entry.fingerprint &&
    (isPrimaryLink(reader, inode, link) || showsChangeOf(reader, inode, link, entry));
  if (isChanged || isCacheDirectory(inode)) {
    // In some buckets, Weir's own rename or chmod copies the object and so changes its fingerprint.
    // A listing shows just that new fingerprint and the same size. Only a lookup can tell that from
    // another program's change, which would drop the cached content.
    const mayBeCopy = !isLookup && bucketObjectOf(reader, inode)?.size === entry.size;
    const lacksAttributes = entry.attributesPending === true && inode.attributesPending !== true;
    return mayBeCopy || lacksAttributes ? "inexact" : "changed";
  }
  if (!inode.mountPoint && showsOtherRights(reader, inode, link, entry)) return "changed";
  const isOwnEntry =
    inode.kind === "directory" || (isRefreshable(inode) && isPrimaryLink(reader, inode, link));
  if (isOwnEntry && outsideXattrs(reader, inode, entry).length > 0) return "changed";
  const isGuessed = entry.attributesPending && baseRightsOf(reader, inode, link)?.hasGuessedRights;
  if (isGuessed) return "guessed";
  if (mayHaveOtherRights(reader, inode, link, entry)) return "inexact";
  return isRefreshable(inode) && hasNewStoreTime(reader, link, entry) ? "changed" : "same";
}

/**
 * Another program's chmod copies an object onto itself. That keeps its ETag, so a listing shows only a
 * new time. A queued upload compares the rights itself.
 */
function mayHaveOtherRights(
  reader: PointReader,
  file: Inode,
  link: Link,
  entry: UfsEntry,
): boolean {
  if (entry.attributesPending !== true || file.attributesPending === true) return false;
  if (uploadOpOf(file) !== undefined || !hasUnrecordedTime(reader, link, entry)) return false;
  // Before version 18 the time would not be recorded, and every sync would ask again.
  return (clusterOf(reader)?.version ?? 0) >= 18;
}

export function entriesByName(listing: {
  readonly entries: readonly UfsEntry[];
}): Map<string, UfsEntry> {
  // An invalid name is never loaded, so it would be a difference in every sync.
  const entries = listing.entries.filter(({ name }) => isValidName(name));
  return new Map(entries.map((entry) => [entry.name, entry]));
}
