/**
 * One block on its way from the store into its file, and those who follow it there.
 *
 * Invariants
 * 1. What `written` counts is in the file, and good to read as soon as it is counted: the store gives bytes of the wanted
 *    version only.
 * 2. Who reads a small block has it from memory, and waits for no disk: of many small files that would be most of the time.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import type { Demand } from "../../blocks/types.ts";
import { WeirError } from "../../lib/errors.ts";
import { freePassing } from "../../lib/passing-bytes.ts";
import { BlockChecksums, type BlockInfo } from "../../blocks/block-checksums.ts";
import { writeAllFully } from "../storage/data-files.ts";
import type { TierFile } from "../../lib/os/guarded-file.ts";

const pieceBytes = 512 * 1024;
/** Up to here a block is small. So much per stream may be held for its reader. */
export const smallBlockBytes = 128 * 1024;
/** What may wait for the file; then the store waits. */
const maxUnwrittenBytes = 2 * 1024 * 1024;

export class Load {
  /** Resolves when it is known whether the block is cached. */
  readonly begun: Promise<void>;
  readonly ended: Promise<void>;
  /** Bytes of the block that are in the file. */
  written = 0;
  /** Why the file does not take them. */
  refusal: Error | undefined;
  #markBegun: () => void = () => undefined;
  #markEnded: () => void = () => undefined;
  #finished = false;
  #failure: WeirError | undefined;
  #file: TierFile | undefined;
  #gathered: Promise<Uint8Array> | undefined;
  #position = 0;
  #users = 0;
  /** What goes into the file next. */
  #unwritten: Uint8Array[] = [];
  /** The write that is in flight. */
  #writing: Promise<void> | undefined;
  #waiting: (() => void)[] = [];

  constructor() {
    this.begun = new Promise((resolve) => {
      this.#markBegun = resolve;
    });
    this.ended = new Promise((resolve) => {
      this.#markEnded = resolve;
    });
  }

  /** Whether there is a file that takes it. */
  get isCached(): boolean {
    return this.#file !== undefined;
  }

  /** All bytes of a small block; undefined for others. */
  get gathered(): Promise<Uint8Array> | undefined {
    return this.#gathered;
  }

  /** Begins at once to read all of a small block, whether or not there will be a file for it; returns the bytes, for `fill`. */
  gather(chunks: AsyncIterable<Uint8Array>): AsyncIterable<Uint8Array> {
    const gathered = wholeOf(chunks);
    // Who waits for it is told.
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

  markBegun(): void {
    this.#markBegun();
  }

  /** Puts all chunks into the file. What comes while some are being written goes there next, in one write. */
  async fill(chunks: AsyncIterable<Uint8Array>): Promise<BlockInfo> {
    const checksums = new BlockChecksums();
    try {
      for await (const chunk of chunks) {
        checksums.add(chunk);
        this.#unwritten.push(chunk);
        if (checksums.length - this.written >= maxUnwrittenBytes) await this.#writing;
        if (this.refusal !== undefined) throw this.refusal;
        this.#writing ??= this.#write();
      }
      await this.#writing;
      // It would land where the refused bytes belong.
      if (this.refusal === undefined) await this.#write();
    } finally {
      await this.#writing;
    }
    if (this.refusal !== undefined) throw this.refusal;
    return checksums.info();
  }

  finish(failure: WeirError | undefined): void {
    if (this.#finished) return;
    this.#finished = true;
    this.#failure = failure;
    this.#markEnded();
    this.#wake();
  }

  /** Resolves when all of the block is in the file; rejects with why it will not be. */
  async whole(): Promise<void> {
    await this.ended;
    if (this.#failure !== undefined) throw this.#failure;
  }

  retain(): void {
    this.#users += 1;
  }

  /** The file is closed behind its last user. */
  release(): void {
    this.#users -= 1;
    if (this.#users === 0) void this.#file?.close();
  }

  /** Resolves when the first `length` bytes of the block are in the file; rejects with why they will not be. */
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

  /** The bytes as they come; with `demand` no more of them at once than can leave. */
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
      const max = Math.min(pieceBytes, (await demand?.()) ?? pieceBytes);
      await this.reaches(at + 1, signal);
      const available = Math.min(end, this.written);
      const piece = Buffer.allocUnsafeSlow(Math.min(available - at, max));
      const { bytesRead } = await this.#file!.read(piece, 0, piece.length, this.#position + at);
      if (bytesRead === 0) throw new WeirError("Internal", "A file that is being loaded shrank");
      at += bytesRead;
      yield piece.subarray(0, bytesRead);
    }
  }

  /** Never rejects. */
  async #write(): Promise<void> {
    // A socket gives all that it has in one turn, 64 KiB at a time. Each write wakes a thread, and all who follow the block.
    if (this.#gathered === undefined) await nextTurn();
    const chunks = this.#unwritten;
    this.#unwritten = [];
    try {
      this.written += await writeAllFully(this.#file!, chunks, this.#position + this.written);
      // Those of a small block are its readers'.
      if (this.#gathered === undefined) chunks.forEach(freePassing);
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
    const waiting = this.#waiting;
    this.#waiting = [];
    for (const wake of waiting) wake();
  }
}

async function wholeOf(chunks: AsyncIterable<Uint8Array>): Promise<Uint8Array> {
  const parts: Uint8Array[] = [];
  for await (const chunk of chunks) parts.push(chunk);
  return parts.length === 1 ? parts[0]! : Buffer.concat(parts);
}
