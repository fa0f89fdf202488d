/**
 * The log of one attempt, in memory: the start and the end of its output.
 *
 * Invariants
 * 1. Writing never waits, and the size is bounded however much the job prints.
 * 2. A chunk never changes, so a reader can continue from its offset in any copy of the log.
 */
import type { OutputSink } from "../../lineage/runner.ts";
import type { LogChunk, LogPage, OutputStream } from "../../rpc/protocol/lineage/job-logs.ts";

const headBytes = 1024 * 1024;
const tailBytes = 3 * 1024 * 1024;
/** The tail is trimmed in steps of this size, because trimming moves all chunks. */
const slackBytes = 256 * 1024;
export const maxLogBytes = headBytes + tailBytes + slackBytes;

const maxChunkBytes = 32 * 1024;
/** Counts against the limits for each chunk, which bounds the memory for tiny writes too. */
const chunkOverheadBytes = 64;
/** A worker's full batch of task results must fit in one message. */
const pageBytes = 128 * 1024;
const endBytes = 32 * 1024;
/** How long an unfinished line is held back, so that lines of different sources do not mix. */
const waitMs = 200;

const streams = ["stdout", "stderr"] as const;

export class JobLog implements OutputSink {
  readonly #chunks: LogChunk[] = [];
  readonly #unfinished = new Map<OutputStream, { bytes: Buffer; sinceMs: number }>();
  #headCount = 0;
  #headSize = 0;
  #tailSize = 0;
  #offset = 0;

  write(stream: OutputStream, bytes: Buffer): void {
    const pending = this.#unfinished.get(stream);
    let rest = pending === undefined ? bytes : Buffer.concat([pending.bytes, bytes]);
    let sinceMs = pending?.sinceMs ?? performance.now();
    for (;;) {
      const piece = rest.subarray(0, maxChunkBytes);
      const isFull = piece.length === maxChunkBytes;
      const length = piece.lastIndexOf("\n") + 1 || (isFull ? wholeCharacters(piece) : 0);
      if (length === 0) break;
      this.#append(stream, piece.subarray(0, length));
      [rest, sinceMs] = [rest.subarray(length), performance.now()];
    }
    if (rest.length === 0) this.#unfinished.delete(stream);
    else this.#unfinished.set(stream, { bytes: rest, sinceMs });
  }

  skip(stream: OutputStream, size: number): void {
    this.#offset += size + (this.#unfinished.get(stream)?.bytes.length ?? 0);
    this.#unfinished.delete(stream);
  }

  /** Adds the unfinished lines, once the job has ended. */
  end(): void {
    for (const [stream, { bytes }] of this.#unfinished) this.#append(stream, bytes);
    this.#unfinished.clear();
  }

  /** Returns the chunks in order. The list is valid until the next write. */
  chunks(): readonly LogChunk[] {
    for (const [stream, pending] of this.#unfinished) {
      const length =
        performance.now() - pending.sinceMs < waitMs ? 0 : wholeCharacters(pending.bytes);
      if (length === 0) continue;
      this.#append(stream, pending.bytes.subarray(0, length));
      pending.bytes = pending.bytes.subarray(length);
      if (pending.bytes.length === 0) this.#unfinished.delete(stream);
    }
    return this.#chunks;
  }

  #append(stream: OutputStream, bytes: Buffer): void {
    // Copy the bytes, because a subarray would keep the larger buffer in memory.
    const chunk = {
      offset: this.#offset,
      timeMs: Date.now(),
      stream,
      bytes: new Uint8Array(bytes),
    };
    this.#offset += bytes.length;
    this.#chunks.push(chunk);
    if (this.#tailSize === 0 && this.#headSize + sizeOf(chunk) <= headBytes) {
      this.#headSize += sizeOf(chunk);
      this.#headCount++;
      return;
    }
    this.#tailSize += sizeOf(chunk);
    if (this.#tailSize > tailBytes + slackBytes) this.#trim();
  }

  /** Drops the oldest chunks of the tail, but keeps the end of a stream that the other has flooded. */
  #trim(): void {
    const ends = new Set(endsOf(this.#chunks));
    const kept = this.#chunks.splice(this.#headCount).filter((chunk) => {
      if (this.#tailSize <= tailBytes || ends.has(chunk)) return true;
      this.#tailSize -= sizeOf(chunk);
      return false;
    });
    for (const chunk of kept) this.#chunks.push(chunk);
  }
}

/** Returns a page of the chunks from `offset` on, or without it the end of each stream. */
export function pageOf(all: readonly LogChunk[], offset: number | undefined): LogPage {
  if (offset === undefined) return { chunks: endsOf(all), more: false };
  const from = all.findLastIndex((chunk) => chunk.offset < offset) + 1;
  let to = from;
  for (let size = 0; to < all.length && size < pageBytes; to++) size += sizeOf(all[to]!);
  return { chunks: all.slice(from, to), more: to < all.length };
}

/** Returns the bytes that a chunk counts against the limits. */
export function sizeOf(chunk: LogChunk): number {
  return chunk.bytes.length + chunkOverheadBytes;
}

function endsOf(all: readonly LogChunk[]): LogChunk[] {
  const sizes = Object.fromEntries(streams.map((stream) => [stream, 0]));
  const ends = all.toReversed().filter((chunk) => {
    const isInEnd = sizes[chunk.stream]! < endBytes;
    sizes[chunk.stream]! += sizeOf(chunk);
    return isInEnd;
  });
  return ends.reverse();
}

/** Returns the length of `bytes` without a final, incomplete UTF-8 sequence. */
function wholeCharacters(bytes: Buffer): number {
  for (let back = 1; back <= Math.min(3, bytes.length); back++) {
    const byte = bytes[bytes.length - back]!;
    if (byte < 0x80) break;
    if (byte < 0xc0) continue;
    const needed = byte >= 0xf0 ? 4 : byte >= 0xe0 ? 3 : 2;
    return needed > back ? bytes.length - back : bytes.length;
  }
  return bytes.length;
}
