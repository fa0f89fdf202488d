/**
 * Declares a worker lost when it has sent no heartbeat for `workerTimeoutMs`. Only time within the
 * current leader term counts, because a new leader does not know when earlier heartbeats arrived.
 */
import type { WorkerId } from "../../lib/ids.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import { workersOf } from "../state/core/queries.ts";
import type { WorkerRegistry } from "./registry.ts";

export interface FailureDetectorOptions extends LeaderContext {
  readonly registry: WorkerRegistry;
  readonly workerTimeoutMs: number;
}

export class FailureDetector {
  readonly #options: FailureDetectorOptions;
  /** Monotonic time at which each worker was first seen live in this leader term. */
  #liveSinceMs: ReadonlyMap<WorkerId, number> = new Map();

  constructor(options: FailureDetectorOptions) {
    this.#options = options;
  }

  async step(): Promise<void> {
    const { reader, registry, clock, workerTimeoutMs, leaderTerm, logger } = this.#options;
    const now = clock.monotonicMs();
    const live = workersOf(reader).filter(({ state }) => state === "live");
    const liveSinceMs = new Map(live.map(({ id }) => [id, this.#liveSinceMs.get(id) ?? now]));
    this.#liveSinceMs = liveSinceMs;
    const silent = live.filter(({ id }) => {
      const since = Math.max(registry.lastHeardMs(id) ?? 0, liveSinceMs.get(id)!);
      return now - since > workerTimeoutMs;
    });
    if (silent.length === 0) return;
    // Forget when these workers became live, so that each gets a full timeout if it registers
    // again.
    for (const { id } of silent) liveSinceMs.delete(id);
    logger.warn({ workers: silent.map(({ id }) => id) }, "workers are lost");
    await this.#options.propose(
      silent.map(({ id }) => ({ kind: "workerLost", worker: id })),
      leaderTerm.signal,
    );
  }
}
