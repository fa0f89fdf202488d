/**
 * Slows the clients of a mount whose write-back queue does not fit in the leader's memory. The newest
 * upload of a file that is saved again and again is at the end of the queue, so it would never be
 * loaded while writers keep the queue that long. None of this state is replicated.
 *
 * Invariant: only the response to an applied request is delayed, and for at most `maxWaitMs`.
 */
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { Position } from "../../lib/ids.ts";
import { scopedWait } from "../../lib/scoped-wait.ts";

/** This many operations must end for each one that a client adds, so that the queue shrinks. */
const endedPerQueued = 2;
/** Well below the time after which a client repeats its request. */
export const maxWaitMs = 2000;
/** The leader's own commands queue operations too, and no response claims those. */
const maxUnclaimed = 8192;

export class Backpressure {
  readonly #clock: Clock;
  /** How many operations each recent command has queued. */
  readonly #queued = lru<Position, number>(maxUnclaimed);
  /** The delayed responses in order, each with the value of `#ended` that releases it. */
  readonly #delayed = new Set<{ readonly due: number; readonly release: () => void }>();
  #ended = 0;
  #lastDue = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  queued(position: Position): void {
    this.#queued.set(position, (this.#queued.get(position) ?? 0) + 1);
  }

  ended(): void {
    this.#ended++;
    for (const { due, release } of this.#delayed) {
      if (due > this.#ended) break;
      release();
    }
  }

  releaseAll(): void {
    for (const { release } of this.#delayed) release();
  }

  /** Returns the wait of the request whose commands begin at `first`, if they queued anything. */
  delay(first: Position, commandCount: number): Promise<void> | undefined {
    let count = 0;
    for (let position = first; position < first + commandCount; position++) {
      count += this.#queued.get(position) ?? 0;
      this.#queued.delete(position);
    }
    if (count === 0) return undefined;
    // Requests take turns. If they counted the same operations, ten clients would add five for each.
    this.#lastDue = Math.max(this.#lastDue, this.#ended) + endedPerQueued * count;
    return scopedWait(({ resolve, onEnd }) => {
      const delayed = { due: this.#lastDue, release: resolve };
      this.#delayed.add(delayed);
      onEnd(() => this.#delayed.delete(delayed));
      onEnd(this.#clock.after(maxWaitMs, resolve));
    });
  }
}
