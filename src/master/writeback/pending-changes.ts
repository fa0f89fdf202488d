/** Counts the queued renames, deletions and attribute changes under an inode. */
import type { InodeId } from "../../lib/ids.ts";
import type { PendingChanges } from "../../rpc/pending-changes.ts";
import type { StateReader } from "../metastore/types.ts";
import { countWritebackOpsAt } from "../reads/listings.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";
import { inodeOf, nextId } from "../state/core/queries.ts";
import { isQueuedBy, touchesPath } from "../state/core/op-queries.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import { pathsOf } from "./mount-queue/op-paths.ts";
import type { WritebackQueue } from "./queue.ts";

/** Every later operation is compared with each of the failing ones that are remembered. */
const maxRemembered = 100;

/** An operation counts as failing if it has had an error, or waits for a failing one. */
export async function pendingChangesAt(
  reader: StateReader,
  queue: Pick<WritebackQueue, "progressOf">,
  inode: InodeId,
  lastOp = nextId(reader, "WritebackOp") - 1,
  name?: string,
): Promise<PendingChanges> {
  const node = inodeOf(reader, inode);
  const named = [node && ufsPathOf(reader, node), name].filter(Boolean).join("/");
  const remembered: WritebackOp[] = [];
  let failing = 0;
  const counts = (op: WritebackOp, isAffected: boolean) => {
    const { id, mountId, action } = op;
    if (!isQueuedBy(op, lastOp)) return false;
    const waitsFor = (earlier: WritebackOp) =>
      earlier.mountId === mountId && pathsOf(op).some((path) => touchesPath(earlier, path));
    const error = op.failed?.error ?? queue.progressOf(mountId, id)?.error;
    const isFailing = error !== undefined || remembered.some(waitsFor);
    if (isFailing && remembered.length < maxRemembered) remembered.push(op);
    const isAwaited =
      name === undefined
        ? isAffected && action.kind !== "persist"
        : mountId === node?.mountId && (named === "" || touchesPath(op, named));
    if (!isAwaited || action.kind === "migrate") return false;
    if (isFailing) failing++;
    return true;
  };
  const count = node === undefined ? 0 : await countWritebackOpsAt(reader, node, counts);
  return { count, failing, lastOp };
}
