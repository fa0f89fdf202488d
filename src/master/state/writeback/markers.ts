/**
 * Keeps a directory's `hasMarker` and its marker in an object store in agreement.
 *
 * Invariant: a directory that is stricter than its parent has a marker, because it would otherwise
 * become more open when the bucket is mounted again (access/prefix-rights.ts).
 */
import { writeCapabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import { withoutAcls } from "../../../rpc/inode-rules/rights.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import type { PointReader } from "../../metastore/types.ts";
import { isStricterThan } from "../access/prefix-rights.ts";
import { type Context, patchInode } from "../context/context.ts";
import type { Inode } from "../core/model.ts";
import type { WritebackOp } from "../core/records/writeback.ts";
import { inodeOf, mountOf } from "../core/queries.ts";
import { storesRightsInMarkers } from "../mounts/object-stores.ts";
import { queueAttributes } from "./queue.ts";
import { uploadOpOf } from "../core/file-states.ts";

/** Gives a directory a marker or removes it, and queues that change for an object store. */
export function setMarker(context: Context, { id, mountId }: Inode, hasMarker: boolean): void {
  const directory = patchInode(context, id, { hasMarker });
  if (writeCapabilitiesOf(mountOf(context.state, mountId)).hasDirectories) return;
  queueAttributes(context, directory, { rights: directory, hasMarker });
}

/** Returns whether only a marker can preserve the rights of a directory in `parent`. */
export function needsMarker({ state }: Context, directory: Inode, parent: Inode): boolean {
  return (
    storesRightsInMarkers(mountOf(state, directory.mountId)) &&
    isStricterThan(state, directory, parent)
  );
}

/** Returns whether an operation creates a marker that keeps some users out of its directory. */
export function createsPrivateMarker(
  reader: PointReader,
  { action, mountId }: WritebackOp,
): boolean {
  if (action.kind !== "mkdir" || action.hasMarker === false) return false;
  const isPublic = (withoutAcls(action.rights).mode & 0o055) === 0o055;
  return !isPublic && storesRightsInMarkers(mountOf(reader, mountId));
}

/** Restores the invariant for an inode that is about to move into `parent`. */
export function preserveRights(context: Context, inode: Inode, parent: Inode): void {
  if (inode.hasMarker !== false || inode.link?.parent === parent.id) return;
  if (needsMarker(context, inode, parent)) setMarker(context, inode, true);
}

/** Keeps the invariant for directories whose parent is about to get other rights. */
export function markPrefixes(context: Context, { inodes }: CommandOf<"markPrefixes">): void {
  for (const id of inodes) {
    const prefix = inodeOf(context.state, id);
    if (prefix?.hasMarker !== false || prefix.attributesPending === true) continue;
    if (prefix.nlink > 0 && !prefix.mountPoint) setMarker(context, prefix, true);
  }
}

/** Records whether the object store had the directory's marker at log index `seenAtIndex`. */
export function noteMarker(
  context: Context,
  directory: Inode,
  { hasMarker, seenAtIndex }: { readonly hasMarker: boolean; readonly seenAtIndex: number },
): void {
  const { id, link, mountPoint, attributesOp, isImplicit } = directory;
  if (mountPoint || link === undefined || hasMarker === directory.hasMarker) return;
  // Weir's own change takes precedence if it is still queued, or may have ended since.
  const isOutdated =
    (uploadOpOf(directory) ?? attributesOp) !== undefined ||
    seenAtIndex < inodeOf(context.state, link.parent)!.removedIndex;
  if (directory.hasMarker !== undefined && isOutdated) return;
  patchInode(context, id, {
    hasMarker,
    isImplicit: isImplicit !== false && (hasMarker ? undefined : true),
  });
}
