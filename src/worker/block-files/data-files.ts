/**
 * I/O on a block file's data file, and on the sidecar that records which data is valid.
 *
 * Invariants
 * 1. A sidecar never describes more than the data file holds: data is written before the sidecar
 *    update and truncated after it.
 * 2. A synced sidecar is replaced only by another synced one. Unsynced updates go to a second file,
 *    because a power failure may destroy them and their data.
 */
import { renameSync, writeFileSync } from "node:fs";
import { rename, unlink, writeFile } from "node:fs/promises";
import { basename, join } from "node:path";
import { BlockChecksums, type BlockInfo } from "../../blocks/block-checksums.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { fill, readFully } from "./block-reader.ts";
import { areEqual, type BlockFile, encodeSidecar } from "./block-file.ts";
import type { PackRecord } from "./packs/pack.ts";
import { encodeSlot } from "./packs/slots.ts";
import { sidecarsOf } from "./sidecar-files.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import type { TierFile } from "../../lib/os/guarded-file.ts";
import { writeAll, ignoring } from "../../lib/os/file-io.ts";

/** Size of the copy buffer. */
const copiedBytes = 1024 * 1024;
const zeros = Buffer.alloc(copiedBytes);

/**
 * Writes a block file's metadata, either to its metadata file (sidecar) or to the index of the pack
 * file that contains it. Waits for earlier metadata writes. Does nothing if the block file was
 * deleted.
 */
export async function writeSidecar(
  blockFile: BlockFile,
  options: { readonly sync: boolean },
): Promise<void> {
  const write = async (): Promise<void> => {
    if (blockFile.dropped) return;
    const { directory } = blockFile;
    const synced = options.sync && directory.persistent;
    if (blockFile.record !== undefined) return writeSlot(blockFile, blockFile.record, synced);
    const [main, beside] = sidecarsOf(blockFile.path);
    const file = blockFile.syncedRevision > 0 && !synced ? beside : main;
    blockFile.revision += 1;
    const { revision } = blockFile;
    const encoded = encodeSidecar(blockFile, { synced });
    try {
      if (directory.persistent) await replaceFile(directory, file, encoded, { flush: synced });
      else replaceFileNow(file, encoded);
    } catch (error) {
      directory.noteError(error, "write");
      throw error;
    }
    if (synced) {
      await directory.syncNames();
      await removeFile(directory, beside);
      blockFile.syncedRevision = revision;
    }
    // If the block file was dropped during the write, delete the sidecar that was just written.
    if (blockFile.dropped) await removeFile(directory, file);
  };
  blockFile.sidecarWrites = blockFile.sidecarWrites.then(write, write);
  await blockFile.sidecarWrites;
}

async function writeSlot(blockFile: BlockFile, record: PackRecord, sync: boolean): Promise<void> {
  const revision = ++blockFile.revision;
  // Data in a pack file is immutable, so once it has been synced it always counts as synced.
  const synced = sync || blockFile.syncedRevision > 0;
  blockFile.onChange?.(blockFile);
  await record.pack.writeSlot(record, encodeSlot(blockFile, { synced }));
  if (!sync) return;
  await record.pack.sync();
  blockFile.syncedRevision = revision;
  blockFile.onChange?.(blockFile);
}

/**
 * Makes the data and the slot of a pack record durable with one fsync. The slot says "synced" only
 * afterwards, and a power failure may lose that update. Startup then verifies the record, and finds it intact.
 */
export async function syncNewRecord(blockFile: BlockFile): Promise<void> {
  if (!blockFile.directory.persistent) return;
  await blockFile.record!.pack.sync();
  blockFile.syncedRevision = blockFile.revision;
  await writeSidecar(blockFile, { sync: false });
}

