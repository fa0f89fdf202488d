/** Selects the ranges of a file that are worth compacting. */
import type { Extent } from "../../rpc/protocol/types/layouts.ts";
import { endOf } from "../state/extents/extents.ts";
import type { Inode } from "../state/core/model.ts";
import type { StateReader } from "../metastore/types.ts";
import { extentsOf } from "../reads/listings.ts";

/** Bytes [from, to) of a file, made up of `extentCount` extents. */
export interface Range {
  readonly from: number;
  readonly to: number;
  readonly extentCount: number;
}

/** The largest gap between extents (a hole or UFS data) that is copied into the new block file. */
const maxGapBytes = 64 * 1024;
/**
 * One compaction covers at most `maxBlocks` blocks. It is worthwhile only if they average at least
 * `minExtentsPerBlock` extents each.
 */
const maxBlocks = 4;
const minExtentsPerBlock = 8;
/** Extents of at least 1/16 of a block are not compacted. */
const largePart = 16;

/** Returns the next range worth compacting, with at most `limit` extents, if there is one. */
export async function nextRange(
  reader: StateReader,
  inode: Inode,
  search: { readonly from: number; readonly limit: number; readonly blockSizeBytes: number },
): Promise<Range | undefined> {
  const { limit, blockSizeBytes } = search;
  for (let at = search.from; at < inode.size;) {
    const page = { from: at, to: inode.size, limit };
    const extents = await extentsOf(reader, inode.id, page);
    const found = firstRange(extents, blockSizeBytes);
    if (found !== undefined || extents.length < limit) return found;
    at = endOf(extents[extents.length - 1]!);
  }
  return undefined;
}

/** Returns the first run of small, nearby extents that is worth compacting. */
export function firstRange(extents: readonly Extent[], blockSizeBytes: number): Range | undefined {
  let run: Range | undefined;
  for (const extent of extents) {
    const { fileOffset: begin } = extent;
    const end = endOf(extent);
    const isLarge = extent.length * largePart >= blockSizeBytes;
    const extendsRun =
      run !== undefined &&
      !isLarge &&
      begin - run.to <= maxGapBytes &&
      end - run.from <= maxBlocks * blockSizeBytes;
    if (run !== undefined && extendsRun) {
      run = { from: run.from, to: end, extentCount: run.extentCount + 1 };
      continue;
    }
    if (isWorthCompacting(run, blockSizeBytes)) return run;
    run = isLarge ? undefined : { from: begin, to: end, extentCount: 1 };
  }
  return isWorthCompacting(run, blockSizeBytes) ? run : undefined;
}

function isWorthCompacting(run: Range | undefined, blockSizeBytes: number): boolean {
  if (run === undefined) return false;
  const blocks = Math.ceil((run.to - run.from) / blockSizeBytes);
  return run.extentCount >= minExtentsPerBlock * blocks;
}
