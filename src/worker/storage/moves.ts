/**
 * Block files on their way from one directory to another. Their bytes are charged to both until the former file is gone.
 *
 * Invariant: a block file is described in one place at least at any time; where a kill leaves two, the later one counts.
 */
import { unlink } from "node:fs/promises";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { BlockFile } from "./block-file.ts";
import { copyData, putAside, removeCopy, removeSidecars, writeSidecar } from "./data-files.ts";
import type { Opened } from "../integrity/replica-checks.ts";
import { isFullDisk } from "../integrity/disk-errors.ts";
import type { FileRemovals } from "./file-removals.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import type { TierFile } from "../../lib/os/guarded-file.ts";
import type { Tier } from "../tiers/tiers.ts";

export interface BlockFileMovesOptions {
  readonly removals: FileRemovals;
  readonly open: (blockFile: BlockFile) => Promise<Opened<TierFile>>;
  /** These blocks turned out to be damaged, and no others. */
  readonly noteDamage: (blockFile: BlockFile, blocks: readonly number[]) => void;
  /** So many bytes more are charged for a block file than before it was moved. */
  readonly grown: (blockFile: BlockFile, bytes: number) => void;
}

export class BlockFileMoves {
  readonly #options: BlockFileMovesOptions;

  constructor(options: BlockFileMovesOptions) {
    this.#options = options;
  }

  /**
   * Has a block file lie in another tier, or elsewhere in its own, where `bytes` more are charged for it. The caller is the
   * only one that adds to it. With `salvage` it is moved though some of it cannot be read.
   * @throws WeirError `Corrupt` when it is damaged, `NotFound` when it was dropped meanwhile, `Busy` when the tier has a file of
   *   it already; then it is where it was
   */
  async move(
    blockFile: BlockFile,
    tier: Tier,
    { bytes, salvage }: { readonly bytes: number; readonly salvage: boolean },
  ): Promise<void> {
    const directory = tier.directoryFor(blockFile);
    if (directory === undefined) {
      const is = "no directory in service is without a file of it";
      throw new WeirError("Busy", `Cannot move block file "${blockFile.key}": ${is}`);
    }
    const reserved = blockFile.bytes + bytes;
    directory.usedBytes += reserved;
    const sync = blockFile.kept && directory.persistent;
    let damaged: readonly number[];
    try {
      damaged = await this.#copy(blockFile, directory, { sync, salvage });
      await blockFile.sidecarWrites.catch(() => undefined);
      if (blockFile.dropped) {
        throw new WeirError(
          "NotFound",
          `Cannot move block file "${blockFile.key}": it was dropped`,
        );
      }
    } catch (error) {
      directory.usedBytes -= reserved;
      // What was reserved there is no room either.
      if (isFullDisk(error)) directory.noteError(error, "write");
      await this.#removeFrom(directory, blockFile.key);
      throw error;
    }
    // Before anybody gets the new file to read it without comparing.
    this.#options.noteDamage(blockFile, damaged);
    const { path, key, syncedRevision } = blockFile;
    const former = { directory: blockFile.directory, tier: blockFile.tier, bytes: blockFile.bytes };
    this.#settleIn(blockFile, { directory, tier, bytes: former.bytes + bytes, syncedRevision: 0 });
    // Damaged blocks may have gone meanwhile.
    directory.usedBytes += blockFile.bytes - reserved;
    try {
      await writeSidecar(blockFile, { sync });
    } catch (error) {
      // What is dropped is nowhere any more.
      if (!blockFile.dropped) {
        directory.usedBytes -= blockFile.bytes;
        this.#settleIn(blockFile, { ...former, syncedRevision });
        await this.#removeFrom(directory, blockFile.key);
        throw error;
      }
    }
    blockFile.isUnsure = false;
    blockFile.isStranded = false;
    blockFile.hasFailedSync = false;
    if (damaged.length === 0 || blockFile.dropped) {
      await removeSidecars(former.directory, key).catch(() => undefined);
      const { directory: left, bytes: freed } = former;
      blockFile.formerFiles = [...blockFile.formerFiles, { directory: left, path, bytes: freed }];
      this.settleLeases(blockFile);
      return;
    }
    // The disk may give more of it one day.
    former.directory.usedBytes -= former.bytes;
    await putAside(former.directory, blockFile.key).catch(() => undefined);
  }

  /** To be called when leases of a block file ended: frees what only they held. */
  settleLeases(blockFile: BlockFile): void {
    if (blockFile.leases > 0) return;
    for (const { directory, path, bytes } of blockFile.takeFormerFiles()) {
      directory.usedBytes -= bytes;
      const remove = () => directory.call(() => unlink(path));
      this.#options.removals.add(blockFile.key, directory, remove);
    }
  }

  /** Takes away what a move left that did not come to its end. Never rejects. */
  async #removeFrom(directory: TierDirectory, key: string): Promise<void> {
    const remove = () => removeCopy(directory, key);
    await remove().catch(() => {
      if (directory.hangs) this.#options.removals.add(key, directory, remove);
    });
  }

  async #copy(
    blockFile: BlockFile,
    directory: TierDirectory,
    options: { readonly sync: boolean; readonly salvage: boolean },
  ): Promise<readonly number[]> {
    // No other block file of this name is made meanwhile, but files of former ones may still be on their way out.
    await this.#options.removals.of(blockFile.key);
    const { file: source } = await this.#options.open(blockFile);
    try {
      return await copyData(blockFile, source, directory, options);
    } catch (error) {
      // What the disk does not give is `Corrupt`: all else is said of the one that takes it.
      if (!hasCode(error, "Corrupt")) directory.noteError(error, "write");
      throw error;
    } finally {
      await source.close();
    }
  }

  /** Has a block file count where it lies from now on, as warm as it was. */
  #settleIn(
    blockFile: BlockFile,
    place: Pick<BlockFile, "directory" | "tier" | "bytes" | "syncedRevision">,
  ): void {
    const { blockFiles } = blockFile.tier;
    const evictionScore = blockFiles.rankOf(blockFile);
    blockFiles.delete(blockFile);
    this.#options.grown(blockFile, place.bytes - blockFile.bytes);
    Object.assign(blockFile, place);
    // What was dropped meanwhile is nowhere.
    if (evictionScore !== undefined) place.tier.blockFiles.set(blockFile, evictionScore);
  }
}
