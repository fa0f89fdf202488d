/** Waits for write-back before a worker, or a whole cluster, stops. */
import { sleep, sleepOn, systemClock } from "../lib/clock.ts";
import { toWeirError } from "../lib/errors.ts";
import type { WorkerId } from "../lib/ids.ts";
import type { DirtyFiles, FlushProgress } from "./protocol/durability.ts";
import { masterApi } from "./protocol/master-api.ts";
import type { MasterConnection } from "./discovery/master-connection.ts";

const pollMs = 100;
const reportEveryMs = 2000;
/** Write-back can queue more write-back, but running writers must not keep a shutdown waiting. */
const maxRounds = 3;

export interface FlushOptions {
  /** Persist the files with data on this worker; undefined: all files. */
  readonly worker: WorkerId | undefined;
  readonly timeoutMs: number;
  /**
   * Give up early after this long without a leader, or without progress or an operation in flight.
   */
  readonly stallMs: number;
  /** Ends the wait, like the timeout. */
  readonly signal: AbortSignal;
  readonly onProgress: (progress: FlushProgress) => void;
}

/** The work that is left after a flush, or the reason why that is unknown. */
export type FlushResult =
  | { readonly kind: "known"; readonly queue: FlushProgress; readonly dirty: DirtyFiles }
  | { readonly kind: "unknown"; readonly error: string };

/**
 * Persists dirty files other than MUST_CACHE ones, and waits for all queued write-back. `masters`
 * must prove the cluster's secret. Never rejects.
 */
export async function flush(
  masters: MasterConnection,
  options: FlushOptions,
): Promise<FlushResult> {
  const { worker, stallMs, signal } = options;
  const endMs = performance.now() + options.timeoutMs;
  const limits = { deadlineMs: stallMs, idempotent: true };
  const progress = (lastOp?: number) => masters.call(masterApi.flushProgress, { lastOp }, limits);
  try {
    // Finds out quickly if there is no leader: the next call has a long deadline.
    let queue = await progress();
    for (let round = 0; round < maxRounds && !signal.aborted; round++) {
      const deadlineMs = Math.ceil(Math.max(stallMs, endMs - performance.now()));
      const { lastOp } = await masters.call(
        masterApi.beginFlush,
        { worker },
        { ...limits, deadlineMs, signal },
      );
      const isDrained = await drain(() => progress(lastOp), endMs, options);
      queue = await progress();
      if (!isDrained || queue.operations === 0) break;
    }
    if (worker === undefined) {
      const obsolete = () => masters.call(masterApi.obsoleteStaging, {}, limits);
      await untilStagingDeleted(obsolete, endMs, signal);
    }
    const dirty = await masters.call(masterApi.dirtyFiles, { worker }, limits);
    return { kind: "known", queue, dirty };
  } catch (error) {
    return { kind: "unknown", error: toWeirError(error, "Cannot wait for write-back").message };
  }
}

/** Polls until no operation is left. Returns false if it gives up. */
async function drain(
  poll: () => Promise<FlushProgress>,
  endMs: number,
  { stallMs, signal, onProgress }: FlushOptions,
): Promise<boolean> {
  let reportedMs = -Infinity;
  let idleMs = 0;
  let operations = Infinity;
  for (let lastMs = performance.now(); ; ) {
    const progress = await poll();
    if (progress.operations === 0) return true;
    const nowMs = performance.now();
    // An attempt only pauses the count, so that retries that fail at once end the wait early.
    if (progress.operations < operations) idleMs = 0;
    else if (!progress.isActive) idleMs += nowMs - lastMs;
    operations = progress.operations;
    lastMs = nowMs;
    if (signal.aborted || nowMs >= endMs || idleMs >= stallMs) return false;
    if (nowMs - reportedMs >= reportEveryMs) {
      reportedMs = nowMs;
      onProgress(progress);
    }
    await sleepOn(systemClock, pollMs, signal);
  }
}

/** Longer than the leader takes to notice that a staging object is obsolete. */
const cleanupStallMs = 10_000;

/** Waits while obsolete staging objects are being deleted: the cluster may never start again. */
async function untilStagingDeleted(
  obsolete: () => Promise<{ readonly count: number }>,
  endMs: number,
  signal: AbortSignal,
): Promise<void> {
  let fewest = Infinity;
  let stalledAtMs = Infinity;
  while (!signal.aborted && performance.now() < Math.min(endMs, stalledAtMs)) {
    const { count } = await obsolete();
    if (count === 0) return;
    if (count < fewest) [fewest, stalledAtMs] = [count, performance.now() + cleanupStallMs];
    await sleep(250);
  }
}
