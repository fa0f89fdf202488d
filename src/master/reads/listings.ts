/** Paged range scans of the metastore. Each page is a consistent snapshot; a whole scan is not. */
import type {
  InodeId,
  LineageId,
  MountId,
  SessionId,
  TreeOpId,
  WritebackOpId,
  WorkerId,
  WriteId,
} from "../../lib/ids.ts";
import { decode } from "../../lib/codec/schema.ts";
import { pagesUntilShort } from "../../lib/collections/pages.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import { hasLabels, type LineageInfo } from "../../rpc/protocol/lineage/jobs.ts";
import type { Extent } from "../../rpc/protocol/types/layouts.ts";
import type { FileKind, FileStatus } from "../../rpc/protocol/namespace.ts";
import { maxXattrs } from "../../rpc/inode-rules/xattr.ts";
import { type PathPolicy, pathPolicy } from "../../rpc/protocol/path-policy.ts";
import { isInodeUnused, type BlockFileName } from "../state/extents/block-files.ts";
import { soleExtentRows, decodeExtent, extentsFrom } from "../state/extents/extent-rows.ts";
import { endOf } from "../state/extents/extents.ts";
import * as keys from "../state/core/keys.ts";
import { type BlockFile, blockFile, edge, type Inode } from "../state/core/model.ts";
import { type Session, session } from "../state/core/records/sessions.ts";
import {
  type TreeOp,
  type TreeDirectory,
  treeDirectory,
  treeOp,
} from "../state/core/records/tree-ops.ts";
import { lineage } from "../state/core/records/lineage.ts";
import { type WritebackOp, writebackOp } from "../state/core/records/writeback.ts";
import {
  clusterOf,
  edgeOf,
  inodeOf,
  inodeStatus,
  mountsOf,
  pathOf,
  workerOf,
  workersOf,
} from "../state/core/queries.ts";
import { blockFileOf, isBlockFileLost, liveHoldersOf } from "../state/core/block-file-queries.ts";
import { lineageInfoOf } from "../state/core/lineage-queries.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import type { KeyValue, ReachingRange, StateReader } from "../metastore/types.ts";
import { sourceOf } from "../state/core/file-states.ts";

/** Listings up to this size take under a millisecond and need not yield to the event loop. */
const shortList = 100;
/**
 * When a directory with more entries than this is listed, its inodes are not kept in the metastore
 * cache, because they would evict everything else.
 */
const hugeList = 100_000;
/** Keys per metastore read. */
const pageSize = 1000;

/** Returns the part of the range after `key`. */
function after(range: ReachingRange, key: string | undefined): ReachingRange {
  return key === undefined ? range : { from: `${key}\0`, to: range.to };
}

/** Yields the rows of a range. `rowsFor` returns related rows to prefetch for each key. */
export async function* keysOf(
  reader: StateReader,
  range: ReachingRange,
  rowsFor?: (key: string) => readonly string[],
): AsyncGenerator<KeyValue, void> {
  const rowsAfter = (last?: KeyValue) => reader.iterate(after(range, last?.[0]), pageSize);
  for await (const page of pagesUntilShort(pageSize, rowsAfter)) {
    if (rowsFor !== undefined) await reader.readAhead(page.flatMap(([key]) => rowsFor(key)));
    yield* page;
  }
}

export interface NameBelow {
  readonly name: string;
  readonly child: InodeId;
  readonly kind: FileKind;
}

/** Returns the first `limit` directory entries after `name`, in byte order. */
export async function namesBelow(
  reader: StateReader,
  directory: InodeId,
  limit: number,
  name?: string,
): Promise<NameBelow[]> {
  const last = name === undefined ? undefined : keys.edgeKey(directory, name);
  const page = await reader.iterate(after(keys.edgeRange(directory), last), limit);
  return page.map(([key, value]) => ({ name: keys.nameOfEdge(key), ...decode(edge, value, key) }));
}

/** Yields a directory's entries after `name` in byte order, in pages of up to `limit`. */
export function namePages(reader: StateReader, directory: InodeId, limit: number, name?: string) {
  return pagesUntilShort<NameBelow>(limit, (last) =>
    namesBelow(reader, directory, limit, last?.name ?? name),
  );
}

/**
 * Scans up to `limit` directory entries after `name` and returns the subdirectories among them. If
 * more entries may follow, `scanned` is the `name` to pass for the next page.
 */
