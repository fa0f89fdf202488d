/**
 * Syncs a growing data file in the background, so that the disk works while the writer does and the
 * final fsync has little left. Left alone, the kernel would start only after many seconds.
 *
 * Invariant: a directory has at most one such sync in flight, which leaves threads for other calls.
 */
import type { TierFile } from "../../lib/os/guarded-file.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import type { BlockFile } from "./block-file.ts";
import { syncData } from "./data-files.ts";

/** Minimum new data per sync. Each also costs a commit of the file system's journal. */
const stepBytes = 16 * 1024 * 1024;

const busy = new WeakSet<TierDirectory>();

export class WriteOut {
  readonly #blockFile: BlockFile;
  #startedAt = 0;

  constructor(blockFile: BlockFile) {
    this.#blockFile = blockFile;
  }

  /** Call when the file has grown to `length`. */
  advance(file: Pick<TierFile, "datasync">, length: number): void {
    const blockFile = this.#blockFile;
    const { directory } = blockFile;
    const isBusy = busy.has(directory) || blockFile.backgroundSync !== undefined;
    if (isBusy || length - this.#startedAt < stepBytes) return;
    this.#startedAt = length;
    busy.add(directory);
    // `syncData` records a failure, after which the block file cannot be synced until it has moved.
    blockFile.backgroundSync = syncData(blockFile, file)
      .catch(() => undefined)
      .finally(() => {
        busy.delete(directory);
        blockFile.backgroundSync = undefined;
      });
  }
}
