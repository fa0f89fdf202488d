/**
 * Wakes the calls that the masters have queued for a lock or a write lease. The change feed reports
 * the end of each wait, so a waiting call sends nothing while the feed is connected.
 *
 * A notification can overtake the response that it refers to, because the feed may come from another
 * master. Recent notifications are therefore remembered.
 */
import type { Clock } from "../../lib/clock.ts";
import { addToSet, deleteFromSet } from "../../lib/collections/groups.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { LeaseWait } from "../../lib/errors.ts";
import { type InodeId, indexOfPosition, type Position, type WriteId } from "../../lib/ids.ts";
import type { MetadataCache } from "../metadata/cache.ts";
import type { Session } from "./session.ts";

/** How often a waiting call asks the masters while the feed is down. */
export const pollWithoutFeedMs = 1000;
/** More than the requests that a session can have in flight. */
const maxRemembered = 4096;

interface WaitsOptions {
  readonly clock: Clock;
  readonly cache: Pick<MetadataCache, "isFeedLive">;
  readonly session: Pick<Session, "current" | "mutate">;
}

export class Waits {
  readonly #options: WaitsOptions;
  /** The callbacks of each wait, by the log position of the request that began it. */
  readonly #watchers = new Map<Position, Set<() => void>>();
  readonly #ended = lru<Position, boolean>(maxRemembered);
  /** The log index of the latest recall of each file's write lease. */
  readonly #recalls = lru<InodeId, number>(maxRemembered);
  #gapCount = 0;

  constructor(options: WaitsOptions) {
    this.#options = options;
  }

  /** How often notifications may have been missed. */
  get gapCount(): number {
    return this.#gapCount;
  }

  /** Takes the notifications of the log entry at `index`. */
  notify(index: number, endedWaits: readonly Position[], recalled: readonly InodeId[]): void {
    for (const inode of recalled) this.#recalls.set(inode, index);
    for (const wait of endedWaits) {
      this.#ended.set(wait, true);
      for (const wake of [...(this.#watchers.get(wait) ?? [])]) wake();
    }
  }

  /** Makes every waiting call ask again, after a gap in the feed or the end of the session. */
  wakeAll(): void {
    this.#gapCount++;
    for (const wake of [...this.#watchers.values()].flatMap((each) => [...each])) wake();
  }

  /** Returns whether the feed has reported a recall of the lease with this write id. */
  isRecalled(inode: InodeId, writeId: WriteId): boolean {
    return (this.#recalls.get(inode) ?? -1) >= indexOfPosition(writeId as number as Position);
  }

  /** Calls `wake` whenever `wait` may have ended. Returns a function that unsubscribes. */
  watch(wait: Position, wake: () => void): () => void {
    addToSet(this.#watchers, wait, wake);
    return () => deleteFromSet(this.#watchers, wait, wake);
  }

  /**
   * Resolves when a request that was queued for a write lease should be repeated, or within a second
   * after `isOver` becomes true. `gapCount` is the value from before the request was sent.
   */
  async untilTurn({ wait }: LeaseWait, gapCount: number, isOver: () => boolean): Promise<void> {
    const { clock, cache } = this.#options;
    while (!this.#ended.has(wait) && gapCount === this.#gapCount && !isOver()) {
      let stops: (() => void)[] = [];
      await new Promise<void>((resolve) => {
        stops = [this.watch(wait, resolve), clock.after(pollWithoutFeedMs, resolve)];
      });
      for (const stop of stops) stop();
      if (!cache.isFeedLive) return;
    }
  }

  /** Leaves the queue of a write lease in the background, so that nobody waits out the turn. */
  leave({ inode, wait }: LeaseWait): void {
    const { session } = this.#options;
    if (session.current === undefined) return;
    session
      .mutate([{ kind: "endLeaseWait", inode, wait }], { session: session.current })
      .catch(() => undefined);
  }
}
