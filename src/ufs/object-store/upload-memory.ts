/**
 * Memory budget for upload parts, shared by the whole process. One bucket may use two thirds of
 * it, so that a slow or unreachable bucket does not block the others.
 *
 * Invariant: a waiting upload holds none of the shared budget, so uploads cannot deadlock.
 */
import { removeItem } from "../../lib/collections/lists.ts";
import { scopedWait } from "../../lib/scoped-wait.ts";

/** The default memory budget, enough for six upload parts of 16 MiB. */
const defaultLimitBytes = 96 * 1024 ** 2;

export class UploadMemory {
  readonly #limitBytes: number;
  /** The parent budget, if this is one bucket's share. */
  readonly #parent: UploadMemory | undefined;
  #usedBytes = 0;
  readonly #queue: { readonly bytes: number; readonly enter: () => void }[] = [];

  constructor(limitBytes = defaultLimitBytes, parent?: UploadMemory) {
    this.#limitBytes = limitBytes;
    this.#parent = parent;
  }

  /** Creates a budget for one bucket, which may use up to two thirds of this budget. */
  ofBucket(): UploadMemory {
    return new UploadMemory(Math.floor((2 * this.#limitBytes) / 3), this);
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
