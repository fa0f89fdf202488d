/**
 * Group commit for concurrent closes, so that they share their requests to workers and masters. A
 * group is sent once it has as many writers as were active during the previous commit. If fewer
 * arrive, it is sent after waiting at most as long as that commit took. A lone writer never waits.
 * Compare ext4's `max_batch_time`.
 *
 * Invariant: groups do not wait for each other, so a stalled commit delays no later one.
 */
import type { Clock } from "../../lib/clock.ts";

const maxWaitMs = 50;

export class GroupCommit<T> {
  readonly #clock: Clock;
  readonly #commit: (group: readonly T[]) => Promise<unknown>;
  readonly #waiting: T[] = [];
  #inFlight = 0;
  /** The highest number of items waiting or in flight at once since the last group was sent. */
  #peak = 0;
  #expected = 1;
  #waitMs = 0;
  #cancelTimer: (() => void) | undefined;

  /** `commit` must not reject. */
  constructor(clock: Clock, commit: (group: readonly T[]) => Promise<unknown>) {
    this.#clock = clock;
    this.#commit = commit;
  }

  add(item: T): void {
    this.#waiting.push(item);
    this.#peak = Math.max(this.#peak, this.#inFlight + this.#waiting.length);
    if (this.#waiting.length >= this.#expected || this.#waitMs === 0) void this.#send();
    else this.#cancelTimer ??= this.#clock.after(this.#waitMs, () => void this.#send());
  }

  async #send(): Promise<void> {
    this.#cancelTimer?.();
    this.#cancelTimer = undefined;
    const group = this.#waiting.splice(0);
    const startedMs = this.#clock.monotonicMs();
    this.#inFlight += group.length;
    this.#peak = this.#inFlight;
    await this.#commit(group);
    this.#waitMs = Math.min(maxWaitMs, Math.floor(this.#clock.monotonicMs() - startedMs));
    this.#expected = this.#peak;
    this.#inFlight -= group.length;
  }
}
