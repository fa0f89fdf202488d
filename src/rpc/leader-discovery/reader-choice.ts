/**
 * Chooses the master for the reads that any master can serve.
 *
 * Each client prefers the masters in a random order of its own. A follower redirects a read that
 * needs the UFS, a lease grant or recall, or lost data, and every read while it is cut off or lags
 * behind.
 */
import type { Clock } from "../../lib/clock.ts";

const avoidMs = 10_000;
/** A master that takes this long to redirect a read is lagging or cut off. */
const slowRedirectMs = 300;
/**
 * After a redirect, this many reads go straight to the leader. Work that needs the leader, such as
 * a scan of a cold UFS, then pays for a second request only now and then.
 */
export const readsAfterRedirect = 16;

export class ReaderChoice {
  /** Indexes of the masters, most preferred first. */
  readonly order: readonly number[];
  readonly #clock: Clock;
  readonly #avoidedUntilMs: number[] = [];
  #leaderReadsLeft = 0;

  /**
   * Unless `first` is given, the whole order is random, so that the clients of a failed master
   * spread over the others.
   */
  constructor(count: number, clock: Clock, first?: number) {
    const rankOf = (i: number) =>
      first === undefined ? Math.random() : (i + count - (first % count)) % count;
    const ranks = Array.from({ length: count }, (_, i) => rankOf(i));
    this.order = [...ranks.keys()].sort((a, b) => ranks[a]! - ranks[b]!);
    this.#clock = clock;
  }

  /** Returns the master for the next read, or undefined for the leader. */
  next(): number | undefined {
    if (this.#leaderReadsLeft > 0) {
      this.#leaderReadsLeft--;
      return undefined;
    }
    const nowMs = this.#clock.monotonicMs();
    return this.order.find((master) => (this.#avoidedUntilMs[master] ?? nowMs) <= nowMs);
  }

  /** Records that a master did not serve a read. `isRedirect` means that it named the leader. */
  failed(master: number, { isRedirect, tookMs }: { isRedirect: boolean; tookMs: number }): void {
    if (isRedirect && tookMs < slowRedirectMs) this.#leaderReadsLeft = readsAfterRedirect;
    else this.#avoidedUntilMs[master] = this.#clock.monotonicMs() + avoidMs;
  }
}
