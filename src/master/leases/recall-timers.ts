/**
 * Decides when a leader may revoke a recalled directory lease. Every master keeps one instance
 * across terms, as a follower too, so that repeated failovers cannot postpone a revocation.
 *
 * Invariant: a recall is due no sooner than `revokeAfterMs` after this master saw it applied.
 */
import type { Clock } from "../../lib/clock.ts";
import type { SessionId } from "../../lib/ids.ts";
import { type LeaseRecall, revokeAfterMs } from "../../rpc/protocol/directory-leases.ts";
import type { PointReader } from "../metastore/types.ts";
import { isAnswered } from "../state/directory-leases/table.ts";

/**
 * A holder that has not answered for this long is probably dead. Recalling its other leases then
 * lets their waits overlap. They cannot just be revoked: a slow holder still renews them.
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

  /** Starts the timers of recalls that are in the applied state, unless they are running. */
  seen(recalls: readonly LeaseRecall[] = []): void {
    for (const recall of recalls) {
      const key = `${recall.session} ${recall.directory} ${recall.id} ${recall.keepsShared}`;
      if (!this.#open.has(key))
        this.#open.set(key, { recall, seenAtMs: this.#clock.monotonicMs() });
    }
    // Followers have no periodic check. This bounds their memory at a constant cost per recall.
    if (this.size > 2 * this.#sizeAfterPrune) this.prune();
  }

  /** Stops the timers of answered recalls. */
  prune(): void {
    for (const [key, { recall }] of this.#open)
      if (isAnswered(this.#reader, recall)) this.#open.delete(key);
    this.#sizeAfterPrune = this.size;
  }

  /** Returns the recalls that may now be enforced. */
  due(): LeaseRecall[] {
    return this.#olderThan(revokeAfterMs);
  }

  /** Returns the sessions whose leases should all be recalled. */
  unresponsive(): SessionId[] {
    return [...new Set(this.#olderThan(unresponsiveAfterMs).map(({ session }) => session))];
  }

  #olderThan(ageMs: number): LeaseRecall[] {
    const atMs = this.#clock.monotonicMs() - ageMs;
    return [...this.#open.values()]
      .filter(({ seenAtMs }) => seenAtMs <= atMs)
      .map(({ recall }) => recall);
  }
}