export async function directoriesBelow(
  reader: StateReader,
  directory: InodeId,
  limit: number,
  name?: string,
): Promise<{ readonly directories: NameBelow[]; readonly scanned: string | undefined }> {
  // A directory without subdirectories has a link count of 2, so there is nothing to scan.
  if ((inodeOf(reader, directory)?.nlink ?? 0) <= 2) return { directories: [], scanned: undefined };
  const page = await namesBelow(reader, directory, limit, name);
  const directories = page.filter(({ kind }) => kind === "directory");
  return { directories, scanned: page.length < limit ? undefined : page.at(-1)!.name };
}

/**
 * Yields to the event loop if the listing will be long, so that other requests can run between long
 * listings. Await this before `listDirectory`.
 */
export async function yieldBeforeListing(
  reader: StateReader,
  directory: InodeId,
  limit: number,
): Promise<void> {
  const names = Math.min(limit, inodeOf(reader, directory)?.childCount ?? 0);
  if (names > shortList) await ownLoopIteration();
}

/**
 * Returns a page of entries in (`after`, `upTo`] with their status, in byte order. The names form a
 * consistent snapshot, and each status is current when the function returns.
 */
export async function listDirectory(
  reader: StateReader,
  directory: InodeId,
  page: {
    readonly after: string | undefined;
    readonly limit: number;
    readonly upTo?: string | undefined;
  },
): Promise<{ entries: { name: string; status: FileStatus }[]; more: boolean }> {
  const { upTo } = page;
  const all = await namesBelow(reader, directory, page.limit + 1, page.after);
  const names = upTo === undefined ? all : all.filter(({ name }) => name <= upTo);
  const entries: { name: string; status: FileStatus }[] = [];
  const inodeKeys = names.map(({ child }) => keys.inodeKey(child));
  await reader.readAhead(inodeKeys);
  for (const { name, child } of names.slice(0, page.limit)) {
    // The inode may have been deleted or replaced since the page was read.
    const status =
      inodeStatus(reader, child) ??
      inodeStatus(reader, edgeOf(reader, directory, name)?.child ?? child);
    if (status !== undefined) entries.push({ name, status });
  }
  if ((inodeOf(reader, directory)?.childCount ?? 0) > hugeList) reader.evictReadAhead(inodeKeys);
  return { entries, more: names.length > page.limit };
}

/** Returns all recorded tree operations, oldest first. Their number is bounded. */
export async function treeOpsPage(reader: StateReader): Promise<{ id: TreeOpId; op: TreeOp }[]> {
  const page = await reader.iterate(keys.treeOpRange, pageSize);
  return page.map(([key, value]) => ({
    id: keys.treeOpOfKey(key),
    op: decode(treeOp, value, key),
  }));
}

/**
 * Returns the directories that a recursive operation has not finished, each with the last entry
 * that it processed there.
 */
export async function openTreeDirectories(
  reader: StateReader,
  id: TreeOpId,
  limit: number,
): Promise<({ readonly directory: InodeId } & TreeDirectory)[]> {
  const page = await reader.iterate(keys.treeDirectoryRange(id), limit);
  return page.map(([key, value]) => ({
    directory: keys.inodeAtEnd(key),
    ...decode(treeDirectory, value, key),
  }));
}

/** Names of all extended attributes of an inode, in byte order. */
export async function xattrNames(reader: StateReader, inode: InodeId): Promise<string[]> {
  const rows = await reader.iterate(keys.xattrRange(inode), maxXattrs);
  return rows.map(([key]) => keys.nameOfXattr(key));
}

/**
 * Returns the extents that overlap bytes [from, to), in order. A file whose content is simply its
 * UFS object has none. Extents that point into the UFS object are returned with that object's
 * current write id. The result is consistent only if the file does not change during the call.
 */
export async function extentsOf(
  reader: StateReader,
  inode: InodeId,
  range: { readonly from: number; readonly to: number; readonly limit?: number | undefined },
  node = inodeOf(reader, inode),
): Promise<Extent[]> {
  const { blockSizeBytes } = clusterOf(reader)!;
  if (node === undefined) return [];
  const { from, limit = Number.MAX_SAFE_INTEGER } = range;
  const end = Math.min(range.to, node.cleared?.tailFrom ?? range.to);
  if (end <= from) return [];
  // An extent that starts before `from` may overlap the range. Finding it needs an extra database
  // cursor, so skip that search when `from` is 0.
  const before = from === 0 ? {} : { since: extentsFrom(node, from, blockSizeBytes).from };
  const extents: Extent[] = [];
  const rows =
    soleExtentRows(reader, node) ??
    keysOf(reader, { ...keys.extentRange(node, from, end), ...before });
  for await (const stored of rows) {
    const extent = decodeExtent(stored);
    const isAlias = node.content.kind === "spliced" && extent.writeId === node.content.named;
    if (endOf(extent) > from) {
      extents.push(isAlias ? { ...extent, writeId: sourceOf(node)!.writeId } : extent);
    }
    if (extents.length >= limit) break;
  }
  return extents;
}

