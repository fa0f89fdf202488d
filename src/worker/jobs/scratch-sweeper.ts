/**
 * Deletes the scratch directories of finished jobs. Each deletion spawns a process, so short jobs,
 * which cannot have written much, are cleaned up later in batches.
 */
import type { Logger } from "../../lib/logger.ts";
import { removeTrees } from "../../lineage/remove-trees.ts";

const shortMs = 1000;
const sweepAfterMs = 2000;

export class ScratchSweeper {
  readonly #logger: Logger;
  readonly #waiting: string[] = [];
  #timer: NodeJS.Timeout | undefined;
  #swept: Promise<void> = Promise.resolve();

  constructor(logger: Logger) {
    this.#logger = logger;
  }

  /**
   * Deletes a job's scratch directory: now if the job ran for long, otherwise in the next batch.
   */
  async remove(directory: string, tookMs: number): Promise<void> {
    this.#waiting.push(directory);
    if (tookMs >= shortMs) await this.sweep();
    else this.#timer ??= setTimeout(() => void this.sweep(), sweepAfterMs).unref();
  }

  /** Deletes all queued directories. Failures are logged and retried at the next startup. */
  sweep(): Promise<void> {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#swept = this.#swept
      .then(() => removeTrees(...this.#waiting.splice(0)))
      .catch((err: unknown) =>
        this.#logger.warn({ err }, "failed to delete job scratch directories"),
      );
    return this.#swept;
  }
}
