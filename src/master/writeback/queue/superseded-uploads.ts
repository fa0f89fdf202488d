/** Decides which running uploads a newly queued operation cancels. */
import type { InodeId } from "../../../lib/ids.ts";
import { writebackOpKey } from "../../state/core/keys.ts";
import {
  type WritebackOp,
  type WritebackOpAction,
  writebackOp,
} from "../../state/core/records/writeback.ts";
import { targetPathOf } from "../../state/writeback/base-versions.ts";
import { isSuperseded } from "../../state/writeback/superseded.ts";
import { touchesPath } from "../../state/core/op-queries.ts";
import { deletesRenamed, isStaged } from "../next-save.ts";
import type { MountState, WritebackQueueOptions } from "./mount-state.ts";

/** A file that is written within this time of the removal of its path counts as its next save. */
const savedAgainMs = 600_000;

/**
 * Cancels the running uploads that a new operation makes obsolete, with four exceptions. In each, a file
 * changes faster than it can be uploaded, and would never reach the UFS.
 *
 * - A program rewrites the file in place. Once that has cancelled an upload, the next may finish.
 * - A program removes the file or its directory, and writes a new one. The same then applies to the
 *   path, but not for long, because a scratch file may have the name of an earlier one.
 * - A program saves by rename or by HTTP upload, so that each save is a new inode. An upload that
 *   stands for an earlier one is cancelled only by a delete, and not by the next save.
 * - A program saves in a directory that it renames into place. That rename waits for the upload.
 */
export function cancelSuperseded(
  options: WritebackQueueOptions,
  { writeback, interrupted }: MountState,
  later: WritebackOp,
): void {
  const { reader, clusterTimeMs } = options;
  for (const { op, cancel } of writeback.started) {
    if (cancel === undefined || op.action.kind !== "persist") continue;
    const { inode, path } = op.action;
    const isAffected = touchesPath(later, path) || deletesRenamed(writeback, later, op);
    if (!isAffected || !isSuperseded(reader, op)) continue;
    if (isChangeOf(inode, later.action)) {
      if (interrupted.has(inode)) continue;
      interrupted.set(inode, Infinity);
    } else {
      if (later.action.kind !== "delete" && isStaged(writeback, op)) continue;
      if ((op.queuedMs ?? 0) < (interrupted.get(path) ?? 0)) continue;
      const isDelete = later.action.kind === "delete";
      const now = reader.read(writebackOp, writebackOpKey(op.mountId, op.id));
      if (!isDelete && now?.formerId !== undefined) continue;
      // A file that takes the name directly inherits the place instead.
      if (isDelete || targetPathOf(later) !== path)
        interrupted.set(path, clusterTimeMs() + savedAgainMs);
    }
    cancel.abort();
  }
}

/** Whether an operation updates the file's content or attributes. */
function isChangeOf(inode: InodeId, action: WritebackOpAction): boolean {
  return (action.kind === "persist" || action.kind === "setAttributes") && action.inode === inode;
}
