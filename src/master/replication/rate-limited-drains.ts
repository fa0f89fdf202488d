/**
 * Moves dirty replicas off workers that are draining with a bandwidth limit, one file at a time.
 * Urgent replication bypasses the limit (replicator.ts). Runs for one leader term.
 */
import { sleepOn } from "../../lib/clock.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { Inode } from "../state/core/model.ts";
import { workerOf, workersOf } from "../state/core/queries.ts";
import { repeatWhileLeading, type LeaderContext } from "../runtime/leader-loop.ts";
import { RateLimiter } from "../runtime/rate-limit.ts";

const pauseMs = 1000;

export interface RateLimitedDrainsOptions extends LeaderContext {
  /** Yields the files with dirty data on the worker, at a throttled rate. */
  readonly filesOf: (worker: WorkerId) => AsyncIterable<{ readonly node: Inode }>;
  /** Starts copying a file's dirty data off draining workers and returns the byte count. */
  readonly take: (inode: InodeId) => Promise<number>;
}

export function runRateLimitedDrains(options: RateLimitedDrainsOptions): Promise<void> {
  const { reader, clock, filesOf, take, leaderTerm } = options;
  const { signal } = leaderTerm;
  const inFlight = new Set<WorkerId>();

  const limitOf = (id: WorkerId) => {
    const worker = workerOf(reader, id);
    const isDraining = worker?.state === "live" && worker.draining === true;
    return isDraining ? worker.drainBytesPerSecond : undefined;
  };

  /** Makes one pass over the worker's dirty files. Stops if the rate limit changes. */
  const drain = async (worker: WorkerId) => {
    const limit = limitOf(worker);
    if (limit === undefined) return;
    const rateLimit = new RateLimiter(clock);
    for await (const { node } of filesOf(worker)) {
      if (signal.aborted || limitOf(worker) !== limit) return;
      rateLimit.take(await take(node.id), limit);
      while (rateLimit.restMs > 0) {
        await sleepOn(clock, Math.min(rateLimit.restMs, pauseMs), signal);
        if (signal.aborted || limitOf(worker) !== limit) return;
      }
    }
  };

  const step = async () => {
    for (const { id } of workersOf(reader)) {
      if (inFlight.has(id) || limitOf(id) === undefined) continue;
      inFlight.add(id);
      void repeatWhileLeading(options, {
        operation: `Cannot drain worker ${id}`,
        pauseMs,
        beginsAtOnce: true,
        isDone: () => limitOf(id) === undefined,
        step: () => drain(id),
      }).then(() => inFlight.delete(id));
    }
  };
  return repeatWhileLeading(options, { operation: "Cannot find draining workers", pauseMs, step });
}
