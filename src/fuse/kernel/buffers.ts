/**
 * A pool of buffers for FUSE requests and replies. At up to 1 MiB each, they are too expensive to
 * allocate and garbage-collect per request.
 */
import { untilFree } from "../../lib/os/guarded-file.ts";

/** The buffer sizes that the pool offers, not counting the extra space for headers. */
const sizes = [4, 16, 64, 128, 256, 1024].map((kibibytes) => kibibytes * 1024);
/** Space for request or reply headers. */
const headroom = 4096;
/**
 * Maximum unused buffers kept of each size. A file's writer returns many buffers at once when it
 * commits, and this is enough to keep them all.
 */
const maxIdle = 72;
/** After `idleMs`, the pool shrinks to this many unused buffers of each size. */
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
