/**
 * Lists read from the state, in pages or as a stream of pages: the keys of each page are those of one moment, a stream of them is
 * not.
 */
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
import { ownTurn } from "../../lib/turns.ts";
import { hasLabels } from "../../rpc/protocol/job-labels.ts";
import type { Extent, FileKind, FileStatus, LineageInfo } from "../../rpc/protocol/namespace.ts";
import { maxXattrs } from "../../rpc/posix/xattr.ts";
import { type PathPolicy, pathPolicy } from "../../rpc/protocol/path-policy.ts";
import { isInodeUnused } from "../state/content/block-files.ts";
import { decodeExtent, extentsFrom } from "../state/content/extent-rows.ts";
import { endOf } from "../state/content/extents.ts";
import {
  allLeasesRange,
  allStagingRange,
  clearingOfKey,
  clearingRange,
  compactKey,
  compactRange,
  blockFileKey,
  blockFileOfKept,
  blockFileRange,
  edgeKey,
  edgeRange,
  extentRange,
  garbageRange,
  inodeAtEnd,
  inodeKey,
  keptKey,
  keptRange,
  lineageOfKey,
  lineageRange,
  nameOfEdge,
  nameOfXattr,
  policyRange,
  recallRange,
  sessionKey,
  sessionOfKey,
  sessionRange,
  shortRange,
  sparseKey,
  sparseRange,
  treeDirectoryRange,
  treeOpOfKey,
  treeOpRange,
  writebackOpRange,
  writeIdOfBlockFile,
  xattrRange,
} from "../state/core/keys.ts";
import {
  type BlockFile,
  blockFile,
  edge,
  type Inode,
  lineage,
  type Session,
  session,
  type TreeOp,
  type TreeDirectory,
  treeDirectory,
  treeOp,
  type WritebackOp,
  writebackOp,
} from "../state/core/model.ts";
import {
  clusterOf,
  blockFileOf,
  inodeOf,
  inodeStatus,
  isBlockFileLost,
  lineageInfoOf,
  mountsOf,
  liveHoldersOf,
  pathOf,
  ufsPathOf,
  workersOf,
} from "../state/core/queries.ts";
import type { KeyValue, ReachingRange, StateReader } from "../metastore/types.ts";

/** Names that are listed without regard to others: they take less than a millisecond. */
const shortList = 100;
/** The inodes of a directory with more names would fill the heap, and be out of it again before anybody asks for them. */
const hugeList = 100_000;
/** Keys of one read of a stream. */
const pageSize = 1000;

/** The range without its keys up to and with `key`. */
function after(range: ReachingRange, key: string | undefined): ReachingRange {
  return key === undefined ? range : { from: `${key}\0`, to: range.to };
}

/** `rowsFor` names the rows that whoever gets a key will look at. */
export async function* keysOf(
  reader: StateReader,
  range: ReachingRange,
  rowsFor?: (key: string) => readonly string[],
): AsyncGenerator<KeyValue, void> {
  let last: string | undefined;
  for (;;) {
    const page = await reader.iterate(after(range, last), pageSize);
    if (rowsFor !== undefined) await reader.readAhead(page.flatMap(([key]) => rowsFor(key)));
    yield* page;
    if (page.length < pageSize) return;
    last = page[page.length - 1]![0];
  }
}

export interface NameBelow {
  readonly name: string;
  readonly child: InodeId;
  readonly kind: FileKind;
}

/** The first `limit` names in a directory after `name`, in byte order. */
export async function namesBelow(
  reader: StateReader,
  directory: InodeId,
  limit: number,
  name?: string,
): Promise<NameBelow[]> {
  const last = name === undefined ? undefined : edgeKey(directory, name);
  const page = await reader.iterate(after(edgeRange(directory), last), limit);
  return page.map(([key, value]) => ({ name: nameOfEdge(key), ...decode(edge, value, key) }));
}

