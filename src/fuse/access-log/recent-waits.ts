/**
 * Divides the duration of a call between masters, workers and the UFS.
 *
 * A call often waits for a request that it did not send: a batch of commits, or read-ahead. So this
 * goes by time. Working back from the end of the call, each moment belongs to the last response that
 * was outstanding then. With concurrent calls, the result is an estimate.
 */
import type { Wait } from "../../lib/waits.ts";
import type { WaitTimes } from "../../lib/access-log.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";

const maxWaits = 4096;
/** No call waits for these. */
const background = new Set<string | undefined>(
  [masterApi.pollRelay, masterApi.keepSession, masterApi.confirmFeed, masterApi.pathOf].map(
    ({ name }) => name,
  ),
);

export class RecentWaits {
  /** In the order of their ends. */
  readonly #waits: (Wait & { readonly endMs: number })[] = [];

  add(wait: Wait, endMs: number): void {
    if (background.has(wait.method)) return;
    if (this.#waits.push({ ...wait, endMs }) > maxWaits) this.#waits.splice(0, maxWaits / 2);
  }

  /** Returns the waits of a call that has just ended. Their sum is at most its duration. */
  since(callStartMs: number): WaitTimes {
    const times = { masterMs: 0, workerMs: 0, ufsMs: 0 };
    let untilMs = Infinity;
    for (let i = this.#waits.length - 1; i >= 0; i--) {
      const { server, startMs, endMs, ufsMs } = this.#waits[i]!;
      untilMs = Math.min(untilMs, endMs);
      if (untilMs <= callStartMs) break;
      const ms = untilMs - Math.max(startMs, callStartMs);
      if (ms <= 0) continue;
      const ufsShare = Math.min(1, ufsMs / (endMs - startMs));
      times.ufsMs += ms * ufsShare;
      times[`${server}Ms`] += ms * (1 - ufsShare);
      untilMs = startMs;
    }
    return times;
  }
}
