/**
 * Block lengths and CRCs (one per 64 KiB), computed by the process that writes the block file: the
 * worker or a co-located client.
 */
import {
  chunkChecksumsOf,
  combineChecksums,
  partOf,
  unitBytes,
} from "../lib/codec/chunk-checksums.ts";

export interface BlockInfo {
  readonly length: number;
  /** One CRC per 64 KiB; the last may cover less. */
  readonly crcs: Uint32Array;
}

/** Computes a block's length and CRCs incrementally, as its bytes are added in order. */
export class BlockChecksums {
  readonly #crcs: number[];
  #length: number;

  constructor(start: BlockInfo = { length: 0, crcs: new Uint32Array() }) {
    this.#crcs = [...start.crcs];
    this.#length = start.length;
  }

  get length(): number {
    return this.#length;
  }

  add(chunk: Uint8Array): void {
    const first = Math.floor(this.#length / unitBytes);
    const headBytes = Math.min(chunk.length, (first + 1) * unitBytes - this.#length);
    for (const [i, checksum] of chunkChecksumsOf(chunk, this.#length).entries()) {
      this.#crcs[first + i] =
        i === 0 ? combineChecksums(this.#crcs[first] ?? 0, checksum, headBytes) : checksum;
    }
    this.#length += chunk.length;
  }

  info(): BlockInfo {
    return { length: this.#length, crcs: Uint32Array.from(this.#crcs) };
  }
}

/** Tracks block checksums while a block file is appended to. */
export class GrowingBlocks {
  readonly #blockSizeBytes: number;
  readonly #growing = new Map<number, BlockChecksums>();

  constructor(blockSizeBytes: number) {
    this.#blockSizeBytes = blockSizeBytes;
  }

  /**
   * Updates the checksums with bytes appended at `position`. `known` has the checksums of existing
   * blocks.
   */
  add(
    position: number,
    chunk: Uint8Array,
    known?: Pick<ReadonlyMap<number, BlockInfo>, "get">,
  ): void {
    const blockSizeBytes = this.#blockSizeBytes;
    for (let at = 0; at < chunk.length;) {
      const index = Math.floor((position + at) / blockSizeBytes);
      const part = partOf(chunk, at, (index + 1) * blockSizeBytes - position);
      this.#growing
        .getOrInsertComputed(index, () => new BlockChecksums(known?.get(index)))
        .add(part);
      at += part.length;
    }
  }

  /** Returns the blocks that grew since the last `settle`. */
  infos(): ReadonlyMap<number, BlockInfo> {
    return new Map(
      [...this.#growing].map(([index, checksums]) => [index, checksums.info()] as const),
    );
  }

  /**
   * Stops tracking completed blocks, once the caller has saved the checksums up to `length`. Only
   * the last block can still grow.
   */
  settle(length: number): void {
    const last = Math.floor(length / this.#blockSizeBytes);
    for (const index of this.#growing.keys()) if (index !== last) this.#growing.delete(index);
  }
}