async function replaceFile(
  directory: TierDirectory,
  file: string,
  bytes: Uint8Array,
  options: { readonly flush: boolean },
): Promise<void> {
  const write = () => writeFile(`${file}.tmp`, bytes, { mode: 0o600, ...options });
  await directory.call(write, { syncs: options.flush });
  await directory.call(() => rename(`${file}.tmp`, file));
}

/**
 * Like `replaceFile`, but synchronous. On a memory tier this is faster than using the thread pool.
 */
function replaceFileNow(file: string, bytes: Uint8Array): void {
  writeFileSync(`${file}.tmp`, bytes, { mode: 0o600 });
  renameSync(`${file}.tmp`, file);
}

/**
 * Syncs the data file in a disk tier. Never retries: after a failed fsync the kernel may have
 * dropped the dirty pages. @throws WeirError `Unavailable`, or the I/O error
 */
export async function syncData(
  blockFile: BlockFile,
  file: Pick<TierFile, "datasync">,
): Promise<void> {
  const { directory, key } = blockFile;
  if (!directory.persistent) return;
  const operation = `Cannot sync block file "${key}"`;
  // The kernel reports a write error only once, so a concurrent sync could succeed despite it.
  if (blockFile.backgroundSync !== undefined) await blockFile.backgroundSync;
  if (blockFile.hasFailedSync) {
    throw new WeirError("Unavailable", `${operation}: an earlier sync failed, so data may be lost`);
  }
  try {
    await file.datasync();
  } catch (error) {
    blockFile.hasFailedSync = true;
    directory.noteError(error, "write");
    throw toWeirError(error, operation);
  }
}

/**
 * Deletes a block file's synced and unsynced metadata files (sidecars). If its data file is left
 * behind, the next startup deletes it.
 */
export async function removeSidecars(directory: TierDirectory, key: string): Promise<void> {
  const [main, beside] = sidecarsOf(directory.dataPath(key));
  await removeFile(directory, beside);
  await removeFile(directory, main);
}

/** Deletes a block file's sidecars and data from one directory. */
export async function removeCopy(directory: TierDirectory, key: string): Promise<void> {
  await removeSidecars(directory, key);
  await removeFile(directory, directory.dataPath(key));
}

/**
 * Where a block file is stored in a tier directory: inside a shared pack file if `record` is set,
 * and otherwise in its own data and metadata files.
 */
export type StoredCopy = Pick<BlockFile, "directory" | "key" | "record">;

/**
 * Deletes a block file from one tier directory. With `preserve`, its data is quarantined for manual
 * recovery.
 */
export async function discard(
  { directory, key, record }: StoredCopy,
  { preserve } = { preserve: false },
): Promise<void> {
  if (record === undefined) return (preserve ? quarantine : removeCopy)(directory, key);
  if (preserve) await record.pack.quarantine(`${key}.${record.offset}+${record.length}`);
  await record.pack.remove(record);
}

/** Quarantines an unusable block file for manual recovery, as it may be the only replica. */
export async function quarantine(directory: TierDirectory, key: string): Promise<void> {
  const path = directory.dataPath(key);
  const nowMs = Date.now();
  // Move the data file before its sidecars (metadata files). After a crash midway, startup would
  // delete a data file that was left without a sidecar.
  for (const file of [path, ...sidecarsOf(path)]) {
    const target = join(directory.quarantinePath, `${nowMs}.${basename(file)}`);
    await directory.call(() => ignoring(rename(file, target), "ENOENT"));
  }
}

/**
 * Copies the whole data file to `directory`, preserving holes and including bytes that readers
 * cannot see yet. With `salvage`, copies what it can of corrupt blocks and returns their indexes.
 * @throws WeirError `Corrupt` if a block is corrupt or unreadable, without `salvage`
 */
