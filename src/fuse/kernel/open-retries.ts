/**
 * Tracks opens that the kernel is about to retry. When an open fails with ESTALE, the kernel
 * repeats the lookup and the open in the same thread, but only once. A second ESTALE would reach
 * the program, so we must make sure that the retried open does not get one. The caches in
 * caching/ only report what is outdated; this class decides whether the open is refused for it.
 *
 * Source: do_filp_open in fs/namei.c of Linux.
 */
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { hasCode } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { unknownThread } from "./caching/cached-names.ts";

/**
 * How long to expect the kernel's retry of an open. The retry never comes if the kernel itself
 * denies the open or the program is killed.
 */
const awaitedMs = 30_000;
const maxRefusals = 100_000;

/** A field of a file's status that only grows, and of which the kernel may have an older value. */
type Counter = "movedIndex" | "version";

interface Try {
  readonly sinceMs: number;
  /** Each set has at most one file, except for the id that unknown threads share. */
  readonly refused: Set<InodeId>;
  readonly found: Set<InodeId>;
}

export class OpenRetries {
  /** Called when a retry by a thread is expected from now on. */
  onRefused: (thread: number) => void = () => undefined;
  readonly #clock: Clock;
  readonly #isKernelThread: (thread: number) => boolean;
  /** The expected retries by thread id, oldest first. */
  readonly #tries = new Map<number, Try>();
  /**
   * By `inode/counter`, the highest value for which an unknown thread was refused. Threads of other
   * PID namespaces all have the id 0, and so share one entry in `#tries`. Thread A is refused, and
   * thread B's unrelated open ends that entry before A retries. A's retry would then be refused
   * again. To prevent that, no unknown thread is refused twice for the same move or version.
   */
  readonly #refusedUpTo = lru<string, number>(maxRefusals);

  constructor(clock: Clock, isKernelThread: (thread: number) => boolean = () => false) {
    this.#clock = clock;
    this.#isKernelThread = isKernelThread;
  }

  /** Awaits an open or truncation, and expects its retry if it fails with ESTALE. */
  async track<T>(thread: number, inode: InodeId, opening: Promise<T>): Promise<T> {
    try {
      const response = await opening;
      this.end(thread);
      return response;
    } catch (error) {
      if (hasCode(error, "Stale")) this.#begin(thread, inode);
      else this.end(thread);
      throw error;
    }
  }

  /**
   * Returns a test of whether to refuse an open that has just arrived, given the counter's current
   * value. The test follows `isOutdated`, unless the open is a retry.
   */
  refusal(
    thread: number,
    inode: InodeId,
    counter: Counter,
    isOutdated: (value: number) => boolean,
  ): (value: number) => boolean {
    if (this.isRetry(thread, inode)) return () => false;
    if (thread !== unknownThread) {
      if (this.isReopen(thread, inode)) return () => false;
      // The kernel's NFS server opens by file handle, and would pass ESTALE on to its client.
      return (value) => isOutdated(value) && !this.#isKernelThread(thread);
    }
    const exemptUpTo = this.#refusedUpTo.get(`${inode}/${counter}`) ?? 0;
    return (value) => {
      const isRefused = value > exemptUpTo && isOutdated(value);
      if (isRefused) this.#exempt(inode, counter, value);
      return isRefused;
    };
  }

  #exempt(inode: InodeId, counter: Counter, value: number): void {
    const key = `${inode}/${counter}`;
    this.#refusedUpTo.set(key, Math.max(value, this.#refusedUpTo.peek(key) ?? 0));
  }

  #begin(thread: number, inode: InodeId): void {
    this.onRefused(thread);
    this.#forgetOld();
    const shared = thread === unknownThread ? this.#tries.get(thread) : undefined;
    const { refused = new Set<InodeId>(), found = new Set<InodeId>() } = shared ?? {};
    this.#tries.delete(thread);
    this.#tries.set(thread, {
      sinceMs: this.#clock.monotonicMs(),
      refused: refused.add(inode),
      found,
    });
  }

  /** Returns whether a retry by the thread is expected. */
  isPending(thread: number): boolean {
    this.#forgetOld();
    return this.#tries.has(thread);
  }

  /** If the thread is retrying an open, remembers which inode its lookup found and returns true. */
  found(thread: number, { inode, movedIndex = 0 }: FileStatus): boolean {
    this.#forgetOld();
    const known = this.#tries.get(thread);
    if (known === undefined) return false;
    if (thread === unknownThread) this.#exempt(inode, "movedIndex", movedIndex);
    else known.found.clear();
    known.found.add(inode);
    known.refused.delete(inode);
    return true;
  }

  /** Returns whether the thread's open of this file is a retry. */
  isRetry(thread: number, inode: InodeId): boolean {
    this.#forgetOld();
    return this.#tries.get(thread)?.found.has(inode) === true;
  }

  /** Returns whether the thread retries without a lookup, as for /proc/PID/fd/N or a bind mount. */
  isReopen(thread: number, inode: InodeId): boolean {
    this.#forgetOld();
    const known = this.#tries.get(thread);
    return (
      known?.refused.has(inode) === true && (thread === unknownThread || known.found.size === 0)
    );
  }

  /** Returns whether another thread is about to retry opening the file. */
  isAwaited(inode: InodeId, { by }: { readonly by: number }): boolean {
    for (const [thread, { found }] of this.#tries)
      if (found.has(inode) && thread !== by) return true;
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