/** Returns a file's unpersisted block files, including unreferenced ones that await deletion. */
export async function blockFilesOf(
  reader: StateReader,
  inode: InodeId,
): Promise<(BlockFile & { writeId: WriteId })[]> {
  const blockFiles: (BlockFile & { writeId: WriteId })[] = [];
  for await (const [key, value] of keysOf(reader, keys.blockFileRange(inode))) {
    blockFiles.push({ writeId: keys.writeIdOfBlockFile(key), ...decode(blockFile, value, key) });
  }
  return blockFiles;
}

/** Returns a page of the block files that a worker must retain, in inode order. */
export async function heldBlockFilesPage(
  reader: StateReader,
  worker: WorkerId,
  page: {
    readonly after: BlockFileName | undefined;
    readonly limit: number;
  },
): Promise<BlockFileName[]> {
  const last =
    page.after === undefined
      ? undefined
      : keys.holderIndexKey(worker, page.after.inode, page.after.writeId);
  const rows = await reader.iterate(after(keys.holderIndexRange(worker), last), page.limit);
  return rows.map(([key]) => keys.blockFileOfKey(key));
}

/** Maximum number of a worker's dirty block files to count. */
const maxDuties = 100_000;

/**
 * Returns the count and total size of the dirty block files on a worker that are still in use.
 * `soleReplicas` counts the block files that no other live worker holds.
 */
export async function unpersistedOn(
  reader: StateReader,
  worker: WorkerId,
): Promise<{ blockFiles: number; bytes: number; soleReplicas: number; more: boolean }> {
  const unpersisted = { blockFiles: 0, bytes: 0, soleReplicas: 0, more: false };
  const rowsFor = (key: string) => {
    const { inode, writeId } = keys.blockFileOfKey(key);
    return [keys.blockFileKey(inode, writeId), keys.inodeKey(inode)];
  };
  for await (const [key] of keysOf(reader, keys.holderIndexRange(worker), rowsFor)) {
    if (unpersisted.blockFiles === maxDuties) return { ...unpersisted, more: true };
    const { inode, writeId } = keys.blockFileOfKey(key);
    const usage = blockFileOf(reader, inode, writeId);
    if (usage === undefined || usage.references === 0 || isInodeUnused(inodeOf(reader, inode)))
      continue;
    unpersisted.blockFiles++;
    unpersisted.bytes = Math.min(unpersisted.bytes + usage.size, Number.MAX_SAFE_INTEGER);
    const isUnsure = (each: WorkerId) => each === worker || workerOf(reader, each)!.isSuspect;
    if (liveHoldersOf(reader, usage).every(isUnsure)) unpersisted.soleReplicas++;
  }
  return unpersisted;
}

/** Yields the files that have dirty block files on the worker. */
export function filesHeldBy(reader: StateReader, worker: WorkerId): AsyncGenerator<InodeId, void> {
  return filesOf(reader, keys.holderIndexRange(worker));
}

/** Yields the files that have staging objects: temporary UFS copies of unpersisted data. */
export function stagedFiles(reader: StateReader): AsyncGenerator<InodeId, void> {
  return filesOf(reader, keys.allStagingRange);
}

/**
 * Counts the staging objects (temporary UFS copies of unpersisted data) that are no longer needed,
 * because the data has since been persisted, overwritten or deleted.
 */
export async function countObsoleteStaging(reader: StateReader): Promise<number> {
  let count = 0;
  for await (const [key] of keysOf(reader, keys.allStagingRange)) {
    const { inode, writeId } = keys.blockFileOfKey(key);
    const file = inodeOf(reader, inode);
    const isLive = file !== undefined && file.content.kind !== "object" && !isInodeUnused(file);
    if (!isLive || (blockFileOf(reader, inode, writeId)?.references ?? 0) === 0) count++;
  }
  return count;
}

/**
 * Yields files with an under-replicated block file that is on fewer than `writeReplicas` workers.
 */
export function underReplicatedFiles(
  reader: StateReader,
  writeReplicas: number,
): AsyncGenerator<InodeId, void> {
  return filesOf(reader, keys.underReplicatedRange(writeReplicas));
}

