/** Replaces and removes queued write-back operations, and tells which inodes can need any. */
import type { InodeId, MountId } from "../../../lib/ids.ts";
import { type Context, patchInternal, transition } from "../context/context.ts";
import { mountKey, ufsMoveKey, writebackOpKey } from "../core/keys.ts";
import { type Inode, mount as mountRow } from "../core/model.ts";
import { type WritebackOp, writebackOp } from "../core/records/writeback.ts";
import { inodeOf, mountOf } from "../core/queries.ts";
import { fileRemovedBy, isMove } from "../core/op-queries.ts";
import { releaseName, sourceNameOf, targetNameOf, targetPathOf } from "./base-versions.ts";
import { leaveNames } from "./pending-names.ts";
import { isPersisted, oldObjectIn } from "../core/file-states.ts";

/**
 * Returns whether the UFS has, had or is queued to get an object under the inode's name. Removing or
 * renaming that name must then be written back.
 */
export function ufsMayHave(inode: Inode): boolean {
  if (oldObjectIn(inode) !== undefined || inode.unfinished?.kind === "overwrite") return true;
  if (inode.hasOtherObjects === true) return true;
  return inode.writeback.kind !== "unqueued" || inode.persistedVersion > 0;
}

/**
 * Returns whether no upload or creation of the inode has succeeded yet. One may be queued, and
 * another file's object may be at its name, so `ufsMayHave` can still be true.
 */
export function wasNeverStored(inode: Inode): boolean {
  return inode.persistedVersion === 0 && !isPersisted(inode);
}

/** Returns whether the mount exists and is writable. */
export function isWritable(context: Context, mountId: MountId): boolean {
  const mount = mountOf(context.state, mountId);
  return mount !== undefined && !mount.readOnly;
}

/**
 * Records that a directory loses an entry, or will not get one after all. In S3 a directory vanishes
 * with its last object, and a metadata sync must not mistake that for a deletion outside Weir.
 */
export function noteLostName(context: Context, directory: InodeId): void {
  if (inodeOf(context.state, directory)!.hasLostNames !== true)
    patchInternal(context, directory, { hasLostNames: true });
}

/** Changes a mount's count of queued operations, with one read of its row. */
export function addPendingOps({ state }: Context, id: MountId, count: number): void {
  const mount = mountOf(state, id)!;
  state.write(
    mountRow,
    mountKey(id),
    mountRow.with(mount, { pendingOps: mount.pendingOps + count }),
  );
}

/** Removes an operation from the queue, and lets metadata syncs see the names it affected again. */
export function dequeueOp(context: Context, op: WritebackOp): void {
  context.state.delete(writebackOpKey(op.mountId, op.id));
  if (isMove(op)) context.state.delete(ufsMoveKey(op.mountId, op.id));
  addPendingOps(context, op.mountId, -1);
  leaveNames(context, op);
  if (op.tombstone !== undefined) releaseName(context, sourceNameOf(op));
  attributesEnded(context, op);
  const replaced = op.action.kind === "delete" ? undefined : fileRemovedBy(op);
  if (replaced !== undefined && inodeOf(context.state, replaced) !== undefined) {
    const { parent } = targetNameOf(op);
    transition(context, replaced, { kind: "removalDropped", parent, path: targetPathOf(op) });
  }
  context.notes.events.push({ kind: "writebackOpDone", mount: op.mountId, op: op.id });
}

/**
 * Records that Weir's own attribute update of a UFS object has ended. Any later change of the
 * object's fingerprint must then have been made outside Weir.
 */
export function attributesEnded(context: Context, { id, action }: WritebackOp): void {
  if (action.kind !== "setAttributes") return;
  if (inodeOf(context.state, action.inode)?.attributesOp !== id) return;
  transition(context, action.inode, { kind: "attributesEnded" });
}

export function putOp(context: Context, op: WritebackOp): void {
  context.state.write(writebackOp, writebackOpKey(op.mountId, op.id), op);
  context.notes.events.push({ kind: "writebackOpChanged", mount: op.mountId, op: op.id });
}
