/** The `immutable` path policy: a marked file or tree cannot be changed through Weir. */
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Inode } from "../core/model.ts";
import { withDataSet } from "../core/data-sets.ts";
import { nearestValue } from "../core/path-policies.ts";
import { linksOf, mountOf, statusOf, treeOf } from "../core/queries.ts";

export const immutableHint = 'it is immutable; unmark it with "weir policy clear PATH immutable"';

export function hasImmutablePaths(reader: PointReader): boolean {
  return (treeOf(reader)?.immutables ?? 0) > 0;
}

/** Returns whether the inode, or a directory above any of its hard links, is marked immutable. */
export function isMarkedImmutable(reader: PointReader, inode: Inode): boolean {
  if (!hasImmutablePaths(reader)) return false;
  const [, ...hardLinks] = linksOf(reader, inode.id);
  return [inode.id, ...hardLinks.map(({ parent }) => parent)].some(
    (start) => nearestValue(reader, start, "immutable") === true,
  );
}

/** Returns the status for a client that opens the inode, which includes `isImmutable`. */
export function statusForOpen(reader: PointReader, inode: Inode): FileStatus {
  const status = withDataSet(reader, statusOf(inode));
  // Do not report a file with a write lease as immutable, because a writer that got its lease
  // before the path was marked may still change it.
  if (inode.kind !== "file" || inode.lease !== undefined) return status;
  const isReadOnly = mountOf(reader, inode.mountId)?.readOnly === true;
  return isReadOnly || isMarkedImmutable(reader, inode) ? { ...status, isImmutable: true } : status;
}
