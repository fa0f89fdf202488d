/**
 * The token bucket of one rate limit, from which all workers draw. A token is a byte or a request.
 *
 * Invariants
 * 1. The grants of any interval are at most the rate times its length plus `burstSeconds`.
 * 2. While both wait, demand gets `demandWeight` tokens for each one of background work.
 * 3. Workers of equal priority take turns, a slice at a time.
 */
import { linkAbort } from "../../lib/abort.ts";
import type { Clock } from "../../lib/clock.ts";
import { abortError } from "../runtime/signals.ts";

const burstSeconds = 0.5;
/** A longer slice saves calls, but delays demand that arrives just after it. */
export const sliceSeconds = 0.05;
const demandWeight = 4;
/** Waiting workers notice a changed limit after this long at most. */
const maxSleepMs = 250;

interface Waiter {
  readonly wanted: number;
  readonly grant: (tokens: number | undefined) => void;
}

export class TokenBucket {
  /** When any work, and when demand, last had to wait. Monotonic. */
  readonly waitedAtMs = { any: -Infinity, demand: -Infinity };
  readonly #clock: Clock;
  readonly #rate: () => number | undefined;
  readonly #demand = new Set<Waiter>();
  readonly #background = new Set<Waiter>();
  /** Negative after `charge`. */
  #tokens = 0;
  #filledAtMs: number;
  /** The tokens that background work may take before demand. */
  #backgroundCredit = 0;
  #cancelTimer: (() => void) | undefined;

  /** `rate` returns the tokens per second, or undefined once the limit is removed. */
  constructor(clock: Clock, rate: () => number | undefined, emptyAtMs: number) {
    this.#clock = clock;
    this.#rate = rate;
    this.#filledAtMs = emptyAtMs;
  }

  /** Deducts tokens that were used without a grant. */
  charge(tokens: number): void {
    this.#fill(this.#rate() ?? 0);
    this.#tokens -= tokens;
  }

  /**
   * Waits for 1 to `wanted` tokens, and returns their number, or undefined if there is no limit.
   * @throws WeirError if `signal` aborts
   */
  take(wanted: number, isDemand: boolean, signal: AbortSignal): Promise<number | undefined> {
    const queue = isDemand ? this.#demand : this.#background;
    return new Promise((resolve, reject) => {
      const grant = (tokens: number | undefined) => {
        queue.delete(waiter);
        unlink();
        resolve(tokens);
      };
      const abort = () => {
        queue.delete(waiter);
        reject(abortError(signal, "Stopped waiting for the rate limit"));
      };
      const waiter = { wanted, grant };
      queue.add(waiter);
      const unlink = linkAbort(signal, { abort });
      this.#serve();
    });
  }

  #fill(rate: number): void {
    const nowMs = this.#clock.monotonicMs();
    const added = (rate * (nowMs - this.#filledAtMs)) / 1000;
    this.#tokens = Math.min(Math.max(1, rate * burstSeconds), this.#tokens + added);
    this.#filledAtMs = nowMs;
  }

  #serve(): void {
    this.#cancelTimer?.();
    while (this.#demand.size + this.#background.size > 0) {
      const [[demand], [background]] = [this.#demand, this.#background];
      const next = this.#backgroundCredit > 0 ? (background ?? demand!) : (demand ?? background!);
      const rate = this.#rate();
      if (rate === undefined) {
        next.grant(undefined);
        continue;
      }
      this.#fill(rate);
      const slice = Math.min(next.wanted, Math.ceil(rate * sliceSeconds));
      if (this.#tokens < slice) {
        this.#sleep((1000 * (slice - this.#tokens)) / rate);
        return;
      }
      // One slice per round trip would keep a single distant worker below the limit.
      const isAlone = this.#demand.size + this.#background.size === 1;
      const tokens = isAlone ? Math.min(next.wanted, Math.floor(this.#tokens)) : slice;
      this.#tokens -= tokens;
      if (next === background && this.#backgroundCredit > 0) this.#backgroundCredit -= slice;
      else if (next === demand && background) this.#backgroundCredit += slice / demandWeight;
      // The deficit from a higher limit would take too long to make up.
      this.#backgroundCredit = Math.max(this.#backgroundCredit, -Math.ceil(rate * sliceSeconds));
      next.grant(tokens);
    }
  }

  #sleep(delayMs: number): void {
    this.waitedAtMs.any = this.#filledAtMs;
    if (this.#demand.size > 0) this.waitedAtMs.demand = this.#filledAtMs;
    const sleepMs = Math.min(maxSleepMs, Math.ceil(delayMs));
    this.#cancelTimer = this.#clock.after(sleepMs, () => this.#serve());
  }
}
