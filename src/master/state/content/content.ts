/**
 * Applies changes to file content. core/file-states.ts describes how the content relates to the
 * file's UFS object, which is called its source.
 *
 * Invariants
 * 1. `extentCount` is the number of extent rows. It is 0 if the file equals its object.
 * 2. Unmodified bytes never change offset, so a newer upload can replace the UFS object without
 *    rewriting any extent.
 * 3. A command touches the rows it adds plus a bounded number of others. Larger deletions run
 *    incrementally (truncation.ts). Larger overwrites continue when the command is resent.
 */
import { assert } from "../../../lib/assert.ts";
import type { WriteId } from "../../../lib/ids.ts";
import type { ObjectVersion } from "../../../rpc/protocol/conflicts.ts";
import type { Extent } from "../../../rpc/protocol/types/layouts.ts";
import { startClearing } from "../extents/clearing.ts";
import { clearExtents } from "../extents/truncation.ts";
import { compactionAfter, withoutRunning } from "../extents/compaction.ts";
import { type Context, refuse, transition } from "../context/context.ts";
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
  replacedByKey,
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
import { newSource, oldObjectOf } from "./old-objects.ts";
import { editsOf, holesOf, versionBeforeAppends, rightsOf } from "../core/queries.ts";
import { blockFileOf, referencedSourceId, visibleSource } from "../core/block-file-queries.ts";
import { requireStorableSize } from "../writeback/ufs-limits.ts";
import { beforeOverwrite, patchPrevious, previousOf } from "../extents/previous-content.ts";
import { requireRoomIfUnlinked } from "../policies/quotas.ts";
import { requireNoRetainedGrowth } from "../retention/charges.ts";
import type { InodeLineage } from "../core/inode-lineage.ts";
import { type Edit, type FileEvent, onObject } from "../core/file-events.ts";
import { type FormerObject, oldObjectIn, sourceOf } from "../core/file-states.ts";
import { withSameEtag } from "../mounts/buckets.ts";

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
  const known = replacedByKey(state, inode, change);
  if (known !== undefined) return { extents: known, isTailLong: false };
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
  requireStorableSize(context, inode, change.size);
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
  const deadBytes = lost + (change.unreferencedBytes ?? 0);
  const edit = { size, extentCount, removedBytes: isTailLong ? inode.size : taken };
  recordEdit(context, inode, edit, {
    cleared,
    compaction,
    blockFileGc: blockFileGcAfter(context, inode, { deadBytes, extentCount }),
    holes: isTailLong ? undefined : holeBytes(data, size),
    appends: appendsAfter(inode, removed),
  });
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
 * Makes an edit the next version of a file, which then no longer counts as a job's output. Jobs that
 * have read the file can still find the previous version, until write-back replaces it.
 */
