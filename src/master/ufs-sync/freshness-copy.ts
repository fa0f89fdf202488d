/**
 * A follower's copy of the leader's `Freshness`, fetched on demand. Without it, a follower would
 * have to redirect every read of a directory whose last change is older than the sync interval.
 *
 * Invariants
 * 1. A time is adopted only after the log entries that preceded it have been applied here. A follower
 *    that lags would otherwise take its old entries for the ones that the leader has just confirmed.
 * 2. `clusterTimeMs` is never behind the leader's, so no name stays fresh for longer than there.
 * 3. Nothing outlives the leader's term, because cluster time can step back at an election.
 */
import { type Clock, timeoutSignal } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { maxFreshnessQueries } from "../../rpc/protocol/master/storage.ts";
import type { RpcClient } from "../../rpc/tcp/client.ts";
import { Freshness } from "./freshness.ts";

const deadlineMs = 500;
const reportGapMs = 200;

interface FreshnessCopyOptions {
  readonly clock: Clock;
  readonly term: () => number | undefined;
  /** @throws WeirError `NotLeader` if no leader is known */
  readonly leader: () => Pick<RpcClient, "call">;
  readonly waitApplied: (index: number, signal: AbortSignal) => Promise<void>;
}

interface Query {
  readonly directory: InodeId;
  readonly name: string | undefined;
}

interface Copy {
  readonly term: number;
  readonly freshness: Freshness;
  /** Cluster time is at most this far ahead of the monotonic clock. */
  readonly offsetMs: number;
}

export class FreshnessCopy {
  readonly #options: FreshnessCopyOptions;
  #copy: Copy | undefined;
  /** The queries that wait for the request in flight to end. */
  #next: { readonly queries: Query[]; readonly done: Promise<void> } | undefined;
  #last = Promise.resolve();
  readonly #unreported = new Map<string, Query>();
  #nextReportMs = 0;

  constructor(options: FreshnessCopyOptions) {
    this.#options = options;
  }

  get freshness(): Freshness | undefined {
    return this.#current?.freshness;
  }

  /** Returns an upper bound of cluster time, which is infinite until the leader has responded. */
  clusterTimeMs(): number {
    return Math.ceil(this.#options.clock.monotonicMs() + (this.#current?.offsetMs ?? Infinity));
  }

  /** Tries to copy the times of a directory and its entry `name`. Concurrent calls are batched. */
  fetch(directory: InodeId, name: string | undefined): Promise<void> {
    if (this.#next === undefined) {
      const queries: Query[] = [];
      this.#last = this.#last.then(() => {
        this.#next = undefined;
        return this.#request(queries).catch(() => undefined);
      });
      this.#next = { queries, done: this.#last };
    }
    const { queries, done } = this.#next;
    if (queries.length === maxFreshnessQueries) return Promise.resolve();
    queries.push({ directory, name });
    return done;
  }

  /** Like `fetch`, for times that expire soon. The query shows the leader that they are in use. */
  fetchSoon(directory: InodeId, name: string | undefined): void {
    // Leave room for the queries that readers wait for.
    if (this.#unreported.size < maxFreshnessQueries / 2)
      this.#unreported.set(`${directory}/${name ?? ""}`, { directory, name });
    const nowMs = this.#options.clock.monotonicMs();
    if (nowMs < this.#nextReportMs) return;
    this.#nextReportMs = nowMs + reportGapMs;
    for (const query of this.#unreported.values()) void this.fetch(query.directory, query.name);
    this.#unreported.clear();
  }

  get #current(): Copy | undefined {
    return this.#copy?.term === this.#options.term() ? this.#copy : undefined;
  }

  async #request(queries: readonly Query[]): Promise<void> {
    const { clock, leader, waitApplied } = this.#options;
    const requestedAtMs = clock.monotonicMs();
    const signal = timeoutSignal(deadlineMs, this.#options.clock);
    const response = await leader().call(masterApi.freshness, { queries }, { deadlineMs });
    const { term, clusterTimeMs, appliedIndex, times } = response;
    await waitApplied(appliedIndex, signal);
    if (term !== this.#options.term()) return;
    const freshness = this.freshness ?? new Freshness(() => this.clusterTimeMs());
    // The leader read its clock after `requestedAtMs`, and rounded down. Assuming that it did so at
    // once, and adding a millisecond, can only overestimate cluster time (invariant 2).
    this.#copy = { term, freshness, offsetMs: clusterTimeMs + 1 - requestedAtMs };
    for (const [position, { directory, name }] of queries.entries()) {
      const { listedAtMs, rightsAtMs, nameAtMs } = times[position]!;
      if (listedAtMs !== undefined) freshness.listings.set(directory, listedAtMs);
      if (rightsAtMs !== undefined) freshness.rights.set(directory, rightsAtMs);
      if (nameAtMs !== undefined) freshness.noteName(directory, name!, nameAtMs);
    }
  }
}
