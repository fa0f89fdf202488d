/**
 * Removes the directories of attempts. That takes a process (remove-trees.ts), and to start one costs a worker as much as a short job
 * does: so the directories of short attempts, which had no time to fill the disk, go together a little later.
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

  /** Of an attempt that has ended after `tookMs`. */
  async remove(directory: string, tookMs: number): Promise<void> {
    this.#waiting.push(directory);
    if (tookMs >= shortMs) await this.sweep();
    else this.#timer ??= setTimeout(() => void this.sweep(), sweepAfterMs).unref();
  }

  /** Removes all that waits. What cannot be removed is logged, and tried again at the worker's next start. */
  sweep(): Promise<void> {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#swept = this.#swept
      .then(() => removeTrees(...this.#waiting.splice(0)))
      .catch((err: unknown) => this.#logger.warn({ err }, "files of jobs stay"));
    return this.#swept;
  }
}
