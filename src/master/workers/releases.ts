/**
 * Queues notifications that tell workers, in the next heartbeat response, which block files are now
 * persisted and may be evicted. Losing a notification is harmless: workers periodically report
 * their dirty replicas, and the response carries the same information.
 */
import type { WorkerId } from "../../lib/ids.ts";
import type { StateEvent } from "../state/context/context.ts";
import type { BlockFileName } from "../state/extents/block-files.ts";

/**
 * Maximum queued notifications per worker. Further ones are dropped, and the worker catches up when
 * it next reports its dirty replicas.
 */
const maxWaiting = 20_000;
const maxPerHeartbeat = 5000;

export class Releases {
  readonly #waiting = new Map<WorkerId, BlockFileName[]>();

  /** Handles the events of an applied log entry. */
  applied(events: readonly StateEvent[]): void {
    for (const event of events) {
      if (event.kind !== "holdersReleased") continue;
      const { inode, writeId, holders } = event;
      for (const holder of holders) this.#add(holder, { inode, writeId });
    }
  }

  /**
   * Dequeues the next block files that a worker may evict. The caller must check that each is still
   * evictable before notifying the worker.
   */
  take(worker: WorkerId): readonly BlockFileName[] {
    const waiting = this.#waiting.get(worker) ?? [];
    const taken = waiting.splice(0, maxPerHeartbeat);
    if (waiting.length === 0) this.#waiting.delete(worker);
    return taken;
  }

  #add(worker: WorkerId, released: BlockFileName): void {
    const waiting = this.#waiting.get(worker) ?? [];
    this.#waiting.set(worker, waiting);
    if (waiting.length < maxWaiting) waiting.push(released);
  }
}
