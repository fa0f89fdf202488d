/**
 * Waits for the renames, deletions and attribute changes that are queued for a path. A renamed file
 * counts as persisted although the UFS may still have it under its old name, so both a persist job
 * and a client that persists a single file end with this wait.
 */
import type { Clock } from "../lib/clock.ts";
import type { Infer } from "../lib/codec/schema.ts";
import { WeirError } from "../lib/errors.ts";
import { policies, type RetryPolicy } from "../lib/retry/policies.ts";
import { Retry } from "../lib/retry/retry.ts";
import { asWait } from "../lib/waits.ts";
import type { masterApi } from "./protocol/master-api.ts";

export type PendingChanges = Infer<typeof masterApi.pendingChanges.response>;

const failingWaitMs = 30_000;
/** Each poll makes the leader search its queue, and a large rename can take hours. */
const polling: RetryPolicy = { ...policies.poll, maxMs: 1000 };

/**
 * @param poll counts the changes up to the operation `lastOp`, or all if that is undefined
 * @throws WeirError `DeadlineExceeded` if some fail, and none succeeds for `failingWaitMs`
 */
export async function untilChangesPersisted(
  poll: (lastOp: number | undefined) => Promise<PendingChanges>,
  operation: string,
  { clock, signal }: { readonly clock: Clock; readonly signal?: AbortSignal },
): Promise<void> {
  let lastOp: number | undefined;
  let progress = { count: Infinity, atMs: 0 };
  for (const retry = new Retry(polling, { clock, signal }); ;) {
    const now = await poll(lastOp);
    if (now.count === 0) return;
    lastOp = now.lastOp;
    const atMs = clock.monotonicMs();
    if (now.failing === 0 || now.count < progress.count) progress = { count: now.count, atMs };
    if (atMs - progress.atMs >= failingWaitMs) {
      const reason = "a rename or another change does not reach the UFS, see `weir writeback ls`";
      throw new WeirError("DeadlineExceeded", `${operation}: ${reason}`);
    }
    await asWait({ cause: "ufs", isPrivate: true }, retry.pause());
    signal?.throwIfAborted();
  }
}
