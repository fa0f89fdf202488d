/**
 * Times directory lease recalls. A recall asks a client to give up its lease, and the leader may
 * revoke the lease if the client does not respond in time. Followers run the timers too, so that
 * repeated failovers cannot restart them and postpone a revocation.
 *
 * Invariants
 * 1. A lease is revoked no sooner than `revokeAfterMs` after this master applied its recall.
 * 2. A holder that may have deferred changes keeps a shared lease, which holds off other clients'
 *    changes, until its session ends or it has ignored the recall for as long as a session lasts.
 */
import type { Clock } from "../../lib/clock.ts";
import type { SessionId } from "../../lib/ids.ts";
import { type LeaseRecall, revokeAfterMs } from "../../rpc/protocol/directory-leases.ts";
import type { PointReader } from "../metastore/types.ts";
import { clockOf, sessionOf } from "../state/core/queries.ts";
import { isAnswered, leaseOf } from "../state/directory-leases/table.ts";

/**
 * A client that ignores a lease recall for this long is probably dead. All its other leases are
 * then recalled too, so that their timeouts run concurrently. They cannot be revoked at once,
 * because the client may only be slow and still rely on them.
 */
export const unresponsiveAfterMs = 2000;

interface Timer {
  readonly recall: LeaseRecall;
  /** When this master first saw the recall, by its monotonic clock and in cluster time. */
  readonly seenAtMs: number;
  readonly clusterTimeMs: number;
}

export class RecallTimers {
  readonly #open = new Map<string, Timer>();
  readonly #reader: PointReader;
  readonly #clock: Clock;
  #sizeAfterPrune = 0;

  constructor(reader: PointReader, clock: Clock) {
    this.#reader = reader;
    this.#clock = clock;
  }

  get size(): number {
    return this.#open.size;
  }

  /** Starts a timer for each of these committed lease recalls that does not have one yet. */
  seen(recalls: readonly LeaseRecall[] = []): void {
    for (const recall of recalls) {
      const { session, directory, id, keepsShared, user } = recall;
      // The sessions of a user recall share one timer.
      const key =
        user === undefined ? `${session} ${directory} ${id} ${keepsShared}` : `${user} ${id}`;
      if (this.#open.has(key)) continue;
      const { clusterTimeMs } = clockOf(this.#reader);
      this.#open.set(key, { recall, seenAtMs: this.#clock.monotonicMs(), clusterTimeMs });
    }
    // Followers do not call `prune` periodically, so prune whenever the map has doubled in size.
    if (this.size > 2 * this.#sizeAfterPrune) this.prune();
  }

  /** Removes the timers of lease recalls to which the client has responded. */
  prune(): void {
    for (const [key, { recall }] of this.#open)
      if (isAnswered(this.#reader, recall)) this.#open.delete(key);
    this.#sizeAfterPrune = this.size;
  }

  /** Returns the revocations that are due, and whether any other waits for its holder's session. */
  due(): { revocations: LeaseRecall[]; awaitsSession: boolean } {
    const revocations: LeaseRecall[] = [];
    let awaitsSession = false;
    for (const timer of this.#olderThan(revokeAfterMs)) {
      const { recall } = timer;
      const lease = recall.user === undefined ? leaseOf(this.#reader, recall) : undefined;
      // A program creates a lock file with O_EXCL, and its mount stalls before it has committed the
      // name. If the lease ended now, the same create would succeed on another mount too. Reads
      // need not wait, so an exclusive lease is downgraded.
      const mayHaveChanges = lease?.isExclusive === true || lease?.mayHaveChanges === true;
      if (!mayHaveChanges || !this.#mayStillCommit(timer)) revocations.push(recall);
      else if (lease.isExclusive) revocations.push({ ...recall, keepsShared: true });
      else awaitsSession = true;
    }
    return { revocations, awaitsSession };
  }

  /** Sessions expire in cluster time, which stands still while there is no leader. */
  #mayStillCommit({ recall, clusterTimeMs }: Timer): boolean {
    const session = sessionOf(this.#reader, recall.session);
    if (session === undefined || session.closing) return false;
    return clockOf(this.#reader).clusterTimeMs - clusterTimeMs < session.timeoutMs;
  }

  /** Returns the sessions that have ignored a lease recall for at least `unresponsiveAfterMs`. */
  unresponsive(): SessionId[] {
    const recalls = this.#olderThan(unresponsiveAfterMs).map(({ recall }) => recall);
    const ignored = recalls.filter(({ user }) => user === undefined);
    return [...new Set(ignored.map(({ session }) => session))];
  }

  #olderThan(ageMs: number): Timer[] {
    const atMs = this.#clock.monotonicMs() - ageMs;
    return [...this.#open.values()].filter(({ seenAtMs }) => seenAtMs <= atMs);
  }
}
