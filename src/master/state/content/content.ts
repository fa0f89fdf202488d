/**
 * A file's content as it changes: extents in the state, their block files' counts, and the two forms. Overwriting a part
 * of a store's object lets the rest of the object show between the extents; a persist turns extents into the source form
 * again.
 *
 * Invariants
 * 1. `extentCount` is the number of rows of its extents; in the source form it is 0.
 * 2. Bytes of `source` are in the file where they are in the object, those that show between extents and those of an extent
 *    that names the source (`namedSource`). So a later object of the same file has the same bytes there, as long as they show.
 * 3. A file whose source shows between extents has no extents that name the source.
 * 4. One command touches as many rows as it adds, and a bounded number besides: what it would take away beyond that goes in
 *    steps (truncation.ts), and what it would replace beyond that is replaced by the same command, sent again.
 */
import type { WriteId } from "../../../lib/ids.ts";
import type { Extent } from "../../../rpc/protocol/namespace.ts";
import { clearExtents, startClearing } from "./truncation.ts";
import { compactionAfter, withoutRunning } from "./compaction.ts";
import { type Context, patchInode, patchUnseen, refuse } from "../core/context.ts";
import { blockFileGcAfter } from "./block-file-gc.ts";
import {
  clearStepLimit,
  type ContentChange,
  cutRanges,
  decodeExtent,
  ExtentRows,
  isClearedAtOnce,
  replacedRanges,
  replaceLimit,
} from "./extent-rows.ts";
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
} from "./extents.ts";
import { extentRange, offsetOfExtent } from "../core/keys.ts";
import type { Inode } from "../core/model.ts";
import { oldObjectOf } from "../writeback/old-objects.ts";
import { blockFileOf, holesOf, namedSource, shownSource } from "../core/queries.ts";
import { needStorableSize } from "../writeback/ufs-limits.ts";
import { withoutLineage } from "../without-lineage.ts";

/** Stored extents that each range of a change may overlap or touch and that do not count: a commit has few ranges. */
const rowsPerRange = 3;

/** All stored extents of a file. */
function storedExtents(context: Context, inode: Inode): Extent[] {
  if (inode.extentCount === 0) return [];
  return context.state.scan(extentRange(inode)).map(decodeExtent);
}

interface Met {
  readonly extents: readonly Extent[];
  /** The change cuts off more than goes at once. */
  readonly isTailLong: boolean;
  /** From here on the change replaces more than goes at once. */
  readonly until?: number | undefined;
}

/** The stored extents that a change overlaps, and those that end where it begins. */
function met(context: Context, inode: Inode, change: ContentChange): Met {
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
 * The next version of a file: `added` (in order) replaces what it overlaps, all beyond `size` is cut. The link to a lineage
 * is broken, the store has an older version. Of a change that replaces too many extents only the first part is done:
 * `isWhole` false, and the file keeps its size. `unnamedBytes` came to the block file with it, and were overwritten before it.
 */
export function changeContent(
  context: Context,
  inode: Inode,
  change: ContentChange & { readonly unnamedBytes?: number },
): { readonly isWhole: boolean } {
  needStorableSize(context.state, inode, change.size);
  needOutsideTail(inode, change.added);
  const { extents, isTailLong, until } = met(context, inode, change);
  const isWhole = until === undefined;
  const added = isWhole ? change.added : partBefore(change.added, until);
  const size = isWhole ? change.size : inode.size;
  const removed: ByteRange[] = [...coveredBy(added)];
  if (size < inode.size) removed.push({ from: size, to: Number.MAX_SAFE_INTEGER });

  const rows = new ExtentRows(context, inode);
  const ends = new Map<number, Extent>();
  for (const { extent, pieces } of cut(extents, removed)) {
    for (const piece of pieces) ends.set(endOf(piece), piece);
    if (pieces[0] === extent) continue;
    const stays = pieces[0]?.fileOffset === extent.fileOffset;
    if (!stays) rows.delete(extent);
    for (const [i, piece] of pieces.entries())
      rows.put(piece, stays && i === 0 ? extent : undefined);
  }
  for (const extent of joined(added)) {
    const before = ends.get(extent.fileOffset);
    if (before === undefined || !follows(before, extent)) rows.put(extent);
    else rows.put({ ...before, length: before.length + extent.length }, before);
  }
  rows.settle();
  const cleared = isTailLong ? startClearing(context, inode, size) : inode.cleared;
  const extentCount = isTailLong && size === 0 ? 0 : rows.count;
  const taken = dataIn(removed, counting(inode, extents), shownSource(inode)?.end ?? 0);
  const data = inode.size - (inode.holes ?? 0) - taken + bytesOf(added);
  const compaction = compactionAfter(context, inode, { removed, extentCount, size });
  const lost = inode.extentCount === 0 ? 0 : taken + (isTailLong ? inode.size - size : 0);
  const source = sourceAfter(inode, { size, extentCount });
  const deadBytes = lost + (change.unnamedBytes ?? 0);
  patchInode(context, inode.id, {
    form: "extents",
    // Not first: V8 would make a new hidden class each time.
    ...keepForJobs(context, inode),
    extentCount,
    size,
    oldObject: source === undefined ? oldObjectOf(inode) : undefined,
    source: withFewerHoles(source, isTailLong ? inode.size : taken),
    cleared,
    compaction,
    blockFileGc: blockFileGcAfter(context, inode, { deadBytes, extentCount }),
    holes: isTailLong ? undefined : holesBeside(data, size),
    version: inode.version + 1,
    persistence: inode.persistOp === undefined ? "none" : "pending",
    ...withoutLineage(inode),
    mtime: context.wallTime,
    ctime: context.wallTime,
  });
  if (inode.form === "source")
    context.notes.events.push({ kind: "persistedFileChanged", inode: inode.id });
  return { isWhole };
}

/** Tells of a file that is being changed if recorded jobs read it; answers the fields by which they still find what they read. */
export function keepForJobs(context: Context, inode: Inode): Pick<Inode, "former" | "madeVersion"> {
  if (inode.readers !== undefined)
    context.notes.events.push({ kind: "inputChanged", inode: inode.id });
  const former = formerObject(inode);
  const isOfJob = former !== undefined && inode.lineageId !== undefined;
  return { former, madeVersion: isOfJob ? inode.version : inode.madeVersion };
}

/** What recorded jobs read in the store when the file is changed. With that, no job makes it again that did. */
function formerObject(inode: Inode): Inode["former"] {
  if (inode.readers === undefined) return undefined;
  if (inode.form !== "source" || inode.source === undefined) return inode.former;
  const { writeId, fingerprint, size } = inode.source;
  return inode.persistedVersion === inode.version ? { writeId, fingerprint, size } : undefined;
}

/** Without those of a tail that is being taken away. */
function counting(inode: Inode, extents: readonly Extent[]): readonly Extent[] {
  const end = inode.cleared?.tailFrom;
  return end === undefined ? extents : partBefore(extents, end);
}

/** What of a file's size is no data, as its inode has it. */
function holesBeside(data: number, size: number): number | undefined {
  return data >= size ? undefined : size - Math.max(0, data);
}

/** Refuses to add extents where others wait to be taken away. */
function needOutsideTail(inode: Inode, added: readonly Extent[]): void {
  const from = inode.cleared?.tailFrom;
  const last = added[added.length - 1];
  if (from === undefined || last === undefined || endOf(last) <= from) return;
  refuse("Busy", `what was cut off at ${from} is still being taken away`);
}

/**
 * Accounts for `bytes` that were replaced or cut off. The places of an object's holes are unknown,
 * so all count as holes: archivers skip the content of a file that claims to have no blocks.
 */
export function withFewerHoles(source: Inode["source"], bytes: number): Inode["source"] {
  if (source?.holes === undefined) return source;
  return { ...source, holes: source.holes > bytes ? source.holes - bytes : undefined };
}

/** What is left of the source when the file has changed. */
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
 * Replaces the whole content by that of one attempt of its lineage. `version` is said by the caller, who knows whether
 * the bytes are the same.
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
    holes: holesBeside(bytesOf(content.extents), content.size),
    version: content.version,
    source: undefined,
    cleared,
    isHollow: undefined,
    compaction: withoutRunning(inode.compaction),
    persistence: isSame || inode.persistOp !== undefined ? inode.persistence : "none",
    mtime: isSame ? inode.mtime : context.wallTime,
    ctime: context.wallTime,
  });
}

