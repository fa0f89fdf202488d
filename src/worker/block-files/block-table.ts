/**
 * A compact map from index to block. Most block files have a single block under 64 KiB, so that
 * case allocates no Map and no checksum array.
 */
import type { BlockInfo } from "../../blocks/block-checksums.ts";

export class BlockTable implements Iterable<[number, BlockInfo]> {
  #first: BlockInfo | undefined = undefined;
  #others: Map<number, BlockInfo> | undefined = undefined;

  constructor(blocks: Iterable<readonly [number, BlockInfo]> = []) {
    for (const [index, block] of blocks) this.set(index, block);
  }

  get size(): number {
    return (this.#first === undefined ? 0 : 1) + (this.#others?.size ?? 0);
  }

  /** The total length of the blocks. */
  get bytes(): number {
    return this[Symbol.iterator]().reduce((sum, [, { length }]) => sum + length, 0);
  }

  has(index: number): boolean {
    return this.get(index) !== undefined;
  }

  get(index: number): BlockInfo | undefined {
    return index === 0 ? this.#first : this.#others?.get(index);
  }

  /**
   * Stores `block`, possibly as a more compact copy. `get` returns that same stored object until
   * the entry is replaced.
   */
  set(index: number, block: BlockInfo): void {
    const known = compact(block);
    if (index === 0) this.#first = known;
    else (this.#others ??= new Map()).set(index, known);
  }

  delete(index: number): void {
    if (index === 0) this.#first = undefined;
    else this.#others?.delete(index);
  }

  *keys(): Generator<number> {
    for (const [index] of this) yield index;
  }

  *[Symbol.iterator](): Generator<[number, BlockInfo]> {
    if (this.#first !== undefined) yield [0, this.#first];
    if (this.#others !== undefined) yield* this.#others;
  }
}

function compact(block: BlockInfo): BlockInfo {
  if (block instanceof ShortBlock) return block;
  const { length, crcs } = block;
  return crcs.length === 1 ? new ShortBlock(length, crcs[0]!) : block;
}

/** A block of at most 64 KiB, which has a single checksum. */
class ShortBlock implements BlockInfo {
  readonly length: number;
  /** The CRC as a signed 32-bit integer, which V8 stores without a separate heap allocation. */
  readonly #checksum: number;

  constructor(length: number, checksum: number) {
    this.length = length;
    this.#checksum = checksum | 0;
  }

  get crcs(): Uint32Array {
    return Uint32Array.of(this.#checksum);
  }
}
