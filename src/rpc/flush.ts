/** Waits for write-back before a worker, or a whole cluster, stops. */
import { sleep } from "../lib/clock.ts";
import { toWeirError } from "../lib/errors.ts";
import type { WorkerId } from "../lib/ids.ts";
import { policies } from "../lib/retry/policies.ts";
import { Retry } from "../lib/retry/retry.ts";
import type { DirtyFiles, FlushProgress } from "./protocol/durability.ts";
import { masterApi } from "./protocol/master-api.ts";
import type { MasterConnection } from "./leader-discovery/master-connection.ts";

const leaderCheckMs = 1000;
const reportEveryMs = 2000;
/**
 * Completed write-back can queue more work, so a flush repeats. The number of rounds is limited so
 * that active writers cannot delay a shutdown forever.
 */
const maxRounds = 3;

export interface FlushOptions {
  /** Persist the files with data on this worker; undefined: all files. */
  readonly worker: WorkerId | undefined;
  readonly timeoutMs: number;
  /** Give up after this many milliseconds in which there is no leader or write-back is stalled. */
  readonly stallMs: number;
  /** Aborting it stops the wait for write-back, as if the timeout had expired. */
  readonly signal: AbortSignal;
  readonly onProgress: (progress: FlushProgress) => void;
}

/**
 * The write-back operations and dirty files that remain after a flush, or the error that prevented
 * the masters from reporting them.
 */
export type FlushResult =
  | { readonly kind: "known"; readonly queue: FlushProgress; readonly dirty: DirtyFiles }
  | { readonly kind: "unknown"; readonly error: string };

/** Says in one line what a flush waits for, with the last error. */
export function waitText({ error, waitsFor }: FlushProgress): string | undefined {
  return error === undefined ? waitsFor : `${waitsFor ?? "waits"}; last error: ${error}`;
}

/**
 * Persists all dirty files except MUST_CACHE ones, and waits for the queued write-back. The
 * `masters` connection must authenticate with the cluster secret. Never rejects.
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
    let queue = await progress();
    for (let round = 0; round < maxRounds && !signal.aborted; round++) {
      const deadlineMs = Math.ceil(Math.max(stallMs, endMs - performance.now()));
      const { lastOp } = await whileLeaderAnswers(masters, options, (ended) =>
        masters.call(masterApi.beginFlush, { worker }, { ...limits, deadlineMs, signal: ended }),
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

/**
 * Runs a call with a long deadline, but aborts it once no leader has answered for `stallMs`.
 * Otherwise a worker that is stopped together with the masters would retry until that deadline.
 */
export async function whileLeaderAnswers<T>(
  masters: MasterConnection,
  options: Pick<FlushOptions, "stallMs" | "signal">,
  call: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const ended = new AbortController();
  const signal = AbortSignal.any([options.signal, ended.signal]);
  const limits = { deadlineMs: options.stallMs, idempotent: true, signal };
  const watch = async () => {
    for (;;) {
      await sleep(leaderCheckMs, signal);
      await masters.call(masterApi.flushProgress, { lastOp: 0 }, limits);
    }
  };
  watch().catch((error: unknown) => ended.abort(error));
  return await call(signal).finally(() => ended.abort());
}

/** Polls until the write-back queue is empty. Returns false on a timeout, stall or abort. */
async function drain(
  poll: () => Promise<FlushProgress>,
  endMs: number,
  { stallMs, signal, onProgress }: FlushOptions,
): Promise<boolean> {
  let reportedMs = -Infinity;
  let idleMs = 0;
  let operations = Infinity;
  const retry = new Retry(policies.busy, { signal });
  for (let lastMs = performance.now(); ;) {
    const progress = await poll();
    if (progress.operations === 0) return true;
    const nowMs = performance.now();
    // Reset the stall timer only when the queue shrinks. While an operation runs, merely pause it,
    // so that endless retries of a failing operation still count as a stall.
    if (progress.operations < operations) idleMs = 0;
    else if (!progress.isActive) idleMs += nowMs - lastMs;
    operations = progress.operations;
    lastMs = nowMs;
    if (signal.aborted || nowMs >= endMs || idleMs >= stallMs) return false;
    if (nowMs - reportedMs >= reportEveryMs) {
      reportedMs = nowMs;
      onProgress(progress);
    }
    await retry.pause();
  }
}

/**
 * How long to wait for the next obsolete staging object (a temporary upload in the UFS) to be
 * deleted. This must exceed the time that the leader needs to notice such an object.
 */
const cleanupStallMs = 10_000;

/**
 * Waits until the temporary UFS copies of data that is now persisted or deleted (staging objects)
 * have been removed, so that a shutdown leaves none behind.
 */
async function untilStagingDeleted(
  obsolete: () => Promise<{ readonly count: number }>,
  endMs: number,
  signal: AbortSignal,
): Promise<void> {
  let fewest = Infinity;
  let stalledAtMs = Infinity;
  const retry = new Retry(policies.poll, { signal });
  while (!signal.aborted && performance.now() < Math.min(endMs, stalledAtMs)) {
    const { count } = await obsolete();
    if (count === 0) return;
    if (count < fewest) [fewest, stalledAtMs] = [count, performance.now() + cleanupStallMs];
    await retry.pause();
  }
}