/** Directories among the names that a directory has after `name`; `scanned` is the last of them, absent if there are no more. */
export async function directoriesBelow(
  reader: StateReader,
  directory: InodeId,
  limit: number,
  name?: string,
): Promise<{ readonly directories: NameBelow[]; readonly scanned: string | undefined }> {
  // Each of them has a link to it.
  if ((inodeOf(reader, directory)?.nlink ?? 0) <= 2) return { directories: [], scanned: undefined };
  const page = await namesBelow(reader, directory, limit, name);
  const directories = page.filter(({ kind }) => kind === "directory");
  return { directories, scanned: page.length < limit ? undefined : page.at(-1)!.name };
}

/**
 * To be awaited before `listDirectory`: of long lists that are asked for at once, each gets a turn of the event loop. What
 * is read afterwards is of one moment.
 */
export async function turnToList(
  reader: StateReader,
  directory: InodeId,
  limit: number,
): Promise<void> {
  const names = Math.min(limit, inodeOf(reader, directory)?.childCount ?? 0);
  if (names > shortList) await ownTurn();
}

/**
 * Names in a directory with what `stat` says of them, in byte order, `after` exclusive, `upTo` inclusive; `more` when the
 * page is full. The names are those of one moment; what is said of each file is as of the answer.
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
  const keys = names.map(({ child }) => inodeKey(child));
  await reader.readAhead(keys);
  for (const { name, child } of names.slice(0, page.limit)) {
    // A name that went since the page was read may have taken its inode along.
    const status = inodeStatus(reader, child);
    if (status !== undefined) entries.push({ name, status });
  }
  if ((inodeOf(reader, directory)?.childCount ?? 0) > hugeList) reader.leaveBehind(keys);
  return { entries, more: names.length > page.limit };
}

/** All operations on trees that are remembered, the newest last: their number is bounded. */
export async function treeOpsPage(reader: StateReader): Promise<{ id: TreeOpId; of: TreeOp }[]> {
  const page = await reader.iterate(treeOpRange, pageSize);
  return page.map(([key, value]) => ({ id: treeOpOfKey(key), of: decode(treeOp, value, key) }));
}

/** Some directories that an operation on a tree has not finished, and the name up to which each is done. */
export async function openTreeDirectories(
  reader: StateReader,
  id: TreeOpId,
  limit: number,
): Promise<({ readonly directory: InodeId } & TreeDirectory)[]> {
  const page = await reader.iterate(treeDirectoryRange(id), limit);
  return page.map(([key, value]) => ({
    directory: inodeAtEnd(key),
    ...decode(treeDirectory, value, key),
  }));
}

/** Names of all extended attributes of an inode, in byte order. */
export async function xattrNames(reader: StateReader, inode: InodeId): Promise<string[]> {
  const rows = await reader.iterate(xattrRange(inode), maxXattrs);
  return rows.map(([key]) => nameOfXattr(key));
}

/**
 * The stored extents that count and overlap bytes [from, to) of a file, in order; none for a file in the source form. They
 * are of one moment only as long as the file keeps its version. Those of the store's object have its present write id.
 */
export async function extentsOf(
  reader: StateReader,
  inode: InodeId,
  range: { readonly from: number; readonly to: number; readonly limit?: number | undefined },
): Promise<Extent[]> {
  const { blockSizeBytes } = clusterOf(reader)!;
  const node = inodeOf(reader, inode);
  if (node === undefined) return [];
  const { from, limit = Number.MAX_SAFE_INTEGER } = range;
  const end = Math.min(range.to, node.cleared?.tailFrom ?? range.to);
  if (end <= from) return [];
  // No extent begins before the file does, and looking for one takes a cursor of its own.
  const before = from === 0 ? {} : { since: extentsFrom(node, from, blockSizeBytes).from };
  const extents: Extent[] = [];
  for await (const stored of keysOf(reader, { ...extentRange(node, from, end), ...before })) {
    const extent = decodeExtent(stored);
    const isOfFormer = extent.writeId === node.source?.named;
    if (endOf(extent) > from) {
      extents.push(isOfFormer ? { ...extent, writeId: node.source.writeId } : extent);
    }
    if (extents.length >= limit) break;
  }
  return extents;
}

