/** The ready operations of one lane, in the order of their ranks (`PendingWriteback.rank`). */
import { SortedIds } from "../../lib/collections/sorted-ids.ts";
import type { PendingWriteback } from "./pending-op.ts";

export class ReadyLane {
  readonly #ranks = new SortedIds<number>();
  /** Operations share a rank if one takes the others along. */
  readonly #byRank = new Map<number, Set<PendingWriteback>>();
  #size = 0;

  get size(): number {
    return this.#size;
  }

  /** The operation's rank must not change until it is deleted. */
  add(pending: PendingWriteback): void {
    const peers = this.#byRank.get(pending.rank) ?? new Set();
    this.#byRank.set(pending.rank, peers.add(pending));
    this.#ranks.add(pending.rank);
    this.#size++;
  }

  delete(pending: PendingWriteback): void {
    const peers = this.#byRank.get(pending.rank);
    if (peers?.delete(pending) !== true) return;
    this.#size--;
    if (peers.size > 0) return;
    this.#byRank.delete(pending.rank);
    this.#ranks.delete(pending.rank);
  }

  /** The lane may change meanwhile. */
  *[Symbol.iterator](): Iterator<PendingWriteback> {
    for (const rank of this.#ranks) yield* this.#byRank.get(rank)!;
  }
}
