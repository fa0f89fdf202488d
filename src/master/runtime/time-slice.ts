/** Time that a turn of the event loop may give to one kind of work: the leader's heartbeats go out in the same loop. */
import { type Clock, sleepOn } from "../../lib/clock.ts";

export class TurnTime {
  readonly #clock: Clock;
  readonly #maxMs: number;
  #endMs: number | undefined;

  /** `maxMs`: after so long a turn begins nothing more of the work. */
  constructor(clock: Clock, maxMs: number) {
    this.#clock = clock;
    this.#maxMs = maxMs;
  }

  /** The time begins with the first question of a turn. */
  get isSpent(): boolean {
    const nowMs = this.#clock.monotonicMs();
    if (this.#endMs === undefined) {
      this.#endMs = nowMs + this.#maxMs;
      setImmediate(() => (this.#endMs = undefined));
    }
    return nowMs >= this.#endMs;
  }

  /** Resolves when there is time again: a third of it at most goes to the work. Throws the signal's reason once it is aborted. */
  async rest(signal: AbortSignal): Promise<void> {
    signal.throwIfAborted();
    while (this.isSpent) {
      await sleepOn(this.#clock, 2 * this.#maxMs, signal);
      // Else this would go on without a pause, and no other turn ever come that has time again.
      signal.throwIfAborted();
    }
  }
}
