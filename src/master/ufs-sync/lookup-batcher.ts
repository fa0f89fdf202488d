/**
 * Delays the results of concurrent lookups briefly and releases them together, so that the proposer
 * puts them into one log entry. An entry costs the masters more CPU time than a lookup.
 *
 * Invariants
 * 1. A result waits only while another lookup is in flight, so a lone lookup never does.
 * 2. A slow lookup delays the others by at most `maxDelay` times a typical lookup's duration.
 */
import { assert } from "../../lib/assert.ts";
import type { Clock } from "../../lib/clock.ts";

/**
 * With this many concurrent lookups, a result may wait as long as it took. The delay grows with the
 * square of their number: a few readers are limited by latency, and many by the masters.
 */
const crowd = 24;
const maxDelay = 2;
/** Fewer readers cannot form groups that are worth a wait. */
const minPeakForSlowCommits = 6;
/** A result may wait as long as it took if commits take this share of that time. */
const slowCommitShare = 0.5;
/** A longer lookup or commit counts as this long. */
const maxDurationMs = 200;
const peakHalfLifeMs = 2000;

export class LookupBatcher {
  readonly #clock: Clock;
  readonly #delayed: (() => void)[] = [];
  #inFlight = 0;
  /** The decaying maximum of the lookups that are in flight or held, as of `#peakAtMs`. */
  #peak = 0;
  #peakAtMs: number;
  #typicalMs: number | undefined;
  #commitMs = 0;
  #cancelTimer: (() => void) | undefined;

  constructor(clock: Clock) {
    this.#clock = clock;
    this.#peakAtMs = clock.monotonicMs();
  }

  /** Returns the result of a lookup that has just started. Only one that `needsEntry` is held. */
  async join<T>(lookup: Promise<T>, needsEntry: (result: T) => boolean = () => true): Promise<T> {
    const startMs = this.#clock.monotonicMs();
    const decayed = this.#peak / 2 ** ((startMs - this.#peakAtMs) / peakHalfLifeMs);
    this.#peak = Math.max(decayed, ++this.#inFlight + this.#delayed.length);
    this.#peakAtMs = startMs;
    let released: Promise<T>;
    try {
      const result = await lookup;
      if (!needsEntry(result)) return result;
      const tookMs = Math.min(maxDurationMs, this.#clock.monotonicMs() - startMs);
      this.#typicalMs = 0.9 * (this.#typicalMs ?? tookMs) + 0.1 * tookMs;
      released = new Promise<T>((resolve) => this.#delayed.push(() => resolve(result)));
    } finally {
      this.#inFlight--;
      if (this.#delayed.length > 0) this.#schedule();
    }
    return released;
  }

  /** Measures a proposal that has just been made. Slow commits are a sign of busy masters. */
  async timed<T>(proposal: Promise<T>): Promise<T> {
    const startMs = this.#clock.monotonicMs();
    const result = await proposal;
    const tookMs = Math.min(maxDurationMs, this.#clock.monotonicMs() - startMs);
    this.#commitMs = 0.9 * this.#commitMs + 0.1 * tookMs;
    return result;
  }

  #schedule(): void {
    const typicalMs = this.#typicalMs;
    assert(typicalMs !== undefined, "a result is held before its lookup was timed");
    const commitMs = this.#peak < minPeakForSlowCommits ? 0 : this.#commitMs;
    const slowness = Math.min(1, commitMs / Math.max(1, slowCommitShare * typicalMs));
    const delayMs = typicalMs * Math.min(maxDelay, Math.max(slowness, this.#peak / crowd) ** 2);
    // If all readers were released together, they would move in step: the UFS would be idle while the
    // masters commit, and the masters while the UFS answers. With two halves, both stay busy.
    if (this.#inFlight === 0 || this.#delayed.length >= this.#peak / 2 || delayMs < 1)
      this.#release();
    else this.#cancelTimer ??= this.#clock.after(Math.round(delayMs), () => this.#release());
  }

  #release(): void {
    this.#cancelTimer?.();
    this.#cancelTimer = undefined;
    for (const release of this.#delayed.splice(0)) release();
  }
}
