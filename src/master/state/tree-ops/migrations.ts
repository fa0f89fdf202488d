/**
 * Selects the files that a data policy run migrates between union layers. A migration runs as a
 * write-back operation. In the file's metadata, it changes only the fingerprint of the UFS object.
 *
 * Invariants
 * 1. Only an object that holds the current version is migrated. Files that are being written,
 *    unpersisted or in another layer are left for the next run.
 * 2. A policy that copies files skips only files unchanged since the last complete run. It still
 *    copies backdated files, old files newly added to the UFS, and files that an earlier run
 *    deferred.
 */
import type { TreeOpId } from "../../../lib/ids.ts";
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import type { TreeWork } from "../../../rpc/protocol/types/tree-ops.ts";
import { isLater } from "../../../rpc/inode-rules/relatime.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Context } from "../context/context.ts";
import type { Inode } from "../core/model.ts";
import { ancestorsOf, inodeOf } from "../core/queries.ts";
import type { TreeProgress } from "./progress.ts";
import { queueMigration } from "../writeback/moves.ts";
import { layerOf } from "../mounts/fingerprints.ts";
import { isPersisted, sourceOf, uploadOpOf } from "../core/file-states.ts";

type Migrate = Extract<TreeWork, { kind: "migrate" }>;

/**
 * Queues a file's migration if it is eligible. The leader has already checked the file's name
 * against the policy's pattern.
 */
export function migrateFile(
  context: Context,
  options: { treeOp: TreeOpId; work: Migrate; child: Inode; progress: TreeProgress },
): void {
  const { treeOp, work, child, progress } = options;
  if (isDeferred(child, work)) progress.defer(changedAt(child));
  if (!mayMigrate(child) || !fitsMigration(child, work)) return;
  progress.match(child.id, child.size);
  if (work.isDryRun) return;
  if (queueMigration(context, child, { ...work.migration, treeOp })) progress.pendingFiles++;
  else progress.fail(child.id, "NotFound", "it has been unlinked");
}

/**
 * Detects a directory whose files may have an outdated layer on record. On a union mount, renaming
 * a directory moves its files to the write layer, but the metadata shows that only after the next
 * UFS listing. Returns the cluster time of the last rename of the directory or an ancestor, or
 * undefined if the directory has been listed since then.
 */
export function unlistedMoveOf(reader: PointReader, directory: Inode): number | undefined {
  if (!isPersisted(directory)) return undefined;
  let movedAtMs = -1;
  for (const id of ancestorsOf(reader, directory.id)) {
    const inode = inodeOf(reader, id);
    if (inode === undefined || inode.mountPoint) break;
    movedAtMs = Math.max(movedAtMs, inode.gatheredAtMs ?? -1);
  }
  return movedAtMs >= (directory.syncedAtMs ?? 0) ? movedAtMs : undefined;
}

/** Returns whether the file is fully persisted and not being written. */
export function mayMigrate(inode: Inode): boolean {
  return (
    inode.content.kind === "object" &&
    isPersisted(inode) &&
    inode.lease === undefined &&
    uploadOpOf(inode) === undefined
  );
}

/**
 * Returns whether a policy that copies files must leave this file for its next run, because the
 * file has changes that are not in the UFS yet.
 */
export function isDeferred(inode: Inode, work: Migrate): boolean {
  if (!work.migration.keep || work.isDryRun || inode.kind !== "file") return false;
  const isInTransit = inode.lease !== undefined || uploadOpOf(inode) !== undefined;
  return isInTransit && changedSinceLastRun(inode, work);
}

/** Returns whether the file is new or changed since the last complete run. */
function changedSinceLastRun(inode: Inode, { after, newInodesFrom }: Migrate): boolean {
  if (after === undefined || isLater(changedAt(inode), after)) return true;
  return newInodesFrom !== undefined && inode.id >= newInodesFrom;
}

/**
 * Returns when a file last changed: the later of mtime and ctime. The mtime alone is not reliable,
 * because users can set it to the past.
 */
function changedAt({ mtime, ctime }: Inode): Timestamp {
  return isLater(mtime, ctime) ? mtime : ctime;
}

/** Returns whether the file's layer, age and size match the run's criteria. */
export function fitsMigration(inode: Inode, work: Migrate): boolean {
  const { migration, before } = work;
  const source = sourceOf(inode);
  if (source === undefined || layerOf(source.fingerprint) !== migration.from) return false;
  if (before !== undefined && isLater(inode.mtime, before)) return false;
  if (!changedSinceLastRun(inode, work)) return false;
  return inode.size >= (migration.atLeastBytes ?? 0);
}
