/**
 * Decides whether a heartbeat response may extend the worker's write-back lease.
 *
 * Invariant: a lease is granted only if a quorum confirmed this leader after the heartbeat arrived.
 * The next leader's term therefore begins after the lease did, however long a deposed leader takes
 * to step down.
 */
import type { Clock } from "../../lib/clock.ts";
import type { Leadership } from "../runtime/leadership.ts";

/** Shorter than the deadline of a heartbeat. */
const maxWaitMs = 10_000;

export interface LeaseGrantOptions {
  readonly clock: Clock;
  readonly leadership: Pick<Leadership, "leaderTerm">;
  readonly raft: { readIndex(): Promise<unknown> };
}

/**
 * Starts the confirmation, which runs during the heartbeat's long poll. The returned function gives
 * the length of the lease to grant: `leaseMs`, or 0 if no quorum has confirmed this leader.
 */
export function prepareLeaseGrant(
  options: LeaseGrantOptions,
  leaseMs: number,
): () => Promise<number> {
  const { leadership } = options;
  // Give up early, or the worker would seem silent while its response is held back.
  const confirm = () => confirmedTerm(options, Math.min(leaseMs / 3, maxWaitMs));
  const termAtArrival = leadership.leaderTerm?.term;
  const early = confirm();
  return async () => {
    const term = await (leadership.leaderTerm?.term === termAtArrival ? early : confirm());
    return term !== undefined && term === leadership.leaderTerm?.term ? leaseMs : 0;
  };
}

/** Returns the term that this master leads, if a quorum confirms it within `timeoutMs`. */
function confirmedTerm(
  { clock, leadership, raft }: LeaseGrantOptions,
  timeoutMs: number,
): Promise<number | undefined> {
  const term = leadership.leaderTerm?.term;
  if (term === undefined) return Promise.resolve(undefined);
  return new Promise((resolve) => {
    const cancel = clock.after(timeoutMs, () => resolve(undefined));
    void raft
      .readIndex()
      .then(
        () => resolve(term),
        () => resolve(undefined),
      )
      .finally(cancel);
  });
}
