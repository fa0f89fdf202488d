/**
 * The cluster's traffic per second, for the last five minutes.
 *
 * Invariants
 * 1. Processes report increments, never totals, so a restart or a failover cannot distort a rate.
 * 2. A report is spread over the time that it covers, so a delayed report causes no spike.
 */
import { trafficOf, type TrafficReport, type TrafficSample } from "../../rpc/protocol/traffic.ts";

const secondMs = 1000;
const historyMs = 300_000;
/**
 * A one-second sample is withheld for this long after its second ends, so that all reports for that
 * second can arrive first.
 */
const settleMs = 1200;
/**
 * A report should cover whole seconds, but network latency shifts it slightly into the next second.
 * If a second's share of a report is less than this fraction of the largest share, that second gets
 * nothing. Counts from the same second thus stay in one sample.
 */
const minOverlap = 1 / 4;

export class TrafficHistory {
  readonly #samples = new Map<number, TrafficSample>();

  /**
   * Adds a process's traffic report, spread over the `spanMs` that end at wall-clock time `nowMs`.
   */
  add(report: TrafficReport, nowMs: number, unpersistedBytes: number): void {
    const spanMs = Math.max(1, report.spanMs);
    const keptMs = Math.min(spanMs, historyMs);
    const overlaps = overlapsOf(nowMs - keptMs, nowMs);
    const totalMs = overlaps.reduce((sum, { overlapMs }) => sum + overlapMs, 0);
    for (const { timeMs, overlapMs } of overlaps) {
      const share = (overlapMs / totalMs) * (keptMs / spanMs);
      const known = this.#samples.get(timeMs);
      const traffic = trafficOf((key) => (known?.traffic[key] ?? 0) + report.traffic[key] * share);
      this.#samples.set(timeMs, { timeMs, unpersistedBytes, ...known, traffic });
    }
  }

  /** Stores the leader's samples on a follower, so that the history survives a failover. */
  copy(samples: readonly TrafficSample[]): void {
    for (const sample of samples) this.#samples.set(sample.timeMs, sample);
  }

  /** Drops old samples, and those in the future, which remain after the clock was set back. */
  prune(nowMs: number): void {
    for (const timeMs of this.#samples.keys()) {
      if (timeMs <= nowMs - historyMs || timeMs > nowMs + secondMs) this.#samples.delete(timeMs);
    }
  }

  /** Returns the complete samples that end after `afterMs`, oldest first. */
  read(afterMs: number, nowMs: number): TrafficSample[] {
    return [...this.#samples.values()]
      .filter(({ timeMs }) => timeMs > afterMs && timeMs <= nowMs - settleMs)
      .sort((a, b) => a.timeMs - b.timeMs);
  }
}

/** Splits [fromMs, toMs) into one-second buckets. Returns each bucket's end time and overlap. */
function overlapsOf(fromMs: number, toMs: number): { timeMs: number; overlapMs: number }[] {
  const overlaps = [];
  for (let startMs = fromMs - (fromMs % secondMs); startMs < toMs; startMs += secondMs) {
    const timeMs = startMs + secondMs;
    overlaps.push({ timeMs, overlapMs: Math.min(toMs, timeMs) - Math.max(fromMs, startMs) });
  }
  const largestMs = Math.max(...overlaps.map(({ overlapMs }) => overlapMs));
  return overlaps.filter(({ overlapMs }) => overlapMs >= largestMs * minOverlap);
}
