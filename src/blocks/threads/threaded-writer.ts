/**
 * The main thread's handle on a write stream that runs in a data thread. If the thread ends, the
 * stream fails like a broken connection, and the caller sends its uncommitted data again.
 */
import { chunkChecksumsOf } from "../../lib/codec/chunk-checksums.ts";
import { WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { PoolThread } from "../../lib/threads/pool.ts";
import { copyBytes, recycle, sharedBuffer } from "../../lib/memory/buffer-pool.ts";
import type { BlockFileId, BlockFileWriter, FlushOptions } from "../types.ts";
import type { ClientThreadFunctions, OpenOptions, Transfer } from "./client-calls.ts";

/** A smaller chunk is copied with its message. */
const minSharedBytes = 64 * 1024;

export class ThreadedWriter implements BlockFileWriter {
  workers: readonly WorkerId[] = [];
  length = 0;
  readonly #thread: PoolThread<ClientThreadFunctions>;
  readonly #transfer: Transfer;
  #prefersDisk = false;
  #isClosed = false;
  #hasEnded = false;

  /** Takes over an acquired thread, and releases it when the stream ends. */
  constructor(thread: PoolThread<ClientThreadFunctions>, transfer: Transfer) {
    this.#thread = thread;
    this.#transfer = transfer;
  }

  /** Returns false if the thread has no connection. See `BlockClient.openBlockFile`. */
  async open(chain: readonly WorkerId[], blockFile: BlockFileId, options: OpenOptions) {
    const { signal, resumeAt, token, degrade, silenceMs, isLarge } = options;
    const end = () => this.#end();
    signal.addEventListener("abort", end);
    try {
      signal.throwIfAborted();
      const plain = { resumeAt, token, degrade, silenceMs, isLarge };
      const opening = this.#thread.call("open", this.#transfer, chain, blockFile, plain);
      this.workers = (await opening.finally(() => signal.throwIfAborted())) ?? [];
      this.length = resumeAt;
      return this.workers.length > 0;
    } finally {
      signal.removeEventListener("abort", end);
      if (this.workers.length === 0) end();
    }
  }

  preferDisk(): void {
    if (!this.#prefersDisk) this.#thread.notify("preferDisk", this.#transfer.id);
    this.#prefersDisk = true;
  }

  write(chunk: Uint8Array): Promise<void> {
    return this.writeAll([chunk]);
  }

  async writeAll(chunks: readonly Uint8Array[]): Promise<void> {
    const id = this.#id;
    const copies = chunks.map((chunk) => {
      const crcs = chunkChecksumsOf(chunk, this.length);
      this.length += chunk.length;
      return { bytes: this.#copyOf(chunk), crcs };
    });
    try {
      await this.#thread.call("write", id, copies);
    } finally {
      for (const { bytes } of copies) recycle(bytes);
    }
  }

  async flush({ sync, toDisk }: FlushOptions): Promise<void> {
    this.workers = await this.#thread.call("flush", this.#id, { sync, toDisk });
  }

  async close({ keep }: { keep: boolean }): Promise<void> {
    if (this.#isClosed || (this.#hasEnded && !keep)) return;
    this.#isClosed = true;
    this.workers = await this.#thread.call("close", this.#id, { keep }).finally(() => this.#end());
  }

  async abort(): Promise<void> {
    this.#end();
  }

  get #id(): number {
    if (!this.#hasEnded) return this.#transfer.id;
    throw new WeirError("Cancelled", "Cannot write a block file: the write has ended");
  }

  #copyOf(chunk: Uint8Array): Uint8Array {
    if (chunk.length < minSharedBytes) return new Uint8Array(chunk);
    const shared = sharedBuffer(chunk.length);
    copyBytes(chunk, shared);
    return shared;
  }

  #end(): void {
    if (this.#hasEnded) return;
    this.#hasEnded = true;
    this.#thread.notify("cancel", this.#transfer.id);
    this.#thread.release();
  }
}