async function* filesOf(reader: StateReader, range: ReachingRange): AsyncGenerator<InodeId, void> {
  let previous: InodeId | undefined;
  for await (const [key] of keysOf(reader, range)) {
    const { inode } = keys.blockFileOfKey(key);
    if (inode !== previous) yield inode;
    previous = inode;
  }
}

/** Yields the files that had unpersisted data on this worker which no live worker has now. */
export function lostFilesOf(reader: StateReader, worker: WorkerId): AsyncGenerator<InodeId, void> {
  return lostFilesIn(reader, keys.holderIndexRange(worker));
}

/** All files with unpersisted data that no live worker holds. A file may be listed repeatedly. */
export async function* lostFiles(reader: StateReader): AsyncGenerator<InodeId, void> {
  yield* lostFilesIn(reader, keys.underReplicatedRange(1));
  for (const { id, state } of workersOf(reader)) {
    if (state !== "live") yield* lostFilesOf(reader, id);
  }
}

async function* lostFilesIn(
  reader: StateReader,
  range: ReachingRange,
): AsyncGenerator<InodeId, void> {
  let previous: InodeId | undefined;
  for await (const [key] of keysOf(reader, range)) {
    const { inode, writeId } = keys.blockFileOfKey(key);
    const row = blockFileOf(reader, inode, writeId);
    if (inode === previous || row === undefined || !isBlockFileLost(reader, row)) continue;
    previous = inode;
    yield inode;
  }
}

/**
 * Returns the garbage queue keys of block files that became unreferenced at or before `beforeMs`
 * (cluster time), oldest first.
 */
export async function garbageBefore(
  reader: StateReader,
  beforeMs: number,
  limit: number,
): Promise<string[]> {
  const page = await reader.iterate(keys.garbageRange(beforeMs), limit);
  return page.map(([key]) => key);
}

/**
 * Returns up to `limit` sets of obsolete extents that await background deletion, for example after
 * a truncation. Each set is identified by its inode and generation number.
 */
export async function clearingsPage(
  reader: StateReader,
  limit: number,
  isWanted: (clearing: { inode: InodeId; generation: number }) => boolean,
): Promise<{ inode: InodeId; generation: number }[]> {
  const page = [];
  for await (const [key] of keysOf(reader, keys.clearingRange)) {
    const clearing = keys.clearingOfKey(key);
    if (isWanted(clearing) && page.push(clearing) === limit) break;
  }
  return page;
}

/** A page request in inode id order. `after` is exclusive. */
interface InodePage {
  readonly after: InodeId | undefined;
  readonly limit: number;
}

/** Returns a page of the files queued for block file garbage collection. */
export async function inodesNeedingGc(reader: StateReader, page: InodePage): Promise<InodeId[]> {
  const last = page.after === undefined ? undefined : keys.sparseKey(page.after);
  const found = await reader.iterate(after(keys.sparseRange, last), page.limit);
  return found.map(([key]) => keys.inodeAtEnd(key));
}

/** Returns a page of the files queued for compaction. */
export async function inodesToCompact(reader: StateReader, page: InodePage): Promise<InodeId[]> {
  const last = page.after === undefined ? undefined : keys.compactKey(page.after);
  const found = await reader.iterate(after(keys.compactRange, last), page.limit);
  return found.map(([key]) => keys.inodeAtEnd(key));
}

/** Returns up to `limit` inodes whose writer has been asked to give up its write lease. */
export async function recalledPage(reader: StateReader, limit: number): Promise<InodeId[]> {
  const page = await reader.iterate(keys.recallRange, limit);
  return page.map(([key]) => keys.inodeAtEnd(key));
}

/** Yields the inodes that have a write lease, ordered by session. */
export async function* leasedInodes(reader: StateReader): AsyncGenerator<InodeId, void> {
  for await (const [key] of keysOf(reader, keys.allLeasesRange)) yield keys.inodeAtEnd(key);
}

/** Returns a page of sessions in id order, starting after the id `page.after`. */
export async function sessionsPage(
  reader: StateReader,
  page: { readonly after: SessionId | undefined; readonly limit: number },
): Promise<{ id: SessionId; session: Session }[]> {
  const last = page.after === undefined ? undefined : keys.sessionKey(page.after);
  const found = await reader.iterate(after(keys.sessionRange, last), page.limit);
  return found.map(([key, value]) => ({
    id: keys.sessionOfKey(key),
    session: decode(session, value, key),
  }));
}

/** Yields all sessions in id order, in pages of up to `limit`. */
export function sessionPages(reader: StateReader, limit: number) {
  return pagesUntilShort<{ id: SessionId; session: Session }>(limit, (last) =>
    sessionsPage(reader, { after: last?.id, limit }),
  );
}

