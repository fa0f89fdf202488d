/**
 * Stores a file's extents as metastore rows. Covers their encoding, the key ranges that a write
 * must read, and the reference counts of the block files that they point to.
 *
 * Invariants
 * 1. Extents do not overlap, so only the last one starting before an offset can extend past it.
 * 2. A file's extents are scanned only if it had some before the current log entry. `rangesOf`
 *    relies on this when it chooses the key ranges to prefetch for the entry.
 */
import type { WriteId } from "../../../lib/ids.ts";
import { decode } from "../../../lib/codec/schema.ts";
import type { Extent } from "../../../rpc/protocol/types/layouts.ts";
import type { KeyRange, KeyValue, PointReader, ScanRange } from "../../metastore/types.ts";
import { addReferences } from "./block-files.ts";
import type { Context } from "../context/context.ts";
import { type ByteRange, coveredBy, endOf } from "./extents.ts";
import { type ExtentOwner, extentKey, extentRange, offsetOfExtent } from "../core/keys.ts";
import { type Inode, storedExtent } from "../core/model.ts";
import { blockFileInodeOf } from "../core/block-file-queries.ts";

/** Maximum number of truncated extents that one command deletes. */
export const clearStepLimit = 250;

/** Maximum number of stored extents that one command overwrites. */
export const replaceLimit = 1000;

/** Maximum number of rows that `replacedByKey` reads. One that is not cached blocks the event loop. */
const keyReadLimit = 8;

/** A change to file content: the new extents in offset order, and the new size. */
export interface ContentChange {
  readonly added: readonly Extent[];
  readonly size: number;
}

export function decodeExtent([key, value]: KeyValue): Extent {
  return { fileOffset: offsetOfExtent(key), ...decode(storedExtent, value, "extent") };
}

/** Returns the key range of all extents that can cover `fromOffset` or later bytes. */
export function extentsFrom(
  owner: ExtentOwner,
  fromOffset: number,
  blockSizeBytes: number,
): KeyRange {
  return extentRange(owner, Math.max(0, fromOffset - blockSizeBytes + 1));
}

/**
 * Returns the key range to scan for the extents that start in [from, to). The scan also returns the
 * preceding extent, which may extend into those bytes.
 */
function reaching(owner: ExtentOwner, { from, to }: ByteRange, blockSizeBytes: number): ScanRange {
  const since = extentKey(owner, Math.max(0, from - blockSizeBytes));
  return { ...extentRange(owner, from, to), since };
}

/**
 * Returns a scan of the extents that may overlap `range`. It reads one row more than
 * `replaceLimit`, so that the caller can tell when the limit is exceeded.
 */
export function overlapping(
  owner: ExtentOwner,
  range: ByteRange,
  blockSizeBytes: number,
): ScanRange {
  return { ...reaching(owner, range, blockSizeBytes), limit: replaceLimit + 1 };
}

/**
 * Returns the key range to scan for the extents past the new size. The scan reads one row more than
 * a command may delete, to tell whether any will remain.
 */
function pastEnd(inode: Inode, size: number): ScanRange {
  const end = inode.cleared?.tailFrom;
  return { ...extentRange(inode, size, end), limit: clearStepLimit + 1 };
}

/** Returns the key ranges to scan for the extents that a change overwrites. */
export function replacedRanges(
  inode: Inode,
  { added }: ContentChange,
  blockSizeBytes: number,
): readonly ScanRange[] {
  return coveredBy(added).map((range) => overlapping(inode, range, blockSizeBytes));
}

/**
 * Finds the extents that a small write replaces without a scan, which would wait for LevelDB after the
 * entry is committed. That succeeds for an append, and for a database that overwrites its pages, because
 * each written range then starts at a stored extent or at the end of the file. Otherwise returns
 * undefined.
 */