/**
 * The store's object has the bytes of `persisted.version` now. While the file is still at that version, it takes the
 * source form: cached copies of a content that came from one write stay valid under its id. If it moved on, the parts of
 * the old object that it still names are found in the new one (invariant 2), under a new write id, since the blocks as a
 * whole differ.
 *
 * The object is replaced by an atomic write of the whole, after its source was read: nobody ever reads a half of each.
 */
export function markPersisted(
  context: Context,
  inode: Inode,
  persisted: { readonly version: number; readonly size: number },
  fingerprint: string,
): void {
  if (inode.version === persisted.version) {
    const writeId = adoptableWrite(context, inode) ?? (context.position as number as WriteId);
    const cleared =
      inode.form === "extents" ? clearExtents(context, inode, writeId) : inode.cleared;
    patchInode(context, inode.id, {
      form: "source",
      holes: undefined,
      extentCount: 0,
      cleared,
      compaction: withoutRunning(inode.compaction),
      source: { writeId, fingerprint, size: inode.size, holes: holesOf(inode) },
      former: undefined,
      oldObject: undefined,
      persistence: "persisted",
      persistedVersion: inode.version,
    });
    return;
  }
  moveSource(context, inode, persisted.size, fingerprint);
  patchInode(context, inode.id, { persistedVersion: persisted.version, former: undefined });
}

/** The store's object is another one: what the file still names of the old one is found in it. */
export function moveSource(
  context: Context,
  inode: Inode,
  size: number,
  fingerprint: string,
): void {
  const source = moveToNewObject(context, inode, size, fingerprint);
  const oldObject = source === undefined ? { fingerprint, size, mtime: inode.mtime } : undefined;
  patchUnseen(context, inode.id, { source, oldObject });
}

/**
 * The write under whose id the present content may be read from the store: its block file must be exactly the file, and
 * nobody may go on writing it.
 */
function adoptableWrite(context: Context, inode: Inode): WriteId | undefined {
  if (inode.form === "source") return inode.source!.writeId;
  // A file of so many extents gets another id: cached copies are loaded anew.
  if (!isClearedAtOnce(inode)) return undefined;
  const { blockSizeBytes } = context;
  const writeId = singleWriteOf(storedExtents(context, inode), {
    size: inode.size,
    blockSizeBytes,
  });
  if (writeId === undefined || inode.lease?.writeId === writeId) return undefined;
  if (inode.source !== undefined && writeId === namedSource(inode)) {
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
  // However many extents name it, none is written for that.
  return { writeId, fingerprint, size, named: namedSource(inode), holes };
}
