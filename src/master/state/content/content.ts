/**
 * Applies changes to file content. A file's UFS object is called its source. A file is either
 * identical to that object ("source" form) or described by extents ("extents" form). After a
 * partial overwrite, the gaps between extents are read from the object. Persisting returns the file
 * to source form.
 *
 * Invariants
 * 1. `extentCount` is the number of extent rows. It is 0 in source form.
 * 2. Unmodified bytes never change offset, so a newer upload can replace the UFS object without
 *    rewriting any extent.
 * 3. A file uses its UFS object either to fill gaps or through extents that point to it, never
 *    both.
 * 4. A command touches the rows it adds plus a bounded number of others. Larger deletions run
 *    incrementally (truncation.ts). Larger overwrites continue when the command is resent.
 */
import { assert } from "../../../lib/assert.ts";
import type { WriteId } from "../../../lib/ids.ts";
import type { Extent } from "../../../rpc/protocol/namespace.ts";
import { startClearing } from "../extents/clearing.ts";
import { clearExtents } from "../extents/truncation.ts";
import { compactionAfter, withoutRunning } from "../extents/compaction.ts";
import { type Context, patchInode, patchInternal, refuse } from "../context/context.ts";
import { lastHoldersOf } from "../extents/block-files.ts";
import { blockFileGcAfter } from "../extents/block-file-gc.ts";
import {
  allExtentRows,
  clearStepLimit,
  type ContentChange,
  cutRanges,
  decodeExtent,
  ExtentRows,
  isClearedAtOnce,
  replacedRanges,
  replaceLimit,
} from "../extents/extent-rows.ts";
import {
  type ByteRange,
  bytesOf,
  coveredBy,
  cut,
  dataIn,
  endOf,
  follows,
  joined,
  partBefore,
  singleWriteOf,
} from "../extents/extents.ts";
import { offsetOfExtent } from "../core/keys.ts";
import type { Inode, InodePatch } from "../core/model.ts";
import { oldObjectOf } from "./old-objects.ts";
import {
  blockFileOf,
  holesOf,
  referencedSourceId,
  visibleSource,
  rightsOf,
} from "../core/queries.ts";
import { requireStorableSize } from "../writeback/ufs-limits.ts";
import { beforeOverwrite, patchPrevious, previousOf } from "../extents/previous-content.ts";
import { requireRoomIfUnlinked } from "../policies/quotas.ts";
import { requireNoRetainedGrowth } from "../retention/charges.ts";
import type { InodeLineage } from "../core/inode-lineage.ts";

/**
 * Each written range may replace this many extents for free. Only further extents count towards
 * `replaceLimit`, the maximum that one command may replace.
 */
const rowsPerRange = 3;

/** All stored extents of a file. */
function storedExtents(context: Context, inode: Inode): Extent[] {
  if (inode.extentCount === 0) return [];
  return allExtentRows(context, inode).map(decodeExtent);
}

interface Affected {
  readonly extents: readonly Extent[];
  /** True if the change truncates more extents than one command can delete. */
  readonly isTailLong: boolean;
  /**
   * Set if the change replaces too many extents for one command: the file offset at which to stop.
   */
  readonly until?: number | undefined;
}

/** Returns the stored extents that a change overlaps or directly follows. */
function affectedExtents(context: Context, inode: Inode, change: ContentChange): Affected {
  const { state, blockSizeBytes } = context;
  if (inode.extentCount === 0) return { extents: [], isTailLong: false };
  const byOffset = new Map<number, Extent>();
  const inOrder = () => [...byOffset.values()].sort((a, b) => a.fileOffset - b.fileOffset);
  let left = replaceLimit;
  for (const range of replacedRanges(inode, change, blockSizeBytes)) {
    const found = state.scan(range).map(decodeExtent);
    for (const row of found.slice(0, left)) byOffset.set(row.fileOffset, row);
    const next = found[left];
    if (next !== undefined) {
      const until = Math.max(next.fileOffset, offsetOfExtent(range.from));
      return { extents: inOrder(), isTailLong: false, until };
    }
    left -= Math.max(0, found.length - rowsPerRange);
  }
  let isTailLong = false;
  for (const range of cutRanges(inode, change, blockSizeBytes)) {
    const found = state.scan(range);
    if (range.limit !== undefined && found.length > clearStepLimit) isTailLong = true;
    else for (const row of found.map(decodeExtent)) byOffset.set(row.fileOffset, row);
  }
  return { extents: inOrder(), isTailLong };
}

