/** Buffers that are used again and again: the kernel wants up to a megabyte at once, which is dear to make and to collect. */
import { untilFree } from "../../lib/os/guarded-file.ts";

/** Sizes that there are, less room for headers. */
const sizes = [4, 16, 64, 128, 256, 1024].map((kibibytes) => kibibytes * 1024);
/** For the headers of a request or an answer. */
const headroom = 4096;
/** Of one size; those beyond it are left to the garbage collector. As many as a file that is written has before it is committed. */
const maxIdle = 72;
/** How many are kept for longer than `idleMs`. */
const fewIdle = 16;
const idleMs = 10_000;

export class Buffers {
  readonly #idle = sizes.map((): Buffer[] => []);
  #givingUp: NodeJS.Timeout | undefined;

  /** A buffer with room for `size` bytes and headers, its content whatever it was. `size` is at most 1 MiB. */
  take(size: number): Buffer {
    const place = placeOf(size);
    return this.#idle[place]!.pop() ?? Buffer.allocUnsafeSlow(sizes[place]! + headroom);
  }

  /** Takes a buffer back that nobody uses any more. */
  give(buffer: Buffer): void {
    if (untilFree(buffer) !== undefined) return;
    const idle = this.#idle[placeOf(buffer.length - headroom)]!;
    if (idle.length < maxIdle) idle.push(buffer);
    if (idle.length > fewIdle) this.#givingUp ??= setTimeout(() => this.#giveUp(), idleMs).unref();
  }

  /** Who goes on makes new ones. */
  #giveUp(): void {
    this.#givingUp = undefined;
    for (const idle of this.#idle) idle.length = Math.min(idle.length, fewIdle);
  }
}

function placeOf(size: number): number {
  const place = sizes.findIndex((each) => size <= each);
  if (place < 0) throw new RangeError(`Cannot take a buffer of ${String(size)} bytes`);
  return place;
}
