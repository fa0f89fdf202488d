/** A simulated machine with its own clock rate, which can be paused or cut off from others. */
import type { Clock, Random } from "../../../src/lib/clock.ts";
import type { Timeline } from "../timeline.ts";

export class Host implements Clock {
  /** Messages to these hosts are held back, as TCP does, until the given simulated time. */
  readonly cutUntilMs = new Map<Host, number>();
  pausedUntilMs = 0;
  /** The last step of the timeline in which this host ran. */
  lastStep = 0;
  readonly #timeline: Timeline;
  readonly #random: Random;
  readonly #rate: number;

  constructor(timeline: Timeline, random: Random, rate: number) {
    this.#timeline = timeline;
    this.#random = random;
    this.#rate = rate;
  }

  monotonicMs(): number {
    return this.#timeline.nowMs * this.#rate;
  }

  wallMs(): number {
    return 1_700_000_000_000 + this.monotonicMs();
  }

  after(delayMs: number, callback: () => void): () => void {
    let isCancelled = false;
    this.#schedule(delayMs / this.#rate, () => {
      if (!isCancelled) callback();
    });
    return () => (isCancelled = true);
  }

  /** Resolves when a message sent now is received. Messages can overtake each other. */
  send(to: Host): Promise<void> {
    const cutMs = Math.max(0, (this.cutUntilMs.get(to) ?? 0) - this.#timeline.nowMs);
    const delayMs = this.#random.below(this.#random.below(20) === 0 ? 400 : 10);
    return new Promise((resolve) => to.#schedule(cutMs + delayMs, resolve));
  }

  #schedule(delayMs: number, action: () => void): void {
    this.#timeline.after(delayMs, () => {
      const pausedMs = this.pausedUntilMs - this.#timeline.nowMs;
      // After a pause, overdue timers and messages run in any order.
      if (pausedMs > 0) this.#schedule(pausedMs + 1 + this.#random.below(5), action);
      else {
        this.lastStep = this.#timeline.steps;
        action();
      }
    });
  }
}
