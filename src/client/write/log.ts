/**
 * An in-memory log of uncommitted data, in write order. It serves reads of pending writes and
 * allows resending after a worker failure.
 *
 * Invariants
 * 1. Positions only grow; the log holds [start, end).
 * 2. Every chunk but the last is `chunkBytes` long, unless it was sealed earlier.
 * 3. A borrowed buffer is returned exactly once, when its chunk is dropped.
 */
import { untilFree } from "../../lib/os/guarded-file.ts";
import type { Loan } from "../file-system.ts";
import { bisect } from "../../lib/collections/sorted-ids.ts";

const chunkBytes = 1024 * 1024;
/** Writes of at least this size borrow the caller's buffer, if offered, to avoid a copy. */
const minLentBytes = chunkBytes / 2;
/** Initial buffer size of a chunk. It is small because most files are. */
const firstAllocationBytes = 16 * 1024;
/** A pool of chunk buffers shared by all logs, to reduce allocation and garbage collection. */
const spares: Uint8Array[] = [];
/** Maximum number of pooled buffers: enough for the uncommitted data of one file. */
const maxSpares = 64;
/** The pool is emptied after this time. */
const sparesMs = 10_000;
let poolTimer: NodeJS.Timeout | undefined;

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
    if (loan !== undefined && data.length >= minLentBytes) {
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
          bytes: (allocation === chunkBytes && spares.pop()) || new Uint8Array(allocation),
          length: 0,
          sealed: false,
        };
        this.#chunks.push(chunk);
      }
      const newLength = Math.min(chunkBytes, chunk.length + data.length - taken);
      if (newLength > chunk.bytes.length) {
        const larger = new Uint8Array(
          Math.min(chunkBytes, Math.max(newLength, chunk.bytes.length * 4)),
        );
        larger.set(chunk.bytes.subarray(0, chunk.length));
        chunk.bytes = larger;
      }
      const length = newLength - chunk.length;
      chunk.bytes.set(data.subarray(taken, taken + length), chunk.length);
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
      target.set(chunk.bytes.subarray(from, from + length), copied);
      copied += length;
    }
  }

  /**
   * Drops the chunks that end at or before `position`. Their memory may be reused, so buffers that
   * `chunkAt` returned for them must no longer be used.
   */
  dropBefore(position: number): void {
    let dropped = 0;
    while (dropped < this.#chunks.length) {
      const { bytes, giveBack, ...chunk } = this.#chunks[dropped]!;
      if (chunk.position + chunk.length > position) break;
      giveBack?.();
      const isSpare =
        giveBack === undefined && bytes.length === chunkBytes && spares.length < maxSpares;
      // Return the buffer to the pool only if no hung disk write is still reading from it.
      if (isSpare && untilFree(bytes) === undefined) keepSpare(bytes);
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

function keepSpare(bytes: Uint8Array): void {
  spares.push(bytes);
  poolTimer ??= setTimeout(() => {
    spares.length = 0;
    poolTimer = undefined;
  }, sparesMs).unref();
}
