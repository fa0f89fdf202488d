/**
 * Loads one block from the UFS into a tier file. Readers can consume it while it is loading.
 *
 * Invariants
 * 1. The first `written` bytes can be served before the load ends, because the UFS read fails
 *    rather than return bytes of another version of the file.
 * 2. Small blocks are served from memory, so that readers of small files never wait for a disk.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import type { Demand } from "../../blocks/types.ts";
import { WeirError } from "../../lib/errors.ts";
import { BlockChecksums, type BlockInfo } from "../../blocks/block-checksums.ts";
import { writeAllFully } from "../../lib/os/file-io.ts";
import type { TierFile } from "../../lib/os/guarded-file.ts";
import { readBlockFile } from "../storage/block-reader.ts";

/** Maximum size of a block that is buffered in memory for its readers. */
export const smallBlockBytes = 128 * 1024;
/** Buffered bytes at which the UFS read pauses for the disk (backpressure). */
const maxUnwrittenBytes = 2 * 1024 * 1024;

export class Load {
  /** Resolves once the loader has decided whether to store the block in a tier. */
  readonly begun: Promise<void>;
  readonly ended: Promise<void>;
  /** The length and checksums of the part of the block that is in the file. */
  stored: BlockInfo = { length: 0, crcs: new Uint32Array() };
  /** The error from writing the file, if any. */
  refusal: Error | undefined;
  markBegun: () => void = () => undefined;
  #markEnded: () => void = () => undefined;
  #finished = false;
  #failure: WeirError | undefined;
  #file: TierFile | undefined;
  #gathered: Promise<Uint8Array> | undefined;
  #position = 0;
  #users = 0;
  /** Chunks queued for the next write. */
  #unwritten: Uint8Array[] = [];
  /** The write that is in flight. */
  #writing: Promise<void> | undefined;
  /** Covers the stored and the queued chunks. */
  readonly #checksums = new BlockChecksums();
  readonly #waiting: (() => void)[] = [];

  constructor() {
    this.begun = new Promise((resolve) => {
      this.markBegun = resolve;
    });
    this.ended = new Promise((resolve) => {
      this.#markEnded = resolve;
    });
  }

  /** Bytes of the block that are in the file. */
  get written(): number {
    return this.stored.length;
  }

  /**
   * Whether readers should wait for this load: either it is writing the block to a tier file, or it
   * has failed and they should get its error.
   */
  get isWorthAwaiting(): boolean {
    return this.#file !== undefined || this.#failure !== undefined;
  }

  /** The whole block, if it is small enough to be buffered in memory; otherwise undefined. */
  get gathered(): Promise<Uint8Array> | undefined {
    return this.#gathered;
  }

  /**
   * Collects a small block in memory for its readers. Returns the same data as a stream, which can
   * be passed to `fill` to cache it.
   */
  gather(chunks: AsyncIterable<Uint8Array>): AsyncIterable<Uint8Array> {
    const gathered = wholeOf(chunks);
    // Avoid an unhandled rejection. Readers get the error when they await the promise.
    gathered.catch(() => undefined);
    this.#gathered = gathered;
    return (async function* () {
      yield await gathered;
    })();
  }

  open(file: TierFile, position: number): void {
    this.#file = file;
    this.#position = position;
  }

  /** Writes all chunks to the file, batching those that arrive during a write. */
  async fill(chunks: AsyncIterable<Uint8Array>): Promise<BlockInfo> {
    const checksums = this.#checksums;
    try {
      for await (const chunk of chunks) {
        checksums.add(chunk);
        this.#unwritten.push(chunk);
        if (checksums.length - this.written >= maxUnwrittenBytes) await this.#writing;
        if (this.refusal !== undefined) throw this.refusal;
        this.#writing ??= this.#write();
      }
      await this.#writing;
      // Write the remaining chunks, unless an earlier write failed: they would land at the wrong
      // offset.
      if (this.refusal === undefined) await this.#write();
    } finally {
      await this.#writing;
    }
    if (this.refusal !== undefined) throw this.refusal;
    return this.stored;
  }

  finish(failure: WeirError | undefined): void {
    if (this.#finished) return;
    this.#finished = true;
    this.#failure = failure;
    this.markBegun();
    this.#markEnded();
    this.#wake();
  }

  /** Waits until the whole block is in the file. Rejects if the load fails. */
  async whole(): Promise<void> {
    await this.ended;
    if (this.#failure !== undefined) throw this.#failure;
  }

  retain(): void {
    this.#users += 1;
  }

  /** Drops a reference. The last one closes the file. */
  release(): void {
    this.#users -= 1;
    if (this.#users === 0) void this.#file?.close();
  }

  /** Waits until the first `length` bytes are in the file. Rejects if the load fails. */
  async reaches(length: number, signal: AbortSignal): Promise<void> {
    while (this.written < length) {
      signal.throwIfAborted();
      if (this.#failure !== undefined) throw this.#failure;
      if (this.#finished) {
        throw new WeirError(
          "InvalidArgument",
          `Cannot read up to ${length}: the block ends at ${this.written}`,
        );
      }
      await this.#changed(signal);
    }
  }

  /**
   * Yields a range of the block as it arrives. `demand` returns how many bytes the reader can
   * accept, which caps each chunk.
   * @throws WeirError `Corrupt` if the file no longer has the bytes that were written to it
   */
  async *follow(
    range: { offset: number; length: number },
    signal: AbortSignal,
    demand?: Demand,
  ): AsyncIterable<Uint8Array> {
    const end = range.offset + range.length;
    if (this.#gathered !== undefined) {
      const bytes = await this.#gathered;
      signal.throwIfAborted();
      yield bytes.subarray(range.offset, end);
      return;
    }
    for (let at = range.offset; at < end; ) {
      signal.throwIfAborted();
      await this.reaches(at + 1, signal);
      const source = { file: this.#file!, inMemory: false };
      const ready = { offset: at, length: Math.min(end, this.written) - at };
      for await (const piece of readBlockFile(source, this.#position, this.stored, ready, demand)) {
        signal.throwIfAborted();
        at += piece.length;
        yield piece;
      }
    }
  }

  /** Writes the queued chunks. Never rejects. */
  async #write(): Promise<void> {
    // Wait one event loop iteration, so that more chunks can join this write. Each write is costly
    // because it wakes an I/O thread and every reader.
    if (this.#gathered === undefined) await nextTurn();
    const chunks = this.#unwritten;
    this.#unwritten = [];
    const stored = this.#checksums.info();
    try {
      await writeAllFully(this.#file!, chunks, this.#position + this.written);
      this.stored = stored;
      this.#wake();
    } catch (error) {
      this.refusal = error as Error;
    }
    this.#writing = undefined;
  }

  #changed(signal: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const wake = (): void => {
        signal.removeEventListener("abort", wake);
        resolve();
      };
      signal.addEventListener("abort", wake, { once: true });
      this.#waiting.push(wake);
    });
  }

  #wake(): void {
    for (const wake of this.#waiting.splice(0)) wake();
  }
}

async function wholeOf(chunks: AsyncIterable<Uint8Array>): Promise<Uint8Array> {
  const parts: Uint8Array[] = [];
  for await (const chunk of chunks) parts.push(chunk);
  return parts.length === 1 ? parts[0]! : Buffer.concat(parts);
}
