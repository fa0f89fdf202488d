/**
 * Cache admission: decides from the access pattern whether to load a whole block. Pure.
 *
 * Invariants
 * 1. A large block is loaded only for a sequential reader, or once reads total an eighth of it.
 *    Scattered small reads fetch only the requested bytes.
 * 2. The read history is bounded.
 */
import { lru } from "../../lib/collections/lru.ts";

/** Blocks up to this size are always loaded, because latency dominates their read time. */
const smallBlockBytes = 1024 * 1024;
/**
 * A reader counts as sequential after this many contiguous bytes, read either from the start of a
 * block or in several consecutive reads.
 */
const streamBytes = 128 * 1024;
const worthwhilePart = 1 / 8;
/**
 * A repeated read counts as at least this fraction of the block toward the threshold for caching
 * it. A small but frequently read range therefore soon gets its block cached.
 */
const repeatedPart = 1 / 64;
const rememberedReads = 8;
const rememberedBlocks = 4096;

/** Bytes [offset, offset + length) of a block of `blockLength` bytes. */
export interface Asked {
  readonly offset: number;
  readonly length: number;
  readonly blockLength: number;
}

interface Demand {
  /** Total bytes requested, with repeated reads weighted by `repeatedPart`. */
  bytes: number;
  /** Recent reads, oldest first. `run` is the length of the sequential run ending at `end`. */
  readonly latest: { readonly start: number; readonly end: number; readonly run: number }[];
}

export class BlockDemand {
  readonly #blocks = lru<string, Demand>(rememberedBlocks);

  /** Records a cache miss. Returns true, and clears its history, if the block should be loaded. */
  isWorthwhile(name: string, { offset, length, blockLength }: Asked): boolean {
    if (blockLength <= smallBlockBytes) return true;
    const demand = this.#blocks.get(name) ?? { bytes: 0, latest: [] };
    this.#blocks.delete(name);
    const end = offset + length;
    const { latest } = demand;
    const before = latest.findLast((read) => read.end === offset);
    const run = length + (before?.run ?? 0);
    if ((offset === 0 || before !== undefined) && run >= streamBytes) return true;
    const isRepeated = latest.some((read) => read.start <= offset && end <= read.end);
    demand.bytes += isRepeated ? Math.max(length, blockLength * repeatedPart) : length;
    if (demand.bytes >= blockLength * worthwhilePart) return true;
    latest.push({ start: offset, end, run });
    if (latest.length > rememberedReads) latest.shift();
    this.#blocks.set(name, demand);
    return false;
  }
}