/**
 * Creates the next version of a file: the sorted `added` extents replace the data they overlap, and
 * the size becomes `size`. The file is then dirty, and no longer counts as a job's output.
 *
 * If too many extents would be replaced, only the first part of the change is applied, the size is
 * unchanged and `isWhole` is false. `unreferencedBytes` counts data that the client wrote and then
 * overwrote before committing, which is garbage from the start. With `keepsExtents`, a truncation
 * to zero leaves all extents to background deletion.
 */
export function changeContent(
  context: Context,
  inode: Inode,
  change: ContentChange & { readonly unreferencedBytes?: number; readonly keepsExtents?: boolean },
): { readonly isWhole: boolean } {
  requireStorableSize(context.state, inode, change.size);
  requireNoRetainedGrowth(context.state, inode, change.size);
  requireRoomIfUnlinked(context, inode, change.size);
  requireOutsideTail(inode, change.added);
  const { extents, isTailLong, until }: Affected =
    change.keepsExtents === true
      ? { extents: [], isTailLong: true }
      : affectedExtents(context, inode, change);
  const isWhole = until === undefined;
  const added = isWhole ? change.added : partBefore(change.added, until);
  const size = isWhole ? change.size : inode.size;
  const removed: ByteRange[] = [...coveredBy(added)];
  if (size < inode.size) removed.push({ from: size, to: Number.MAX_SAFE_INTEGER });

  const rows = new ExtentRows(context, inode);
  const ends = new Map<number, Extent>();
  for (const { extent, pieces } of cut(extents, removed)) {
    for (const piece of pieces) ends.set(endOf(piece), piece);
    rows.replace(extent, pieces);
  }
  for (const extent of joined(added)) {
    const before = ends.get(extent.fileOffset);
    if (before === undefined || !follows(before, extent)) rows.put(extent);
    else rows.put({ ...before, length: before.length + extent.length }, before);
  }
  rows.settle();
  const cleared = isTailLong ? startClearing(context, inode, size) : inode.cleared;
  const extentCount = isTailLong && size === 0 ? 0 : rows.count;
  const taken = dataIn(removed, liveExtents(inode, extents), visibleSource(inode)?.end ?? 0);
  const data = inode.size - (inode.holes ?? 0) - taken + bytesOf(added);
  const compaction = compactionAfter(context, inode, { removed, extentCount, size });
  const lost = inode.extentCount === 0 ? 0 : taken + (isTailLong ? inode.size - size : 0);
  const source = sourceAfter(inode, { size, extentCount });
  const deadBytes = lost + (change.unreferencedBytes ?? 0);
  patchInode(context, inode.id, {
    form: "extents",
    // Keep this spread after the first property. An object literal that starts with a spread makes
    // V8 create a new hidden class on each call, which is slow.
    ...keepForJobs(context, inode),
    extentCount,
    size,
    oldObject: source === undefined ? oldObjectOf(context, inode) : undefined,
    source: withFewerHoles(source, isTailLong ? inode.size : taken),
    cleared,
    compaction,
    blockFileGc: blockFileGcAfter(context, inode, { deadBytes, extentCount }),
    holes: isTailLong ? undefined : holeBytes(data, size),
    version: inode.version + 1,
    appends: appendsAfter(inode, removed),
    persistence: inode.persistOp === undefined ? "none" : "pending",
    mtime: context.wallTime,
    ctime: context.wallTime,
  });
  if (inode.form === "source")
    context.notes.events.push({ kind: "persistedFileChanged", inode: inode.id });
  return { isWhole };
}

/** Starts or extends the run of appends if a change leaves the existing bytes alone. */
function appendsAfter(inode: Inode, changed: readonly ByteRange[]): Inode["appends"] {
  const { appends, version, mtime, size } = inode;
  // An empty file has no bytes to read, so files that are written at once need no record.
  if (size === 0 || changed.some(({ from }) => from < size)) return appends;
  const base = appends?.until === version ? appends.base : { version, mtime };
  return { base, until: version + 1 };
}

/**
 * Call when a file's content changes. If recorded jobs use the file as input, emits `inputChanged`.
 * Returns the inode fields with which those jobs can still find the previous version, and which
 * detach the file from its producer.
 */
