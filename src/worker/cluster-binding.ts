/**
 * Binds tier directories to the history of one cluster (rpc/protocol/cluster-history.ts). Block file
 * names mean nothing outside that history, so each directory keeps a bookmark in its file `cluster`.
 * The worker compares them with the masters' history before it registers.
 *
 *   The masters are       Clean data     Dirty data
 *   the same              stays          stays
 *   restored              stays          stays; what the backup does not know becomes *unclaimed*
 *   anything else         is dropped     makes the worker refuse to start
 *
 * Invariant: until every dirty block file from before a restore is known to the masters or discarded,
 * each directory's record says `hasUnclaimed`. A restart then finds the unclaimed ones again.
 */
import { batchesOf } from "../lib/collections/batches.ts";
import { sleepOn, systemClock } from "../lib/clock.ts";
import { WeirError } from "../lib/errors.ts";
import { indexOfPosition } from "../lib/ids.ts";
import type { Logger } from "../lib/logger.ts";
import { type BlockFileId, blockFileName } from "../blocks/types.ts";
import {
  type Bookmark,
  bookmarkOf,
  type ClusterHistory,
  continuityOf,
  mismatchText,
  repairHint,
} from "../rpc/protocol/cluster-history.ts";
import type { BlockFile } from "./storage/block-file.ts";
import type { BlockStore } from "./storage/block-store.ts";
import type { TierDirectory } from "./tiers/directory.ts";

interface Binding extends Bookmark {
  readonly hasUnclaimed: boolean;
}

/** Records are padded to this length, so that one fits in place of another within a disk sector. */
const recordBytes = 255;
const saveEveryMs = 1000;
const checkedAtOnce = 1000;

export interface ClusterBindingOptions {
  readonly blockStore: BlockStore;
  /** Returns those block files of which the masters know fewer than `length` bytes. */
  readonly findUnclaimed: (
    blockFiles: readonly (BlockFileId & { readonly length: number })[],
  ) => Promise<readonly BlockFileId[]>;
  readonly logger: Logger;
}

export class ClusterBinding {
  readonly #options: ClusterBindingOptions;
  /** The record in each directory that is in use. */
  readonly #saved = new Map<TierDirectory, Binding>();
  readonly #saving = new Set<TierDirectory>();

  constructor(options: ClusterBindingOptions) {
    this.#options = options;
  }

  /**
   * Makes the tiers fit the leader's history. Nothing is changed if it throws.
   * @throws WeirError `ConfigInvalid` if a directory has dirty data of another history
   */
  async bind(history: ClusterHistory): Promise<void> {
    const { blockStore, logger } = this.#options;
    /** The log index from which on a directory's ids may mean something else to the masters. */
    const reusedFrom = new Map<TierDirectory, number>();
    const known = await this.#read();
    let mayHaveUnclaimed = false;
    for (const [directory, seen] of known) {
      if (seen === undefined) continue;
      const continuity = continuityOf(history, seen);
      if (continuity.kind === "continuous" && !seen.hasUnclaimed) continue;
      await this.#untilScanned();
      if (continuity.kind === "continuous" || continuity.kind === "restored") {
        mayHaveUnclaimed = true;
        if (continuity.kind === "restored" && continuity.reusedFrom !== undefined)
          reusedFrom.set(directory, continuity.reusedFrom);
        continue;
      }
      const reason = mismatchText(history, seen, continuity, "the directory");
      const dirtyCount = blockStore.dirtyCountIn(directory);
      if (dirtyCount > 0) {
        throw new WeirError(
          "ConfigInvalid",
          `Cannot use the tier directory "${directory.path}", which holds ${dirtyCount} dirty block files: ${reason}. ` +
            `Hint: ${repairHint(continuity)}. If that data is not needed, remove the directory`,
        );
      }
      logger.warn({ directory: directory.path, reason }, "dropping the cache of another cluster");
      reusedFrom.set(directory, 0);
    }
    const isReused = ({ directory, id }: Pick<BlockFile, "id" | "directory">) =>
      indexOfPosition(id.writeId) >= (reusedFrom.get(directory) ?? Infinity);
    if (mayHaveUnclaimed) await this.#markUnclaimed(history.restoredAt, isReused);
    if (reusedFrom.size > 0) await blockStore.dropCache(isReused);
    const binding = this.#bindingAt(bookmarkOf(history));
    for (const [directory, seen] of known) {
      if (seen !== undefined && isMinorChange(seen, binding)) this.#saved.set(directory, seen);
      else await this.#save(directory, binding, seen);
    }
  }

