/**
 * A data set is a mount that was declared `immutable`: its UFS changes only before an explicit sync.
 * It is unrelated to the path policy `immutable`, which forbids changes through Weir.
 *
 * Invariants
 * 1. A data set is read-only.
 * 2. Only an explicit sync changes or removes an entry that has been loaded. Loading a name may
 *    still refresh the rights of its directory, since they guard that name. A file gives way to a
 *    directory that it has hidden (`mayHideDirectory`).
 * 3. One shared lease on its root covers all its inodes, but not those of a mount below it.
 */
import { WeirError } from "../../../lib/errors.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { quoted } from "../../../lib/truncate-text.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Inode } from "./model.ts";
import { inodeOf, mountOf, pathOf } from "./queries.ts";
import { isInAsOfMount } from "./as-of.ts";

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
  // A writer from before the declaration may still append to the block file (see `statusForOpen`).
  const isClosed = status.kind === "file" && inodeOf(reader, status.inode)?.lease === undefined;
  return { ...status, dataSet, isImmutable: isClosed || undefined };
}

interface Page {
  readonly entries: readonly { readonly status: FileStatus }[];
  readonly status: FileStatus | undefined;
}

/**
 * Adds `dataSet` to the statuses in a page of a listing. `wasLoaded` is whether the directory was
 * fully loaded before the page was read. Otherwise the page's range can still gain names without a
 * recall, so the client must not cache it.
 */
export function withDataSets<T extends Page>(reader: PointReader, wasLoaded: boolean, page: T): T {
  if (dataSetOf(reader, page.status) === undefined) return page;
  return {
    ...page,
    entries: page.entries.map((entry) => ({ ...entry, status: withDataSet(reader, entry.status) })),
    status: { ...withDataSet(reader, page.status!), loaded: wasLoaded },
  };
}

/** Returns the error for reading a file of a data set whose object was changed or deleted. */
export function changedInDataSet(reader: PointReader, file: InodeId): WeirError {
  const reason = isInAsOfMount(reader, file)
    ? "its version has expired, or was deleted from the bucket"
    : 'it has changed in the UFS of an immutable mount; run "weir fs sync" on it';
  return new WeirError("Conflict", `Cannot read ${quoted(pathOf(reader, file) ?? "")}: ${reason}`);
}