export function keepForJobs(context: Context, inode: Inode): InodePatch {
  // Most files have nothing to do with jobs, and this runs for every write.
  if (inode.lineage === undefined) return { former: undefined };
  if (inode.lineage?.readers !== undefined)
    context.notes.events.push({ kind: "inputChanged", inode: inode.id });
  const former = formerObject(inode);
  const isJobOutput = former !== undefined && inode.lineage?.producer !== undefined;
  return {
    former,
    ...withoutLineage(inode, isJobOutput ? { producedVersion: inode.version } : {}),
  };
}

/**
 * Returns the inode fields that detach a file from the job that produced it. The write type is
 * reset to the default: the file was MUST_CACHE only because the job could recompute it, which is
 * no longer true. `others` are further changes of `lineage`, which a second patch would replace.
 */
export function withoutLineage(file: Inode, others?: InodeLineage): InodePatch {
  const writeType = file.lineage?.producer === undefined ? file.writeType : undefined;
  return { lineage: { producer: undefined, part: undefined, ...others }, writeType };
}

/** Returns the UFS object that recorded jobs can still read after the file changes. */
function formerObject(inode: Inode): Inode["former"] {
  if (inode.lineage?.readers === undefined) return undefined;
  if (inode.form !== "source" || inode.source === undefined) return inode.former;
  const { writeId, fingerprint, size } = inode.source;
  return inode.persistedVersion === inode.version ? { writeId, fingerprint, size } : undefined;
}

/** Filters out extents that a truncation has cut off but that are not deleted yet. */
function liveExtents(inode: Inode, extents: readonly Extent[]): readonly Extent[] {
  const end = inode.cleared?.tailFrom;
  return end === undefined ? extents : partBefore(extents, end);
}

/** Returns the inode's `holes` value: the size minus the data bytes, or undefined for none. */
function holeBytes(data: number, size: number): number | undefined {
  return data >= size ? undefined : size - Math.max(0, data);
}

/**
 * Fails with `Busy` if new extents reach into a truncated range whose old extents are still being
 * deleted.
 */
function requireOutsideTail(inode: Inode, added: readonly Extent[]): void {
  const from = inode.cleared?.tailFrom;
  const last = added[added.length - 1];
  if (from === undefined || last === undefined || endOf(last) <= from) return;
  refuse("Busy", `the truncation at offset ${from} is still in progress`);
}

/**
 * Reduces the UFS object's count of hole bytes after `bytes` were overwritten or truncated. Hole
 * positions are unknown, so all those bytes are assumed to have been holes. Overcounting holes is
 * unsafe, because archivers skip the content of a file that reports no allocated blocks.
 */
export function withFewerHoles(source: Inode["source"], bytes: number): Inode["source"] {
  if (source?.holes === undefined) return source;
  return { ...source, holes: source.holes > bytes ? source.holes - bytes : undefined };
}

/** Returns the part of the UFS object that the file still uses after a change. */
function sourceAfter(
  { form, source }: Inode,
  now: { readonly size: number; readonly extentCount: number },
): Inode["source"] {
  if (source === undefined) return undefined;
  const shown = form === "source" ? source.size : source.shown;
  if (shown === undefined) return now.extentCount === 0 ? undefined : source;
  return Math.min(shown, now.size) === 0
    ? undefined
    : { ...source, shown: Math.min(shown, now.size) };
}

/**
 * Replaces the whole content with the output of a job attempt. The caller supplies `version`,
 * because it knows whether the bytes are unchanged.
 */
export function setContent(
  context: Context,
  inode: Inode,
  content: {
    readonly extents: readonly Extent[];
    readonly size: number;
    readonly version: number;
  },
): void {
  const cleared = clearExtents(context, inode);
  const rows = new ExtentRows(context, { ...inode, cleared, extentCount: 0 });
  for (const extent of content.extents) rows.put(extent);
  rows.settle();
  const isSame = content.version === inode.version;
  patchInode(context, inode.id, {
    form: "extents",
    extentCount: rows.count,
    size: content.size,
    holes: holeBytes(bytesOf(content.extents), content.size),
    version: content.version,
    source: undefined,
    cleared,
    lineage: { isHollow: undefined },
    compaction: withoutRunning(inode.compaction),
    persistence: isSame || inode.persistOp !== undefined ? inode.persistence : "none",
    mtime: isSame ? inode.mtime : context.wallTime,
    ctime: isSame ? inode.ctime : context.wallTime,
  });
}

