/**
 * Bounds the reads and lookups in flight to one UFS, and adapts the bound to throttling. See
 * invariants 3 and 4 in guarded.ts.
 */
import type { Clock } from "../../lib/clock.ts";
import { removeItem } from "../../lib/collections/lists.ts";
import { WeirError } from "../../lib/errors.ts";
import { scopedWait } from "../../lib/scoped-wait.ts";
import { cancellation, isAnnouncedLimit, refuseIfAborted } from "../errors.ts";
import { failureClassOf } from "../../lib/ufs-failures.ts";
import { CircuitBreaker } from "./circuit-breaker.ts";
import type { RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";

/** A throttled read or lookup is not repeated once it has taken this long. */
export const throttledLimitMs = 40_000;
/** The pause does not grow, because its requests have already backed off (retries.ts). */
const throttled: RetryPolicy = { firstMs: 1000, maxMs: 1000 };
/** Throttling lowers the concurrency limit to no less than this share. */
const minConcurrencyShare = 1 / 8;

export class ConcurrencyLimit {
  readonly #clock: Clock;
  readonly #limits: { readonly inFlight: number; readonly callMs: number };
  readonly #health: CircuitBreaker;
  #inFlight = 0;
  /** The current concurrency limit, at most `limits.inFlight`. */
  #maxInFlight: number;
  readonly #waiting: (() => void)[] = [];

  constructor(
    clock: Clock,
    limits: { readonly inFlight: number; readonly callMs: number },
    health: CircuitBreaker,
  ) {
    this.#clock = clock;
    this.#limits = limits;
    this.#health = health;
    this.#maxInFlight = limits.inFlight;
  }

  /** Like `withSlot`, but adapts the concurrency limit, and repeats a throttled call. */
  async whileThrottled<T>(
    operation: string,
    signal: AbortSignal | undefined,
    ifAnnouncedMs: number,
    step: () => { promise: Promise<T>; settled: Promise<unknown> },
  ): Promise<T> {
    const { inFlight } = this.#limits;
    const retry = new Retry(throttled, { clock: this.#clock, signal });
    const startMs = this.#clock.monotonicMs();
    for (;;) {
      let hasStarted = false;
      try {
        const value = await this.withSlot(operation, signal, () => {
          hasStarted = true;
          return step();
        });
        this.#maxInFlight = Math.min(this.#maxInFlight + 1, inFlight);
        this.#admitWaiting();
        return value;
      } catch (thrown) {
        // A call that found no slot was throttled only if the limit had been lowered.
        const isThrottled =
          failureClassOf(thrown) === "throttled" && (hasStarted || this.#maxInFlight < inFlight);
        if (!isThrottled) throw thrown;
        this.#maxInFlight = Math.ceil(
          Math.max(this.#maxInFlight / 2, inFlight * minConcurrencyShare),
        );
        const limitMs = isAnnouncedLimit(thrown) ? ifAnnouncedMs : throttledLimitMs;
        if (this.#clock.monotonicMs() - startMs >= limitMs) throw thrown;
      }
      await retry.pause();
      refuseIfAborted(signal, operation);
    }
  }

  /** Runs one UFS call once the concurrency limit allows it. */
  async withSlot<T>(
    operation: string,
    signal: AbortSignal | undefined,
    step: () => { promise: Promise<T>; settled: Promise<unknown> },
  ): Promise<T> {
    this.#health.refuseIfUnhealthy(operation);
    if (this.#inFlight >= this.#maxInFlight) await this.#waitForSlot(operation, signal);
    else this.#inFlight++;
    let running: ReturnType<typeof step>;
    try {
      running = step();
    } catch (thrown) {
      this.#releaseSlot();
      throw thrown;
    }
    void running.settled.then(() => this.#releaseSlot());
    return running.promise;
  }

  #releaseSlot(): void {
    this.#inFlight--;
    this.#admitWaiting();
  }

  #admitWaiting(): void {
    while (this.#waiting.length > 0 && this.#inFlight < this.#maxInFlight) {
      this.#inFlight++;
      this.#waiting.shift()!();
    }
  }

  /** Waits until a running call ends, so that this one fits within the concurrency limit. */
  #waitForSlot(operation: string, signal: AbortSignal | undefined): Promise<void> {
    return scopedWait(({ resolve, reject, onEnd, onAbort }) => {
      this.#waiting.push(resolve);
      onEnd(() => removeItem(this.#waiting, resolve));
      const giveUp = () => {
        const detail = `${this.#inFlight} other requests are waiting for the UFS`;
        reject(new WeirError("Busy", `${operation}: ${detail}`));
      };
      onEnd(this.#clock.after(this.#limits.callMs, giveUp));
      onEnd(this.#health.onUnhealthy(reject));
      onAbort(signal, () => reject(cancellation(signal!, operation)));
    });
  }
}
