/**
 * The timeout for the leader's work on a UFS. Under a low rate limit, a fixed one could fail every
 * attempt: each queues behind the abandoned ones, which the workers still run.
 */
import { linkAbort } from "../../lib/abort.ts";
import { afterUnless, type Clock } from "../../lib/clock.ts";
import type { MountId } from "../../lib/ids.ts";
import { durationText } from "../../lib/units.ts";
import type { RateLimited } from "./ufs-rate-limits.ts";

export interface MountTimers extends RateLimited {
  readonly clock: Clock;
}

/**
 * Like `withTimeout`, but the timeout starts over if any work has waited for a limit of `mount`
 * meanwhile. Without a mount, the timeout is fixed.
 */
export async function withMountTimeout<T>(
  { clock, rateLimits }: MountTimers,
  { mount, timeoutMs }: { readonly mount: MountId | undefined; readonly timeoutMs: number },
  signal: AbortSignal | undefined,
  run: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const limit = new AbortController();
  const unlink = linkAbort(signal, limit);
  const hasWaited = () => mount !== undefined && rateLimits?.isThrottled(mount, timeoutMs);
  const cancel = afterUnless(clock, timeoutMs, hasWaited, () =>
    limit.abort(new DOMException(`timed out after ${durationText(timeoutMs)}`, "TimeoutError")),
  );
  try {
    return await run(limit.signal);
  } finally {
    cancel();
    unlink();
  }
}
