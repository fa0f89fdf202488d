/**
 * Lets a few operations for which callers wait pass a mount's backlog, each after the operations that
 * it depends on. A write-through file would otherwise wait for all that a yield window has gathered.
 */
import type { WritebackOpId } from "../../lib/ids.ts";
import type { Decide, MountQueue } from "./mount-queue.ts";
import type { PendingWriteback } from "./pending-op.ts";
import { maxOps } from "./yield-window.ts";

/** Expedited operations need no free slot, so many of them would starve the backlog. */
const maxExpedited = 8;

export class ExpeditedOps {
  readonly #queue: MountQueue;
  readonly #ids = new Set<WritebackOpId>();

  constructor(queue: MountQueue) {
    this.#queue = queue;
  }

  /** Returns false if nothing has changed. Callers poll, so a rejected operation gets another chance. */
  add(id: WritebackOpId): boolean {
    // Its blockers are known only once all earlier operations are loaded. Far down a long queue, that
    // would take too much memory and time.
    const isTooFar = id > (this.#queue.lastId ?? 0) + maxOps;
    if (isTooFar || this.#ids.has(id) || this.#ids.size >= maxExpedited) return false;
    this.#ids.add(id);
    return true;
  }

  delete(id: WritebackOpId): void {
    this.#ids.delete(id);
  }

  get hasUnloaded(): boolean {
    return Math.max(...this.#ids) > (this.#queue.lastId ?? 0);
  }

  /** Starts and returns the next step of each operation, as far as `decide` allows. */
  start(decide: Decide): PendingWriteback[] {
    const started: PendingWriteback[] = [];
    for (const id of this.#ids) {
      if (id > (this.#queue.lastId ?? 0)) continue;
      const head = this.#queue.headOf(id);
      // A chain that is stuck gives up its place, which another caller can use.
      if (head === undefined || head.attempts > 0 || head.op.failed !== undefined) {
        this.#ids.delete(id);
      } else if (head.phase === "ready" && this.#queue.offer(head, "expedited", decide) === "now") {
        started.push(head);
      }
    }
    return started;
  }
}
