/**
 * Frees a full UFS although the queued deletes cannot start. After `mv d e; rm e/old`, the delete follows
 * the rename, which may follow an upload to `d` that needs the space of `old`.
 *
 * Such an object is deleted ahead of its turn, at the path that it has now, and only if it is the base
 * version. Its operation stays queued and later finds nothing, like a retry after a lost response. So
 * nothing is recorded, and nothing is harmed if the rename runs first after all.
 */
import type { UfsAction } from "../../rpc/protocol/worker/ufs-actions.ts";
import type { PointReader } from "../metastore/types.ts";
import { arrivalKey } from "../state/core/keys.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";
import { pathInUfs, writebackOpOf } from "../state/core/op-queries.ts";
import type { MountQueue } from "./mount-queue.ts";
import type { PendingWriteback } from "./pending-op.ts";
import { objectOf, type TaskContext } from "./task-builder.ts";

const deletesPerCheck = 1000;

export interface EarlyDelete {
  readonly pending: PendingWriteback;
  readonly file: Extract<UfsAction, { kind: "deleteFiles" }>["files"][number];
}

/** Returns some blocked deletes that were queued by the cluster time `queuedByMs` and can run early. */
export function nextEarlyDeletes(
  context: TaskContext,
  writeback: MountQueue,
  queuedByMs: number,
): EarlyDelete[] {
  let moves: WritebackOp[] | undefined;
  return writeback.nextBlockedDeletes(deletesPerCheck).flatMap((pending) => {
    const { op } = pending;
    if ((op.queuedMs ?? 0) > queuedByMs || !isAloneOnName(context.reader, op)) return [];
    const { path, base, unlinked } = objectOf(context, op);
    if (base?.object === undefined || unlinked?.must === true) return [];
    moves ??= Array.from(writeback.all(), (each) => each.op).filter((each) => each.moves);
    const earlier = moves.filter(({ id }) => id < op.id);
    const file = { op: op.id, path: pathInUfs(path, earlier), base, unlinked: undefined };
    return [{ pending, file }];
  });
}

/** After `mv a b`, a new `a` and `rm a`, the object at `a` is the content of `b` until the rename has run. */
function isAloneOnName(reader: PointReader, { id }: WritebackOp): boolean {
  const { tombstone, tombstoneChain } = writebackOpOf(reader, id) ?? {};
  if (tombstone === undefined || tombstoneChain?.before !== undefined) return false;
  return reader.get(arrivalKey(tombstone.directory, tombstone.name)) === undefined;
}
