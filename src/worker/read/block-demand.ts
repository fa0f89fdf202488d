/**
 * Which blocks that are not here are worth being loaded whole, by what is asked of them. Pure.
 *
 * Invariants
 * 1. A large block is loaded for who reads on in it, or when what was asked of it makes up an eighth of it: scattered small
 *    reads cost what they ask, and a block is never read from its store for little.
 * 2. What is remembered is bounded, whatever is asked.
 */
import { dropOldest } from "../../lib/collections/drop-oldest.ts";

/** To read so much takes a store no longer than to answer at all: such blocks are loaded at once. */
const smallBlockBytes = 1024 * 1024;
/** Who has read so much in one go, from the beginning of a block or in several steps, will read on. */
const streamBytes = 128 * 1024;
const worthwhilePart = 1 / 8;
/** What was asked before counts as this part of the block, however little it is. */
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
  /** Bytes that were asked for, repeated ones at their price. */
  bytes: number;
  /** The latest reads, oldest first; `run`: bytes up to `end` that were asked for one after the other. */
  readonly latest: { readonly start: number; readonly end: number; readonly run: number }[];
}

export class BlockDemand {
  readonly #blocks = new Map<string, Demand>();

  /** Notes a read of the block `name` that is not here; true when the whole of it is to be loaded, and forgotten here. */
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
    dropOldest(this.#blocks, rememberedBlocks);
    return false;
  }
}
