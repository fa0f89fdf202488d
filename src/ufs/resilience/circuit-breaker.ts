/**
 * Circuit breaker for a UFS. After several consecutive failures the UFS is unhealthy, and calls
 * fail immediately until a background probe gets a response. An error response, such as "not
 * found", also counts as a response.
 *
 * Invariant: at most one probe is in flight, and none while the UFS is healthy.
 */
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { ageText } from "../../lib/units.ts";
import type { RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { isPartialOutage, isUnreachable } from "../errors.ts";

/** Number of consecutive failures that mark a UFS as unhealthy. */
const failureThreshold = 3;
/** All calls fail until a probe succeeds, so the pause stays well below `policies.background`. */
const probing: RetryPolicy = { firstMs: 2000, maxMs: 15_000 };

export interface Unhealthy {
  /** Time since the UFS became unhealthy. */
  readonly forMs: number;
  readonly reason: string;
}

export class CircuitBreaker {
  readonly #clock: Clock;
  readonly #probe: () => Promise<void>;
  readonly #waiting = new Set<(error: WeirError) => void>();
  #failures = 0;
  #since: { readonly startMs: number; reason: string } | undefined;
  readonly #probes = new Retry(probing);
  #cancelProbe: (() => void) | undefined;
  #closed = false;

  /** `probe` must time out and reject with a WeirError if the UFS does not respond. */
  constructor(clock: Clock, probe: () => Promise<void>) {
    this.#clock = clock;
    this.#probe = probe;
  }

  get unhealthy(): Unhealthy | undefined {
    if (this.#since === undefined) return undefined;
    const forMs = Math.floor(this.#clock.monotonicMs() - this.#since.startMs);
    return { forMs, reason: this.#since.reason };
  }

  /** @throws WeirError `Unavailable` while the UFS is unhealthy */
  refuseIfUnhealthy(operation: string): void {
    const now = this.unhealthy;
    if (now === undefined) return;
    throw new WeirError(
      "Unavailable",
      `${operation}: the UFS has not responded for ${ageText(now.forMs)} (${now.reason}); Weir keeps probing it and resumes as soon as it responds`,
    );
  }

  /** Calls `listener` once when the UFS becomes unhealthy. Returns an unsubscribe function. */
  onUnhealthy(listener: (error: WeirError) => void): () => void {
    this.#waiting.add(listener);
    return () => this.#waiting.delete(listener);
  }

  recordResponse(): void {
    this.#failures = 0;
    if (this.#since === undefined) return;
    this.#since = undefined;
    this.#probes.reset();
    this.#cancelProbe?.();
  }

  recordFailure(error: WeirError): void {
    if (!isUnreachable(error) || isPartialOutage(error)) {
      this.recordResponse();
      return;
    }
    this.#failures++;
    if (this.#since !== undefined || this.#failures < failureThreshold || this.#closed) return;
    this.#since = { startMs: this.#clock.monotonicMs(), reason: error.message };
    for (const listener of [...this.#waiting]) listener(error);
    this.#waiting.clear();
    this.#planProbe();
  }

  close(): void {
    this.#closed = true;
    this.#cancelProbe?.();
  }

  #planProbe(): void {
    if (this.#closed) return;
    this.#cancelProbe = this.#clock.after(this.#probes.nextPauseMs(), () => {
      this.#probe().then(
        () => this.recordResponse(),
        (error: unknown) => {
          if (error instanceof WeirError && !isUnreachable(error)) this.recordResponse();
          else this.#planProbe();
        },
      );
    });
  }
}
