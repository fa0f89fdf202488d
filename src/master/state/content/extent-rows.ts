/**
 * Extents as rows of the state: their encoding, which of them a change has to look at, and the account of what a change
 * adds and takes.
 *
 * Invariants
 * 1. Extents do not overlap: of all that begin before an offset only the last one can reach beyond it.
 * 2. A range is scanned only of a file whose count is not 0 when its entry begins: `rangesOf` relies on it.
 */
import type { WriteId } from "../../../lib/ids.ts";
import { decode } from "../../../lib/codec/schema.ts";
import type { Extent } from "../../../rpc/protocol/namespace.ts";
import type { KeyRange, KeyValue, ScanRange } from "../../metastore/types.ts";
import { addReferences } from "./block-files.ts";
import type { Context } from "../core/context.ts";
import { type ByteRange, coveredBy } from "./extents.ts";
import { type ExtentOwner, extentKey, extentRange, offsetOfExtent } from "../core/keys.ts";
import { type Inode, storedExtent } from "../core/model.ts";

/** Most extents that one command takes away because the file ends before them. */
export const clearStepLimit = 250;

/** Most stored extents in whose place one command puts others. */
export const replaceLimit = 1000;

/** A change of content, as far as it says which extents it meets: `added` are in order, the file gets `size`. */
export interface ContentChange {
  readonly added: readonly Extent[];
  readonly size: number;
}

/** An extent as it is stored. */
export function decodeExtent([key, value]: KeyValue): Extent {
  return { fileOffset: offsetOfExtent(key), ...decode(storedExtent, value, "extent") };
}

/** The keys of all extents that can reach `fromOffset` or what follows it. */
export function extentsFrom(
  owner: ExtentOwner,
  fromOffset: number,
  blockSizeBytes: number,
): KeyRange {
  return extentRange(owner, Math.max(0, fromOffset - blockSizeBytes + 1));
}

/** The extents that overlap bytes [from, to) or end where they begin, and the one before at most. */
function reaching(owner: ExtentOwner, { from, to }: ByteRange, blockSizeBytes: number): ScanRange {
  const since = extentKey(owner, Math.max(0, from - blockSizeBytes));
  return { ...extentRange(owner, from, to), since };
}

/** What overlaps a range, and the one before at most: one more than are replaced at once. */
export function overlapping(
  owner: ExtentOwner,
  range: ByteRange,
  blockSizeBytes: number,
): ScanRange {
  return { ...reaching(owner, range, blockSizeBytes), limit: replaceLimit + 1 };
}

/** The extents behind the new end of a file, one more than are taken away at once. */
function behind(inode: Inode, size: number): ScanRange {
  const end = inode.cleared?.tailFrom;
  return { ...extentRange(inode, size, end), limit: clearStepLimit + 1 };
}

/** What lies where a change adds something: of each range one row more than are replaced at once. */
export function replacedRanges(
  inode: Inode,
  { added }: ContentChange,
  blockSizeBytes: number,
): readonly ScanRange[] {
  return coveredBy(added).map((range) => overlapping(inode, range, blockSizeBytes));
}

/** What a change cuts off, or shortens. */
export function cutRanges(
  inode: Inode,
  { size }: ContentChange,
  blockSizeBytes: number,
): readonly ScanRange[] {
  if (size >= inode.size) return [];
  const ranges = [reaching(inode, { from: size, to: size }, blockSizeBytes)];
  if (size < (inode.cleared?.tailFrom ?? inode.size)) ranges.push(behind(inode, size));
  return ranges;
}

/** What of a file's extents a change looks at. */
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

/** Whether no step is needed to take all extents away: then a command may scan all. */
export function isClearedAtOnce(inode: Inode): boolean {
  return inode.extentCount <= clearStepLimit && inode.cleared?.tailFrom === undefined;
}

/** The rows of a file's extents while one command changes them. */
export class ExtentRows {
  readonly #context: Context;
  readonly #of: Inode;
  readonly #deltas = new Map<WriteId, number>();
  count: number;

  constructor(context: Context, inode: Inode) {
    this.#context = context;
    this.#of = inode;
    this.count = inode.extentCount;
  }

  /** Adds a row, or puts another extent in the place of `before`, which begins at the same offset. */
  put(extent: Extent, before?: Extent): void {
    const { state } = this.#context;
    state.write(storedExtent, extentKey(this.#of, extent.fileOffset), extent);
    if (before?.writeId === extent.writeId) return;
    if (before === undefined) this.count++;
    else this.#add(before.writeId, -1);
    this.#add(extent.writeId, 1);
  }

  delete(extent: Extent): void {
    this.#context.state.delete(extentKey(this.#of, extent.fileOffset));
    this.#add(extent.writeId, -1);
    this.count--;
  }

  /** Enters into the block files how often they are named now. */
  settle(): void {
    addReferences(this.#context, this.#of.id, this.#deltas);
  }

  #add(writeId: WriteId, delta: number): void {
    this.#deltas.set(writeId, (this.#deltas.get(writeId) ?? 0) + delta);
  }
}
