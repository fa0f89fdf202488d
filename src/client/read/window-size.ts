/**
 * Decides how large a stream's read-ahead window may become. Does no I/O.
 *
 * A cloud serves each request slowly, so the speed is proportional to the window, and the reader
 * waits until that is large. But the reader also waits if the network or a CPU is the limit, and a
 * larger window then only queues. Like TCP BBR's startup, this therefore measures the reader's speed
 * in rounds of one window each, and doubles the window for as long as that makes the reader faster.
 */
import type { Clock } from "../../lib/clock.ts";

const MiB = 1024 * 1024;
/** Any stream may have this window, once it has read as much. */
export const baseWindowBytes = 64 * MiB;
export const maxWindowBytes = 1024 * MiB;
/** A reader that waits for less of a round is itself the limit. */
const minWaitShare = 1 / 10;
/** A source that delivers a whole window in this time has no latency worth hiding. */
const minRoundMs = 50;
const minGain = 1.25;
const shrinkage = 7 / 8;

export interface WindowLimits {
  readonly clock: Pick<Clock, "monotonicMs">;
  /** The bytes that one stream may have waiting in the workers' caches. */
  readonly cacheShareBytes: number;
}

export class WindowSize {
  bytes = baseWindowBytes;
  readonly #limits: WindowLimits;
  #round: { readonly start: number; readonly startMs: number } | undefined;
  /** The speed before the last doubling, in bytes per ms. */
  #speed = 0;
  #waitingReads = 0;
  /** The time in this round during which any read has waited, up to `#countedMs`. */
  #waitedMs = 0;
  #countedMs = 0;

  constructor(limits: WindowLimits) {
    this.#limits = limits;
  }

  /** Records the start (1) or the end (-1) of a read's wait for a part. */
  onWait(change: 1 | -1): void {
    this.#countWaits();
    this.#waitingReads += change;
  }

  /** Records that the reader is at `position`, and has earned the whole window. */
  onFull(position: number): void {
    const round = this.#round;
    if (round !== undefined && position - round.start < this.bytes) return;
    const nowMs = this.#countWaits();
    if (round !== undefined) this.#resize(position - round.start, nowMs - round.startMs);
    this.#round = { start: position, startMs: nowMs };
    this.#waitedMs = 0;
  }

  /** Makes the next round incomparable to the earlier ones, because its requests will differ. */
  forgetSpeed(): void {
    this.#speed = 0;
  }

  reset(): void {
    [this.bytes, this.#round, this.#speed] = [baseWindowBytes, undefined, 0];
  }

  #countWaits(): number {
    const nowMs = this.#limits.clock.monotonicMs();
    if (this.#waitingReads > 0) this.#waitedMs += nowMs - this.#countedMs;
    return (this.#countedMs = nowMs);
  }

  #resize(readBytes: number, roundMs: number): void {
    const speed = readBytes / roundMs;
    let { bytes } = this;
    if (roundMs < minRoundMs || this.#waitedMs < minWaitShare * roundMs) {
      this.#speed = 0;
      bytes *= shrinkage;
    } else if (speed > minGain * this.#speed || speed < this.#speed / 2) {
      // A collapse means another source, as when the cached part of a file ends.
      this.#speed = speed;
      bytes *= 2;
    }
    const allowed = Math.min(bytes, this.#limits.cacheShareBytes, maxWindowBytes);
    this.bytes = Math.max(baseWindowBytes, Math.floor(allowed));
  }
}
