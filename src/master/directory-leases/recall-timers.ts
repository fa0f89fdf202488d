/**
 * Times directory lease recalls. A recall asks a client to give up its lease, and the leader may
 * revoke the lease if the client does not respond in time. Followers run the timers too, so that
 * repeated failovers cannot restart them and postpone a revocation.
 *
 * Invariant: a lease is revoked no sooner than `revokeAfterMs` after this master applied its
 * recall.
 */
import type { Clock } from "../../lib/clock.ts";
import type { SessionId } from "../../lib/ids.ts";
import { type LeaseRecall, revokeAfterMs } from "../../rpc/protocol/directory-leases.ts";
import type { PointReader } from "../metastore/types.ts";
import { isAnswered } from "../state/directory-leases/table.ts";

/**
 * A client that ignores a lease recall for this long is probably dead. All its other leases are
 * then recalled too, so that their timeouts run concurrently. They cannot be revoked at once,
 * because the client may only be slow and still rely on them.
 */
export const unresponsiveAfterMs = 2000;

export class RecallTimers {
  readonly #open = new Map<string, { readonly recall: LeaseRecall; readonly seenAtMs: number }>();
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
      if (!this.#open.has(key))
        this.#open.set(key, { recall, seenAtMs: this.#clock.monotonicMs() });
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

  /** Returns the recalls that have timed out, so that their leases may be revoked. */
  due(): LeaseRecall[] {
    return this.#olderThan(revokeAfterMs);
  }

  /** Returns the sessions that have ignored a lease recall for at least `unresponsiveAfterMs`. */
  unresponsive(): SessionId[] {
    const ignored = this.#olderThan(unresponsiveAfterMs).filter(({ user }) => user === undefined);
    return [...new Set(ignored.map(({ session }) => session))];
  }

  #olderThan(ageMs: number): LeaseRecall[] {
    const atMs = this.#clock.monotonicMs() - ageMs;
    return [...this.#open.values()]
      .filter(({ seenAtMs }) => seenAtMs <= atMs)
      .map(({ recall }) => recall);
  }
}
