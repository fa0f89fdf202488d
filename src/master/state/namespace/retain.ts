/**
 * Retains files and trees that have left the namespace: the trash, and earlier outputs of jobs. A
 * retained inode is renamed into its mount's `kept` directory, in the namespace and in the UFS. That
 * directory has no parent, so no path leads to it. release.ts ends a retention.
 *
 * Invariants
 * 1. An inode has `retained` if and only if its only link is in a `kept` directory.
 * 2. In the UFS, `kept` is private to the workers' account before anything moves into it. The
 *    inodes' own rights never change. origin.ts stands in for their former ancestors.
 * 3. An empty directory is retained only in the metastore. Renaming it in the UFS would hide
 *    objects that Weir has never seen.
 */
import type { InodeId, MountId } from "../../../lib/ids.ts";
import { keptPath } from "../../../lib/reserved-names.ts";
import { type Context, createInode, patchMount, transition } from "../context/context.ts";
import type { Inode, Link } from "../core/model.ts";
import { inodeOf, mountOf, ufsOwnerOf } from "../core/queries.ts";
import { disksAround } from "../mounts/disks.ts";
import { moveLink } from "./links.ts";
import { forgetFailed, queue, queueDelete } from "../writeback/queue.ts";
import { queueRename } from "../writeback/moves.ts";
import { isWritable, ufsMayHave } from "../writeback/queue-rows.ts";
import { freeLinkIn, isKnownEmpty, markRetained, retentionOf } from "./retention-marks.ts";

/**
 * Moves the inode at `link` out of the namespace, and queues the upload of an unpersisted file. The
 * caller checks permissions, and uploads the files of a directory. Returns false, and changes
 * nothing, for a file with several links, a mount point, a read-only mount, a removed directory or
 * another disk.
 */
export function retain(context: Context, { id }: Inode, link: Link, isTrash = false): boolean {
  const { state } = context;
  const node = inodeOf(state, id)!;
  if (node.link === undefined || node.mountPoint || !isWritable(context, node.mountId))
    return false;
  if (context.depths.of(link.parent) === undefined) return false;
  if (otherDiskOf(context, node, link) !== undefined) return false;
  const retained = retentionOf(context, node, link, isTrash);
  const to = keptLinkFor(context, node);
  if (!retained.isStored) removeFromUfs(context, node, link);
  else if (ufsMayHave(node)) queueRename(context, node, { from: link, to });
  moveLink(context, inodeOf(state, id)!, { from: link, to, isShown: true });
  markRetained(context, id, retained);
  return true;
}

/** Like `retain`, for a file whose object the UFS has already moved to the trash's entry `to`. */
export function retainMoved(
  context: Context,
  file: Inode,
  { from, to }: { from: Link; to: Link },
): void {
  const retained = retentionOf(context, file, from, true);
  moveLink(context, file, { from, to, isShown: true });
  markRetained(context, file.id, retained);
}

/** Returns an unused name in the `kept` directory for an inode that is still in the namespace. */
export function keptLinkFor(context: Context, node: Inode): Link {
  return freeLinkIn(context, keptDirectoryOf(context, node.mountId), node.id);
}

/**
 * Returns the UFS path of a disk below a local mount's root that an entry is on or contains. A
 * rename from there into `kept` would fail for good, and block all later write-back of the name.
 */
export function otherDiskOf(context: Context, node: Inode, link: Link): string | undefined {
  if (isKnownEmpty(node)) return undefined;
  const { above, within } = disksAround(context, link);
  return above ?? within;
}

function removeFromUfs(context: Context, directory: Inode, link: Link): void {
  if (ufsMayHave(directory)) queueDelete(context, directory, link, "emptyDirectory");
  forgetFailed(context, directory);
  transition(context, directory.id, { kind: "withdrawn" });
}

/** Returns the mount's `kept` directory, which is created on demand. */
function keptDirectoryOf(context: Context, mountId: MountId): InodeId {
  const { kept } = mountOf(context.state, mountId)!;
  if (kept !== undefined) return kept;
  const rights = { mode: 0o700, uid: 0, gid: 0 };
  const { id } = createInode(context, { kind: "directory", ...rights, mountId });
  const path = keptPath(id, ufsOwnerOf(context.state));
  const action = { kind: "mkdir", path, inode: id, rights } as const;
  const op = queue(context, { mountId, action, directories: [] });
  transition(context, id, { kind: "detached", path });
  transition(context, id, { kind: "uploadQueued", op });
  patchMount(context, mountId, { kept: id });
  return id;
}
