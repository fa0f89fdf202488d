/**
 * Decides whether a heartbeat response may extend the worker's write-back lease.
 *
 * Invariant: a lease ends at most its full length after the start of a round in which a quorum
 * confirmed this leader. The next leader's term begins after that start, however long a deposed
 * leader takes to step down.
 */
import { type Clock, waitAtMost } from "../../lib/clock.ts";
import type { Leadership } from "../runtime/leadership.ts";

/** Shorter than the deadline of a heartbeat. */
const maxWaitMs = 10_000;
/**
 * A busy worker sends a heartbeat for every few tasks. They share a confirmation for this share of
 * a lease, and get a lease that is shorter by its age.
 */
const reuseShare = 1 / 50;

export interface LeaseGrantOptions {
  readonly clock: Clock;
  readonly leadership: Pick<Leadership, "leaderTerm">;
  readonly raft: { readIndex(): Promise<unknown> };
}

export class LeaseGrants {
  readonly #options: LeaseGrantOptions;
  readonly #leaseMs: number;
  #confirmed: { readonly term: number; readonly startMs: number } | undefined;

  constructor(options: LeaseGrantOptions, leaseMs: number) {
    this.#options = options;
    this.#leaseMs = leaseMs;
  }

  /**
   * Starts the confirmation, which runs during the heartbeat's long poll. The returned function gives
   * the length of the lease to grant, which is 0 if no quorum has confirmed this leader.
   */
  prepare(): () => Promise<number> {
    const { leadership } = this.#options;
    const termAtArrival = leadership.leaderTerm?.term;
    const early = this.#confirm();
    return async () => {
      const { term, ageMs } = await (leadership.leaderTerm?.term === termAtArrival
        ? early
        : this.#confirm());
      return term !== undefined && term === leadership.leaderTerm?.term ? this.#leaseMs - ageMs : 0;
    };
  }

  async #confirm(): Promise<{ term: number | undefined; ageMs: number }> {
    const { clock, leadership } = this.#options;
    const [known, startMs] = [this.#confirmed, clock.monotonicMs()];
    if (known !== undefined && known.term === leadership.leaderTerm?.term) {
      const ageMs = Math.ceil(startMs - known.startMs);
      if (ageMs < reuseShare * this.#leaseMs) return { term: known.term, ageMs };
    }
    // The worker sends its next heartbeat only after this response. If the response waited long for a
    // quorum, the leader would take the worker for silent.
    const term = await confirmedTerm(this.#options, Math.min(this.#leaseMs / 3, maxWaitMs));
    if (term !== undefined) this.#confirmed = { term, startMs };
    return { term, ageMs: 0 };
  }
}

/** Returns the term that this master leads, if a quorum confirms it within `timeoutMs`. */
function confirmedTerm(
  { clock, leadership, raft }: LeaseGrantOptions,
  timeoutMs: number,
): Promise<number | undefined> {
  const term = leadership.leaderTerm?.term;
  if (term === undefined) return Promise.resolve(undefined);
  const confirmed = raft.readIndex().then(() => term);
  return waitAtMost(timeoutMs, confirmed, clock).catch(() => undefined);
}