/** Block files of a file that are in no store, garbage included. */
export async function blockFilesOf(
  reader: StateReader,
  inode: InodeId,
): Promise<(BlockFile & { writeId: WriteId })[]> {
  const blockFiles: (BlockFile & { writeId: WriteId })[] = [];
  for await (const [key, value] of keysOf(reader, blockFileRange(inode))) {
    blockFiles.push({ writeId: writeIdOfBlockFile(key), ...decode(blockFile, value, key) });
  }
  return blockFiles;
}

/** Whether some of the file's bytes have lost all their holders. */
export async function isLost(reader: StateReader, inode: InodeId): Promise<boolean> {
  const blockFiles = await blockFilesOf(reader, inode);
  return blockFiles.some((each) => isBlockFileLost(reader, each));
}

/** Block files that a worker must keep, in the order of their inodes. */
export async function keptPage(
  reader: StateReader,
  worker: WorkerId,
  page: {
    readonly after: { readonly inode: InodeId; readonly writeId: WriteId } | undefined;
    readonly limit: number;
  },
): Promise<{ inode: InodeId; writeId: WriteId }[]> {
  const last =
    page.after === undefined ? undefined : keptKey(worker, page.after.inode, page.after.writeId);
  const keys = await reader.iterate(after(keptRange(worker), last), page.limit);
  return keys.map(([key]) => blockFileOfKept(key));
}

/** Most duties of a worker that are counted. */
const maxDuties = 100_000;

/** What a worker must keep of what files still have; `alone`: how many block files no other live worker keeps. */
export async function dutiesOf(
  reader: StateReader,
  worker: WorkerId,
): Promise<{ blockFiles: number; bytes: number; alone: number; more: boolean }> {
  const duties = { blockFiles: 0, bytes: 0, alone: 0, more: false };
  const rowsFor = (key: string) => {
    const { inode, writeId } = blockFileOfKept(key);
    return [blockFileKey(inode, writeId), inodeKey(inode)];
  };
  for await (const [key] of keysOf(reader, keptRange(worker), rowsFor)) {
    if (duties.blockFiles === maxDuties) return { ...duties, more: true };
    const { inode, writeId } = blockFileOfKept(key);
    const usage = blockFileOf(reader, inode, writeId);
    if (usage === undefined || usage.references === 0 || isInodeUnused(inodeOf(reader, inode)))
      continue;
    duties.blockFiles++;
    duties.bytes += usage.size;
    if (liveHoldersOf(reader, usage).every((each) => each === worker)) duties.alone++;
  }
  return duties;
}

/** Files with block files that the worker must keep. */
export function filesKeptBy(reader: StateReader, worker: WorkerId): AsyncGenerator<InodeId, void> {
  return filesOf(reader, keptRange(worker));
}

/** Files with staging objects. */
export function stagedFiles(reader: StateReader): AsyncGenerator<InodeId, void> {
  return filesOf(reader, allStagingRange);
}

/** Counts the staging objects of content that was persisted, superseded or deleted. */
export async function countObsoleteStaging(reader: StateReader): Promise<number> {
  let count = 0;
  for await (const [key] of keysOf(reader, allStagingRange)) {
    const { inode, writeId } = blockFileOfKept(key);
    const file = inodeOf(reader, inode);
    const isLive = file?.form === "extents" && !isInodeUnused(file);
    if (!isLive || (blockFileOf(reader, inode, writeId)?.references ?? 0) === 0) count++;
  }
  return count;
}

/** Files with block files that have fewer than `holders` of them, and than their writers wanted. */
export function underReplicatedFiles(
  reader: StateReader,
  writeReplicas: number,
): AsyncGenerator<InodeId, void> {
  return filesOf(reader, shortRange(writeReplicas));
}

