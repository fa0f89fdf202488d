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
 * A worker that runs with rolled-back masters can still get requests from a client of the abandoned
 * branch, whose ids now name other data. Each request therefore names the leader term in which its
 * ids were obtained: in the block token, or in the bookmark of a control connection.
 *
 * Invariants:
 * 1. Until every dirty block file from before a restore is known to the masters or discarded, each
 *    directory's record says `hasUnclaimed`. A restart then finds the unclaimed ones again.
 * 2. A term is in the records before a block file with one of its write ids is created. The saved
 *    index may lag, because the write ids on disk tell how far that term went.
 */
import { batchesOf } from "../lib/collections/batches.ts";
import { sleepOn, systemClock } from "../lib/clock.ts";
import { WeirError } from "../lib/errors.ts";
import { indexOfPosition, isDataSetId, type WriteId } from "../lib/ids.ts";
import type { Logger } from "../lib/logger.ts";
import { type BlockFileId, blockFileName } from "../blocks/types.ts";
import {
  type Bookmark,
  bookmarkOf,
  branchPointOf,
  type ClusterHistory,
  continuityOf,
  hasSameOrigin,
  mismatchText,
  repairHint,
} from "../rpc/protocol/cluster-history.ts";
import type { BlockToken } from "../security/block-tokens.ts";
import type { BlockFile } from "./block-files/block-file.ts";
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
  /** Returns the latest bookmark that the masters have announced to this worker. */
  readonly latest: () => Bookmark | undefined;
  /** Asks the leader, and gives up after a few seconds. */
  readonly fetchHistory: () => Promise<ClusterHistory>;
  /** Without tokens, a write can precede the news of its term, so invariant 2 does not hold. */
  readonly hasTokens: boolean;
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
  /** The latest save that is in flight for a directory. */
  readonly #saving = new Map<TierDirectory, Promise<void>>();
  /** Undefined until `bind` has succeeded. */
  #history: ClusterHistory | undefined;
  #fetching: Promise<void> | undefined;
  /** The start of the latest term that is saved, or being saved. */
  #savedTermMs = 0;

  constructor(options: ClusterBindingOptions) {
    this.#options = options;
  }

  /** The latest known point of the history to which the tiers are bound. */
  get bookmark(): Bookmark | undefined {
    return this.#history && (this.#options.latest() ?? bookmarkOf(this.#history));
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
    for (const [directory, saved] of known) {
      if (saved === undefined) continue;
      const seen = { ...saved, index: Math.max(saved.index, this.#highestIndexIn(directory)) };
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
      const dirtyCount = blockStore.tracked.dirtyCountIn(directory);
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
    this.#history = history;
    this.#savedTermMs = binding.termStartedMs;
    this.noteAdvance();
  }

  /** Call it whenever `latest` has advanced, before anything uses the ids that came with it. */
  noteAdvance(): void {
    const { termStartedMs } = this.bookmark!;
    if (termStartedMs <= this.#savedTermMs) return;
    this.#savedTermMs = termStartedMs;
    const { blockStore } = this.#options;
    const saved = Promise.all([...this.#saved.keys()].map((each) => this.#update(each)));
    blockStore.beforeCreate = saved;
    void saved.then(() => {
      if (blockStore.beforeCreate === saved) blockStore.beforeCreate = undefined;
    });
    this.#refreshIfBehind();
  }

  /** Saves the latest bookmark once a second, and when `signal` aborts. Never rejects. */
  async follow(signal: AbortSignal): Promise<void> {
    for (let isLast = false; !isLast;) {
      await sleepOn(systemClock, saveEveryMs, signal);
      isLast = signal.aborted;
      const idle = [...this.#saved.keys()].filter((each) => !this.#saving.has(each));
      const saves = idle.map((each) => this.#update(each));
      if (isLast) await Promise.all(saves);
      else this.#refreshIfBehind();
    }
  }

  /**
   * Checks a call on the control port. Returns a promise only while it asks about a new term.
   * @throws WeirError `Unavailable` if the client's ids may name other data here
   */
  admitClient(seen: Bookmark): Promise<void> | undefined {
    if (this.#history === undefined) throw refusal("this worker has not reached the masters yet");
    if (hasSameOrigin(seen, this.#history)) return this.#admit(seen);
    throw refusal("this worker belongs to another cluster than the client, or to another restore");
  }

  /** Like `admitClient`, for an authentic token. Its signature covers the cluster and the restore. */
  admitToken({ termStartedMs, grants }: BlockToken): Promise<void> | undefined {
    if (termStartedMs === undefined) return undefined;
    const positions = grants.filter((each) => !isDataSetId(each.writeId));
    const writeId = positions.reduce((max, each) => (each.writeId > max ? each.writeId : max), 0);
    return this.#admit({ termStartedMs, index: indexOfPosition(writeId as WriteId) });
  }

  #admit(seen: Pick<Bookmark, "termStartedMs" | "index">): Promise<void> | undefined {
    const check = () => {
      if (seen.termStartedMs === this.#knownTermMs) return;
      const isKnown = seen.termStartedMs < this.#knownTermMs;
      if (isKnown && branchPointOf(this.#history!, seen) === undefined) return;
      throw refusal("the client has seen changes that this worker's masters do not have");
    };
    const newestMs = Math.max(seen.termStartedMs, this.#savedTermMs);
    if (newestMs <= this.#knownTermMs) {
      check();
      return undefined;
    }
    // A fetch that is already in flight may have been answered before that term began.
    return this.#refresh()
      .then(() => (newestMs > this.#knownTermMs ? this.#refresh() : undefined))
      .then(check, (cause: unknown) => {
        throw refusal(
          "this worker cannot confirm the client's leader term with the masters",
          cause,
        );
      });
  }

  get #knownTermMs(): number {
    return this.#history!.terms.at(-1)!.startedMs;
  }

  /** The masters answer only if their history contains all that this worker has seen. */
  #refresh(): Promise<void> {
    this.#fetching ??= this.#options
      .fetchHistory()
      .then((history) => {
        if (history.appliedIndex >= this.#history!.appliedIndex) this.#history = history;
      })
      .finally(() => (this.#fetching = undefined));
    return this.#fetching;
  }

  /** Fetches a new term ahead of the first request, by which time the masters may be down. */
  #refreshIfBehind(): void {
    if (this.#knownTermMs < this.#savedTermMs) this.#refresh().catch(() => undefined);
  }

  /** Brings a record up to date after any save in flight. If that fails, `follow` tries again. */
  #update(directory: TierDirectory): Promise<void> {
    if (directory.failure !== undefined) return Promise.resolve();
    const save = async () => {
      const [old, binding] = [this.#saved.get(directory)!, this.#bindingAt(this.bookmark!)];
      if (old.index >= binding.index && isMinorChange(old, binding)) return;
      await this.#save(directory, binding, old).catch(() => undefined);
    };
    const saving = (this.#saving.get(directory) ?? Promise.resolve()).then(save).finally(() => {
      if (this.#saving.get(directory) === saving) this.#saving.delete(directory);
    });
    this.#saving.set(directory, saving);
    return saving;
  }

  #highestIndexIn(directory: TierDirectory): number {
    const writeId = this.#options.blockStore.highestWriteIds.get(directory);
    return writeId !== undefined && this.#options.hasTokens ? indexOfPosition(writeId) : 0;
  }

  #bindingAt(bookmark: Bookmark): Binding {
    return { ...bookmark, hasUnclaimed: this.#options.blockStore.tracked.unclaimed.size > 0 };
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
        if (names.has(blockFile.key)) blockStore.tracked.unclaimed.set(blockFile, "reported");
        else if (isReused(blockFile)) {
          throw new WeirError(
            "ConfigInvalid",
            `Cannot use the tier directory "${blockFile.directory.path}": the masters were rolled back, and then gave the name of its dirty block file "${blockFile.key}" to other data. ` +
              "Hint: restore a backup from before the rollback, or move the directory aside",
          );
        }
      }
    }
    if (blockStore.tracked.unclaimed.size === 0) return;
    logger.warn(
      { ...blockStore.diskTrouble?.unclaimed, hint: "see weir workers discard --help" },
      "keeping unpersisted data that the restored backup does not know",
    );
  }

  async #save(directory: TierDirectory, binding: Binding, old: Binding | undefined): Promise<void> {
    const text = JSON.stringify(binding).padEnd(recordBytes);
    // The index changes all the time, and an fsync every second would slow the disk down. Writing
    // in place also works on a full disk.
    if (old === undefined) await directory.writeText("cluster", text);
    else await directory.overwriteText("cluster", text, { sync: !isMinorChange(old, binding) });
    this.#saved.set(directory, binding);
  }
}

function refusal(reason: string, cause?: unknown): WeirError {
  return new WeirError("Unavailable", `Cannot serve the request: ${reason}`, { cause });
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
