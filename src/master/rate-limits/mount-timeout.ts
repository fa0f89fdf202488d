/**
 * The timeout for the leader's work on a UFS. Under a low rate limit, a fixed one could fail every
 * attempt: each queues behind the abandoned ones, which the workers still run.
 */
import { withTimeout } from "../../lib/abort.ts";
import type { Clock } from "../../lib/clock.ts";
import type { MountId } from "../../lib/ids.ts";
import type { RateLimited } from "./ufs-rate-limits.ts";

export interface MountTimers extends RateLimited {
  readonly clock: Clock;
}

/**
 * Like `withTimeout`, but the timeout starts over if any work has waited for a limit of `mount`
 * meanwhile. Without a mount, the timeout is fixed.
 */
export function withMountTimeout<T>(
  { clock, rateLimits }: MountTimers,
  { mount, timeoutMs }: { readonly mount: MountId | undefined; readonly timeoutMs: number },
  signal: AbortSignal | undefined,
  run: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const isExcused = () => mount !== undefined && rateLimits?.isThrottled(mount, timeoutMs);
  return withTimeout(timeoutMs, signal, run, clock, { isExcused });
}
