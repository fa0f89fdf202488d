/**
 * Tracks staging objects. A staging object is a hidden UFS copy of a completely written block file.
 * It lets workers evict their replicas before the file itself is persisted.
 *
 * Invariants
 * 1. The row `staging/<inode>/<writeId>` exists from before an upload starts until its object is
 *    deleted. It outlives the block file, the file and the mount, so any leader can clean up.
 * 2. A block file marked `staged` has such a row, with the same path, and no worker has to keep a
 *    replica of it.
 * 3. Every upload has a path of its own, so a late upload or delete cannot affect another one.
 */
import { isStagingPath } from "../../../lib/reserved-names.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type BlockFileName, markStaged } from "../extents/block-files.ts";
import { type Context, requireInode, requireWritableMount, refuse } from "../context/context.ts";
import { stagingKey } from "../core/keys.ts";
import { type Staging, staging } from "../core/model.ts";
import { mountOf, mountTargetOf } from "../core/queries.ts";
import { blockFileOf, blockFileUse, writerLeaseOf } from "../core/block-file-queries.ts";

/** Returns the record of a block file's temporary copy in the UFS. The upload may be unfinished. */
export function stagingOf(
  reader: PointReader,
  { inode, writeId }: BlockFileName,
): Staging | undefined {
  return reader.read(staging, stagingKey(inode, writeId));
}

/**
 * Returns whether a block file's temporary copy in the UFS must be kept: either the block file is
 * stored there, or it is still being written.
 */
export function isStagingInUse(reader: PointReader, id: BlockFileName): boolean {
  const isStaged = blockFileOf(reader, id.inode, id.writeId)?.staged !== undefined;
  return isStaged || blockFileUse(reader, id) === "writing";
}

/**
 * Records that a completely written block file, or a job's output, is about to be uploaded to a
 * hidden UFS object. Idempotent.
 */
export function startStaging(context: Context, command: CommandOf<"startStaging">): void {
  const { state } = context;
  const { inode, writeId, path } = command;
  if (!isStagingPath(path))
    refuse(
      "InvalidArgument",
      "the path is not one reserved for temporary UFS copies of block files",
    );
  const file = requireInode(context, inode);
  requireWritableMount(context, file);
  if (blockFileUse(state, command) === "unknown") refuse("NotFound", "no such block file");
  const lease = writerLeaseOf(state, command);
  if (lease !== undefined && lease.sealedOn === undefined)
    refuse("Busy", "the block file is still being written");
  if ((stagingOf(state, command)?.path ?? path) !== path)
    refuse("Busy", "a temporary UFS copy of the block file is already recorded");
  const mount = mountTargetOf(mountOf(state, file.mountId)!);
  state.write(staging, stagingKey(inode, writeId), { path, mount });
}

/**
 * Records that a block file was uploaded to a hidden UFS object, so workers may evict its replicas.
 */
export function finishStaging(
  context: Context,
  command: Omit<CommandOf<"finishStaging">, "kind">,
): void {
  const { inode, writeId, path, fingerprint } = command;
  const started = stagingOf(context.state, command);
  if (started?.path !== path || blockFileOf(context.state, inode, writeId) === undefined) {
    refuse("Stale", "the temporary UFS copy of the block file is no longer needed");
  }
  markStaged(context, { inode, writeId }, { mountId: started.mount.id, path, fingerprint });
}

/** Removes the record of a block file's temporary copy, after the copy was deleted from the UFS. */
export function forgetStaging(context: Context, command: CommandOf<"forgetStaging">): void {
  const { inode, writeId, path } = command;
  if (stagingOf(context.state, command)?.path !== path)
    refuse("NotFound", "no temporary UFS copy of the block file is recorded at this path");
  if (isStagingInUse(context.state, command)) {
    refuse("Busy", "the temporary UFS copy of the block file is still in use");
  }
  context.state.delete(stagingKey(inode, writeId));
}
