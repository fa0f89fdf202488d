/**
 * Moves block files between tier directories. The file uses space in both directories until the old
 * copy is deleted.
 *
 * Invariant: at least one copy always has a metadata file (sidecar), so it survives a crash. If
 * both do, startup prefers the one with the higher revision number.
 */
import { unlink } from "node:fs/promises";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { BlockFile, Tier } from "./block-file.ts";
import { copyData, quarantine, removeCopy, removeSidecars, writeSidecar } from "./data-files.ts";
import type { Opened } from "../integrity/replica-checks.ts";
import { isFullDisk } from "../integrity/disk-errors.ts";
import type { FileRemovals } from "./file-removals.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import type { TierFile } from "../../lib/os/guarded-file.ts";

export interface BlockFileMovesOptions {
  readonly removals: FileRemovals;
  readonly open: (blockFile: BlockFile) => Promise<Opened<TierFile>>;
  /** Records the complete set of corrupt blocks found while copying. */
  readonly noteDamage: (blockFile: BlockFile, blocks: readonly number[]) => void;
  /** Called with the number of bytes by which a block file's accounted space grew or shrank. */
  readonly grown: (blockFile: BlockFile, bytes: number) => void;
}

export class BlockFileMoves {
  readonly #options: BlockFileMovesOptions;

  constructor(options: BlockFileMovesOptions) {
    this.#options = options;
  }

  /**
   * Moves a block file to a directory of `tier` and reserves `bytes` more. The caller must be its
   * only writer. `salvage` allows moving corrupt data. On failure the file stays in place.
   * @throws WeirError `Corrupt`; `NotFound` if dropped meanwhile; `Busy` if no directory is usable
   */
  async move(
    blockFile: BlockFile,
    tier: Tier,
    { bytes, salvage }: { readonly bytes: number; readonly salvage: boolean },
  ): Promise<void> {
    const directory = tier.directoryFor(blockFile);
    if (directory === undefined) {
      const reason = "every usable directory already has a file for it";
      throw new WeirError("Busy", `Cannot move block file "${blockFile.key}": ${reason}`);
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
      // Mark the disk as full again. Otherwise the reservation that was just released would count
      // as free space.
      if (isFullDisk(error)) directory.noteError(error, "write");
      await this.#removeFrom(directory, blockFile.key);
      throw error;
    }
    // Record corrupt blocks before switching to the new file. Local clients read it without
    // verifying checksums, so they must not be given those blocks.
    this.#options.noteDamage(blockFile, damaged);
    const { path, key, syncedRevision } = blockFile;
    const former = { directory: blockFile.directory, tier: blockFile.tier, bytes: blockFile.bytes };
    this.#setLocation(blockFile, {
      directory,
      tier,
      bytes: former.bytes + bytes,
      syncedRevision: 0,
    });
    // Correct the reservation: the block file is smaller now if corrupt blocks were dropped from
    // it.
    directory.usedBytes += blockFile.bytes - reserved;
    try {
      await writeSidecar(blockFile, { sync });
    } catch (error) {
      // Switch back to the old location, unless the block file was deleted in the meantime.
      if (!blockFile.dropped) {
        directory.usedBytes -= blockFile.bytes;
        this.#setLocation(blockFile, { ...former, syncedRevision });
        await this.#removeFrom(directory, blockFile.key);
        throw error;
      }
    }
    blockFile.isUnverified = false;
    blockFile.isStranded = false;
    blockFile.hasFailedSync = false;
    if (damaged.length === 0 || blockFile.dropped) {
      await removeSidecars(former.directory, key).catch(() => undefined);
      const { directory: left, bytes: freed } = former;
      blockFile.formerFiles = [...blockFile.formerFiles, { directory: left, path, bytes: freed }];
      this.settleLeases(blockFile);
      return;
    }
    // Some blocks could not be copied intact. Quarantine the old file instead of deleting it,
    // because an operator may be able to recover more of it.
    former.directory.usedBytes -= former.bytes;
    await quarantine(former.directory, blockFile.key).catch(() => undefined);
  }

  /**
   * Deletes the copies that earlier moves of a block file left behind, unless a client has a lease
   * on it and may still be reading one.
   */
  settleLeases(blockFile: BlockFile): void {
    if (blockFile.leases > 0) return;
    for (const { directory, path, bytes } of blockFile.takeFormerFiles()) {
      directory.usedBytes -= bytes;
      const remove = () => directory.call(() => unlink(path));
      this.#options.removals.add(blockFile.key, directory, remove);
    }
  }

  /** Cleans up after a failed move. Never rejects. */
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
    // Wait for pending deletions of older files with this name, which could otherwise delete the
    // new copy.
    await this.#options.removals.of(blockFile.key);
    const { file: source } = await this.#options.open(blockFile);
    try {
      return await copyData(blockFile, source, directory, options);
    } catch (error) {
      // Errors in reading the old file arrive as `Corrupt`. Count any other error against the
      // target disk.
      if (!hasCode(error, "Corrupt")) directory.noteError(error, "write");
      throw error;
    } finally {
      await source.close();
    }
  }

  /** Updates a block file's location and accounting, preserving its eviction score. */
  #setLocation(
    blockFile: BlockFile,
    place: Pick<BlockFile, "directory" | "tier" | "bytes" | "syncedRevision">,
  ): void {
    const { blockFiles } = blockFile.tier;
    const evictionScore = blockFiles.rankOf(blockFile);
    blockFiles.delete(blockFile);
    this.#options.grown(blockFile, place.bytes - blockFile.bytes);
    Object.assign(blockFile, place);
    // Add the block file to the new tier's eviction order, unless it was deleted and so has no
    // score.
    if (evictionScore !== undefined) place.tier.blockFiles.set(blockFile, evictionScore);
  }
}