export function replacedByKey(
  reader: PointReader,
  inode: Inode,
  { added, size }: ContentChange,
): Extent[] | undefined {
  // Any later write to a block file may continue the extent before it, whose key is unknown.
  const isFirst = added.some(({ blockIndex, offset }) => blockIndex === 0 && offset === 0);
  if (!isFirst || size < inode.size || inode.cleared?.tailFrom !== undefined) return undefined;
  const found: Extent[] = [];
  for (const { from, to } of coveredBy(added)) {
    const last = found.at(-1);
    for (let at = Math.max(from, last ? endOf(last) : 0); at < Math.min(to, inode.size);) {
      const key = extentKey(inode, at);
      const value = found.length < keyReadLimit ? reader.get(key) : undefined;
      if (value === undefined) return undefined;
      found.push(decodeExtent([key, value]));
      at = endOf(found.at(-1)!);
    }
  }
  return found;
}

/** Returns the key ranges to scan for the extents that a truncation shortens or removes. */
export function cutRanges(
  inode: Inode,
  { size }: ContentChange,
  blockSizeBytes: number,
): readonly ScanRange[] {
  if (size >= inode.size) return [];
  const ranges = [reaching(inode, { from: size, to: size }, blockSizeBytes)];
  if (size < (inode.cleared?.tailFrom ?? inode.size)) ranges.push(pastEnd(inode, size));
  return ranges;
}

/** Returns all key ranges of extents that must be read to apply a change. */
export function rangesOfChange(
  inode: Inode,
  change: ContentChange,
  blockSizeBytes: number,
): readonly ScanRange[] {
  return [
    ...replacedRanges(inode, change, blockSizeBytes),
    ...cutRanges(inode, change, blockSizeBytes),
  ];
}

/** Returns whether a single command may scan and delete all of the file's extents. */
export function isClearedAtOnce(inode: Inode): boolean {
  return inode.extentCount <= clearStepLimit && inode.cleared?.tailFrom === undefined;
}

/**
 * Fast path for a file with a single extent at offset 0, like most small files: fetches its row by
 * key, which is far cheaper than a LevelDB scan. Returns undefined for other files.
 */
export function soleExtentRows(reader: PointReader, inode: Inode): readonly KeyValue[] | undefined {
  if (inode.extentCount !== 1 || !isClearedAtOnce(inode)) return undefined;
  const key = extentKey(inode, 0);
  const value = reader.get(key);
  return value === undefined ? undefined : [[key, value]];
}

/** Returns all extent rows of a file, which must have at least one. */
export function allExtentRows({ state }: Context, inode: Inode): readonly KeyValue[] {
  return soleExtentRows(state, inode) ?? state.scan(extentRange(inode));
}

/** Edits a file's extent rows during one command and tracks the reference count changes. */
export class ExtentRows {
  readonly #context: Context;
  readonly #inode: Inode;
  readonly #deltas = new Map<WriteId, number>();
  count: number;

  constructor(context: Context, inode: Inode) {
    this.#context = context;
    this.#inode = inode;
    this.count = inode.extentCount;
  }

  /** Adds an extent, or replaces `before`, which must start at the same offset. */
  put(extent: Extent, before?: Extent): void {
    const { state } = this.#context;
    state.write(storedExtent, extentKey(this.#inode, extent.fileOffset), extent);
    if (before?.writeId === extent.writeId) return;
    if (before === undefined) this.count++;
    else this.#add(before.writeId, -1);
    this.#add(extent.writeId, 1);
  }

  /** Replaces an extent with the pieces of it that survive an overwrite or truncation. */
  replace(extent: Extent, pieces: readonly Extent[]): void {
    if (pieces[0] === extent) return;
    const keepsKey = pieces[0]?.fileOffset === extent.fileOffset;
    if (!keepsKey) this.delete(extent);
    for (const [i, piece] of pieces.entries())
      this.put(piece, keepsKey && i === 0 ? extent : undefined);
  }

  delete(extent: Extent): void {
    this.#context.state.delete(extentKey(this.#inode, extent.fileOffset));
    this.#add(extent.writeId, -1);
    this.count--;
  }

  /** Writes the accumulated reference count changes to the block file records. */
  settle(): void {
    addReferences(this.#context, blockFileInodeOf(this.#inode), this.#deltas);
  }

  #add(writeId: WriteId, delta: number): void {
    this.#deltas.set(writeId, (this.#deltas.get(writeId) ?? 0) + delta);
  }
}
