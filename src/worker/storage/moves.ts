/**
 * Moves block files between tier directories. The file uses space in both directories until the old
 * copy is deleted.
 *
 * Invariant: at least one copy always has a metadata file (sidecar), so it survives a crash. If
 * both do, startup prefers the one with the higher revision number.
 */
import { unlink } from "node:fs/promises";
import { assert } from "../../lib/assert.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { BlockFile, Tier } from "../block-files/block-file.ts";
import {
  copyData,
  copyRecord,
  discard,
  removeSidecars,
  type StoredCopy,
  writeSidecar,
} from "../block-files/data-files.ts";
import type { Opened } from "../block-files/replica-checks.ts";
import { isFullDisk } from "../tiers/disk-errors.ts";
import type { FileRemovals } from "../block-files/file-removals.ts";
import type { TierFile } from "../../lib/os/guarded-file.ts";

export interface BlockFileMovesOptions {
  readonly removals: FileRemovals;
  readonly open: (blockFile: BlockFile) => Promise<Opened<TierFile>>;
  /** Records the complete set of corrupt blocks found while copying. */
  readonly noteDamage: (blockFile: BlockFile, blocks: readonly number[]) => void;
  /** Called with the number of bytes by which a block file's accounted space grew or shrank. */
  readonly grown: (blockFile: BlockFile, bytes: number) => void;
  /** Called when a block file was found intact and is in its new location. Never rejects. */
  readonly moved: (blockFile: BlockFile) => Promise<void>;
}

/**
 * How to move a small block file within its directory: into the current pack file (`repack`), or
 * out of a pack into a file of its own (`unpack`).
 */
export type Rewrite = "repack" | "unpack";

export interface MoveOptions {
  readonly bytes: number;
  readonly salvage: boolean;
  readonly rewrite?: Rewrite;
  /** Prefers a pack file in the new directory, even if the block file has a file of its own now. */
  readonly pack?: boolean;
  /** Skips the fsync. Only for data that is in memory, which was not durable before either. */
  readonly isLazy?: boolean;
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
    { bytes, salvage, rewrite, pack = false, isLazy = false }: MoveOptions,
  ): Promise<void> {
    const directory = rewrite === undefined ? tier.directoryFor(blockFile) : blockFile.directory;
    // A client may still be reading the file that this block file had before it was packed.
    const isNameTaken =
      rewrite === "unpack" && blockFile.formerFiles.some((each) => each.directory === directory);
    if (directory === undefined || isNameTaken) {
      const reason = "every usable tier directory already holds a copy of it";
      throw new WeirError("Busy", `Cannot move block file "${blockFile.key}": ${reason}`);
    }
    const { key, id } = blockFile;
    if (blockFile.dropped) throw wasDropped(key);
    let record: StoredCopy["record"];
    if (rewrite === "repack") record = tier.packsIn(directory).reserve(id, blockFile.bytes, tier);
    else if (rewrite === undefined && (pack || blockFile.record !== undefined)) {
      record = tier.reserveRecord(directory, blockFile);
    }
    const target = { directory, key, record };
    const source = { directory: blockFile.directory, key, record: blockFile.record };
    const reserved = blockFile.bytes + bytes;
    // Compaction counts a record once. Its copies would take a full tier over its watermark, and the
    // evictions would cause the next compaction.
    const credit = rewrite === "repack" ? blockFile.bytes : 0;
    directory.usedBytes += reserved - credit;
    const sync = blockFile.dirty && directory.persistent && !isLazy;
    const isDurable = blockFile.directory.persistent && blockFile.syncedRevision > 0;
    assert(sync || !isDurable || !blockFile.dirty, "a move undoes the fsync of dirty data");
    let damaged: readonly number[];
    try {
      damaged = await this.#copy(blockFile, target, { sync, salvage });
      await blockFile.sidecarWrites.catch(() => undefined);
      this.#options.noteDamage(blockFile, damaged);
      if (blockFile.dropped) throw wasDropped(key);
    } catch (error) {
      directory.usedBytes -= reserved - credit;
      // If the disk was full, record that again. Otherwise the reservation that was just released
      // would count as free space.
      if (isFullDisk(error)) directory.noteError(error, "write");
      await this.#remove(target);
      throw error;
    }
    const { path, syncedRevision } = blockFile;
    const former = { directory: blockFile.directory, tier: blockFile.tier, bytes: blockFile.bytes };
    this.#setLocation(blockFile, {
      directory,
      tier,
      bytes: former.bytes + bytes,
      record,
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
        directory.usedBytes -= blockFile.bytes - credit;
        this.#setLocation(blockFile, { ...former, record: source.record, syncedRevision });
        await this.#remove(target);
        throw error;
      }
    }
    directory.usedBytes += credit;
    blockFile.isUnverified = false;
    blockFile.isStranded = false;
    blockFile.hasFailedSync = false;
    const isIntact = damaged.length === 0 || blockFile.dropped;
    if (isIntact && source.record === undefined) {
      await removeSidecars(former.directory, key).catch(() => undefined);
      const { directory: left, bytes: freed } = former;
      blockFile.formerFiles = [...blockFile.formerFiles, { directory: left, path, bytes: freed }];
      this.settleLeases(blockFile);
      await this.#options.moved(blockFile);
      return;
    }
    // Remove the old copy now. If it is in a pack file, that is safe even while a client reads it,
    // because pack data is never overwritten. If it is corrupt, it is quarantined, so that an
    // operator can try to recover more of it.
    former.directory.usedBytes -= former.bytes;
    await this.#remove(source, { preserve: !isIntact });
  }

  /**
   * Deletes the copies that earlier moves of a block file left behind, unless a client has a lease
   * on it and may still be reading one.
   */
  settleLeases(blockFile: BlockFile): void {
    if (blockFile.leases > 0) return;
    for (const { directory, path, bytes } of blockFile.takeFormerFiles()) {
      assert(blockFile.dropped || path !== blockFile.path, "a move deletes the current data file");
      directory.usedBytes -= bytes;
      const remove = () => directory.call(() => unlink(path));
      this.#options.removals.add(blockFile.key, directory, remove);
    }
  }

  /** Deletes the copy that is no longer needed after a move succeeds or fails. Never rejects. */
  async #remove(copy: StoredCopy, options?: { preserve: boolean }): Promise<void> {
    const { directory, key } = copy;
    const remove = () => discard(copy, options);
    await remove().catch(() => {
      if (directory.hangs) this.#options.removals.add(key, directory, remove);
    });
  }

  async #copy(
    blockFile: BlockFile,
    target: StoredCopy,
    options: { readonly sync: boolean; readonly salvage: boolean },
  ): Promise<readonly number[]> {
    // Wait for pending deletions of older files with this name, which could otherwise delete the
    // new copy.
    await this.#options.removals.of(blockFile.key);
    const { file: source } = await this.#options.open(blockFile);
    const { directory } = target;
    try {
      if (blockFile.record ?? target.record)
        return await copyRecord(blockFile, source, target, options);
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

  /** Updates a block file's location and accounting, preserving its eviction rank. */
  #setLocation(
    blockFile: BlockFile,
    location: Pick<BlockFile, "directory" | "tier" | "bytes" | "record" | "syncedRevision">,
  ): void {
    this.#options.grown(blockFile, location.bytes - blockFile.bytes);
    Object.assign(blockFile, location);
    blockFile.onChange?.(blockFile);
  }
}

function wasDropped(key: string): WeirError {
  return new WeirError("NotFound", `Cannot move block file "${key}": it was dropped`);
}
