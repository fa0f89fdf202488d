/**
 * Measures the longest recent event loop pause, during which no heartbeat or response is sent.
 *
 * On an oversubscribed machine or a VM, most of a pause can be run queue wait or steal time, which
 * this process cannot avoid. Pauses are therefore reported with and without that time.
 */
import type { Clock } from "../../lib/clock.ts";
import { type CpuWaits, cpuWaits } from "./cpu-waits.ts";

const intervalMs = 5;
/** Sampling is costly, so it ends this long after the result was last read. */
const watchedMs = 10_000;
/**
 * Length of one measurement window. CPU steal time (time taken by the hypervisor) is sampled once
 * per window.
 */
const windowMs = 100;
const rememberedMs = 2500;

interface Window {
  readonly beganMs: number;
  /** Per-CPU steal time at the start of the window. */
  readonly stolenMs: readonly number[];
  pauseMs: number;
  /** The longest event loop pause in this window, not counting time spent waiting for a CPU. */
  turnMs: number;
}

export class PauseMonitor {
  readonly #clock: Clock;
  readonly #waits: CpuWaits;
  /**
   * The recent measurement windows, oldest first. A pause counts towards the window in which it
   * began.
   */
  readonly #windows: Window[] = [];
  #askedMs = Number.NEGATIVE_INFINITY;
  /** Cancels the next sample. Undefined while nobody is watching. */
  #cancel: (() => void) | undefined;

  constructor(clock: Clock, waits = cpuWaits()) {
    this.#clock = clock;
    this.#waits = waits;
  }

  /** The longest pause in the last two to three seconds of sampling. Reading it starts sampling. */
  get longestMs(): number {
    this.#askedMs = this.#clock.monotonicMs();
    if (this.#cancel === undefined) {
      this.#openWindow(this.#askedMs);
      this.#cancel = this.#sample(this.#askedMs, this.#waits.queuedMs());
    }
    return Math.round(Math.max(...this.#windows.map(({ pauseMs }) => pauseMs)));
  }

  /**
   * Like `longestMs`, but excluding run queue wait and steal time. Ignores the latest two windows,
   * because the kernel reports steal time late.
   */
  get longestTurnMs(): number {
    const turns = this.#windows.slice(0, -2).map(({ turnMs, stolenMs }, index) => {
      const later = this.#windows[index + 2]!.stolenMs;
      return turnMs - Math.max(0, ...later.map((ms, each) => ms - (stolenMs[each] ?? ms)));
    });
    return Math.round(Math.max(0, ...turns));
  }

  close(): void {
    this.#cancel?.();
    this.#waits.close();
  }

  #sample(beforeMs: number, queuedBeforeMs: number): () => void {
    return this.#clock.after(intervalMs, () => {
      const nowMs = this.#clock.monotonicMs();
      const queuedMs = this.#waits.queuedMs();
      const pauseMs = nowMs - beforeMs - intervalMs;
      const window = this.#windows.at(-1)!;
      window.pauseMs = Math.max(window.pauseMs, pauseMs);
      window.turnMs = Math.max(window.turnMs, pauseMs - (queuedMs - queuedBeforeMs));
      if (nowMs - window.beganMs >= windowMs) this.#openWindow(nowMs);
      this.#cancel = nowMs - this.#askedMs < watchedMs ? this.#sample(nowMs, queuedMs) : undefined;
    });
  }

  /**
   * Starts a new measurement window. Old windows are dropped by count, not by age, because a window
   * with a very long pause would already be too old when that pause ends.
   */
  #openWindow(beganMs: number): void {
    this.#windows.push({ beganMs, stolenMs: this.#waits.stolenMs(), pauseMs: 0, turnMs: 0 });
    if (this.#windows.length > rememberedMs / windowMs) this.#windows.shift();
  }
}
