/** Logs and counts the failed steps of each tree operation since it last advanced. */
import type { Clock } from "../../lib/clock.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import { toWeirError } from "../../lib/errors.ts";
import type { TreeOpId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { StateReader } from "../metastore/types.ts";
import type { Repetition } from "../runtime/repetition.ts";
import { treeOpOf } from "../state/core/queries.ts";

/** Retries are a second apart, so an operation that has not failed for this long is waiting. */
const forgetAfterMs = 60_000;

interface Failures extends Omit<Repetition, "forMs"> {
  readonly progress: string;
  readonly sinceMs: number;
  readonly lastMs: number;
}

export class StepFailures {
  readonly #reader: StateReader;
  readonly #clock: Clock;
  readonly #failures = new Map<TreeOpId, Failures>();
  readonly #log: FailureLog;

  constructor(options: { reader: StateReader; clock: Clock; logger: Logger }) {
    this.#reader = options.reader;
    this.#clock = options.clock;
    this.#log = new FailureLog("a data job", options, { hint: "Run weir status for its path" });
  }

  add(id: TreeOpId, thrown: unknown): void {
    this.#prune();
    const progress = this.#progressOf(id);
    if (progress === undefined) return;
    this.#log.failed(thrown, { treeOp: id }, `${id}/${progress}`);
    const lastMs = this.#clock.monotonicMs();
    const { attempts = 0, sinceMs = lastMs } = this.#failures.get(id) ?? {};
    const inode = treeOpOf(this.#reader, id)!.root;
    const error = toWeirError(thrown, "Cannot continue a data job").message;
    this.#failures.set(id, { inode, attempts: attempts + 1, error, progress, sinceMs, lastMs });
  }

  list(): Repetition[] {
    this.#prune();
    const nowMs = this.#clock.monotonicMs();
    return [...this.#failures.values()].map((each) => ({ ...each, forMs: nowMs - each.sinceMs }));
  }

  #prune(): void {
    const oldestMs = this.#clock.monotonicMs() - forgetAfterMs;
    for (const [id, { progress, lastMs }] of this.#failures) {
      if (lastMs < oldestMs || progress !== this.#progressOf(id)) this.#failures.delete(id);
    }
  }

  /** Returns undefined once the operation has ended. */
  #progressOf(id: TreeOpId): string | undefined {
    const op = treeOpOf(this.#reader, id);
    if (op?.state !== "running") return undefined;
    // A removal rescans what is left after each failure, which is not progress.
    const scanned = op.work.kind === "remove" ? 0 : op.scanned;
    return [op.done, op.failed, scanned, op.matchedBytes, op.openDirectories].join();
  }
}
