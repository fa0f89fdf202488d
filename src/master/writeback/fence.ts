/**
 * Keeps a new leader from starting a write-back operation that a worker may still be executing for
 * an earlier leader.
 *
 * A worker that learns of a new leader cancels its old tasks and reports those still running. A
 * worker that reaches no leader stops its tasks within `workerSuspectMs` (`writebackLeaseMsOf`).
 * After leading for that long, the new leader therefore knows of every running operation.
 *
 * A suspect worker may never report again. The operations in its last report are assumed to have ended
 * once `workerSuspectMs` plus `maxUfsCallMs` have passed.
 *
 * A late duplicate of a delete could otherwise destroy a newer object. Fencing cannot stop a
 * request that the UFS executes after the worker has abandoned it.
 */
import type { Clock } from "../../lib/clock.ts";
import type { WritebackOpId } from "../../lib/ids.ts";
import { workersOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import type { WorkerRegistry } from "../workers/registry.ts";

/**
 * How long a UFS call that a worker had already started is assumed to keep running after that
 * worker has timed out.
 */
const maxUfsCallMs = 60_000;

export interface WritebackFenceOptions {
  readonly reader: StateReader;
  readonly registry: Pick<WorkerRegistry, "endingAt" | "silentMs">;
  readonly leaderTerm: LeaderTerm;
  readonly clock: Clock;
  readonly workerSuspectMs: number;
}

/**
 * Returns the write-back operations that workers are still running for earlier leaders, or
 * undefined if that is not known yet.
 */
export function fencedOps(options: WritebackFenceOptions): ReadonlySet<WritebackOpId> | undefined {
  const { reader, registry, leaderTerm, clock, workerSuspectMs } = options;
  const isOld = clock.monotonicMs() - leaderTerm.sinceMs > workerSuspectMs;
  const ending = new Set<WritebackOpId>();
  for (const { id, isSuspect = false } of workersOf(reader)) {
    if (isSuspect && registry.silentMs(id) > workerSuspectMs + maxUfsCallMs) continue;
    const atWorker = registry.endingAt(id, leaderTerm.term);
    if (atWorker === undefined && !isSuspect && !isOld) return undefined;
    for (const op of atWorker ?? []) ending.add(op);
  }
  return ending;
}
