/**
 * Reports to the masters, once a second, how much this process's traffic counters have increased.
 * Failed reports are not retried, so traffic may be missed but is never counted twice. Only the
 * counts by mount, which belong to no interval, move to the next report if they certainly did not
 * arrive.
 */
import { hasCode, type WeirError } from "../lib/errors.ts";
import { type ActivityCounters, thinned } from "./activity-counters.ts";
import type { MasterConnection } from "./leader-discovery/master-connection.ts";
import { masterApi } from "./protocol/master-api.ts";
import { MountCounters } from "./mount-counters.ts";
import { type ActivitySample, maxReportedSamples } from "./protocol/types/activity.ts";
import {
  requestKinds,
  type Traffic,
  trafficKeys,
  trafficOf,
  type TrafficReport,
} from "./protocol/traffic.ts";

/** Timeout for sending a report. It is short because closing a client waits for its last report. */
export const reportDeadlineMs = 1000;
/** Added to the timer's delay, because timers can fire slightly before the second is over. */
const timerSlackMs = 5;

export class TrafficReporter {
  readonly #totals: () => Partial<Traffic>;
  readonly #send: (report: TrafficReport) => Promise<unknown>;
  #reported: Partial<Traffic> = {};
  #reportedAtMs = performance.now();
  #timer: NodeJS.Timeout | undefined;

  /** `totals` returns a snapshot of the cumulative counters. Failures of `send` are ignored. */
  constructor(totals: () => Partial<Traffic>, send: (report: TrafficReport) => Promise<unknown>) {
    this.#totals = totals;
    this.#send = send;
    this.#schedule();
  }

  /**
   * Creates a reporter that sends to the masters. It sends nothing for intervals without traffic.
   * Each report resets the counters in `byMount` and `byFile`.
   */
  static to(
    masters: MasterConnection,
    byMount: readonly MountCounters[],
    totals: () => Partial<Traffic>,
    byFile: readonly ActivityCounters[] = [],
  ): TrafficReporter {
    const unsent = new MountCounters();
    let last: Promise<unknown> | undefined;
    return new TrafficReporter(totals, async (report) => {
      for (const counters of byMount) unsent.add(counters.take());
      const mounts = unsent.take();
      const samples = byFile.flatMap((counters) => counters.take());
      const isIdle = trafficKeys.every((key) => report.traffic[key] === 0);
      if (mounts.length + samples.length === 0 && isIdle) return last;
      const activity = samples.length === 0 ? undefined : fitted(samples);
      const limits = { deadlineMs: reportDeadlineMs, idempotent: false, failsFast: true };
      const send = (each: TrafficReport) => masters.call(masterApi.reportTraffic, each, limits);
      const whole = { ...report, mounts, activity };
      const sent = send(whole).catch((error: unknown) => {
        if (!hasCode(error, "NotSupported")) throw error;
        return send(inFormat17(whole));
      });
      return (last = sent.catch((error: unknown) => {
        const isLost = (error as WeirError).outcome === "notApplied";
        if (isLost && hasCode(error, "Unavailable", "DeadlineExceeded", "Busy")) unsent.add(mounts);
      }));
    });
  }

  /** Sends the last report. Never rejects. */
  close(): Promise<void> {
    clearTimeout(this.#timer);
    return this.#report();
  }

  /** Reports at each full second, so that all processes measure the same intervals. */
  #schedule(): void {
    const tick = () => {
      this.#schedule();
      void this.#report();
    };
    this.#timer = setTimeout(tick, 1000 - (Date.now() % 1000) + timerSlackMs).unref();
  }

  async #report(): Promise<void> {
    const [totals, nowMs] = [this.#totals(), performance.now()];
    const traffic = trafficOf((key) => (totals[key] ?? 0) - (this.#reported[key] ?? 0));
    const spanMs = Math.round(nowMs - this.#reportedAtMs);
    [this.#reported, this.#reportedAtMs] = [totals, nowMs];
    await this.#send({ traffic, spanMs }).catch(() => undefined);
  }
}

/** Thins each measure by itself. Beside bytes, one request would be dropped, or stand for millions. */
function fitted(samples: ActivitySample[]): ActivitySample[] {
  if (samples.length <= maxReportedSamples) return samples;
  const groups = [...Map.groupBy(samples, ({ measure }) => measure).values()];
  return groups.flatMap((group) => thinned(group, Math.floor(maxReportedSamples / groups.length)));
}

/** Omits what a master refuses until it is upgraded. */
function inFormat17(report: TrafficReport): TrafficReport {
  const unset = Object.fromEntries(requestKinds.map((kind) => [`${kind}Requests`, undefined]));
  const mounts = report.mounts?.map((counts) => ({ ...counts, ...unset }));
  return { ...report, mounts, activity: undefined };
}
