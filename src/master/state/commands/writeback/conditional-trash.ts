/**
 * Conditional deletes (conditional-writes.ts) under a trash policy. The UFS moves the object into `kept`
 * first, and the file follows it there. A file with other hard links needs no move, because those keep its
 * content until it has a spare link.
 */
import type { ObjectVersion } from "../../../../rpc/protocol/conflicts.ts";
import { uidOf } from "../../../../rpc/protocol/namespace.ts";
import { type Context, requireInode } from "../../context/context.ts";
import type { Inode, Link } from "../../core/model.ts";
import { inodeOf, mountOf } from "../../core/queries.ts";
import type { WritebackOp } from "../../core/records/writeback.ts";
import { keptLinkFor, retain, retainMoved } from "../../namespace/retain.ts";
import { addItemFor, requireRoomInTrash } from "../../trash/deletion.ts";
import { ensureSpareLink } from "../../trash/spare-links.ts";
import { putBase, targetNameOf, targetPathOf } from "../../writeback/base-versions.ts";
import { ensureParents, queue } from "../../writeback/queue.ts";
import type { ConditionalWrite } from "../../writeback/reserved-entries.ts";
import { dropIfEmpty } from "../removal/release.ts";

/** Checks that the trash can take the file. Returns the entry `to` if its object must be moved. */
export function prepareTrash(context: Context, file: Inode, link: Link, seconds: number) {
  requireRoomInTrash(context, file, link);
  const to = file.nlink === 1 ? keptLinkFor(context, file) : undefined;
  if (to !== undefined) ensureParents(context, to.parent);
  return { to, reservation: { uid: uidOf(context.caller) ?? 0, seconds, kept: to?.parent } };
}

/** Puts the file into the trash once the UFS has agreed. `forget` removes one of several links. */
export function completeTrash(
  context: Context,
  op: WritebackOp,
  { parent, name, old, trash }: ConditionalWrite,
  forget: (file: Inode) => void,
): void {
  const from = { parent, name };
  addItemFor(context, requireInode(context, old!), from, trash!);
  if (op.action.kind === "rename") {
    retainMoved(context, requireInode(context, old!), { from, to: targetNameOf(op) });
    return;
  }
  forget(requireInode(context, old!));
  if (inodeOf(context.state, old!)?.nlink) ensureSpareLink(context, old!);
}

/** Ends a move that has no effect on the namespace. `stored` is its object, if it has moved one. */
export function abandonMove(
  context: Context,
  op: WritebackOp,
  { parent, name, old, trash }: ConditionalWrite,
  { mayBeMoved, stored }: { mayBeMoved: boolean; stored: ObjectVersion | undefined },
): void {
  const { mountId } = op;
  if (mayBeMoved) {
    // The next sync would forget the file, whose only copy may be in `kept`. The client has learned that
    // the outcome is unknown, so an ordinary rename may finish the move. That too spares any other object.
    addItemFor(context, requireInode(context, old!), { parent, name }, trash!);
    retain(context, requireInode(context, old!), { parent, name }, true);
  } else if (stored !== undefined) {
    // The file's directory was removed meanwhile.
    const to = targetNameOf(op);
    putBase(context, to, { object: stored });
    const action = { kind: "delete", path: targetPathOf(op), of: "file" } as const;
    queue(context, { mountId, action, directories: [to.parent], tombstone: to });
  }
  if (mountOf(context.state, mountId)?.kept !== undefined) dropIfEmpty(context, mountId);
}
