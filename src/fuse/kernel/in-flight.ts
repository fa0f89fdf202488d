/**
 * Requests that are in flight, and interrupts. A program that gets a signal while it waits is no reason to give up: on a local
 * disk it would go on waiting. One that is being killed is: it cannot end before it has its answer. And who waits for a lock gives up
 * at any signal.
 *
 * Invariant: each request is answered once, by who got true from `settle`.
 */
import type { Clock } from "../../lib/clock.ts";

const lookEveryMs = 100;

export class Unanswered {
  readonly #clock: Clock;
  readonly #isDying: (pid: number) => boolean;
  readonly #onKilled: (unique: number) => void;
  /** Request → the thread that waits, and what ends the waiting of one that waits for others. */
  readonly #waiting = new Map<number, { pid: number; interrupt: (() => void) | undefined }>();

  /** `onKilled`: a request whose thread is being killed; it is for that one to answer. */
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

  /** `interrupt`: the request gives up at any signal; it is answered all the same. */
  add(unique: number, pid: number, interrupt?: () => void): void {
    this.#waiting.set(unique, { pid, interrupt });
  }

  /** Whether the request is still to be answered: then it is the caller's to do, and nobody else's. */
  settle(unique: number): boolean {
    return this.#waiting.delete(unique);
  }

  /** Its thread got a signal. The kernel says so once, and deadly ones may follow. */
  interrupt(unique: number): void {
    const waiting = this.#waiting.get(unique);
    if (waiting === undefined) return;
    waiting.interrupt?.();
    if (this.#isDying(waiting.pid)) {
      this.#waiting.delete(unique);
      this.#onKilled(unique);
      return;
    }
    this.#clock.after(lookEveryMs, () => this.interrupt(unique));
  }
}
