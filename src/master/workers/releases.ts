/**
 * Queues notifications that block files were persisted, so that their holders can evict them after
 * the next heartbeat. Losing a notification is harmless: workers report their dirty replicas
 * repeatedly, and those responses release them too.
 */
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import type { StateEvent } from "../state/core/context.ts";

/** Queue limit per worker. Further replicas are released when the worker next reports them. */
const maxWaiting = 20_000;
const maxPerHeartbeat = 5000;

interface Released {
  readonly inode: InodeId;
  readonly writeId: WriteId;
}

export class Releases {
  readonly #waiting = new Map<WorkerId, Released[]>();

  /** Handles the events of an applied log entry. */
  applied(events: readonly StateEvent[]): void {
    for (const event of events) {
      if (event.kind !== "holdersReleased") continue;
      const { inode, writeId, holders } = event;
      for (const holder of holders) this.#add(holder, { inode, writeId });
    }
  }

  /** Dequeues a worker's next notifications. The caller must check that they are still valid. */
  take(worker: WorkerId): readonly Released[] {
    const waiting = this.#waiting.get(worker) ?? [];
    const taken = waiting.splice(0, maxPerHeartbeat);
    if (waiting.length === 0) this.#waiting.delete(worker);
    return taken;
  }

  #add(worker: WorkerId, released: Released): void {
    const waiting = this.#waiting.get(worker) ?? [];
    this.#waiting.set(worker, waiting);
    if (waiting.length < maxWaiting) waiting.push(released);
  }
}
