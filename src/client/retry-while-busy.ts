/** Retries operations blocked by another session's write lease or by an unfinished truncation. */
import type { Clock } from "../lib/clock.ts";
import { hasCode } from "../lib/errors.ts";
import { policies } from "../lib/retry/policies.ts";
import { Retry } from "../lib/retry/retry.ts";
import { type Outages, OutageWait } from "../rpc/leader-discovery/outages.ts";

/** How long a client's call may wait: for the operation timeout, which an outage extends. */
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
  for (let retry: Retry | undefined; ; ) {
    try {
      return await attempt();
    } catch (error) {
      if (!hasCode(error, "LeaseConflict", "Busy") || error.outcome === "unknown") throw error;
      // A holder that is short of CPU time may take minutes to give up its lease.
      if (error.code === "LeaseConflict") wait.extend();
      const timeoutMs = endMs - clock.monotonicMs();
      retry ??= new Retry(policies.busy, { clock, timeoutMs, extension: wait });
      if (!(await retry.again())) throw error;
    }
  }
}
