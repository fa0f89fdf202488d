/** A queue's `paused` operations, and the time at which the next one is due. */
import type { PendingWriteback } from "../pending-op.ts";

/**
 * Finding the delayed operations that are due requires scanning them all. To limit that cost, the
 * pause between scans is 1 ms for every this many delayed operations.
 */
const pausedPerRestMs = 500;
/** While nothing succeeds, one of the operations that the UFS keeps refusing is retried this often. */
const probeEveryMs = 2000;

export class Pauses {
  readonly #paused = new Set<PendingWriteback>();
  /** No delayed operation is due before this monotonic time. */
  #pausedUntilMs = Infinity;
  /** The operations that are paused by `storeRefuses`, in the order of their turns. */
  readonly #refused = new Set<PendingWriteback>();
  #nextProbeMs = 0;

  /** No delayed operation is due before this monotonic time. */
  get untilMs(): number {
    return Math.min(this.#pausedUntilMs, this.#refused.size > 0 ? this.#nextProbeMs : Infinity);
  }

  add(pending: PendingWriteback): void {
    this.#paused.add(pending);
    if (pending.pause?.reason === "storeRefuses") this.#refused.add(pending);
    this.#pausedUntilMs = Math.min(this.#pausedUntilMs, pending.pause?.untilMs ?? 0);
  }

  delete(pending: PendingWriteback): void {
    this.#paused.delete(pending);
    this.#refused.delete(pending);
  }

  /** Makes the next `takeDue` scan all operations, because a pause was cut short. */
  rescan(): void {
    this.#pausedUntilMs = 0;
  }

  /** Gives one refused operation its turn, if it is time for that. */
  probe(now: number): void {
    if (this.#refused.size > 0 && now >= this.#nextProbeMs) {
      this.#nextProbeMs = now + probeEveryMs;
      this.releaseRefused(1);
    }
  }

  releaseRefused(max: number): void {
    let left = max;
    for (const pending of this.#refused) {
      if (left-- === 0) break;
      this.#refused.delete(pending);
      pending.pause = pending.pause?.next;
      this.#pausedUntilMs = Math.min(this.#pausedUntilMs, pending.pause?.untilMs ?? 0);
    }
  }

  /** Passes each operation whose pause is over to `onDue`, which must delete it. */
  takeDue(now: number, onDue: (pending: PendingWriteback) => void): void {
    if (now < this.#pausedUntilMs) return;
    this.#pausedUntilMs = Infinity;
    for (const pending of this.#paused) {
      const untilMs = pending.pause?.untilMs ?? 0;
      if (untilMs > now) this.#pausedUntilMs = Math.min(this.#pausedUntilMs, untilMs);
      else onDue(pending);
    }
    const restMs = Math.floor(this.#paused.size / pausedPerRestMs);
    this.#pausedUntilMs = Math.max(this.#pausedUntilMs, now + restMs);
  }
}