async function* filesOf(reader: StateReader, range: ReachingRange): AsyncGenerator<InodeId, void> {
  let previous: InodeId | undefined;
  for await (const [key] of keysOf(reader, range)) {
    const { inode } = blockFileOfKept(key);
    if (inode !== previous) yield inode;
    previous = inode;
  }
}

/** Files that have lost bytes because this worker and all other holders of them are lost. */
export function lostFilesOf(reader: StateReader, worker: WorkerId): AsyncGenerator<InodeId, void> {
  return lostFilesIn(reader, keptRange(worker));
}

/** All files with unpersisted data that no live worker holds. A file may be listed repeatedly. */
export async function* lostFiles(reader: StateReader): AsyncGenerator<InodeId, void> {
  yield* lostFilesIn(reader, shortRange(1));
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
    const { inode, writeId } = blockFileOfKept(key);
    const kept = blockFileOf(reader, inode, writeId);
    if (inode === previous || kept === undefined || !isBlockFileLost(reader, kept)) continue;
    previous = inode;
    yield inode;
  }
}

/** Keys of what was retired at `beforeMs` (cluster time) or earlier, oldest first. */
export async function garbageBefore(
  reader: StateReader,
  beforeMs: number,
  limit: number,
): Promise<string[]> {
  const page = await reader.iterate(garbageRange(beforeMs), limit);
  return page.map(([key]) => key);
}

/** Extents that wait to be taken away: the first `limit` files and generations that have some. */
export async function clearingsPage(
  reader: StateReader,
  limit: number,
): Promise<{ inode: InodeId; generation: number }[]> {
  const page = await reader.iterate(clearingRange, limit);
  return page.map(([key]) => clearingOfKey(key));
}

/** Of inodes in the order of their ids, `after` exclusive. */
interface InodePage {
  readonly after: InodeId | undefined;
  readonly limit: number;
}

/** Files of which block files are to be evacuated. */
export async function inodesNeedingGc(reader: StateReader, page: InodePage): Promise<InodeId[]> {
  const last = page.after === undefined ? undefined : sparseKey(page.after);
  const found = await reader.iterate(after(sparseRange, last), page.limit);
  return found.map(([key]) => inodeAtEnd(key));
}

/** Files that are to be compacted. */
export async function inodesToCompact(reader: StateReader, page: InodePage): Promise<InodeId[]> {
  const last = page.after === undefined ? undefined : compactKey(page.after);
  const found = await reader.iterate(after(compactRange, last), page.limit);
  return found.map(([key]) => inodeAtEnd(key));
}

/** The first `limit` inodes whose write lease is recalled. */
export async function recalledPage(reader: StateReader, limit: number): Promise<InodeId[]> {
  const page = await reader.iterate(recallRange, limit);
  return page.map(([key]) => inodeAtEnd(key));
}

/** Inodes whose write lease is held, by their sessions. */
export async function* leasedInodes(reader: StateReader): AsyncGenerator<InodeId, void> {
  for await (const [key] of keysOf(reader, allLeasesRange)) yield inodeAtEnd(key);
}

/** Sessions in the order of their ids, `after` exclusive. */
export async function sessionsPage(
  reader: StateReader,
  page: { readonly after: SessionId | undefined; readonly limit: number },
): Promise<{ id: SessionId; session: Session }[]> {
  const last = page.after === undefined ? undefined : sessionKey(page.after);
  const found = await reader.iterate(after(sessionRange, last), page.limit);
  return found.map(([key, value]) => ({
    id: sessionOfKey(key),
    session: decode(session, value, key),
  }));
}

/** The first `limit` queued operations of a mount after `after`, in the order of their ids. */
export async function pendingWritebackOpsPage(
  reader: StateReader,
  mount: MountId,
  page: { readonly after: WritebackOpId | undefined; readonly limit: number },
): Promise<WritebackOp[]> {
  const found = await reader.iterate(writebackOpRange(mount, page.after), page.limit);
  return found.map(([key, value]) => decode(writebackOp, value, key));
}

