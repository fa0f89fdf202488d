/** Which queued writes to stores are still worth doing when their turn comes, and with which version of their file. */
import type { PointReader } from "../../metastore/types.ts";
import type { Inode, WritebackOp } from "../core/model.ts";
import { inodeOf, treeOpOf } from "../core/queries.ts";

/**
 * Whether a persist is to write the version that it finds, and not the one that it was queued for. A file that is being written
 * would else have moved on each time. Not one with several names: all of them are to get the same.
 */
export function takesLaterVersion(reader: PointReader, op: WritebackOp): boolean {
  const { action } = op;
  if (action.kind !== "persist" || !action.primary) return false;
  const file = inodeOf(reader, action.inode);
  if (file === undefined || isUnfinished(file)) return false;
  return (file.lease !== undefined && file.nlink === 1) || updatesReplacement(op, file);
}

/** Whether the file's current content is an intermediate state that the UFS must not get. */
export function isUnfinished({ draft, size, pendingRestore }: Inode): boolean {
  if (pendingRestore !== undefined) return true;
  return draft !== undefined && (draft.kind === "overwrite" || size === 0);
}

/**
 * Whether dropping a persist would let an outdated object, such as the empty one of mktemp(1), be
 * renamed over another file.
 */
function updatesReplacement({ precedesReplacement, failed }: WritebackOp, file: Inode): boolean {
  if (precedesReplacement !== true || failed !== undefined) return false;
  return (file.source ?? file.oldObject) !== undefined && !isUnfinished(file);
}

/**
 * True when executing a persist would be wasted or wrong: its file is gone, was queued again, or no longer has the
 * name. The leader then proposes `ufsDone` without a fingerprint at once.
 */
export function isSuperseded(reader: PointReader, op: WritebackOp): boolean {
  const { action } = op;
  if (action.kind !== "persist" && action.kind !== "migrate") return false;
  const file = inodeOf(reader, action.inode);
  if (file !== undefined && updatesReplacement(op, file)) return false;
  if (file === undefined || file.nlink === 0) return true;
  if (file.version !== action.version && !takesLaterVersion(reader, op)) return true;
  if (action.kind === "migrate") {
    const isWhole = file.form === "source" && file.persistedVersion === file.version;
    return !isWhole || treeOpOf(reader, action.treeOp)?.state === "cancelled";
  }
  return action.primary && file.persistOp !== op.id;
}