/**
 * Records that the upload of `persisted.version` to the UFS has finished.
 *
 * If the file has not changed since, its extents are dropped and it is backed by the object alone.
 * If one write produced all of the content, the object takes that write's id, so cached blocks stay
 * valid. If the file has changed, its unmodified bytes are now read from the new object, which gets
 * a new write id because its blocks differ from the cached ones.
 *
 * The upload replaces the object atomically, so readers never see a mix of old and new.
 */
export function markPersisted(
  context: Context,
  inode: Inode,
  persisted: { readonly version: number; readonly size: number },
  fingerprint: string,
): void {
  assert(persisted.version >= inode.persistedVersion, "a file's persisted version decreases");
  if (inode.version === persisted.version) {
    const writeId = adoptableWrite(context, inode) ?? (context.position as number as WriteId);
    const lastHolders =
      inode.source?.writeId === writeId
        ? inode.source.lastHolders
        : lastHoldersOf(blockFileOf(context.state, inode.id, writeId)?.holders ?? []);
    const cleared =
      inode.form === "extents" ? clearExtents(context, inode, writeId) : inode.cleared;
    patchInode(context, inode.id, {
      form: "source",
      holes: undefined,
      extentCount: 0,
      cleared,
      compaction: withoutRunning(inode.compaction),
      source: { writeId, fingerprint, size: inode.size, holes: holesOf(inode), lastHolders },
      former: undefined,
      oldObject: undefined,
      persistence: "persisted",
      persistedVersion: inode.version,
    });
    return;
  }
  moveSource(context, inode, persisted.size, fingerprint);
  patchInode(context, inode.id, { persistedVersion: persisted.version, former: undefined });
  if (previousOf(inode)?.version === persisted.version)
    markPreviousPersisted(context, inode, fingerprint);
}

/** Records that the UFS now has the content from before a file's overwrite. */
function markPreviousPersisted(context: Context, inode: Inode, fingerprint: string): void {
  const { size, mtime, rights } = previousOf(inode)!;
  const source = { writeId: context.position as number as WriteId, fingerprint, size };
  patchPrevious(context, inode.id, { form: "source", source, extentCount: 0, tailFrom: undefined });
  patchInternal(context, inode.id, {
    oldObject: { fingerprint, size, mtime, inode: inode.id, rights },
  });
}

/** Redirects the file's references from its old UFS object to the new one. */
export function moveSource(
  context: Context,
  inode: Inode,
  size: number,
  fingerprint: string,
): void {
  const source = moveToNewObject(context, inode, size, fingerprint);
  patchPrevious(context, inode.id, {
    source: moveToNewObject(context, beforeOverwrite(inode), size, fingerprint),
  });
  const { id, mtime, oldObject: earlier } = inode;
  const rights = earlier?.inode === id ? earlier.rights : rightsOf(context.state, inode);
  const oldObject =
    source === undefined ? { fingerprint, size, mtime, inode: id, rights } : undefined;
  patchInternal(context, inode.id, { source, oldObject });
}

/**
 * Returns the write id of a finished block file that equals the whole file, if there is one. The
 * uploaded object can take that id, so that the block file serves as its cached replica.
 */
function adoptableWrite(context: Context, inode: Inode): WriteId | undefined {
  if (inode.form === "source") return inode.source!.writeId;
  // The file has too many extents to check in one command. Its UFS object then gets a new write id,
  // so workers must fetch the cached blocks again from the UFS.
  if (!isClearedAtOnce(inode)) return undefined;
  const { blockSizeBytes } = context;
  const writeId = singleWriteOf(storedExtents(context, inode), {
    size: inode.size,
    blockSizeBytes,
  });
  if (writeId === undefined || inode.lease?.writeId === writeId) return undefined;
  if (inode.source !== undefined && writeId === referencedSourceId(inode)) {
    return inode.source.size === inode.size ? inode.source.writeId : undefined;
  }
  return blockFileOf(context.state, inode.id, writeId)?.size === inode.size ? writeId : undefined;
}

function moveToNewObject(
  context: Context,
  inode: Inode,
  size: number,
  fingerprint: string,
): Inode["source"] {
  if (inode.form === "source" || inode.source === undefined) return inode.source;
  const writeId = context.position as number as WriteId;
  const { shown, holes } = inode.source;
  if (shown !== undefined) return { writeId, fingerprint, size, shown, holes };
  // The file's extents still refer to the UFS object by its old write id. Record that id as an
  // alias in `named`, so that no extent has to be rewritten.
  return { writeId, fingerprint, size, named: referencedSourceId(inode), holes };
}
