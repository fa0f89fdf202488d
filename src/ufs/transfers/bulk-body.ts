/**
 * The main thread's end of a stream that a mover receives. Its chunks arrive in shared memory, with
 * their checksums, so the main thread need not read them.
 *
 * Invariant: memory is retained while a call may write to it, also after its reader has given up.
 */
import { Readable } from "node:stream";
import { linkAbort } from "../../lib/abort.ts";
import { rememberChunkChecksums } from "../../lib/codec/chunk-checksums.ts";
import { copyBytes, recycle, retain, sharedBuffer } from "../../lib/memory/buffer-pool.ts";
import type { ChunkMemory } from "../types.ts";
import type { Failure, Received } from "./intake.ts";
import type { Mover } from "./movers.ts";

/** The largest chunk for a reader that brings no memory. */
const copiedBytes = 1024 * 1024;
let lastId = 0;

/** It is a `Readable` for the SDKs, which parse error documents. Use only one way to read it. */
export class BulkBody extends Readable {
  readonly id = ++lastId;
  /** What the reader gets for a failure of the stream. */
  toError: (failure: Failure) => Error = errorOf;
  onUfsWait: ((ms: number) => void) | undefined;
  /** If it is known, it limits the memory that is taken for a reader without any. */
  expectedBytes = Infinity;
  readonly #mover: Mover;
  readonly #unlink: () => void;
  readonly #onClose: (() => void) | undefined;
  #isComplete = false;
  #piped: AsyncIterator<Uint8Array> | undefined;

  /** Takes over `mover`. `onClose` is called once that has stopped all work on the stream. */
  constructor(mover: Mover, signal: AbortSignal | undefined, onClose?: () => void) {
    super();
    this.#mover = mover;
    this.#onClose = onClose;
    // A later reader still gets the error.
    this.on("error", () => undefined);
    this.#unlink = linkAbort(signal, { abort: () => this.destroy(abortError()) });
  }

  /** Yields views of `into`. The first byte has the offset `from`. */
  async *chunks(into: ChunkMemory, from: number): AsyncGenerator<Uint8Array, undefined> {
    try {
      for (let offset = from, left = this.expectedBytes; !this.#isComplete;) {
        if (this.destroyed) throw this.errored ?? abortError();
        // An empty body needs no memory.
        const target = retain(left > 0 ? into(offset) : new Uint8Array());
        const { length, crcs, end, ufsMs } = await this.#mover
          .call("receive", this.id, target)
          .catch((): Received => ({ length: 0, crcs: [], end: threadEnded }))
          .finally(() => recycle(target));
        const chunk = target.subarray(0, length);
        rememberChunkChecksums(chunk, Uint32Array.from(crcs), chunk.byteOffset);
        [offset, left] = [offset + length, left - length];
        this.#isComplete = end === "complete";
        if (ufsMs !== undefined) this.onUfsWait?.(ufsMs);
        if (length > 0) yield chunk;
        if (typeof end === "object") throw this.toError(end);
      }
    } finally {
      // A pipe still has to see the end.
      if (this.#piped === undefined) this.destroy();
    }
  }

  /** Yields chunks that the caller may keep. */
  override async *[Symbol.asyncIterator](): AsyncGenerator<Buffer, undefined> {
    const scratch = sharedBuffer(Math.max(1, Math.min(copiedBytes, this.expectedBytes)));
    try {
      for await (const chunk of this.chunks(() => scratch, 0)) {
        const copy = Buffer.allocUnsafeSlow(chunk.length);
        copyBytes(chunk, copy);
        yield copy;
      }
    } finally {
      recycle(scratch);
    }
  }

  override _read(): void {
    (this.#piped ??= this[Symbol.asyncIterator]()).next().then(
      ({ value }) => this.push(value ?? null),
      (error: unknown) => this.destroy(error as Error),
    );
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    this.#unlink();
    void this.#piped?.return?.();
    const closed = this.#isComplete ? undefined : this.#mover.call("closeStream", this.id);
    void Promise.allSettled([closed]).then(() => {
      this.#mover.release();
      this.#onClose?.();
    });
    done(error);
  }
}

/** Callers retry or resume as after any lost connection. */
export const threadEnded: Failure = {
  name: "Error",
  message: "the data thread has ended",
  code: "ECONNRESET",
};

export function errorOf({ name, message, code }: Failure): Error {
  return Object.assign(new Error(message), { name, code });
}

export function abortError(): Error {
  return errorOf({ name: "AbortError", message: "the request was cancelled" });
}
