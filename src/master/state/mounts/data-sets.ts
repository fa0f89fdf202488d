/**
 * A data set is a mount that was declared `immutable`: its UFS changes only before an explicit sync.
 * It is unrelated to the path policy `immutable`, which forbids changes through Weir.
 *
 * Invariants
 * 1. A data set is read-only.
 * 2. Only an explicit sync changes or removes an entry that has been loaded.
 * 3. One shared lease on its root covers all its inodes, but not those of a mount below it.
 */
import type { InodeId } from "../../../lib/ids.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Inode } from "../core/model.ts";
import { inodeOf, mountOf } from "../core/queries.ts";

/** Returns the root of the data set that an inode belongs to, if any. */
export function dataSetOf(
  reader: PointReader,
  inode: Pick<Inode, "mountId"> | undefined,
): InodeId | undefined {
  const mount = inode && mountOf(reader, inode.mountId);
  return mount?.immutable === true ? mount.root : undefined;
}

export function isInDataSet(reader: PointReader, id: InodeId): boolean {
  return dataSetOf(reader, inodeOf(reader, id)) !== undefined;
}

/** Adds `dataSet` to a status that a client has asked for. */
export function withDataSet(reader: PointReader, status: FileStatus): FileStatus {
  const dataSet = dataSetOf(reader, status);
  if (dataSet === undefined) return status;
  return { ...status, dataSet, isImmutable: status.kind === "file" || undefined };
}