export function recordEdit(
  context: Context,
  file: Inode,
  edit: Pick<Edit, "size" | "extentCount" | "removedBytes" | "splices">,
  patch: InodePatch,
): void {
  const { id, lineage, version } = file;
  const { size, extentCount, removedBytes, splices } = edit;
  const { events } = context.notes;
  if (lineage?.readers !== undefined) events.push({ kind: "inputChanged", inode: id });
  const former = formerObject(file);
  const isJobOutput = former !== undefined && lineage?.producer !== undefined;
  const oldObject = () => oldObjectOf(context, file);
  const event: FileEvent = {
    kind: "edited",
    size,
    extentCount,
    removedBytes,
    splices,
    former,
    oldObject,
  };
  const isInPlace = file.size > 0 && size > 0 && patch.appends?.until !== version + 1;
  const edits =
    isInPlace && context.clusterVersion >= 18
      ? { from: editsOf(file)?.from ?? versionBeforeAppends(file), until: version + 1 }
      : undefined;
  transition(context, id, event, {
    size,
    extentCount,
    version: version + 1,
    mtime: context.wallTime,
    ctime: context.wallTime,
    // Keep the spreads after the first property. An object literal that starts with a spread makes
    // V8 create a new hidden class on each call, which is slow.
    ...patch,
    ...(edits && { edits }),
    ...(lineage && withoutLineage(file, isJobOutput ? { producedVersion: version } : {})),
  });
  if (file.content.kind === "object") events.push({ kind: "persistedFileChanged", inode: id });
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
function formerObject(inode: Inode): FormerObject | undefined {
  if (inode.lineage?.readers === undefined) return undefined;
  if (inode.content.kind !== "object") return inode.content.former;
  const { writeId, fingerprint, size } = inode.content.source;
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
  transition(
    context,
    inode.id,
    { kind: "computed", isSame },
    {
      extentCount: rows.count,
      size: content.size,
      holes: holeBytes(bytesOf(content.extents), content.size),
      version: content.version,
      cleared,
      lineage: { isHollow: undefined },
      compaction: withoutRunning(inode.compaction),
      mtime: isSame ? inode.mtime : context.wallTime,
      ctime: isSame ? inode.ctime : context.wallTime,
    },
  );
}

/**
 * Records that the upload of `persisted.version` to the UFS has finished.
 *
 * If the file has not changed since, its extents are dropped and it is backed by the object alone.
 * If one write produced all of the content, the object takes that write's id, so cached blocks stay
 * valid. If the file has changed, its unmodified bytes are now read from the new object, which gets
 * a new write id because its blocks differ from the cached ones. The last holders stay, since they
 * carry the unchanged pages over (replication/carry-overs.ts).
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
      lastHoldersOf(blockFileOf(context.state, inode.id, writeId)?.holders ?? []) ??
      sourceOf(inode)?.lastHolders;
    const cleared =
      inode.content.kind === "object" ? inode.cleared : clearExtents(context, inode, writeId);
    const object = withSameEtag(context.state, inode, fingerprint);
    const source = { writeId, size: inode.size, holes: holesOf(inode), lastHolders, ...object };
    transition(
      context,
      inode.id,
      { kind: "stored", source },
      {
        holes: undefined,
        extentCount: 0,
        cleared,
        compaction: withoutRunning(inode.compaction),
        persistedVersion: inode.version,
      },
    );
    return;
  }
  moveSource(context, inode, persisted.size, fingerprint);
  transition(context, inode.id, { kind: "formerLost" }, { persistedVersion: persisted.version });
  if (previousOf(inode)?.version === persisted.version)
    markPreviousPersisted(context, inode, fingerprint);
}

/**
 * Makes a salvaged object the next version of its file. It has only the ranges that were written through
 * Weir, one after the other, so neither the extents nor any cached block describe it.
 */
export function markSalvaged(context: Context, file: Inode, object: ObjectVersion): void {
  const { id, version } = file;
  const { fingerprint, size } = object;
  if (file.lineage?.readers !== undefined)
    context.notes.events.push({ kind: "inputChanged", inode: id });
  const cleared = file.content.kind === "object" ? file.cleared : clearExtents(context, file);
  transition(
    context,
    id,
    { kind: "stored", source: newSource(context, fingerprint, size) },
    {
      size,
      holes: undefined,
      extentCount: 0,
      cleared,
      compaction: withoutRunning(file.compaction),
      version: version + 1,
      persistedVersion: version + 1,
      ctime: context.wallTime,
    },
  );
}

/** Records that the UFS now has the content from before a file's overwrite. */
function markPreviousPersisted(context: Context, inode: Inode, fingerprint: string): void {
  const { size, mtime, rights } = previousOf(inode)!;
  const object = withSameEtag(context.state, beforeOverwrite(inode), fingerprint);
  const source = { ...newSource(context, fingerprint, size), ...object };
  const content = { kind: "object", source } as const;
  patchPrevious(context, inode.id, { content, extentCount: 0, tailFrom: undefined });
  const oldObject = { fingerprint, size, mtime, inode: inode.id, rights };
  transition(context, inode.id, { kind: "oldObjectChanged", oldObject });
}

/** Redirects the file's references from its old UFS object to the new one. */
export function moveSource(
  context: Context,
  inode: Inode,
  size: number,
  fingerprint: string,
): void {
  const { id, mtime } = inode;
  const source = newSource(context, fingerprint, size);
  patchPrevious(context, id, { content: onObject(beforeOverwrite(inode).content, source) });
  const earlier = oldObjectIn(inode);
  const rights = earlier?.inode === id ? earlier.rights : rightsOf(context.state, inode);
  const oldObject = { fingerprint, size, mtime, inode: id, rights };
  transition(context, id, { kind: "storedEarlier", source, oldObject });
}

/**
 * Returns the write id of a finished block file that equals the whole file, if there is one. The
 * uploaded object can take that id, so that the block file serves as its cached replica.
 */
function adoptableWrite(context: Context, inode: Inode): WriteId | undefined {
  if (inode.content.kind === "object") return inode.content.source.writeId;
  // The file has too many extents to check in one command. Its UFS object then gets a new write id,
  // so workers must fetch the cached blocks again from the UFS.
  if (!isClearedAtOnce(inode)) return undefined;
  const { blockSizeBytes } = context;
  const writeId = singleWriteOf(storedExtents(context, inode), {
    size: inode.size,
    blockSizeBytes,
  });
  if (writeId === undefined || inode.lease?.writeId === writeId) return undefined;
  const source = sourceOf(inode);
  if (source !== undefined && writeId === referencedSourceId(inode)) {
    return source.size === inode.size ? source.writeId : undefined;
  }
  return blockFileOf(context.state, inode.id, writeId)?.size === inode.size ? writeId : undefined;
}
