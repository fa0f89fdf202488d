/**
 * Tracks pending deletions, so that a block file is not recreated before its old files are gone.
 * Deletions on a hung disk resume when it recovers.
 */
import type { Logger } from "../../lib/logger.ts";
import { isMissing } from "./data-files.ts";
import type { TierDirectory } from "../tiers/directory.ts";

interface Removal {
  /** Settles when the first attempt to delete the files ends. Rejects if the disk hangs. */
  readonly tried: Promise<void>;
  /** Resolves when the deletion finally ends. Never rejects. */
  readonly done: Promise<void>;
  isBlocked: boolean;
}

export class FileRemovals {
  readonly #logger: Logger;
  readonly #removals = new Map<string, Removal>();

  constructor(logger: Logger) {
    this.#logger = logger;
  }

  /** Returns the pending deletion of `key`, if any. It rejects `Unavailable` on a hung disk. */
  of(key: string): Promise<void> | undefined {
    return this.#removals.get(key)?.tried;
  }

  /** Queues `remove` after earlier deletions of the same block file. */
  add(key: string, directory: TierDirectory, remove: () => Promise<void>): void {
    const before = this.#removals.get(key);
    const attempt = async (): Promise<void> => {
      try {
        await remove();
      } catch (err) {
        if (directory.hangs) throw err;
        if (!isMissing(err))
          this.#logger.warn({ err, key }, "failed to delete a dropped block file");
      }
    };
    const tried = (before?.tried ?? Promise.resolve()).then(attempt);
    const done = tried.catch(async () => {
      removal.isBlocked = true;
      await before?.done;
      for (let isGone = false; !isGone;) {
        await new Promise<void>((resolve) => directory.whenResponsive(resolve));
        isGone = await attempt().then(
          () => true,
          () => false,
        );
      }
    });
    const removal: Removal = { tried, done, isBlocked: false };
    this.#removals.set(key, removal);
    void done.then(() => {
      if (this.#removals.get(key) === removal) this.#removals.delete(key);
    });
  }

  /** Waits for all pending deletions, except those on hung disks. */
  async settle(): Promise<void> {
    const going = () => [...this.#removals.values()].filter((each) => !each.isBlocked);
    for (let left = going(); left.length > 0; left = going()) {
      await Promise.allSettled(left.map(({ tried }) => tried));
    }
  }
}
