/**
 * Side effects that workers carry out for earlier leaders, and that cannot be called back. A leader leaves the operations
 * of these alone until they have ended.
 *
 * A worker that hears of a new leader ends what it does for the one before, and says what has not ended yet. One that
 * hears of no leader stops by itself after a part of `workerTimeoutMs` (`writebackLeasePart`): so what it has not said after
 * all of that, counted from the start of the leader term, goes on nowhere.
 *
 * A worker that is lost says nothing any more. What it said last counts for as long as a store may take for a call that was
 * given up, and not for ever: its machine may never come back.
 */
import type { Clock } from "../../lib/clock.ts";
import type { WritebackOpId } from "../../lib/ids.ts";
import { workersOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import type { WorkerRegistry } from "../workers/registry.ts";

/** From the last word of a lost worker. */
const longestCallMs = 60_000;

export interface WritebackFenceOptions {
  readonly reader: StateReader;
  readonly registry: Pick<WorkerRegistry, "endingAt" | "silentMs">;
  readonly leaderTerm: LeaderTerm;
  readonly clock: Clock;
  readonly workerTimeoutMs: number;
}

/** Operations that go on at workers for earlier leaders; undefined while a live worker has not said. */
export function endingElsewhere(
  options: WritebackFenceOptions,
): ReadonlySet<WritebackOpId> | undefined {
  const { reader, registry, leaderTerm, clock, workerTimeoutMs } = options;
  const isOld = clock.monotonicMs() - leaderTerm.sinceMs > workerTimeoutMs;
  const ending = new Set<WritebackOpId>();
  for (const { id, state } of workersOf(reader)) {
    if (state !== "live" && registry.silentMs(id) > workerTimeoutMs + longestCallMs) continue;
    const atWorker = registry.endingAt(id, leaderTerm.term);
    if (atWorker === undefined && state === "live" && !isOld) return undefined;
    for (const op of atWorker ?? []) ending.add(op);
  }
  return ending;
}