/** Returns a page of a mount's queued write-back operations, in id order. */
export async function pendingWritebackOpsPage(
  reader: StateReader,
  mount: MountId,
  page: { readonly after: WritebackOpId | undefined; readonly limit: number },
): Promise<WritebackOp[]> {
  const found = await reader.iterate(keys.writebackOpRange(mount, page.after), page.limit);
  return found.map(([key, value]) => decode(writebackOp, value, key));
}

/** Yields all of a mount's queued write-back operations, in id order. */
export async function* pendingWritebackOps(
  reader: StateReader,
  mount: MountId,
): AsyncGenerator<WritebackOp, void> {
  for await (const [key, value] of keysOf(reader, keys.writebackOpRange(mount))) {
    yield decode(writebackOp, value, key);
  }
}

/**
 * Counts the queued write-back operations for a subtree, including nested mounts. A queued rename
 * of an ancestor also counts, because operations on the subtree may still be queued ahead of it
 * under the old path. If given, `counts` sees all operations of those mounts in order, and decides.
 */
export async function countWritebackOpsAt(
  reader: StateReader,
  inode: Inode,
  counts?: (op: WritebackOp, isAffected: boolean) => boolean,
): Promise<number> {
  const [path, shown] = [ufsPathOf(reader, inode), pathOf(reader, inode.id)];
  if (path === undefined || shown === undefined) return 0;
  const isBelow = (one: string, other: string) => one.startsWith(`${other}/`);
  let count = 0;
  for (const { id, root, pendingOps } of mountsOf(reader)) {
    if (pendingOps === 0) continue;
    const isNested = id !== inode.mountId;
    if (isNested && shown !== "/" && !isBelow(pathOf(reader, root) ?? "", shown)) continue;
    if (isNested && counts === undefined) {
      count += pendingOps;
      continue;
    }
    for await (const op of pendingWritebackOps(reader, id)) {
      const { action } = op;
      const at = action.kind === "rename" ? action.to : action.path;
      const movesAncestor = action.kind === "rename" && isBelow(path, at);
      const isAffected =
        isNested || movesAncestor || path === "" || at === path || isBelow(at, path);
      if (counts?.(op, isAffected) ?? isAffected) count++;
    }
  }
  return count;
}

/** Maximum failed operations to skip while searching for an active one. */
const maxFailedScanned = 20_000;

/**
 * Returns whether any queued write-back operation can still succeed. Also returns true if there are
 * too many failed operations to scan.
 */
export async function isAnyWritebackOpAlive(reader: StateReader): Promise<boolean> {
  let left = maxFailedScanned;
  for (const { id, pendingOps } of mountsOf(reader)) {
    if (pendingOps === 0) continue;
    for await (const { failed } of pendingWritebackOps(reader, id)) {
      if (failed === undefined || left-- === 0) return true;
    }
  }
  return false;
}

/** Returns a page of the inodes that have a policy set directly on them, in id order. */
export async function policiesPage(
  reader: StateReader,
  page: { readonly after: InodeId | undefined; readonly limit: number },
): Promise<{ policies: { inode: InodeId; path: string; policy: PathPolicy }[]; more: boolean }> {
  const found = await reader.iterate(keys.policyRange(page.after), page.limit + 1);
  const policies = found.slice(0, page.limit).map(([key, value]) => {
    const inode = keys.inodeAtEnd(key);
    // An inode that is retained, in a removed tree, or unlinked but still open, has no path.
    const path = pathOf(reader, inode) ?? "";
    return { inode, path, policy: decode(pathPolicy, value, key) };
  });
  return { policies, more: found.length > page.limit };
}

/**
 * Returns a page of lineage records in id order, `after` exclusive. If `more` is set, resume after
 * `next`. The `labels` filter is applied after paging, so a page may be short or empty.
 */
export async function lineagesPage(
  reader: StateReader,
  page: {
    readonly after: LineageId | undefined;
    readonly limit: number;
    readonly labels?: Readonly<Record<string, string>> | undefined;
  },
): Promise<{ lineages: LineageInfo[]; more: boolean; next: LineageId | undefined }> {
  const found = await reader.iterate(keys.lineageRange(page.after), page.limit + 1);
  const lineages = found.slice(0, page.limit).map(([key, value]) => {
    return lineageInfoOf(keys.lineageOfKey(key), decode(lineage, value, key));
  });
  return {
    lineages: lineages.filter(({ job }) => hasLabels(job, page.labels ?? {})),
    more: found.length > page.limit,
    next: lineages.at(-1)?.id,
  };
}
