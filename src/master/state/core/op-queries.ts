/** Point queries on the queued write-back operations, and the UFS paths that they change. */
import type { InodeId, WritebackOpId } from "../../../lib/ids.ts";
import type { PointReader } from "../../metastore/types.ts";
import * as keys from "./keys.ts";
import { type Inode, mountIds } from "./model.ts";
import { type WritebackOp, writebackOp } from "./records/writeback.ts";
import { uploadOpOf } from "./file-states.ts";
import { mountOf } from "./queries.ts";

/** Finds a queued write-back operation in any mount. */
export function writebackOpOf(reader: PointReader, id: WritebackOpId): WritebackOp | undefined {
  for (const mountId of reader.read(mountIds, keys.mountIdsKey) ?? []) {
    // A mount is always cached, but a missing row is looked up on disk.
    if (mountOf(reader, mountId)?.pendingOps === 0) continue;
    const found = reader.read(writebackOp, keys.writebackOpKey(mountId, id));
    if (found !== undefined) return found;
  }
  return undefined;
}

/** Returns the inode's latest upload, mkdir or symlink operation, if it is still queued. */
export function persistOpOf(reader: PointReader, inode: Inode): WritebackOp | undefined {
  const op = uploadOpOf(inode);
  return op && reader.read(writebackOp, keys.writebackOpKey(inode.mountId, op));
}

/** Returns the unlinked file whose object the operation deletes or overwrites, if it names one. */
export function fileRemovedBy({ action }: WritebackOp): InodeId | undefined {
  if (action.kind === "delete") return action.inode;
  return action.kind === "rename" || action.kind === "persist" ? action.replaces : undefined;
}

/** Returns whether an operation stores a change that was queued no later than operation `lastOp`. */
export function isQueuedBy({ id, formerId = id }: WritebackOp, lastOp: number): boolean {
  return formerId <= lastOp;
}

/** Returns the error of the inode's failed write-back, if any. */
export function writebackErrorOf(reader: PointReader, inode: Inode): string | undefined {
  return persistOpOf(reader, inode)?.failed?.error;
}

/**
 * Returns whether the operation renames something or removes a directory. A master must know these
 * operations before it can serve as the leader. They are indexed (`ufsMoveKey`), so that it need
 * not read the rest of the queue, which may hold millions of uploads.
 */
export function isMove(op: WritebackOp): boolean {
  return op.moves || op.action.kind === "rename";
}

/** Returns the paths, relative to the mount, that a write-back operation reads or changes. */
function pathsOf(op: WritebackOp): readonly string[] {
  return op.action.kind === "rename" ? [op.action.from, op.action.to] : [op.action.path];
}

/** Returns whether the paths are equal or one is an ancestor of the other. */
function overlap(a: string, b: string): boolean {
  return a === b || a.startsWith(`${b}/`) || b.startsWith(`${a}/`) || a === "" || b === "";
}

/** Returns whether `op` affects `path`, one of its ancestors or one of its descendants. */
export function touchesPath(op: WritebackOp, path: string): boolean {
  return pathsOf(op).some((each) => overlap(each, path));
}

/** Returns the paths at which a directory cannot be listed until `op` has moved or removed it. */
export function movedPathsOf(op: WritebackOp): readonly string[] {
  const { action } = op;
  if (!op.moves) return [];
  const isAtTarget = action.kind === "rename" && action.remaining !== undefined;
  return isAtTarget ? [action.from] : pathsOf(op);
}

/** Returns the new paths of the files that a directory rename could not move with the others. */
export function remainingPathsOf({ action }: WritebackOp): string[] | undefined {
  if (action.kind !== "rename") return undefined;
  return action.remaining?.map((path) => `${action.to}/${path}`);
}

/** Maps a namespace path to its current UFS path by undoing the `pending` renames. */
export function pathInUfs(path: string, pending: readonly WritebackOp[]): string {
  let at = path;
  for (let i = pending.length - 1; i >= 0; i--) {
    const { action } = pending[i]!;
    if (action.kind !== "rename") continue;
    if (at !== action.to && !at.startsWith(`${action.to}/`)) continue;
    if (remainingPathsOf(pending[i]!)?.some((each) => overlap(each, at)) === false) continue;
    at = action.from + at.slice(action.to.length);
  }
  return at;
}
