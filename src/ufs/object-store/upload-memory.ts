/**
 * Memory budget for upload parts. Budgets nest: the process, a bucket, and the bucket's multipart
 * uploads. Each leaves some of its parent unused, so an unreachable bucket does not block the others,
 * and a small upload does not wait for a large one.
 *
 * Invariant: a waiting upload holds only the parts that it is sending, so uploads cannot deadlock.
 * Each waits for one part at a time, so they get equal shares.
 */
import { removeItem } from "../../lib/collections/lists.ts";
import { memoryFor } from "../../lib/memory/limit.ts";
import { maxSingleUploadBytes } from "../../lib/s3-limits.ts";
import { scopedWait } from "../../lib/scoped-wait.ts";

let processMemory: ReturnType<typeof writeMemoryOf> | undefined;

/** Divides a worker's memory for writes. Uploads and received batches each leave some to the other. */
export function writeMemoryOf(bytes: number) {
  const all = new UploadMemory(bytes);
  const uploads = new UploadMemory(Math.floor((bytes * 7) / 8), all);
  return { uploads, batches: new UploadMemory(bytes / 2, all) };
}

export function writeMemory() {
  return (processMemory ??= writeMemoryOf(memoryFor("writes")));
}

/** Creates a bucket's budget. */
export function bucketMemory(): UploadMemory {
  return writeMemory().uploads.ofBucket();
}

export class UploadMemory {
  readonly #limitBytes: number;
  readonly #parent: UploadMemory | undefined;
  #ofParts: UploadMemory | undefined;
  #usedBytes = 0;
  readonly #queue: { readonly bytes: number; readonly enter: () => void }[] = [];

  constructor(limitBytes: number, parent?: UploadMemory) {
    this.#limitBytes = limitBytes;
    this.#parent = parent;
  }

  /** Creates a budget for one bucket, which leaves an eighth, and at least one part, to others. */
  ofBucket(): UploadMemory {
    const leftBytes = Math.max(this.#limitBytes / 8, maxSingleUploadBytes);
    return new UploadMemory(this.#limitBytes - leftBytes, this);
  }

  /** Returns the share of this budget that multipart uploads may use together. */
  ofParts(): UploadMemory {
    return (this.#ofParts ??= new UploadMemory((this.#limitBytes * 31) / 32, this));
  }

  /** Reserves memory if it is available. An oversized request succeeds when nothing is in use. */
  tryTake(bytes: number): boolean {
    if (!this.#tryTakeHere(bytes)) return false;
    if (this.#parent?.tryTake(bytes) !== false) return true;
    this.#giveBackHere(bytes);
    return false;
  }

  /** Waits for memory in FIFO order and reserves it. @throws the reason of `signal` */
  async take(bytes: number, signal?: AbortSignal): Promise<void> {
    signal?.throwIfAborted();
    if (!this.#tryTakeHere(bytes)) await this.#waitHere(bytes, signal);
    try {
      await this.#parent?.take(bytes, signal);
    } catch (reason) {
      this.#giveBackHere(bytes);
      throw reason;
    }
  }

  giveBack(bytes: number): void {
    this.#parent?.giveBack(bytes);
    this.#giveBackHere(bytes);
  }

  #tryTakeHere(bytes: number): boolean {
    if (this.#queue.length > 0 || !this.#fits(bytes)) return false;
    this.#usedBytes += bytes;
    return true;
  }

  #waitHere(bytes: number, signal: AbortSignal | undefined): Promise<void> {
    return scopedWait(({ resolve, reject, onAbort }) => {
      const waiting = { bytes, enter: resolve };
      this.#queue.push(waiting);
      onAbort(signal, () => {
        removeItem(this.#queue, waiting);
        reject(signal!.reason as Error);
        this.#callNext();
      });
    });
  }

  #giveBackHere(bytes: number): void {
    this.#usedBytes -= bytes;
    this.#callNext();
  }

  #fits(bytes: number): boolean {
    return this.#usedBytes === 0 || this.#usedBytes + bytes <= this.#limitBytes;
  }

  #callNext(): void {
    for (;;) {
      const [next] = this.#queue;
      if (next === undefined || !this.#fits(next.bytes)) return;
      this.#queue.shift();
      this.#usedBytes += next.bytes;
      next.enter();
    }
  }
}
