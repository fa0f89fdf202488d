/**
 * When a request is sent again that a store refused for being busy, or that broke off. Pauses grow and are drawn at random, so
 * that many clients do not come back at once.
 *
 * Invariant: a call ends within the deadline that it has under guard, with what the store said, so that a store that asks to
 * slow down does not pass for one that is away.
 */

interface Kind {
  /** The longest first pause; each further one may be twice as long. */
  readonly firstPauseMs: number;
  readonly longestPauseMs: number;
  /** All pauses together. */
  readonly attemptTimeoutMs: number;
}

const throttling: Kind = { firstPauseMs: 500, longestPauseMs: 4000, attemptTimeoutMs: 7000 };
const kinds: Readonly<Record<string, Kind>> = {
  /** 500, 502, 503, 504, cut connections, a clock that was wrong. */
  TRANSIENT: { firstPauseMs: 100, longestPauseMs: 800, attemptTimeoutMs: 2000 },
  /** SlowDown, 429. */
  THROTTLING: throttling,
};
const maxAttempts = 8;
/** For a server that keeps silent: each attempt lasts as long as the connection has patience. */
const maxSilentAttempts = 2;

/** What the client library keeps for one call. */
interface Token {
  getRetryCount(): number;
  getRetryDelay(): number;
  readonly spentMs: number;
}

export class Retries {
  readonly #random: () => number;

  /** `random` draws from [0, 1). */
  constructor(random: () => number = Math.random) {
    this.#random = random;
  }

  acquireInitialRetryToken(): Promise<Token> {
    return Promise.resolve(tokenOf(0, 0, 0));
  }

  /** Rejects when the error is to be told. */
  refreshRetryTokenForRetry(
    token: { getRetryCount(): number },
    error: {
      readonly errorType: string;
      readonly retryAfterHint?: Date;
      readonly error?: { readonly name?: string };
    },
  ): Promise<Token> {
    const kind = kinds[error.errorType];
    const count = token.getRetryCount() + 1;
    const spentMs = (token as Token).spentMs;
    const attempts = error.error?.name === "TimeoutError" ? maxSilentAttempts : maxAttempts;
    if (kind === undefined || count >= attempts) return Promise.reject(new Error("No more"));
    const longest = Math.min(kind.firstPauseMs * 2 ** (count - 1), kind.longestPauseMs);
    const drawnMs = drawn(longest, this.#random());
    const askedMs = (error.retryAfterHint?.getTime() ?? 0) - Date.now();
    const pauseMs = Math.max(drawnMs, askedMs);
    if (spentMs + pauseMs > kind.attemptTimeoutMs) return Promise.reject(new Error("No more"));
    return Promise.resolve(tokenOf(count, pauseMs, spentMs + pauseMs));
  }

  recordSuccess(): void {
    // Each call has its own patience.
  }
}

/** A pause before what a store refused for being busy is asked for in another way. */
export function throttledPauseMs(): number {
  return drawn(throttling.firstPauseMs, Math.random());
}

/** `random` is in [0, 1). */
function drawn(longestMs: number, random: number): number {
  return Math.ceil(longestMs * (0.5 + random / 2));
}

function tokenOf(count: number, delayMs: number, spentMs: number): Token {
  return { getRetryCount: () => count, getRetryDelay: () => delayMs, spentMs };
}
