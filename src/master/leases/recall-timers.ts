/**
 * Decides when a leader may revoke a recalled directory lease. It does no I/O and reads no clock.
 * Times are the leader's monotonic milliseconds, and each leader term starts with a new instance.
 *
 * Invariant: a recall is due no sooner than `revokeAfterMs` after this leader saw it applied.
 */
import type { SessionId } from "../../lib/ids.ts";
import { type LeaseRecall, revokeAfterMs } from "../../rpc/protocol/directory-leases.ts";

/**
 * A holder that has not answered for this long is probably dead. Recalling its other leases then
 * lets their waits overlap. They cannot just be revoked: a slow holder still renews them.
 */
export const unresponsiveAfterMs = 2000;

export class RecallTimers {
  readonly #open = new Map<string, { readonly recall: LeaseRecall; readonly seenAtMs: number }>();

  get size(): number {
    return this.#open.size;
  }

  /** Starts the timer of a recall that is in the applied state, unless it is running. */
  seen(recall: LeaseRecall, nowMs: number): void {
    const key = `${recall.session} ${recall.directory} ${recall.id} ${recall.keepsShared}`;
    if (!this.#open.has(key)) this.#open.set(key, { recall, seenAtMs: nowMs });
  }

  /** Stops the timers of answered recalls. */
  prune(isAnswered: (recall: LeaseRecall) => boolean): void {
    for (const [key, { recall }] of this.#open) if (isAnswered(recall)) this.#open.delete(key);
  }

  /** Returns the recalls that may now be enforced. */
  due(nowMs: number): LeaseRecall[] {
    return this.#seenBy(nowMs - revokeAfterMs);
  }

  /** Returns the sessions whose leases should all be recalled. */
  unresponsive(nowMs: number): SessionId[] {
    return [...new Set(this.#seenBy(nowMs - unresponsiveAfterMs).map(({ session }) => session))];
  }

  #seenBy(atMs: number): LeaseRecall[] {
    return [...this.#open.values()]
      .filter(({ seenAtMs }) => seenAtMs <= atMs)
      .map(({ recall }) => recall);
  }
}
