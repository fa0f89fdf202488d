/**
 * Queues notifications that block files were persisted, so that their holders can evict them after
 * the next heartbeat. Losing a notification is harmless: workers report their dirty replicas
 * repeatedly, and those responses release them too.
 */
import type { WorkerId } from "../../lib/ids.ts";
import type { StateEvent } from "../state/core/context.ts";
import type { BlockFileName } from "../state/content/block-files.ts";

/** Queue limit per worker. Further replicas are released when the worker next reports them. */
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

  /** Dequeues a worker's next notifications. The caller must check that they are still valid. */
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