  /** Saves the latest bookmark once a second, and when `signal` aborts. Never rejects. */
  async follow(latest: () => Bookmark | undefined, signal: AbortSignal): Promise<void> {
    for (let isLast = false; !isLast; ) {
      await sleepOn(systemClock, saveEveryMs, signal);
      isLast = signal.aborted;
      const bookmark = latest();
      if (bookmark === undefined) continue;
      const binding = this.#bindingAt(bookmark);
      const saves = [...this.#saved].map(async ([directory, seen]) => {
        if (directory.failure !== undefined || this.#saving.has(directory)) return;
        if (seen.index >= binding.index && seen.hasUnclaimed === binding.hasUnclaimed) return;
        // An older bookmark is still a correct one, and the next round tries again.
        await this.#save(directory, binding, seen).catch(() => undefined);
      });
      if (isLast) await Promise.all(saves);
    }
  }

  #bindingAt(bookmark: Bookmark): Binding {
    return { ...bookmark, hasUnclaimed: this.#options.blockStore.unclaimed.size > 0 };
  }

  /** Returns the record of each directory that needs one, or undefined for a new directory. */
  async #read(): Promise<Map<TierDirectory, Binding | undefined>> {
    const { blockStore } = this.#options;
    const known = new Map<TierDirectory, Binding | undefined>();
    for (const directory of blockStore.tiers.flatMap((tier) => tier.directories)) {
      const text = await directory.readText("cluster").catch((error: unknown) => {
        if (directory.failure === undefined) throw error;
        // The disk hung before its record could be read. Keep it disabled even if it recovers,
        // because its data may belong to another cluster.
        if (directory.hangs) directory.disableUntilRestart();
      });
      if (text === undefined && directory.failure !== undefined) {
        await blockStore.scanned;
        // A failed, empty directory is neither read nor written.
        if (directory.usedBytes === 0) continue;
      }
      known.set(directory, text === undefined ? undefined : parse(text));
    }
    return known;
  }

  async #untilScanned(): Promise<void> {
    const { blockStore } = this.#options;
    await blockStore.scanned;
    if (blockStore.isScanned) return;
    const reason = "the worker was stopped, or a disk does not answer";
    throw new WeirError("Cancelled", `Cannot finish the scan of the tiers: ${reason}`);
  }

  /** Asks the masters about each dirty block file from before log index `restoredAt`. */
  async #markUnclaimed(restoredAt: number, isReused: (each: BlockFile) => boolean): Promise<void> {
    const { blockStore, findUnclaimed, logger } = this.#options;
    const old = [...blockStore.dirtyBlockFiles].filter(
      ({ id }) => indexOfPosition(id.writeId) < restoredAt,
    );
    for (const batch of batchesOf(old, checkedAtOnce)) {
      const asked = batch.map(({ id, prefixLength }) => ({ ...id, length: prefixLength }));
      const names = new Set((await findUnclaimed(asked)).map(blockFileName));
      for (const blockFile of batch) {
        if (names.has(blockFile.key)) blockStore.unclaimed.set(blockFile, "reported");
        else if (isReused(blockFile)) {
          throw new WeirError(
            "ConfigInvalid",
            `Cannot use the tier directory "${blockFile.directory.path}": the masters were rolled back, and then gave the name of its dirty block file "${blockFile.key}" to other data. ` +
              "Hint: restore a backup from before the rollback, or move the directory aside",
          );
        }
      }
    }
    if (blockStore.unclaimed.size === 0) return;
    logger.warn(
      { ...blockStore.diskTrouble?.unclaimed, hint: "see weir workers discard --help" },
      "keeping unpersisted data that the restored backup does not know",
    );
  }

  async #save(directory: TierDirectory, binding: Binding, old: Binding | undefined): Promise<void> {
    const text = JSON.stringify(binding).padEnd(recordBytes);
    this.#saving.add(directory);
    try {
      // The index changes all the time, and an fsync every second would slow the disk down. Writing
      // in place also works on a full disk.
      if (old === undefined) await directory.writeText("cluster", text);
      else await directory.overwriteText("cluster", text, { sync: !isMinorChange(old, binding) });
      this.#saved.set(directory, binding);
    } finally {
      this.#saving.delete(directory);
    }
  }
}

/** Returns whether a record may be lost in favor of `old` without much harm. */
function isMinorChange(old: Binding, binding: Binding): boolean {
  return (
    old.clusterId === binding.clusterId &&
    old.termStartedMs === binding.termStartedMs &&
    old.hasUnclaimed === binding.hasUnclaimed
  );
}

/** A damaged record proves nothing about the directory, so it counts as that of another cluster. */
function parse(text: string): Binding {
  const unknown = { restoredAt: 0, termIndex: 0, termStartedMs: 0, index: 0, hasUnclaimed: false };
  try {
    return { clusterId: "unknown", ...unknown, ...(JSON.parse(text) as Partial<Binding>) };
  } catch {
    return { clusterId: "unknown", ...unknown };
  }
}
