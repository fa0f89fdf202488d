/**
 * The shared retry policies. Choose one by what is awaited. A component defines its own only for a
 * reason that it states in a comment.
 */

export interface RetryPolicy {
  /** The first pause. It doubles with each further failure. 0 retries at once. */
  readonly firstMs: number;
  /** The longest pause. */
  readonly maxMs: number;
  /** The most attempts, including the first. Unlimited by default. */
  readonly attempts?: number;
  /** Shortens each pause by a random share of up to a half, so that competitors drift apart. */
  readonly hasJitter?: boolean;
}

export const policies = {
  /** Another client won a race. It has made progress, so there is nothing to wait for. */
  race: { firstMs: 0, maxMs: 0, attempts: 20 },
  /** Like `race`, where each attempt reads data again or sends requests to a UFS. */
  costlyRace: { firstMs: 0, maxMs: 0, attempts: 5 },
  /** Resumes an interrupted download from a UFS. Its requests have already backed off. */
  download: { firstMs: 0, maxMs: 0, attempts: 4 },
  /** Polls state on this machine, which costs almost nothing. */
  localPoll: { firstMs: 5, maxMs: 20 },
  /** Polls with a request, while a caller waits for the result. */
  poll: { firstMs: 20, maxMs: 250 },
  /** Something is held or overloaded, and is usually free again within milliseconds. */
  busy: { firstMs: 10, maxMs: 200 },
  /** A connection or a transfer failed, and the next one will probably work. */
  transient: { firstMs: 20, maxMs: 500 },
  /** A server of the cluster is down. The pause does not grow, so its return is noticed soon. */
  reconnect: { firstMs: 200, maxMs: 200 },
  /** Polls or retries something that takes seconds, or for which nobody waits. */
  slow: { firstMs: 500, maxMs: 500 },
  /** Starts a process, a job or a larger step again. */
  restart: { firstMs: 200, maxMs: 5000 },
  /** Background work that may fail for hours. */
  background: { firstMs: 1000, maxMs: 60_000 },
} as const satisfies Record<string, RetryPolicy>;
