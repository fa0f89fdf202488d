/**
 * Moves dirty replicas off workers that are draining with a bandwidth limit, one file at a time.
 * Urgent replication bypasses the limit (replicator.ts). Runs for one leader term.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Inode } from "../state/core/model.ts";
import { workerOf, workersOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { repeatWhileLeading } from "../runtime/leader-loop.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import { RateLimiter } from "../runtime/rate-limit.ts";

const pauseMs = 1000;

export interface RateLimitedDrainsOptions {
  readonly reader: StateReader;
  /** Yields the files with dirty data on the worker, at a throttled rate. */
  readonly filesOf: (worker: WorkerId) => AsyncIterable<{ readonly of: Inode }>;
  /** Starts copying a file's dirty data off draining workers and returns the byte count. */
  readonly take: (inode: InodeId) => Promise<number>;
  readonly leaderTerm: LeaderTerm;
  readonly clock: Clock;
  readonly logger: Logger;
}

export class RateLimitedDrains {
  readonly #options: RateLimitedDrainsOptions;
  readonly #inFlight = new Set<WorkerId>();

  constructor(options: RateLimitedDrainsOptions) {
    this.#options = options;
    void repeatWhileLeading(options, {
      operation: "Cannot scan for draining workers",
      pauseMs,
      step: () => {
        this.#startDrains();
        return Promise.resolve();
      },
    });
  }

  #startDrains(): void {
    const { reader, leaderTerm } = this.#options;
    for (const { id } of workersOf(reader)) {
      if (this.#inFlight.has(id) || this.#limitOf(id) === undefined) continue;
      this.#inFlight.add(id);
      void repeatWhileLeading(this.#options, {
        operation: `Cannot drain worker ${id}`,
        pauseMs,
        beginsAtOnce: true,
        isDone: () => this.#limitOf(id) === undefined,
        step: () => this.#drain(id, leaderTerm.signal),
      }).then(() => this.#inFlight.delete(id));
    }
  }

  #limitOf(worker: WorkerId): number | undefined {
    const workerRow = workerOf(this.#options.reader, worker);
    return workerRow?.state === "live" && workerRow.draining === true
      ? workerRow.drainBytesPerSecond
      : undefined;
  }

  /** Makes one pass over the worker's dirty files. Stops if the rate limit changes. */
  async #drain(worker: WorkerId, signal: AbortSignal): Promise<void> {
    const { clock, filesOf, take } = this.#options;
    const limit = this.#limitOf(worker);
    if (limit === undefined) return;
    const rateLimit = new RateLimiter(clock);
    for await (const { of } of filesOf(worker)) {
      if (signal.aborted || this.#limitOf(worker) !== limit) return;
      rateLimit.take(await take(of.id), limit);
      while (rateLimit.restMs > 0) {
        await sleepOn(clock, Math.min(rateLimit.restMs, pauseMs), signal);
        if (signal.aborted || this.#limitOf(worker) !== limit) return;
      }
    }
  }
}
