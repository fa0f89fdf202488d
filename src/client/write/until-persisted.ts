/** Waits for write-back of a file to the UFS. */
import { asWait } from "../../lib/waits.ts";
import { sleepOn } from "../../lib/clock.ts";
import { knownCode, WeirError, undefinedOn } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import { ageText } from "../../lib/units.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileStatus, WriteType } from "../../rpc/protocol/namespace.ts";
import { OutageWait } from "../../rpc/leader-discovery/outages.ts";
import type { RetryLimits } from "../retry-while-busy.ts";

/** Write-back below this throughput counts as stalled. */
export const slowestBytesPerMs = 1000;

export const forUfs = { cause: "ufs", isPrivate: true } as const;

/** Write-back progress, as reported by the leader. */
export type PersistProgress = Omit<
  Infer<typeof masterApi.persistProgress.response>,
  "appliedIndex"
>;

/** Returns whether a write of this type is acknowledged only once the UFS has it. */
export function isWriteThrough(type: WriteType): boolean {
  return type === "CACHE_THROUGH" || type === "THROUGH";
}

/**
 * Waits until the UFS has at least `version` (default: the current one). There is no time limit
 * while write-back makes progress.
 * @throws WeirError the UFS's error if it rejected the file; `DeadlineExceeded` if write-back
 *   fails for `operationTimeoutMs`, or stalls for that plus an allowance for the file's size;
 *   `Busy` during an overwrite; `Conflict` if the file has become a conflict copy
 */
export async function untilPersisted(
  inode: InodeId,
  options: RetryLimits & {
    readonly version?: number | undefined;
    /** The file's `conflictIndex` before it was written. Without it, conflicts are ignored. */
    readonly conflictIndex?: number | undefined;
    progress(inode: InodeId): Promise<PersistProgress>;
  },
): Promise<void> {
  const { clock, operationTimeoutMs } = options;
  const beganMs = clock.monotonicMs();
  let wait = new OutageWait(options.outages);
  let target = options.version;
  for (const retry = new Retry(policies.poll); ;) {
    const pauseMs = retry.nextPauseMs();
    const now = await options.progress(inode).catch(undefinedOn("NotFound"));
    if (now === undefined || now.status.nlink === 0) return;
    const { status, storedVersion, error, quietMs } = now;
    target ??= status.version;
    const operation = `Cannot persist inode ${inode}`;
    if ((status.conflictIndex ?? 0) > (options.conflictIndex ?? Infinity)) {
      const reason = "it was also changed in the UFS, so this version is kept as a conflict copy";
      throw new WeirError("Conflict", `${operation}: ${reason}. Hint: weir writeback conflicts`);
    }
    if (status.persistence === "persisted") return;
    if (status.kind === "file" && storedVersion >= target) return;
    const detail = error === undefined ? "" : `: ${error}`;
    if (status.draft === "new" && status.size === 0) return;
    if (status.draft === "overwrite") {
      if (clock.monotonicMs() - beganMs >= operationTimeoutMs) {
        throw new WeirError(
          "Busy",
          `${operation}: it is being overwritten; close or fsync it first`,
        );
      }
      await asWait({ cause: "lock", isPrivate: true }, sleepOn(clock, pauseMs));
      continue;
    }
    // The state "none" means that no write-back is queued. If the file is still at the awaited
    // version, the UFS has rejected it. A newer version may simply not be queued yet.
    const isRejected =
      status.persistence === "none" ? status.version === target : now.refusal !== undefined;
    if (isRejected) {
      const reason = `the UFS rejected it, see \`weir writeback ls\`${detail}`;
      throw new WeirError(knownCode(now.refusal ?? "Unavailable"), `${operation}: ${reason}`, {
        outcome: "unknown",
      });
    }
    const waitedMs = clock.monotonicMs() - beganMs;
    const isStuck =
      error !== undefined ||
      status.persistence === "none" ||
      quietMs > operationTimeoutMs + status.size / slowestBytesPerMs;
    // Restart the outage limit while the upload makes progress. A large upload can run for longer
    // than that limit and then meet an outage, and would otherwise have no time left to wait it
    // out.
    if (!isStuck) wait = new OutageWait(options.outages);
    const isLate = isStuck && waitedMs + pauseMs >= operationTimeoutMs;
    // The upload may be assigned to a silent worker, or need the data that it holds.
    if (isLate && (await wait.isOver())) {
      const reason = `it is still queued after ${ageText(waitedMs)}${detail}`;
      throw new WeirError("DeadlineExceeded", `${operation}: ${reason}`, { outcome: "unknown" });
    }
    const cause = now.lacksWorker === true ? "worker" : "ufs";
    await asWait({ cause, isPrivate: true }, sleepOn(clock, pauseMs));
  }
}

/**
 * Under a write-through type, waits until the UFS has the tags of a file or marker.
 * @throws WeirError `NotSupported` if the UFS refuses them; `DeadlineExceeded`
 */
export async function untilTagged(
  { inode, writeType }: FileStatus,
  options: RetryLimits & {
    readonly defaultWriteType: WriteType;
    progress(inode: InodeId): Promise<PersistProgress>;
  },
): Promise<void> {
  const { clock, defaultWriteType, operationTimeoutMs: timeoutMs } = options;
  if (writeType !== undefined && !isWriteThrough(writeType)) return;
  const wait = new OutageWait(options.outages);
  const unknown = { outcome: "unknown" } as const;
  for (const retry = new Retry(policies.poll, { clock, timeoutMs }); ;) {
    const tagging = (await options.progress(inode).catch(undefinedOn("NotFound")))?.tagging;
    if (tagging === undefined || !isWriteThrough(tagging.writeType ?? defaultWriteType)) return;
    if (tagging.failure !== undefined)
      throw new WeirError("NotSupported", tagging.failure, unknown);
    if (retry.isLate && (await wait.isUfsWaitOver())) {
      const message = `Cannot persist the tags of inode ${inode}: they are still queued`;
      throw new WeirError("DeadlineExceeded", message, unknown);
    }
    await asWait(forUfs, retry.pause());
  }
}

type ConditionalProgress = Infer<typeof masterApi.awaitConditional.response>;

/**
 * Waits until the UFS has performed a conditional write.
 * @throws WeirError `Conflict` if the UFS held another version; `Unavailable` or `DeadlineExceeded`
 *   if the outcome is unknown
 */
export async function untilApplied(
  poll: () => Promise<ConditionalProgress>,
  { clock, operationTimeoutMs, outages }: RetryLimits,
  operation: string,
): Promise<ConditionalProgress> {
  const beganMs = clock.monotonicMs();
  const wait = new OutageWait(outages);
  const unknown = { outcome: "unknown" } as const;
  for (;;) {
    const progress = await asWait(forUfs, poll()).catch((cause: unknown) => {
      throw new WeirError("Unavailable", `${operation}: its outcome is unknown`, {
        ...unknown,
        cause,
      });
    });
    const { state, error = "" } = progress.outcome;
    if (state === "applied") return progress;
    if (state === "rejected")
      throw new WeirError("Conflict", `${operation}: it was changed in the UFS`);
    if (state === "failed") throw new WeirError("Unavailable", `${operation}: ${error}`, unknown);
    const limitMs = operationTimeoutMs + progress.status.size / slowestBytesPerMs;
    if (clock.monotonicMs() - beganMs >= limitMs && (await wait.isUfsWaitOver())) {
      throw new WeirError("DeadlineExceeded", `${operation}: the UFS has not responded`, unknown);
    }
  }
}
