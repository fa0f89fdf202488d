/** A buffer pool. Requests of up to 1 MiB are expensive to allocate and garbage-collect. */
import { untilFree } from "../../lib/os/guarded-file.ts";

/** Size classes, excluding headers. */
const sizes = [4, 16, 64, 128, 256, 1024].map((kibibytes) => kibibytes * 1024);
/** Space for request or reply headers. */
const headroom = 4096;
/** Idle buffers per size class: enough for the data that one writer buffers before a commit. */
const maxIdle = 72;
/** Idle buffers per size class that are retained beyond `idleMs`. */
const fewIdle = 16;
const idleMs = 10_000;

export class Buffers {
  readonly #idle = sizes.map((): Buffer[] => []);
  #shrinkTimer: NodeJS.Timeout | undefined;

  /** Returns an uninitialized buffer for `size` bytes (at most 1 MiB) plus headers. */
  take(size: number): Buffer {
    const sizeClass = sizeClassOf(size);
    return this.#idle[sizeClass]!.pop() ?? Buffer.allocUnsafeSlow(sizes[sizeClass]! + headroom);
  }

  /** Returns a buffer to the pool. */
  give(buffer: Buffer): void {
    if (untilFree(buffer) !== undefined) return;
    const idle = this.#idle[sizeClassOf(buffer.length - headroom)]!;
    if (idle.length < maxIdle) idle.push(buffer);
    if (idle.length > fewIdle)
      this.#shrinkTimer ??= setTimeout(() => this.#shrink(), idleMs).unref();
  }

  #shrink(): void {
    this.#shrinkTimer = undefined;
    for (const idle of this.#idle) idle.length = Math.min(idle.length, fewIdle);
  }
}

function sizeClassOf(size: number): number {
  const sizeClass = sizes.findIndex((each) => size <= each);
  if (sizeClass < 0) throw new RangeError(`Cannot take a buffer of ${size} bytes`);
  return sizeClass;
}