export async function copyData(
  blockFile: BlockFile,
  source: TierFile,
  directory: TierDirectory,
  { sync, salvage }: { readonly sync: boolean; readonly salvage: boolean },
): Promise<readonly number[]> {
  const { blockSizeBytes, blocks, loaded } = blockFile;
  const damaged: number[] = [];
  const read = salvage ? fill : readFully;
  return await directory.withFile(directory.dataPath(blockFile.key), "w", async (target) => {
    // Read at least the length that the block file should have, so that a truncated data file is
    // detected as corrupt.
    const size = Math.max((await source.stat()).size, blockFile.end);
    for (let from = 0, index = 0; from < size; from += blockSizeBytes, index++) {
      const block = blocks.get(index);
      if (loaded && block === undefined) continue;
      const to = Math.min(size, from + blockSizeBytes);
      const checksums = await copyRange({ source, target, from, to, read }, block?.length ?? 0);
      if (block === undefined || areEqual(checksums, block)) continue;
      damaged.push(index);
      if (salvage) continue;
      throw new WeirError(
        "Corrupt",
        `Cannot copy block file "${blockFile.key}": block ${index} failed its checksum`,
      );
    }
    // Set the length explicitly, because trailing zeros were skipped.
    await target.truncate(size);
    if (sync) await target.datasync();
    return damaged;
  });
}

/** Like `copyData`, for a small block file whose source or target is a shared pack file. */
export async function copyRecord(
  blockFile: BlockFile,
  source: TierFile,
  target: StoredCopy,
  { sync, salvage }: { readonly sync: boolean; readonly salvage: boolean },
): Promise<readonly number[]> {
  const block = blockFile.blocks.get(0)!;
  const operation = `Cannot copy block file "${blockFile.key}"`;
  const bytes = Buffer.allocUnsafeSlow(block.length);
  await (salvage ? fill : readFully)(source, bytes, blockFile.offset);
  const isIntact = areEqual(blockOf(bytes), block);
  if (!isIntact && !salvage) throw new WeirError("Corrupt", `${operation}: checksum mismatch`);
  await writeWhole(target, bytes, { sync });
  return isIntact ? [] : [0];
}

/**
 * Writes a block file's entire data to a new location, either its own file or a shared pack file.
 */
export async function writeWhole(
  { directory, key, record }: StoredCopy,
  bytes: Uint8Array,
  { sync }: { readonly sync: boolean },
): Promise<void> {
  if (record === undefined) {
    const write = () => writeFile(directory.dataPath(key), bytes, { mode: 0o600, flush: sync });
    await directory.call(write, { syncs: sync });
    directory.writtenBytes += bytes.length;
    return;
  }
  await record.pack.writeData(record, bytes);
  if (sync) await record.pack.sync();
}

export function blockOf(bytes: Uint8Array): BlockInfo {
  const checksums = new BlockChecksums();
  checksums.add(bytes);
  return checksums.info();
}

/** Copies [from, to), skipping zeros. Returns checksums of the first `counted` bytes. */
export async function copyRange(
  range: {
    readonly source: TierFile;
    readonly target: TierFile;
    readonly from: number;
    readonly to: number;
    readonly read: typeof readFully | typeof fill;
  },
  counted: number,
): Promise<BlockInfo> {
  const { source, target, from, to, read } = range;
  const buffer = Buffer.allocUnsafeSlow(Math.min(copiedBytes, to - from));
  const checksums = new BlockChecksums();
  for (let at = from; at < to; at += copiedBytes) {
    const piece = buffer.subarray(0, to - at);
    await read(source, piece, at);
    checksums.add(piece.subarray(0, Math.max(0, from + counted - at)));
    if (!piece.equals(zeros.subarray(0, piece.length))) await writeAll(target, piece, at);
  }
  return checksums.info();
}

/** Deletes a file in a tier directory. A missing file is not an error. */
export async function removeFile(directory: TierDirectory, path: string): Promise<void> {
  await directory.call(() => ignoring(unlink(path), "ENOENT"));
}

export function isMissing(error: unknown): boolean {
  return (error as NodeJS.ErrnoException).code === "ENOENT";
}
