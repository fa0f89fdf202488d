/**
 * Tracks unanswered FUSE requests and handles interrupts. As on a local disk, a signal normally
 * does not abort a request. There are two exceptions: a request that waits for a lock, and one
 * whose thread is being killed, since that thread cannot exit until it gets a reply.
 *
 * Invariant: each request gets exactly one reply. Code may reply only if `settle` returned true.
 */
import type { Clock } from "../../lib/clock.ts";

const pollIntervalMs = 100;

export class PendingRequests {
  readonly #clock: Clock;
  readonly #isDying: (pid: number) => boolean;
  readonly #onKilled: (unique: number) => void;
  /** Request id → calling thread, and a callback that cancels an interruptible wait. */
  readonly #waiting = new Map<number, { pid: number; interrupt: (() => void) | undefined }>();

  /** `onKilled` must reply to a request whose thread is being killed. */
  constructor(options: {
    clock: Clock;
    isDying: (pid: number) => boolean;
    onKilled: (unique: number) => void;
  }) {
    this.#clock = options.clock;
    this.#isDying = options.isDying;
    this.#onKilled = options.onKilled;
  }

  get count(): number {
    return this.#waiting.size;
  }

  get uniques(): number[] {
    return [...this.#waiting.keys()];
  }

  /**
   * Tracks a request. `interrupt` is called if the calling thread receives a signal. An interrupted
   * request still needs a reply.
   */
  add(unique: number, pid: number, interrupt?: () => void): void {
    this.#waiting.set(unique, { pid, interrupt });
  }

  /** Claims the right to reply to a request. Returns false if it was already claimed. */
  settle(unique: number): boolean {
    return this.#waiting.delete(unique);
  }

  /**
   * Handles FUSE_INTERRUPT. The kernel sends it only for the first signal that the caller receives,
   * so from then on this polls to notice if the caller is killed.
   */
  interrupt(unique: number): void {
    const waiting = this.#waiting.get(unique);
    if (waiting === undefined) return;
    waiting.interrupt?.();
    if (this.#isDying(waiting.pid)) {
      this.#waiting.delete(unique);
      this.#onKilled(unique);
      return;
    }
    this.#clock.after(pollIntervalMs, () => this.interrupt(unique));
  }
}