/** All queued operations of a mount, in the order of their ids. */
export async function* pendingWritebackOps(
  reader: StateReader,
  mount: MountId,
): AsyncGenerator<WritebackOp, void> {
  for await (const [key, value] of keysOf(reader, writebackOpRange(mount))) {
    yield decode(writebackOp, value, key);
  }
}

/**
 * How many operations are queued for an inode and for what lies below it, in whichever mount. The move of a directory above it counts
 * too: what was queued before has another path, and is over when the move is.
 */
export async function countWritebackOpsAt(reader: StateReader, inode: Inode): Promise<number> {
  const [path, shown] = [ufsPathOf(reader, inode), pathOf(reader, inode.id)];
  if (path === undefined || shown === undefined) return 0;
  const isBelow = (one: string, other: string) => one.startsWith(`${other}/`);
  let count = 0;
  for (const { id, root, pendingOps } of mountsOf(reader)) {
    if (pendingOps === 0) continue;
    if (id !== inode.mountId) {
      if (shown === "/" || isBelow(pathOf(reader, root) ?? "", shown)) count += pendingOps;
      continue;
    }
    for await (const { action } of pendingWritebackOps(reader, id)) {
      const at = action.kind === "rename" ? action.to : action.path;
      const bringsIt = action.kind === "rename" && isBelow(path, at);
      if (path === "" || at === path || isBelow(at, path) || bringsIt) count++;
    }
  }
  return count;
}

/** Most operations that are looked through for one that was not given up. */
const maxGivenUp = 20_000;

/** Whether some store is to get a change yet: those that were given up wait for people. Where there are very many of these, true. */
export async function isAnyWritebackOpAlive(reader: StateReader): Promise<boolean> {
  let left = maxGivenUp;
  for (const { id, pendingOps } of mountsOf(reader)) {
    if (pendingOps === 0) continue;
    for await (const { failed } of pendingWritebackOps(reader, id)) {
      if (failed === undefined || left-- === 0) return true;
    }
  }
  return false;
}

/** Inodes in the tree that have a policy of their own, in the order of their ids, `after` exclusive. */
export async function policiesPage(
  reader: StateReader,
  page: { readonly after: InodeId | undefined; readonly limit: number },
): Promise<{ policies: { inode: InodeId; path: string; policy: PathPolicy }[]; more: boolean }> {
  const found = await reader.iterate(policyRange(page.after), page.limit + 1);
  const policies = found.slice(0, page.limit).map(([key, value]) => {
    const inode = inodeAtEnd(key);
    // In the trash, or unlinked and still open: nothing of it is to be found by a path.
    const path = pathOf(reader, inode) ?? "";
    return { inode, path, policy: decode(pathPolicy, value, key) };
  });
  return { policies, more: found.length > page.limit };
}

/**
 * Lineages in the order of their ids, `after` exclusive; `more` when there are others behind `next`. With `labels` a page has those
 * that have them, of as many as it would have without: few or none.
 */
export async function lineagesPage(
  reader: StateReader,
  page: {
    readonly after: LineageId | undefined;
    readonly limit: number;
    readonly labels?: Readonly<Record<string, string>> | undefined;
  },
): Promise<{ lineages: LineageInfo[]; more: boolean; next: LineageId | undefined }> {
  const found = await reader.iterate(lineageRange(page.after), page.limit + 1);
  const lineages = found.slice(0, page.limit).map(([key, value]) => {
    return lineageInfoOf(lineageOfKey(key), decode(lineage, value, key));
  });
  return {
    lineages: lineages.filter(({ job }) => hasLabels(job, page.labels ?? {})),
    more: found.length > page.limit,
    next: lineages.at(-1)?.id,
  };
}
