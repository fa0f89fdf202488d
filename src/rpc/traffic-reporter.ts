/**
 * Sends the growth of a process's counters to the masters once a second. A report is never
 * repeated, so a failure can leave a gap in the statistics but cannot inflate them.
 */
import type { MasterConnection } from "./discovery/master-connection.ts";
import { masterApi } from "./protocol/master-api.ts";
import { type Traffic, trafficKeys, trafficOf, type TrafficReport } from "./protocol/traffic.ts";

/** Short, because a client that closes waits for its last report. */
export const reportDeadlineMs = 1000;
/** Timers can fire a little early. */
const timerSlackMs = 5;

export class TrafficReporter {
  readonly #totals: () => Partial<Traffic>;
  readonly #send: (report: TrafficReport) => Promise<unknown>;
  #reported: Partial<Traffic> = {};
  #reportedAtMs = performance.now();
  #timer: NodeJS.Timeout | undefined;

  /** `totals` returns a copy of counters that never decrease. Failures of `send` are ignored. */
  constructor(totals: () => Partial<Traffic>, send: (report: TrafficReport) => Promise<unknown>) {
    this.#totals = totals;
    this.#send = send;
    this.#schedule();
  }

  /** Reports to the master in use, which forwards to the leader. Sends nothing while idle. */
  static to(masters: MasterConnection, totals: () => Partial<Traffic>): TrafficReporter {
    let last: Promise<unknown> | undefined;
    return new TrafficReporter(totals, async (report) => {
      if (trafficKeys.every((key) => report.traffic[key] === 0)) return last;
      const limits = { deadlineMs: reportDeadlineMs, idempotent: false };
      return (last = masters.call(masterApi.reportTraffic, report, limits));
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
