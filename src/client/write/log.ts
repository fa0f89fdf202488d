/**
 * An in-memory log of uncommitted data, in write order. It serves reads of pending writes and
 * allows resending after a worker failure.
 *
 * Invariants
 * 1. Positions only grow; the log holds [start, end).
 * 2. Every chunk but the last is `chunkBytes` long, unless it was sealed earlier.
 * 3. A borrowed buffer is returned exactly once, when its chunk is dropped.
 * 4. Large chunks are in shared memory, so data threads need no copy of them.
 */
import { minThreadBytes } from "../../blocks/types.ts";
import { copyBytes, recycle, sharedBuffer } from "../../lib/memory/buffer-pool.ts";
import type { Loan } from "../file-system.ts";
import { bisect } from "../../lib/collections/sorted-ids.ts";

const chunkBytes = 1024 * 1024;
/** Copying a smaller write costs less than a chunk of its own. */
const minLentBytes = 64 * 1024;
/** Initial buffer size of a chunk. It is small because most files are. */
const firstAllocationBytes = 16 * 1024;

interface Chunk {
  readonly position: number;
  bytes: Uint8Array;
  length: number;
  sealed: boolean;
  readonly giveBack?: () => void;
}

export class WriteLog {
  #chunks: Chunk[] = [];
  #end = 0;

  /** Position of the oldest byte that is still in the log. */
  get start(): number {
    return this.#chunks[0]?.position ?? this.#end;
  }

  /** Position after the last byte. */
  get end(): number {
    return this.#end;
  }

  /** Appends `data` by copying or borrowing it. Returns the position of its first byte. */
  append(data: Uint8Array, loan?: Loan): number {
    const position = this.#end;
    if (loan !== undefined && isWorthKeeping(data)) {
      const last = this.#chunks.at(-1);
      if (last !== undefined) last.sealed = true;
      const { length } = data;
      this.#chunks.push({ position, bytes: data, length, sealed: true, giveBack: loan.take() });
      this.#end += length;
      return position;
    }
    let taken = 0;
    while (taken < data.length) {
      let chunk = this.#chunks[this.#chunks.length - 1];
      if (chunk === undefined || chunk.sealed || chunk.length === chunkBytes) {
        // Start with a small buffer if this is the first chunk, or if it follows a large write
        // whose buffer was borrowed. Such data is often just the short tail of a write that the
        // kernel split.
        const mayStaySmall = chunk === undefined || chunk.giveBack !== undefined;
        const min = Math.max(firstAllocationBytes, data.length - taken);
        const allocation = mayStaySmall ? Math.min(chunkBytes, min) : chunkBytes;
        chunk = {
          position: this.#end,
          bytes: allocate(allocation),
          length: 0,
          sealed: false,
        };
        this.#chunks.push(chunk);
      }
      const newLength = Math.min(chunkBytes, chunk.length + data.length - taken);
      if (newLength > chunk.bytes.length) {
        const larger = allocate(Math.min(chunkBytes, Math.max(newLength, chunk.bytes.length * 4)));
        copyBytes(chunk.bytes.subarray(0, chunk.length), larger);
        recycle(chunk.bytes);
        chunk.bytes = larger;
      }
      const length = newLength - chunk.length;
      copyBytes(data.subarray(taken, taken + length), chunk.bytes, chunk.length);
      chunk.length = newLength;
      this.#end += length;
      taken += length;
    }
    return position;
  }

  /**
   * Returns the bytes from `position` to the end of its chunk. If that chunk is still being filled,
   * returns undefined, unless `sealing` is set, which closes the chunk to further appends.
   */
  chunkAt(position: number, sealing: boolean): Uint8Array | undefined {
    const chunk = this.#chunks[this.#indexOf(position)];
    if (chunk === undefined || position >= chunk.position + chunk.length) return undefined;
    if (chunk.length < chunkBytes && !chunk.sealed) {
      if (!sealing) return undefined;
      chunk.sealed = true;
    }
    return chunk.bytes.subarray(position - chunk.position, chunk.length);
  }

  /** Fills `target` with the bytes starting at `position`. They must still be in the log. */
  copy(position: number, target: Uint8Array): void {
    let copied = 0;
    for (let i = this.#indexOf(position); copied < target.length; i++) {
      const chunk = this.#chunks[i]!;
      const from = position + copied - chunk.position;
      const length = Math.min(chunk.length - from, target.length - copied);
      copyBytes(chunk.bytes.subarray(from, from + length), target, copied);
      copied += length;
    }
  }

  /**
   * Drops the chunks that end at or before `position`. Their memory may be reused, so buffers that
   * `chunkAt` returned for them must no longer be used, unless they were retained.
   */
  dropBefore(position: number): void {
    let dropped = 0;
    while (dropped < this.#chunks.length) {
      const { bytes, giveBack, ...chunk } = this.#chunks[dropped]!;
      if (chunk.position + chunk.length > position) break;
      giveBack?.();
      if (giveBack === undefined) recycle(bytes);
      dropped++;
    }
    if (dropped > 0) this.#chunks = this.#chunks.slice(dropped);
  }

  /** Returns the index of the chunk at `position`, or of the last chunk if it is past the end. */
  #indexOf(position: number): number {
    const chunks = this.#chunks;
    return Math.max(0, bisect(chunks.length, (i) => chunks[i]!.position <= position) - 1);
  }
}

function allocate(length: number): Uint8Array {
  return length < minThreadBytes ? new Uint8Array(length) : sharedBuffer(length);
}

/** A borrowed write holds its whole buffer, which must not be much more than the budget counts. */
function isWorthKeeping({ length, buffer }: Uint8Array): boolean {
  return length >= minLentBytes && length >= 0.4 * buffer.byteLength;
}
