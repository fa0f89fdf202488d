/**
 * How long this process went without a turn of its event loop: in a pause no heartbeat leaves and no call is answered.
 * The longest one of the last seconds is kept, for those who look now and then.
 *
 * On a machine with more threads that want to run than processors most of a pause is waiting for one; and the host of a virtual
 * machine may stop all of it for a tenth of a second. That part is more processors' work to mend, not this code's: a pause is told with
 * it and without it.
 */
import type { Clock } from "../../lib/clock.ts";
import { type ProcessorWaits, processorWaits } from "./cpu-waits.ts";

/** Between two looks; a pause may be told shorter by so much. To look often is most of what would wake an idle master. */
const everyMs = { watched: 5, unwatched: 50 };
/** What the host takes is told apart from work as finely as this. */
const windowMs = 100;
const rememberedMs = 2500;

interface Window {
  readonly beganMs: number;
  /** When it began. */
  readonly stolenMs: readonly number[];
  pauseMs: number;
  /** Without the time in the queue of a processor. */
  turnMs: number;
}

export class Pauses {
  readonly #clock: Clock;
  readonly #waits: ProcessorWaits;
  /** The one in flight is the last. A pause belongs to that in which it began. */
  readonly #windows: Window[] = [];
  #askedMs = Number.NEGATIVE_INFINITY;
  #cancel: () => void;

  constructor(clock: Clock, waits = processorWaits()) {
    this.#clock = clock;
    this.#waits = waits;
    const nowMs = clock.monotonicMs();
    this.#openWindow(nowMs);
    this.#cancel = this.#look(nowMs, waits.queuedMs());
  }

  /** Of the last two to three seconds, in whole milliseconds. Who asks again within that time is told more exactly. */
  get longestMs(): number {
    this.#askedMs = this.#clock.monotonicMs();
    return Math.round(Math.max(...this.#windows.map(({ pauseMs }) => pauseMs)));
  }

  /**
   * The same without what the thread waited for a processor, nor what the host took of one at about that time. Since that is told
   * late, a turn counts when two more windows have begun.
   */
  get longestTurnMs(): number {
    const turns = this.#windows.slice(0, -2).map(({ turnMs, stolenMs }, place) => {
      const later = this.#windows[place + 2]!.stolenMs;
      return turnMs - Math.max(0, ...later.map((ms, each) => ms - (stolenMs[each] ?? ms)));
    });
    return Math.round(Math.max(0, ...turns));
  }

  close(): void {
    this.#cancel();
    this.#waits.close();
  }

  #look(beforeMs: number, queuedBeforeMs: number): () => void {
    const inMs = beforeMs - this.#askedMs < rememberedMs ? everyMs.watched : everyMs.unwatched;
    return this.#clock.after(inMs, () => {
      const nowMs = this.#clock.monotonicMs();
      const queuedMs = this.#waits.queuedMs();
      const pauseMs = nowMs - beforeMs - inMs;
      const window = this.#windows.at(-1)!;
      window.pauseMs = Math.max(window.pauseMs, pauseMs);
      window.turnMs = Math.max(window.turnMs, pauseMs - (queuedMs - queuedBeforeMs));
      if (nowMs - window.beganMs >= windowMs) this.#openWindow(nowMs);
      this.#cancel = this.#look(nowMs, queuedMs);
    });
  }

  /** Windows are forgotten by their number: by their age a long pause would be gone as soon as it is over. */
  #openWindow(beganMs: number): void {
    this.#windows.push({ beganMs, stolenMs: this.#waits.stolenMs(), pauseMs: 0, turnMs: 0 });
    if (this.#windows.length > rememberedMs / windowMs) this.#windows.shift();
  }
}
