/**
 * Retry strategy for throttled and failed requests: exponential backoff with jitter.
 *
 * Invariant: retries end with the server's error before the timeout in guarded.ts expires, so that
 * a throttling UFS is not mistaken for an unreachable one.
 */

import { httpStatusOf } from "../errors.ts";
import { isRetryableStatus } from "../../lib/ufs-failures.ts";
import type { RetryPolicy } from "../../lib/retry/policies.ts";
import { backoffMs } from "../../lib/retry/retry.ts";

/** p-map options that limit the concurrent UFS requests of one listing, rename or batch. */
export const requestConcurrency = { concurrency: 16 } as const;

interface Kind extends RetryPolicy {
  /** The sum of all delays. The last one is shortened to fit, so jitter cannot end retries early. */
  readonly totalPauseMs: number;
}

const throttling: Kind = { firstMs: 500, maxMs: 4000, hasJitter: true, totalPauseMs: 6000 };
const kinds: Readonly<Record<string, Kind>> = {
  /** Failed or dropped connections, and clock skew. */
  TRANSIENT: { firstMs: 100, maxMs: 800, hasJitter: true, totalPauseMs: 1750 },
  /** Responses that report throttling or an outage. */
  THROTTLING: throttling,
};
const maxAttempts = 8;
/** Maximum attempts for a request that times out. It is low because each such attempt is slow. */
const maxTimeoutAttempts = 2;

/** The retry state of one call, as the AWS SDK expects it. */
interface Token {
  getRetryCount(): number;
  getRetryDelay(): number;
  readonly spentMs: number;
}

export class Retries {
  readonly #random: () => number;

  /** @param random Returns a random number in [0, 1), used for jitter. */
  constructor(random: () => number = Math.random) {
    this.#random = random;
  }

  acquireInitialRetryToken(): Promise<Token> {
    return Promise.resolve(tokenOf(0, 0, 0));
  }

  /** Returns the token for the next attempt, or rejects if the call must not be retried. */
  refreshRetryTokenForRetry(
    token: { getRetryCount(): number },
    error: {
      readonly errorType: string;
      readonly retryAfterHint?: Date;
      readonly error?: { readonly name?: string; readonly code?: string };
    },
  ): Promise<Token> {
    // The SDK recognizes throttling by the error code, which a response to HEAD lacks.
    const kind = isRetryableStatus(httpStatusOf(error.error)) ? throttling : kinds[error.errorType];
    const count = token.getRetryCount() + 1;
    const spentMs = (token as Token).spentMs;
    // The SDK also calls a dropped connection a timeout. A busy process finds many of those in its
    // pool, because it is late to see that the server has closed them.
    const { name, code } = error.error ?? {};
    const isTimeout = name === "TimeoutError" && code !== "ECONNRESET" && code !== "EPIPE";
    const attempts = isTimeout ? maxTimeoutAttempts : maxAttempts;
    if (kind === undefined || count >= attempts)
      return Promise.reject(new Error("No retries left"));
    const drawnMs = backoffMs(kind, count - 1, this.#random);
    const requestedAtMs = (error.retryAfterHint?.getTime() ?? 0) - Date.now();
    const leftMs = kind.totalPauseMs - spentMs;
    if (leftMs <= 0 || requestedAtMs > leftMs) return Promise.reject(new Error("No retries left"));
    const pauseMs = Math.min(Math.max(drawnMs, requestedAtMs), leftMs);
    return Promise.resolve(tokenOf(count, pauseMs, spentMs + pauseMs));
  }

  recordSuccess(): void {
    // Calls share no retry budget, so there is nothing to record.
  }
}

function tokenOf(count: number, delayMs: number, spentMs: number): Token {
  return { getRetryCount: () => count, getRetryDelay: () => delayMs, spentMs };
}
