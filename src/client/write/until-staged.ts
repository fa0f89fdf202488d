/** Makes unpublished data durable without a disk tier, by spilling it to the UFS. */
import { WeirError } from "../../lib/errors.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { asWait } from "../../lib/waits.ts";
import type { StagingProgress } from "../../rpc/protocol/durability.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { forUfs, slowestBytesPerMs } from "./until-persisted.ts";
import { OutageWait } from "../../rpc/leader-discovery/outages.ts";
import type { RetryLimits } from "../retry-while-busy.ts";

/**
 * Calls `stage` until all the file's data is in staging objects.
 * @throws WeirError `Unavailable` if the uploads fail for the operation timeout, or take longer
 *   than that plus an allowance for the file's size
 */
export async function untilStaged(
  { inode, size }: Pick<FileStatus, "inode" | "size">,
  stage: () => Promise<StagingProgress>,
  { clock, operationTimeoutMs: timeoutMs, outages }: RetryLimits,
): Promise<void> {
  const endMs = clock.monotonicMs() + timeoutMs + size / slowestBytesPerMs;
  const wait = new OutageWait(outages);
  const retry = new Retry(policies.poll, { clock });
  for (let healthyAtMs = clock.monotonicMs(); ;) {
    const { isDone, error } = await stage();
    if (isDone) return;
    const nowMs = clock.monotonicMs();
    if (error === undefined) healthyAtMs = nowMs;
    const isLate = nowMs >= Math.min(endMs, healthyAtMs + timeoutMs);
    if (isLate && (await (error === undefined ? wait.isUfsWaitOver() : wait.isOver()))) {
      const reason = `neither a disk tier nor the UFS accepted the data (${error ?? "timed out"})`;
      throw new WeirError("Unavailable", `Cannot sync inode ${inode}: ${reason}`);
    }
    await asWait(forUfs, retry.pause());
  }
}
