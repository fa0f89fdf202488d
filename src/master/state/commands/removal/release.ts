/** Ends the retention of an inode (retain.ts). The callers check permissions. */
import { conditionalWritesOf } from "../../writeback/reserved-entries.ts";
import type { MountId } from "../../../../lib/ids.ts";
import { assert } from "../../../../lib/assert.ts";
import { protectMoved } from "../../writeback/exposed-drafts.ts";
import {
  type Context,
  deleteInode,
  patchInode,
  patchMount,
  refuse,
  requireDirectory,
  requireInTree,
  requireWritableMount,
  transition,
} from "../../context/context.ts";
import type { Inode, Link } from "../../core/model.ts";
import { inodeOf, mountOf } from "../../core/queries.ts";
import { requireOneDisk } from "../../mounts/disks.ts";
import { ufsPathOf } from "../../mounts/ufs-paths.ts";
import { requireDepthToMove } from "../../namespace/heights.ts";
import { dropFileLink, forgetDirectory, moveLink, requireFree } from "../../namespace/links.ts";
import { moveToRemoved } from "./trees.ts";
import { needsMarker, preserveRights } from "../../writeback/markers.ts";
import { forgetFailed, persistByWriteType, queue, queueCreate } from "../../writeback/queue.ts";
import { queueRename } from "../../writeback/moves.ts";
import { isWritable, ufsMayHave } from "../../writeback/queue-rows.ts";
import { detachedPathOf, lacksWriteback } from "../../core/file-states.ts";

/**
 * Moves a retained inode to a free name of its mount. Fails with `AlreadyExists`, `CrossMount` or
 * `ReadOnly`.
 */
export function restoreRetained(context: Context, { id }: Inode, to: Link): void {
  const { state } = context;
  const node = inodeOf(state, id)!;
  const [from, retained] = [node.link, node.trash?.retained];
  assert(from !== undefined && retained !== undefined, `inode ${id} is not retained`);
  const parent = requireDirectory(context, to.parent);
  requireInTree(context, parent.id);
  if (parent.mountId !== node.mountId) refuse("CrossMount", "the target is on another mount");
  requireWritableMount(context, parent);
  requireFree(context, parent, to.name);
  if (retained.isStored) requireOneDisk(context, { from, to });
  requireDepthToMove(context, node, from, to);
  protectMoved(context, id, from.parent, to.parent);
  if (retained.isStored) preserveRights(context, node, parent);
  if (retained.isStored && ufsMayHave(node)) queueRename(context, node, { from, to });
  moveLink(context, inodeOf(state, id)!, { from, to, isShown: true });
  if (!retained.isStored) recreate(context, node, parent);
  // An upload that has failed still has the hidden path.
  else if (node.kind === "file" && lacksWriteback(node)) persistByWriteType(context, id);
  if (node.lineage?.readers !== undefined)
    context.notes.events.push({ kind: "inputChanged", inode: id });
  dropIfEmpty(context, node.mountId);
}

/** Queues the creation of a directory that was retained only in the metastore. */
function recreate(context: Context, { id, writeType, hasMarker }: Inode, parent: Inode): void {
  forgetFailed(context, inodeOf(context.state, id)!);
  const directory = transition(context, id, { kind: "withdrawn" }, { baseRights: undefined });
  const needed = hasMarker === false && needsMarker(context, directory, parent);
  const marked = needed ? patchInode(context, id, { hasMarker: true }) : directory;
  if (writeType !== "MUST_CACHE") queueCreate(context, marked);
}

/** Deletes a retained inode, also from the UFS. A tree is deleted in the background. */
export function releaseRetained(context: Context, { id }: Inode): void {
  const node = inodeOf(context.state, id)!;
  const [link, retained] = [node.link, node.trash?.retained];
  assert(link !== undefined && retained !== undefined, `inode ${id} is not retained`);
  // After a forced unmount, the reaper forgets all that the mount retained.
  if (mountOf(context.state, node.mountId) === undefined) return;
  if (node.kind !== "directory") dropFileLink(context, node, link);
  else if (!retained.isStored) forgetDirectory(context, node, link);
  else {
    const path = ufsMayHave(node) ? ufsPathOf(context.state, node) : undefined;
    moveToRemoved(context, transition(context, id, { kind: "detached", path }), link);
  }
  dropIfEmpty(context, node.mountId);
}

export function dropIfEmpty(context: Context, mountId: MountId): void {
  const kept = inodeOf(context.state, mountOf(context.state, mountId)!.kept!)!;
  if (kept.childCount > 0) return;
  if (conditionalWritesOf(context.state).some(({ trash }) => trash?.kept === kept.id)) return;
  forgetFailed(context, kept);
  if (isWritable(context, mountId)) {
    const action = { kind: "delete", path: detachedPathOf(kept)!, of: "emptyDirectory" } as const;
    queue(context, { mountId, action, directories: [], moves: true });
  }
  deleteInode(context, kept.id);
  patchMount(context, mountId, { kept: undefined });
}
