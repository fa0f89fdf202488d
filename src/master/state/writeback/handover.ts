/**
 * Drops a file's delete in favor of a later operation on its path, which replaces or deletes the object
 * instead. master/writeback/next-save.ts decides when.
 *
 * Invariant: that operation compares the base version that the delete would have compared.
 */
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, patchInternal, refuse, transition } from "../context/context.ts";
import { uploadOpOf } from "../core/file-states.ts";
import type { WritebackOp } from "../core/records/writeback.ts";
import { edgeOf, inodeOf } from "../core/queries.ts";
import { writebackOpOf } from "../core/op-queries.ts";
import { baseOf, isVacant, putBase, targetNameOf, targetPathOf } from "./base-versions.ts";
import { isOrdinary } from "./merging.ts";
import { dequeueOp } from "./queue-rows.ts";
import { seal } from "./sealing.ts";

export function deletesFile({ action, isConditional }: WritebackOp): boolean {
  return action.kind === "delete" && action.of === "file" && isConditional !== true;
}

/** Returns whether `heir` can take over the object of the delete `op`, whatever is queued in between. */
export function canInherit(reader: PointReader, op: WritebackOp, heir: WritebackOp): boolean {
  const [from, to] = [targetNameOf(op), targetNameOf(heir)];
  const base = baseOf(reader, from);
  if (!deletesFile(op) || op.isObserved === true || base.object === undefined) return false;
  // The object of a further hard link would pass for a copy of its file.
  if (base.inode !== undefined && inodeOf(reader, base.inode)?.nlink) return false;
  if (heir.id <= op.id || heir.mountId !== op.mountId || heir.failed !== undefined) return false;
  if (targetPathOf(heir) !== targetPathOf(op)) return false;
  if (from.parent !== to.parent && !isVacant(baseOf(reader, to))) return false;
  if (deletesFile(heir)) return true;
  const { action } = heir;
  if (action.kind !== "persist" || !action.primary || heir.isConditional === true) return false;
  const file = inodeOf(reader, action.inode);
  const isThere = file?.nlink === 1 && edgeOf(reader, to.parent, to.name)?.child === file.id;
  return isThere && isOrdinary(file) && uploadOpOf(file) !== undefined;
}

/** Fails with `Stale` if the queue has changed since the leader looked. The delete then stays. */
export function handOverObject(context: Context, command: CommandOf<"handOverObject">): void {
  const { state } = context;
  const op = writebackOpOf(state, command.op);
  const later = command.later.flatMap(({ op: id, revision }) => {
    const now = writebackOpOf(state, id);
    return now !== undefined && (now.revision ?? 0) === revision ? [now] : [];
  });
  const heir = later.at(-1);
  if (!op || !heir || later.length < command.later.length || !canInherit(state, op, heir))
    refuse("Stale", `the operations after operation ${command.op} have changed`);
  // A withdrawn upload or mkdir would leave the object behind, and a merged chmod could expose it.
  for (const each of later) seal(context, each);
  const [link, base] = [targetNameOf(heir), baseOf(state, targetNameOf(op))];
  dequeueOp(context, op);
  putBase(context, link, { ...base, isDeleted: true });
  if (heir.action.kind === "persist")
    patchInternal(context, heir.action.inode, { hasOtherObjects: true });
  // Whichever operation destroys the object now keeps it for the deleted file's readers.
  const old = op.action.inode && inodeOf(state, op.action.inode);
  if (old === undefined) return;
  const path = targetPathOf(op);
  transition(context, old.id, { kind: "removalDropped", parent: link.parent, path });
}
