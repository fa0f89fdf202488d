/**
 * Keeps a checkpoint in its bucket until the next save is there. A program saves by `rm w; write w`, or
 * by `write t/w; rm -r ck; mv t ck`, more often than one upload takes. Replayed in order, each upload
 * would be followed at once by its delete, and the bucket would hardly ever have a checkpoint.
 *
 * A delete that is due therefore looks ahead. It *hands its object over* to the next upload or delete of
 * its path (state/writeback/handover.ts), or it waits for the uploads in `t`. The rmdir of `ck` then
 * finds the directory in use and leaves it, and the next mkdir or rename of that name joins it.
 *
 * The bucket can still lack the checkpoint while a directory rename copies it, or if each save has
 * a new name. A file system or a union gets its deletes in order.
 *
 * Invariants
 * 1. The object stays only in directories with the rights of those from which it was deleted.
 * 2. It never stays next to files that a directory rename brings. Only a save that has stored nothing passes.
 * 3. A commit marker stays only in that case, because it would otherwise vouch for half of the next save.
 * 4. A delete never waits for an operation that fails, or that waits for the delete.
 */
import { posix } from "node:path";
import type { Command } from "../../rpc/protocol/commands.ts";
import { areSameRights, changesRights } from "../../rpc/inode-rules/rights.ts";
import type { PointReader } from "../metastore/types.ts";
import { draftOf, uploadOpOf } from "../state/core/file-states.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";
import { edgeOf, inodeOf, mountOf } from "../state/core/queries.ts";
import { linkAtUfsPath } from "../state/mounts/ufs-paths.ts";
import { baseOf, isVacant, targetNameOf, targetPathOf } from "../state/writeback/base-versions.ts";
import { canInherit, deletesFile } from "../state/writeback/handover.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { MountQueue } from "./mount-queue.ts";
import type { PendingWriteback } from "./pending-op.ts";
import type { UfsSpace } from "./ufs-space.ts";

/**
 * The most operations that a delete looks at, and the most deletes of a batch that hand over. A larger
 * tree is cheaper to delete in batches than to overwrite, which takes a HEAD for each file.
 */
export const maxSaveOps = 256;
/** Each waiting delete is decided again twice a second, so those of a larger directory do not wait. */
const maxDelayed = 1024;
/** For how long a delete waits for a new file of its name to be created, and to be closed. */
const createWaitMs = 2000;
const draftWaitMs = 30_000;

interface LoadedQueue {
  readonly writeback: MountQueue;
  readonly space: UfsSpace;
  /** False if later operations may not be loaded yet. */
  readonly complete: boolean;
}

/** A file system cannot join directories, and its uploads inherit extended attributes. A full UFS needs the space. */
function applies(reader: PointReader, { space }: LoadedQueue, op: WritebackOp): boolean {
  if (!deletesFile(op) || op.isObserved === true || space.isFull) return false;
  const mount = mountOf(reader, op.mountId);
  if (mount?.layers !== undefined || !capabilitiesOf(mount).changesByCopy) return false;
  return baseOf(reader, targetNameOf(op)).object !== undefined;
}

/** Returns the command that ends a due delete without a request, if there is one. */
export function handoverOf(
  reader: PointReader,
  queue: LoadedQueue,
  op: WritebackOp,
): Command | undefined {
  if (!applies(reader, queue, op)) return undefined;
  const { writeback } = queue;
  const path = targetPathOf(op);
  const later: WritebackOp[] = [];
  for (const next of changesAfter(writeback, op, path)) {
    later.push(next);
    const { action } = next;
    if (next.failed !== undefined || next.markerDepth !== undefined) return undefined;
    if (action.kind === "rename") {
      if (!path.startsWith(`${action.to}/`) || !bringsNothing(reader, writeback, next))
        return undefined;
    } else if (action.path !== path) {
      if (action.kind !== "mkdir" && !returnsAlike(writeback, next)) return undefined;
    } else if (canInherit(reader, op, next)) {
      const revisions = later.map(({ id, revision = 0 }) => ({ op: id, revision }));
      return { kind: "handOverObject", op: op.id, later: revisions };
    } else if (!isDeadUpload(reader, next)) return undefined;
  }
  return undefined;
}

/**
 * Returns whether a due delete waits for the save that replaces its file. "notLoaded" means that the
 * answer is further back in the queue.
 */
