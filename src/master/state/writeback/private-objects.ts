/**
 * Leaves an object to its owner alone while its bytes are older or newer than the directories above
 * it assume. Waiting instead would starve a file that keeps changing, or its directory.
 */
import type { InodeId } from "../../../lib/ids.ts";
import { forOwner } from "../../../rpc/inode-rules/rights.ts";
import { type Context, patchInternal, patchMount } from "../core/context.ts";
import type { WritebackOp } from "../core/model.ts";
import { inodeOf, mountOf } from "../core/queries.ts";
import { cancelQueuedRights, queueRights } from "../mounts/ufs-rights.ts";
import { baseOf, targetNameOf, targetPathOf } from "./base-versions.ts";
import { precedes } from "./overtaking.ts";
import { putOp } from "./queue-rows.ts";

/**
 * Call when an upload, or the rename that follows it, has ended without storing anything. If the old
 * object would become public, a chmod takes the operation's id, and thus its place in the queue. The
 * next upload restores the rights.
 */
export function hideOldObject(context: Context, op: WritebackOp): void {
  const { state } = context;
  const { id, mountId, action } = op;
  if (action.kind !== "persist" && action.kind !== "rename") return;
  if (op.failed !== undefined || !precedes(state, op, "openedOp")) return;
  const link = targetNameOf(op);
  const { object, inode, rights: { mode } = { mode: 0o644 } } = baseOf(state, link);
  if (object === undefined || inode === undefined || (mode & 0o77) === 0) return;
  const [file, owner] = [inodeOf(state, action.inode), inodeOf(state, inode)];
  // No upload follows for an object that is current, as after a revert.
  if (owner?.nlink && owner.persistedVersion === owner.version) return;
  if (file?.oldObject !== undefined) {
    const oldObject = { ...file.oldObject, rights: forOwner(file.oldObject.rights) };
    patchInternal(context, file.id, { oldObject });
  }
  // A sync must not take the new mode for an outside change.
  if (owner !== undefined && owner.attributesOp === undefined)
    patchInternal(context, inode, { attributesOp: id });
  else if (owner?.nlink) requeueRights(context, inode);
  const change = { mode: mode & 0o700, uid: undefined, gid: undefined, mtime: undefined };
  patchMount(context, mountId, { pendingOps: mountOf(state, mountId)!.pendingOps + 1 });
  putOp(context, {
    id,
    mountId,
    action: { kind: "setAttributes", path: targetPathOf(op), inode, ...change },
    directories: [link.parent],
    tombstone: undefined,
    moves: false,
    queuedMs: op.queuedMs,
    hides: true,
  });
}

/** Call when an upload has stored a later version, which it may have left to the owner alone. */
export function restoreRights(context: Context, op: WritebackOp): void {
  const { state } = context;
  const file = op.action.inode && inodeOf(state, op.action.inode);
  if (!file?.nlink || op.id >= (mountOf(state, op.mountId)!.closedOp ?? 0)) return;
  if (baseOf(state, targetNameOf(op)).rights?.mode !== file.mode) requeueRights(context, file.id);
}

/** Moves a file's changes of rights to the end of the queue. */
function requeueRights(context: Context, id: InodeId): void {
  cancelQueuedRights(context, inodeOf(context.state, id)!);
  queueRights(context, id);
}
