/** Retries operations blocked by another session's write lease or by an unfinished truncation. */
import { backoffMs } from "../lib/backoff.ts";
import { type Clock, sleep } from "../lib/clock.ts";
import { hasCode } from "../lib/errors.ts";
import { type Outages, OutageWait } from "../rpc/leader-discovery/outages.ts";

const firstPauseMs = 10;
const longestPauseMs = 200;

export interface RetryLimits {
  readonly clock: Clock;
  readonly operationTimeoutMs: number;
  readonly outages?: Outages | undefined;
}

/**
 * Returns the result of `attempt`, retrying with backoff on `LeaseConflict` and `Busy`.
 * @throws WeirError the last such error at the deadline; any other error immediately
 */
export async function retryWhileBusy<T>(
  { clock, operationTimeoutMs, outages }: RetryLimits,
  attempt: () => Promise<T>,
): Promise<T> {
  const endMs = clock.monotonicMs() + operationTimeoutMs;
  const wait = new OutageWait(outages);
  for (let retries = 0; ; retries++) {
    const pauseMs = backoffMs(retries, firstPauseMs, longestPauseMs);
    try {
      return await attempt();
    } catch (error) {
      // A holder that is short of CPU time may take minutes to give up its lease.
      if (hasCode(error, "LeaseConflict")) wait.extend();
      const late = clock.monotonicMs() + pauseMs >= endMs && pauseMs >= wait.leftMs;
      if (!hasCode(error, "LeaseConflict", "Busy") || error.outcome === "unknown" || late)
        throw error;
    }
    await sleep(pauseMs);
  }
}
