/**
 * Who may make a full report now. A worker has millions of block files to tell of, and after a master was wiped all workers have
 * to: a few do it at a time, and the others wait for their turn, known by what they told before.
 *
 * Invariants
 * 1. At most `maxAtOnce` have a slot. Who says nothing for `silentMs` has none any more; if it goes on, it is listened to.
 * 2. Slots are given in the order in which they were first asked for.
 */
import type { Clock } from "../../lib/clock.ts";
import type { WorkerId } from "../../lib/ids.ts";

/** Pages of a thousand block files take a master some milliseconds each, one after the other. */
const maxAtOnce = 3;
/** Who waits is answered after five seconds at most, and asks again; who has a slot sends page after page. */
const silentMs = 7000;

export class ReportSlots {
  readonly #clock: Clock;
  /** When each was last heard of; monotonic. */
  readonly #held = new Map<WorkerId, number>();
  /** The same, in the order of their first request. */
  readonly #waiting = new Map<WorkerId, number>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Asks for a slot, or again for one whose answer was lost; whether the worker has it now. */
  take(worker: WorkerId): boolean {
    const now = this.#clock.monotonicMs();
    for (const each of [this.#held, this.#waiting]) {
      for (const [other, heardMs] of each) if (now - heardMs > silentMs) each.delete(other);
    }
    if (!this.#held.has(worker)) {
      this.#waiting.set(worker, now);
      const next = [...this.#waiting.keys()].slice(0, maxAtOnce - this.#held.size);
      if (!next.includes(worker)) return false;
      this.#waiting.delete(worker);
    }
    this.#held.set(worker, now);
    return true;
  }

  /** A report came that needs no slot, or is a page of one that does. */
  heard(worker: WorkerId, { goesOn }: { readonly goesOn: boolean }): void {
    if (!goesOn) this.#held.delete(worker);
    else if (this.#held.has(worker)) this.#held.set(worker, this.#clock.monotonicMs());
    this.#waiting.delete(worker);
  }
}
