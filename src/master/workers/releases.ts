/**
 * Tells workers of the block files that they need not keep any more, since a store has them, with their next heartbeat: so there is
 * room soon after a persist. It may get lost: what a worker keeps it reports again and again, and learns then as well what may go.
 */
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import type { StateEvent } from "../state/core/context.ts";

/** For each worker; what comes beyond them it learns in the other way. */
const maxWaiting = 20_000;
const maxAtOnce = 5000;

interface Released {
  readonly inode: InodeId;
  readonly writeId: WriteId;
}

export class Releases {
  readonly #waiting = new Map<WorkerId, Released[]>();

  /** Takes what an entry did. */
  applied(events: readonly StateEvent[]): void {
    for (const event of events) {
      if (event.kind !== "dutiesEnded") continue;
      const { inode, writeId, holders } = event;
      for (const holder of holders) this.#add(holder, { inode, writeId });
    }
  }

  /** What the worker is to be told now: whether it still holds is to be looked at. */
  take(worker: WorkerId): readonly Released[] {
    const waiting = this.#waiting.get(worker) ?? [];
    const taken = waiting.splice(0, maxAtOnce);
    if (waiting.length === 0) this.#waiting.delete(worker);
    return taken;
  }

  #add(worker: WorkerId, released: Released): void {
    const waiting = this.#waiting.get(worker) ?? [];
    this.#waiting.set(worker, waiting);
    if (waiting.length < maxWaiting) waiting.push(released);
  }
}
