/** Waits for write-back of a file to the UFS. */
import { backoffMs } from "../../lib/backoff.ts";
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { WeirError, undefinedOn } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import type { masterApi } from "../../rpc/protocol/master-api.ts";

const firstPauseMs = 20;
const longestPauseMs = 250;
/** Write-back below this throughput counts as stalled. */
export const slowestBytesPerMs = 1000;

/** Write-back progress, as reported by the leader. */
export type PersistProgress = Omit<
  Infer<typeof masterApi.persistProgress.response>,
  "appliedIndex"
>;

/**
 * Waits until the UFS has at least `version` (default: the current one). There is no time limit
 * while write-back makes progress.
 * @throws WeirError `Unavailable` if the UFS rejected the file; `DeadlineExceeded` if write-back
 *   fails for `attemptTimeoutMs`, or stalls for that plus an allowance for the file's size; `Busy`
 *   during an overwrite
 */
export async function untilPersisted(
  inode: InodeId,
  options: {
    readonly clock: Clock;
    readonly version?: number | undefined;
    readonly attemptTimeoutMs: number;
    progress(inode: InodeId): Promise<PersistProgress>;
  },
): Promise<void> {
  const { clock, attemptTimeoutMs } = options;
  const never = new AbortController().signal;
  const beganMs = clock.monotonicMs();
  let target = options.version;
  for (let retries = 0; ; retries++) {
    const pauseMs = backoffMs(retries, firstPauseMs, longestPauseMs);
    const now = await options.progress(inode).catch(undefinedOn("NotFound"));
    if (now === undefined || now.status.nlink === 0) return;
    const { status, storedVersion, error, quietMs } = now;
    target ??= status.version;
    if (status.persistence === "persisted") return;
    if (status.kind === "file" && storedVersion >= target) return;
    const operation = `Cannot persist inode ${inode}`;
    const detail = error === undefined ? "" : `: ${error}`;
    if (status.draft === "new" && status.size === 0) return;
    if (status.draft === "overwrite") {
      if (clock.monotonicMs() - beganMs >= attemptTimeoutMs) {
        throw new WeirError(
          "Busy",
          `${operation}: it is being overwritten; close or fsync it first`,
        );
      }
      await sleepOn(clock, pauseMs, never);
      continue;
    }
    // The state "none" means that no write-back is queued. If the file is still at the awaited
    // version, the UFS has rejected it. A newer version may simply not be queued yet.
    if (status.persistence === "none" && status.version === target) {
      const reason = `the UFS rejected it, see \`weir writeback ls\`${detail}`;
      throw new WeirError("Unavailable", `${operation}: ${reason}`, { outcome: "unknown" });
    }
    const waitedMs = clock.monotonicMs() - beganMs;
    const isStuck =
      error !== undefined ||
      status.persistence === "none" ||
      quietMs > attemptTimeoutMs + status.size / slowestBytesPerMs;
    if (isStuck && waitedMs + pauseMs >= attemptTimeoutMs) {
      const reason = `it is still queued after ${Math.round(waitedMs / 1000)} s${detail}`;
      throw new WeirError("DeadlineExceeded", `${operation}: ${reason}`, { outcome: "unknown" });
    }
    await sleepOn(clock, pauseMs, never);
  }
}
