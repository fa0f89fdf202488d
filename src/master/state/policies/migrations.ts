/**
 * Which files a run of a data policy moves between the layers of a union mount, and how: as a side effect on the store, that
 * changes nothing of the file but what tells its object from others.
 *
 * Invariants
 * 1. Only an object that is exactly the file's present version goes. What is being written, waits to be persisted, or lies in
 *    another layer stays where it is, and is looked at again by the next run.
 * 2. A run that copies passes over what did not change since the last whole run alone: times that a program sets back, an
 *    old file that somebody put into the store, and what an earlier run had to leave are copied all the same.
 */
import type { TreeOpId } from "../../../lib/ids.ts";
import type { Timestamp, TreeWork } from "../../../rpc/protocol/namespace.ts";
import { isLater } from "../../../rpc/posix/relatime.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Context } from "../core/context.ts";
import { layerOf } from "./migration-layers.ts";
import type { Inode } from "../core/model.ts";
import { ancestorsOf, inodeOf } from "../core/queries.ts";
import type { TreeProgress } from "../tree-ops/progress.ts";
import { queueMigration } from "../writeback/queue.ts";

type Migrate = Extract<TreeWork, { kind: "migrate" }>;

/** Has a file go, if it may; its name and age fit, as the leader has seen. */
export function migrateFile(
  context: Context,
  options: {
    readonly treeOp: TreeOpId;
    readonly work: Migrate;
    readonly child: Inode;
    readonly progress: TreeProgress;
  },
): void {
  const { treeOp, work, child, progress } = options;
  if (isLeft(child, work)) progress.leave(changedAt(child));
  if (!mayMigrate(child) || !fitsMigration(child, work)) return;
  progress.match(child.id, child.size);
  if (work.isTrial) return;
  if (queueMigration(context, child, { ...work.migration, treeOp })) progress.pendingFiles++;
  else progress.fail(child.id, "NotFound", "no name leads to it");
}

/**
 * Cluster time of the last move of a directory, or of one above it, if it was not listed since: that brings its files into the
 * write layer, while their fingerprints go on naming the former one.
 */
export function unlistedMoveOf(reader: PointReader, directory: Inode): number | undefined {
  if (directory.persistence !== "persisted") return undefined;
  let movedAtMs = -1;
  for (const id of ancestorsOf(reader, directory.id)) {
    const inode = inodeOf(reader, id);
    if (inode === undefined || inode.mountPoint) break;
    movedAtMs = Math.max(movedAtMs, inode.gatheredAtMs ?? -1);
  }
  return movedAtMs >= (directory.syncedAtMs ?? 0) ? movedAtMs : undefined;
}

/** Whether the store has exactly what the file is. */
export function mayMigrate(inode: Inode): boolean {
  const isPersisted = inode.form === "source" && inode.persistence === "persisted";
  return (
    inode.kind === "file" &&
    isPersisted &&
    inode.lease === undefined &&
    inode.persistOp === undefined
  );
}

/** Whether a run that copies has to leave to the next one what changed, since it is not whole in the store yet. */
export function isLeft(inode: Inode, work: Migrate): boolean {
  if (!work.migration.keep || work.isTrial || inode.kind !== "file") return false;
  const isInTransit = inode.lease !== undefined || inode.persistOp !== undefined;
  return isInTransit && isSince(inode, work);
}

/** Whether the file is new or changed since the last whole run. */
function isSince(inode: Inode, { after, madeFrom }: Migrate): boolean {
  if (after === undefined || isLater(changedAt(inode), after)) return true;
  return madeFrom !== undefined && inode.id >= madeFrom;
}

/** The later one of the times of content and attributes: nobody can set both back. */
function changedAt({ mtime, ctime }: Inode): Timestamp {
  return isLater(mtime, ctime) ? mtime : ctime;
}

/** Whether layer, age and size are those that the run is about. */
export function fitsMigration(inode: Inode, work: Migrate): boolean {
  const { migration, before } = work;
  if (inode.source === undefined || layerOf(inode.source.fingerprint) !== migration.from)
    return false;
  if (before !== undefined && isLater(inode.mtime, before)) return false;
  if (!isSince(inode, work)) return false;
  return inode.size >= (migration.atLeastBytes ?? 0);
}
