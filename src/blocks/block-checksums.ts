/**
 * How the blocks of a block file are described: their lengths, and a crc for each 64 KiB of them. Who writes the bytes makes it,
 * be that the worker or a client that shares its storage.
 */
import { crc32 } from "../lib/codec/crc32.ts";
import { partOf, unitBytes, chunkChecksumsOf } from "../lib/codec/chunk-checksums.ts";

export interface BlockInfo {
  readonly length: number;
  /** One for each started 64 KiB. */
  readonly crcs: Uint32Array;
}

/** Builds a `BlockInfo` from bytes in order. */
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
    if (this.#length % unitBytes === 0) {
      const first = this.#length / unitBytes;
      for (const [i, sum] of chunkChecksumsOf(chunk).entries()) this.#crcs[first + i] = sum;
      this.#length += chunk.length;
      return;
    }
    for (let at = 0; at < chunk.length; ) {
      const unit = Math.floor(this.#length / unitBytes);
      const space = (unit + 1) * unitBytes - this.#length;
      const part = chunk.subarray(at, at + space);
      this.#crcs[unit] = crc32(part, this.#crcs[unit] ?? 0);
      this.#length += part.length;
      at += part.length;
    }
  }

  info(): BlockInfo {
    return { length: this.#length, crcs: Uint32Array.from(this.#crcs) };
  }
}

/** The blocks of a block file that grow, as bytes are added to it in order. */
export class GrowingBlocks {
  readonly #blockSizeBytes: number;
  readonly #growing = new Map<number, BlockChecksums>();

  constructor(blockSizeBytes: number) {
    this.#blockSizeBytes = blockSizeBytes;
  }

  /** Takes the bytes that lie at `position`; `known`: what the blocks were before that, as far as they are not new. */
  add(
    position: number,
    chunk: Uint8Array,
    known?: Pick<ReadonlyMap<number, BlockInfo>, "get">,
  ): void {
    const blockSizeBytes = this.#blockSizeBytes;
    for (let at = 0; at < chunk.length; ) {
      const index = Math.floor((position + at) / blockSizeBytes);
      const part = partOf(chunk, at, (index + 1) * blockSizeBytes - position);
      let growing = this.#growing.get(index);
      if (growing === undefined) {
        growing = new BlockChecksums(known?.get(index));
        this.#growing.set(index, growing);
      }
      growing.add(part);
      at += part.length;
    }
  }

  /** Those that grew since the last `settle`. */
  infos(): ReadonlyMap<number, BlockInfo> {
    return new Map(
      [...this.#growing].map(([index, checksums]) => [index, checksums.info()] as const),
    );
  }

  /** All up to `length` is described somewhere: of what is known here only the last block may grow. */
  settle(length: number): void {
    const last = Math.floor(length / this.#blockSizeBytes);
    for (const index of this.#growing.keys()) if (index !== last) this.#growing.delete(index);
  }
}