export function awaitsNextSave(
  reader: PointReader,
  queue: LoadedQueue,
  op: WritebackOp,
  clusterTimeMs: number,
): boolean | "notLoaded" {
  if (!applies(reader, queue, op)) return false;
  const { writeback } = queue;
  const path = targetPathOf(op);
  for (const next of changesAfter(writeback, op, path)) {
    const { action } = next;
    if (action.kind !== "rename") {
      if (action.path === path) return false;
      continue;
    }
    if (!path.startsWith(`${action.to}/`) || writeback.countBelow(action.to) > maxDelayed)
      return false;
    let left = maxSaveOps;
    for (const staged of writeback.below(action.from, next.id)) {
      if (left-- === 0) break;
      const head = staged.action.kind === "persist" ? writeback.firstStepTo(staged) : undefined;
      if (head === undefined || !endsWithout(reader, head, op)) continue;
      // The bucket has no checkpoint from the delete until the rename, so neither waits for a backlog.
      writeback.follow(next, staged);
      return true;
    }
    const isRemoved = !inodeOf(reader, action.inode)?.nlink;
    const [removal] = changesAfter(writeback, next, action.to);
    return isRemoved && removal === undefined && !queue.complete ? "notLoaded" : false;
  }
  const ageMs = clusterTimeMs - (op.queuedMs ?? 0);
  if (ageMs > draftWaitMs) return false;
  // The `rm` has cancelled an upload, so this delete is due before the next file is even created.
  if (ageMs < createWaitMs && baseOf(reader, targetNameOf(op)).isDeleted === true) return true;
  const link = linkAtUfsPath(reader, op.mountId, path);
  const edge = link && edgeOf(reader, link.parent, link.name);
  const file = edge && inodeOf(reader, edge.child);
  const isUnqueued = file?.writeType === "ASYNC_THROUGH" && uploadOpOf(file) === undefined;
  return isUnqueued && draftOf(file) !== undefined;
}

/** Returns whether an operation that no other blocks can be expected to end while `waiter` waits. */
function endsWithout(reader: PointReader, head: PendingWriteback, waiter: WritebackOp): boolean {
  const { op, phase, attempts } = head;
  if (attempts > 0 || op.failed !== undefined) return false;
  if (phase === "inFlight" || phase === "committing") return true;
  if (op.markerDepth !== undefined) return isDeadUpload(reader, op);
  return !deletesFile(op) || op.id < waiter.id;
}

/** Returns whether an upload goes to a directory that is renamed next, as `t/w` does. */
export function isStaged(writeback: MountQueue, upload: WritebackOp): boolean {
  const [next] = changesAfter(writeback, upload, targetPathOf(upload));
  return next?.action.kind === "rename" && next.action.of === "directory";
}

/**
 * Returns whether `op` deletes an upload's file after `mv tmp-7 ck-7`. False if the upload's own path has
 * been used again, as `t/w` is, because some save in `t` must finish.
 */
export function deletesRenamed(
  writeback: MountQueue,
  op: WritebackOp,
  upload: WritebackOp,
): boolean {
  if (!deletesFile(op)) return false;
  const [deleted, path] = [targetPathOf(op), targetPathOf(upload)];
  if (posix.basename(deleted) !== posix.basename(path)) return false;
  const [next, reuse] = changesAfter(writeback, upload, path);
  if (next?.action.kind !== "rename" || reuse !== undefined) return false;
  const { from, to } = next.action;
  return path.startsWith(`${from}/`) && deleted === to + path.slice(from.length);
}

/** Yields the operations on `path` and its ancestors that follow `op`, except those that only set times. */
function* changesAfter(writeback: MountQueue, op: WritebackOp, path: string) {
  let next = writeback.nextAt(path, op.id);
  for (let left = maxSaveOps; next !== undefined && left > 0; left--) {
    const { action } = next;
    const setsTime =
      action.kind === "setAttributes" &&
      action.path !== targetPathOf(op) &&
      action.hasMarker === undefined &&
      !changesRights(action.rights);
    if (!setsTime) yield next;
    next = writeback.nextAt(path, next.id);
  }
}

function isDeadUpload(reader: PointReader, { action, isConditional }: WritebackOp): boolean {
  if (action.kind !== "persist" || isConditional === true) return false;
  return !inodeOf(reader, action.inode)?.nlink;
}

/** Returns whether `op` removes a directory whose successor has the same rights. */
function returnsAlike(writeback: MountQueue, op: WritebackOp): boolean {
  if (op.action.kind !== "delete" || op.action.rights === undefined) return false;
  const { path, rights } = op.action;
  for (const { action } of changesAfter(writeback, op, path)) {
    // A rename does not say which rights it brings, but the next rmdir does.
    if (action.kind === "rename" || action.path !== path) continue;
    if (action.kind === "mkdir" && action.hasMarker === false) return false;
    if (action.kind !== "mkdir" && action.kind !== "delete") return false;
    return action.rights !== undefined && areSameRights(action.rights, rights);
  }
  return false;
}

/** Returns whether a directory was removed after its rename, and none of its files was stored. */
function bringsNothing(reader: PointReader, writeback: MountQueue, rename: WritebackOp): boolean {
  const { action } = rename;
  if (action.kind !== "rename" || action.of !== "directory") return false;
  const [removal] = changesAfter(writeback, rename, action.to);
  if (removal?.action.kind !== "delete" || removal.action.path !== action.to) return false;
  // The directory may have come from elsewhere, with files that are still on their way.
  for (const staged of writeback.below(action.from, rename.id)) {
    if (staged.action.kind !== "mkdir") return false;
  }
  const before = writeback.blockerAt(action.from, rename.id);
  if (before !== undefined && before.action.kind !== "mkdir") return false;
  let left = maxSaveOps;
  for (const op of writeback.below(action.to, removal.id)) {
    if (op.id < rename.id) break;
    if (left-- === 0 || op.action.kind !== "delete") return false;
    const base = baseOf(reader, targetNameOf(op));
    // Another file of the same save may have been handed over already.
    if (!isVacant(base) && base.isDeleted !== true) return false;
  }
  return true;
}
