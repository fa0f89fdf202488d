/**
 * Tracks opens that the kernel retries. After ESTALE, the kernel repeats the lookup and open once,
 * in the same thread; a second ESTALE reaches the program. The file found by that lookup must
 * therefore remain openable until the retry arrives.
 *
 * Source: do_filp_open in fs/namei.c of Linux.
 */
import type { Clock } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";

/**
 * How long to expect the kernel's retry of an open. The retry never comes if the kernel itself
 * denies the open or the program is killed.
 */
const awaitedMs = 30_000;

interface Try {
  readonly sinceMs: number;
  found?: InodeId;
}

export class OpenRetries {
  readonly #clock: Clock;
  /** Keyed by thread id, oldest first. */
  readonly #tries = new Map<number, Try>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Records that a thread's open failed with ESTALE. */
  begin(thread: number): void {
    this.#forgetOld();
    this.#tries.delete(thread);
    this.#tries.set(thread, { sinceMs: this.#clock.monotonicMs() });
  }

  /** Records a lookup result. Returns whether the lookup is part of a retry. */
  found(thread: number, inode: InodeId): boolean {
    this.#forgetOld();
    const known = this.#tries.get(thread);
    if (known !== undefined) known.found = inode;
    return known !== undefined;
  }

  /** Returns whether the thread's open of this file is a retry. */
  isRetry(thread: number, inode: InodeId): boolean {
    this.#forgetOld();
    return this.#tries.get(thread)?.found === inode;
  }

  /** Returns whether another thread is about to retry opening the file. */
  isAwaited(inode: InodeId, { by }: { readonly by: number }): boolean {
    for (const [thread, { found }] of this.#tries)
      if (found === inode && thread !== by) return true;
    return false;
  }

  /** Forgets a retry that has succeeded or failed. */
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
