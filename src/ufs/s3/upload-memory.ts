/**
 * The memory for parts of objects on their way to buckets. All uploads of a process share one bound, however many there are, and those
 * to one bucket two thirds of it: where that is slow or dead, the others go on.
 *
 * Invariant: an upload that waits in line holds nothing of what is shared by all, so what others hold comes back.
 */

/** Six parts of the usual size. */
const usualLimitBytes = 96 * 1024 ** 2;

export class UploadMemory {
  readonly #limitBytes: number;
  /** What this is a share of. */
  readonly #all: UploadMemory | undefined;
  #usedBytes = 0;
  readonly #line: { readonly bytes: number; readonly enter: () => void }[] = [];

  constructor(limitBytes = usualLimitBytes, all?: UploadMemory) {
    this.#limitBytes = limitBytes;
    this.#all = all;
  }

  /** What one bucket may have of it. */
  ofBucket(): UploadMemory {
    return new UploadMemory(Math.floor((2 * this.#limitBytes) / 3), this);
  }

  /** False when there is not as much now. What is more than the bound is given to one that is alone. */
  tryTake(bytes: number): boolean {
    if (!this.#tryTakeHere(bytes)) return false;
    if (this.#all?.tryTake(bytes) !== false) return true;
    this.#giveBackHere(bytes);
    return false;
  }

  /** Resolves when it is this one's turn. @throws the reason of `signal` */
  async take(bytes: number, signal?: AbortSignal): Promise<void> {
    signal?.throwIfAborted();
    if (!this.#tryTakeHere(bytes)) await this.#waitHere(bytes, signal);
    try {
      await this.#all?.take(bytes, signal);
    } catch (reason) {
      this.#giveBackHere(bytes);
      throw reason;
    }
  }

  giveBack(bytes: number): void {
    this.#all?.giveBack(bytes);
    this.#giveBackHere(bytes);
  }

  #tryTakeHere(bytes: number): boolean {
    if (this.#line.length > 0 || !this.#isThere(bytes)) return false;
    this.#usedBytes += bytes;
    return true;
  }

  #waitHere(bytes: number, signal: AbortSignal | undefined): Promise<void> {
    return new Promise<void>((resolve, reject) => {
      const leave = () => {
        this.#line.splice(this.#line.indexOf(waiting), 1);
        reject(signal!.reason as Error);
        this.#callNext();
      };
      const enter = () => {
        signal?.removeEventListener("abort", leave);
        resolve();
      };
      const waiting = { bytes, enter };
      signal?.addEventListener("abort", leave, { once: true });
      this.#line.push(waiting);
    });
  }

  #giveBackHere(bytes: number): void {
    this.#usedBytes -= bytes;
    this.#callNext();
  }

  #isThere(bytes: number): boolean {
    return this.#usedBytes === 0 || this.#usedBytes + bytes <= this.#limitBytes;
  }

  #callNext(): void {
    for (;;) {
      const [next] = this.#line;
      if (next === undefined || !this.#isThere(next.bytes)) return;
      this.#line.shift();
      this.#usedBytes += next.bytes;
      next.enter();
    }
  }
}
