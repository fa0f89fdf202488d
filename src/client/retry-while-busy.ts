/** Retries operations blocked by another session's write lease or by an unfinished truncation. */
import type { Clock } from "../lib/clock.ts";
import { hasCode, type LeaseWait } from "../lib/errors.ts";
import { policies } from "../lib/retry/policies.ts";
import { Retry } from "../lib/retry/retry.ts";
import { asWait } from "../lib/waits.ts";
import { type Outages, OutageWait } from "../rpc/leader-discovery/outages.ts";
import type { Waits } from "./session/waits.ts";

export const forLock = { cause: "lock", isPrivate: true } as const;
const forMasters = { cause: "master", isPrivate: true } as const;

/** How long a client's call may wait: for the operation timeout, which an outage extends. */
export interface RetryLimits {
  readonly clock: Clock;
  readonly operationTimeoutMs: number;
  readonly outages?: Outages | undefined;
  /** Absent if the call cannot meet a write lease. */
  readonly waits?: Waits | undefined;
}

/**
 * Returns the result of `attempt`, retrying on `LeaseConflict` and `Busy`. An attempt that the masters
 * have queued is repeated when its turn comes, and any other with backoff.
 * @throws WeirError the last such error at the deadline; any other error immediately
 */
export async function retryWhileBusy<T>(
  { clock, operationTimeoutMs, outages, waits }: RetryLimits,
  attempt: () => Promise<T>,
): Promise<T> {
  const endMs = clock.monotonicMs() + operationTimeoutMs;
  const wait = new OutageWait(outages);
  const isOver = () => clock.monotonicMs() >= endMs && wait.maxLeftMs === 0;
  let queued: LeaseWait | undefined;
  for (let retry: Retry | undefined; ;) {
    const gapCount = waits?.gapCount ?? 0;
    try {
      return await attempt();
    } catch (error) {
      if (hasCode(error, "LeaseConflict", "Busy") && error.outcome !== "unknown") {
        // A holder that is short of CPU time may take minutes to give up its lease.
        if (error.code === "LeaseConflict") wait.extend();
        queued = error.queued ?? queued;
        if (error.queued !== undefined && waits !== undefined && !isOver()) {
          await asWait(forLock, waits.untilTurn(error.queued, gapCount, isOver));
          wait.extend();
          continue;
        }
        const timeoutMs = endMs - clock.monotonicMs();
        retry ??= new Retry(policies.busy, { clock, timeoutMs, extension: wait });
        const paused = error.code === "LeaseConflict" ? forLock : forMasters;
        if (await asWait(paused, retry.again())) continue;
      }
      if (queued !== undefined) waits?.leave(queued);
      throw error;
    }
  }
}
