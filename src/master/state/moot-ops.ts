/** Which queued writes to stores are still worth doing when their turn comes, and with which version of their file. */
import type { PointReader } from "../store/types.ts";
import { tombKey, ufsOpKey } from "./keys.ts";
import { storedId, type UfsOp, ufsOp } from "./model.ts";
import { inodeOf, treeOpOf } from "./queries.ts";
import { isAskedAnew } from "./unwritten-names.ts";

/**
 * Whether a persist is to write the version that it finds, and not the one that it was queued for. A file that is being written
 * would else have moved on each time. Not one with several names: all of them are to get the same.
 */
export function takesLaterVersion(reader: PointReader, { action }: UfsOp): boolean {
  if (action.kind !== "persist" || !action.primary) return false;
  const file = inodeOf(reader, action.inode);
  return file?.lease !== undefined && file.nlink === 1;
}

/**
 * True when executing a persist would be wasted or wrong: its file is gone, was queued again, or no longer has the
 * name. The leader then proposes `ufsDone` without a fingerprint at once.
 */
export function isMoot(reader: PointReader, op: UfsOp): boolean {
  const { action } = op;
  if (action.kind !== "persist" && action.kind !== "migrate") return false;
  if (savesSource(reader, op)) return false;
  const file = inodeOf(reader, action.inode);
  if (file === undefined || file.nlink === 0) return true;
  if (file.version !== action.version && !takesLaterVersion(reader, op)) return true;
  if (action.kind === "migrate") {
    const isWhole = file.form === "source" && file.persistedVersion === file.version;
    return !isWhole || treeOpOf(reader, action.treeOp)?.state === "cancelled";
  }
  // What is under a further name is all that the store will have where the first one goes with its tree.
  return action.primary && file.persistOp !== op.id;
}

/**
 * Whether the write of a further name must be done, with whatever version it finds: the file has bytes in the object under its first
 * name, and nothing else keeps that from going with its tree before they are copied.
 */
export function savesSource(reader: PointReader, op: UfsOp): boolean {
  const { action } = op;
  if (action.kind !== "persist" || action.reads === undefined) return false;
  const file = inodeOf(reader, action.inode);
  if (file?.source === undefined) return false;
  if (file.nlink === 0) return op.failed === undefined && isAskedAnew(reader, file);
  // What was given up holds up nobody: its successor may have come and gone.
  if (op.failed !== undefined && file.persistedVersion > action.version) return false;
  return !hasSuccessor(reader, op, action.reads);
}

/** Whether the same name is to be written again from the same place, and has not left in between. */
function hasSuccessor(reader: PointReader, op: UfsOp, reads: string): boolean {
  const { arrival, arrivalChain } = op;
  if (arrival === undefined || arrivalChain?.after === undefined) return false;
  if ((reader.read(storedId, tombKey(arrival.directory, arrival.name)) ?? 0) > op.id) return false;
  const next = reader.read(ufsOp, ufsOpKey(op.mountId, arrivalChain.after))?.action;
  return next?.kind === "persist" && next.reads === reads;
}
