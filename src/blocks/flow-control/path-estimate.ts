/**
 * Estimates how many bytes must be in flight to keep the path from one sender busy: its throughput
 * times twice its shortest round trip, as in TCP's receive buffer tuning. While the window limits
 * the throughput, the estimate exceeds the window, which so grows. Once something else is the
 * limit, the excess waits in a queue for about one round trip plus `jitterMs`.
 */

/** Covers pauses of either process, which on a LAN are longer than a round trip. */
const jitterMs = 20;
/** Keeps queues far below the 10 s after which a request times out. */
const longestHorizonMs = 2000;

export class PathEstimate {
  /** The minimum over all time. Recent samples include the queue that the window itself causes. */
  #roundTripMs = Number.POSITIVE_INFINITY;
  /** The consumed bytes, decayed exponentially up to `#atMs`. */
  #bytes = 0;
  #atMs = 0;

  /** Records the time from a stream's first credit to its first data. */
  noteRoundTrip(ms: number): void {
    this.#roundTripMs = Math.min(this.#roundTripMs, ms);
  }

  noteConsumed(bytes: number, nowMs: number): void {
    this.#bytes = this.bytesAt(nowMs) + bytes;
    this.#atMs = nowMs;
  }

  /** Returns the estimate, a whole number that falls to 0 on an idle path. */
  bytesAt(nowMs: number): number {
    const horizonMs = Math.min(longestHorizonMs, 2 * this.#roundTripMs + jitterMs);
    return Math.floor(this.#bytes * Math.exp((this.#atMs - nowMs) / horizonMs));
  }
}
