/**
 * An index of the queued write-back operations that rename something or remove a directory.
 *
 * A master must know these operations before it can serve as the leader. The index lets it load
 * them at start without reading the rest of the queue, which may hold millions of uploads.
 */
import type { Context } from "../core/context.ts";
import { ufsMoveKey } from "../core/keys.ts";
import { storedId, type WritebackOp } from "../core/model.ts";

/** Returns whether the operation belongs in the index. */
export function isMove(op: WritebackOp): boolean {
  return op.moves || op.action.kind === "rename";
}

/** Updates the index for an operation that enters the queue. */
export function addToMoveIndex({ state }: Context, op: WritebackOp): void {
  if (isMove(op)) state.write(storedId, ufsMoveKey(op.mountId, op.id), op.id);
}

/** Updates the index for an operation that leaves the queue. */
export function removeFromMoveIndex({ state }: Context, op: WritebackOp): void {
  if (isMove(op)) state.delete(ufsMoveKey(op.mountId, op.id));
}
