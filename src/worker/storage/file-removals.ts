/**
 * Files on their way out, by block file: one of the same name is made only after that. What lies on a disk that hangs goes when that
 * answers.
 */
import type { Logger } from "../../lib/logger.ts";
import { isMissing } from "./data-files.ts";
import type { TierDirectory } from "../tiers/directory.ts";

interface Removal {
  /** Rejects when a disk hangs. */
  readonly tried: Promise<void>;
  /** Never rejects. */
  readonly done: Promise<void>;
  isHeldUp: boolean;
}

export class FileRemovals {
  readonly #logger: Logger;
  readonly #removals = new Map<string, Removal>();

  constructor(logger: Logger) {
    this.#logger = logger;
  }

  /**
   * Resolves when the files that went by this name are gone; `undefined` when there are none. Rejects with `Unavailable` when the
   * disk hangs that has them.
   */
  of(key: string): Promise<void> | undefined {
    return this.#removals.get(key)?.tried;
  }

  /** Runs `remove` for files in a directory, behind the removals before it. */
  add(key: string, directory: TierDirectory, remove: () => Promise<void>): void {
    const before = this.#removals.get(key);
    const attempt = async (): Promise<void> => {
      try {
        await remove();
      } catch (err) {
        if (directory.hangs) throw err;
        if (!isMissing(err))
          this.#logger.warn({ err, key }, "a file of a dropped block file stays");
      }
    };
    const tried = (before?.tried ?? Promise.resolve()).then(attempt);
    const done = tried.catch(async () => {
      removal.isHeldUp = true;
      await before?.done;
      for (let isGone = false; !isGone; ) {
        await new Promise<void>((resolve) => directory.whenAnswering(resolve));
        isGone = await attempt().then(
          () => true,
          () => false,
        );
      }
    });
    const removal: Removal = { tried, done, isHeldUp: false };
    this.#removals.set(key, removal);
    void done.then(() => {
      if (this.#removals.get(key) === removal) this.#removals.delete(key);
    });
  }

  /** Resolves when files that are to go are gone, but those on disks that hang. */
  async settle(): Promise<void> {
    const going = () => [...this.#removals.values()].filter((each) => !each.isHeldUp);
    for (let left = going(); left.length > 0; left = going()) {
      await Promise.allSettled(left.map(({ tried }) => tried));
    }
  }
}
