/**
 * Opens that the kernel tries again. Answered ESTALE, it looks the name up anew and opens what it finds, in the same thread and once:
 * a second ESTALE goes to the program. So what a thread has found for its second try is kept fit to be opened until it is.
 *
 * Source: do_filp_open in fs/namei.c of Linux.
 */
import type { Clock } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";

/** For so long an open is waited for, in milliseconds. None comes where the kernel refuses it by itself, or the program is killed. */
const awaitedMs = 30_000;

interface Try {
  readonly sinceMs: number;
  found?: InodeId;
}

export class SecondTries {
  readonly #clock: Clock;
  /** By thread, the oldest first. */
  readonly #tries = new Map<number, Try>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** An open of a thread is answered ESTALE. */
  begin(thread: number): void {
    this.#forgetOld();
    this.#tries.delete(thread);
    this.#tries.set(thread, { sinceMs: this.#clock.monotonicMs() });
  }

  /** A thread has looked a file up; answers whether that is for a second try. */
  found(thread: number, inode: InodeId): boolean {
    this.#forgetOld();
    const known = this.#tries.get(thread);
    if (known !== undefined) known.found = inode;
    return known !== undefined;
  }

  /** Whether it is a second try when a thread opens this file now. */
  isOf(thread: number, inode: InodeId): boolean {
    this.#forgetOld();
    return this.#tries.get(thread)?.found === inode;
  }

  /** Whether another thread is about to open a file for its second try. */
  isAwaited(inode: InodeId, { by }: { readonly by: number }): boolean {
    for (const [thread, { found }] of this.#tries)
      if (found === inode && thread !== by) return true;
    return false;
  }

  /** The thread has opened a file, or will not. */
  end(thread: number): void {
    this.#tries.delete(thread);
  }

  #forgetOld(): void {
    for (const [thread, { sinceMs }] of this.#tries) {
      if (this.#clock.monotonicMs() - sinceMs < awaitedMs) return;
      this.#tries.delete(thread);
    }
  }
}
