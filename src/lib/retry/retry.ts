/**
 * Retries, polling, backoff and their deadlines. policies.ts has the pauses.
 *
 * - `withRetries` repeats a call after certain errors. Retry an error whose `outcome` is `unknown`
 *   only if the call is idempotent or deduplicated.
 * - `pollUntil` waits for a condition.
 * - `Retry` serves a loop that does more between attempts, a queue or a connection. Hot paths
 *   create it only after a failure.
 * - `FailureLog` (failure-log.ts) reports background work that keeps failing.
 *
 * Invariants
 * 1. An attempt that succeeds at once starts no timer and adds no listener.
 * 2. All time comes from the given clock.
 * 3. The deadline is checked between attempts. It never interrupts one, and the last attempt may
 *    start up to one pause after it.
 */
import { type Clock, sleepOn, systemClock } from "../clock.ts";
import type { RetryPolicy } from "./policies.ts";

/**
 * Returns the pause that follows `retries` earlier pauses.
 * @param random Returns a number in [0, 1), for the jitter.
 */
export function backoffMs(policy: RetryPolicy, retries: number, random = Math.random): number {
  // Without a limit on the exponent, a first pause of 0 would end as 0 × Infinity.
  const fullMs = Math.min(policy.firstMs * 2 ** Math.min(retries, 64), policy.maxMs);
  return policy.hasJitter === true ? Math.ceil(fullMs * (0.5 + random() / 2)) : fullMs;
}

export interface RetryOptions {
  /** The system's clock by default. Pass the component's clock if it has one. */
  readonly clock?: Clock | undefined;
  readonly signal?: AbortSignal | undefined;
  /** The deadline, from now. None by default. */
  readonly timeoutMs?: number | undefined;
  /** Postpones the deadline while its `leftMs` is positive, as during an outage. */
  readonly extension?: { readonly leftMs: number } | undefined;
}

/**
 * The state of one series of attempts. A loop calls `again` after each failure. An event-driven
 * caller, which has its own timer or queue, calls `nextPauseMs` instead.
 */
export class Retry {
  readonly #policy: RetryPolicy;
  readonly #options: RetryOptions;
  readonly #clock: Clock;
  readonly #endMs: number;
  #failures = 0;

  constructor(policy: RetryPolicy, options: RetryOptions = {}) {
    const { clock = systemClock, timeoutMs } = options;
    this.#policy = policy;
    this.#options = options;
    this.#clock = clock;
    this.#endMs = timeoutMs === undefined ? Infinity : clock.monotonicMs() + timeoutMs;
  }

  /** The failures since the start or the last `reset`. It is 0 during the first attempt. */
  get failures(): number {
    return this.#failures;
  }

  /** Whether the deadline and its extension have passed. */
  get isLate(): boolean {
    return this.#clock.monotonicMs() >= this.#endMs && (this.#options.extension?.leftMs ?? 0) <= 0;
  }

  /** Whether the attempt limit or the deadline rules out an attempt after the current one. */
  get isLast(): boolean {
    return this.#failures + 1 >= (this.#policy.attempts ?? Infinity) || this.isLate;
  }

  /** Counts a failure after which the caller has waited in another way. */
  count(): void {
    this.#failures++;
  }

  /** Counts a failure, and returns the pause before the next attempt. Ignores the limits. */
  nextPauseMs(): number {
    return backoffMs(this.#policy, this.#failures++);
  }

  /** Counts a failure and pauses, whatever the limits. Resolves early if the signal aborts. */
  async pause(): Promise<void> {
    const pauseMs = this.nextPauseMs();
    if (pauseMs > 0) await sleepOn(this.#clock, pauseMs, this.#options.signal);
  }

  /**
   * Counts a failure, pauses and returns true. Returns false if the attempts or the time are used
   * up, or as soon as the signal aborts.
   */
  async again(): Promise<boolean> {
    if (this.isLast) return false;
    await this.pause();
    return this.#options.signal?.aborted !== true;
  }

  /** Restores the first pause and all attempts, after progress. The deadline stays. */
  reset(): void {
    this.#failures = 0;
  }
}

/**
 * Returns the result of `work`, and repeats it after each error that `retryIf` accepts. Unless
 * `work` is idempotent, `retryIf` must reject errors whose `outcome` is "unknown".
 * @throws the last error of `work`; the signal's reason if it aborts before a retry
 */
export async function withRetries<T>(
  policy: RetryPolicy,
  options: RetryOptions & { readonly retryIf: (error: unknown) => boolean },
  work: () => Promise<T>,
): Promise<T> {
  for (const retry = new Retry(policy, options); ;) {
    try {
      return await work();
    } catch (error) {
      if (!options.retryIf(error) || retry.isLast) throw error;
    }
    await retry.pause();
    options.signal?.throwIfAborted();
  }
}

/**
 * Calls `isDone` until it returns true. Returns false if the attempts or the time are used up first.
 * @throws the error of `isDone`; the signal's reason if it aborts before a further call
 */
export async function pollUntil(
  policy: RetryPolicy,
  options: RetryOptions,
  isDone: () => boolean | Promise<boolean>,
): Promise<boolean> {
  for (const retry = new Retry(policy, options); !(await isDone());) {
    if (retry.isLast) return false;
    await retry.pause();
    options.signal?.throwIfAborted();
  }
  return true;
}
