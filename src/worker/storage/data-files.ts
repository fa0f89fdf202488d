/**
 * The files of a block file: its data, and the sidecar that says what of the data counts.
 *
 * Invariants
 * 1. The sidecar on disk never says more than the data file holds: what grows, grows before it, what shrinks, after it.
 * 2. A sidecar that was synced gives way only to one that is synced, too. Others are written beside it: after a power cut
 *    nothing may be left of them, or of the data that they alone name.
 */
import { renameSync, writeFileSync } from "node:fs";
import { rename, unlink, writeFile } from "node:fs/promises";
import { basename, join } from "node:path";
import { BlockChecksums, type BlockInfo } from "../../blocks/block-checksums.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { fill, readFully } from "./block-reader.ts";
import { areEqual, type BlockFile, encodeSidecar } from "./block-file.ts";
import { sidecarsOf } from "./sidecar-files.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import type { TierFile } from "../../lib/os/guarded-file.ts";
import { syncPath } from "../sync-path.ts";

/** In one piece. */
const copiedBytes = 1024 * 1024;
const zeros = Buffer.alloc(copiedBytes);

/** Describes the block file as it is now, behind all descriptions before; nothing is written of one that is dropped. */
export async function writeSidecar(
  blockFile: BlockFile,
  options: { readonly sync: boolean },
): Promise<void> {
  const write = async (): Promise<void> => {
    if (blockFile.dropped) return;
    const { directory } = blockFile;
    const synced = options.sync && directory.persistent;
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
      await directory.call(() => syncPath(directory.blockFilesPath), { syncs: true });
      await removeFile(directory, beside);
      blockFile.syncedRevision = revision;
    }
    // Dropped meanwhile: its files went before this one came.
    if (blockFile.dropped) await removeFile(directory, file);
  };
  blockFile.sidecarWrites = blockFile.sidecarWrites.then(write, write);
  await blockFile.sidecarWrites;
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

/** For files in memory: it takes less time than to have another thread do it. */
function replaceFileNow(file: string, bytes: Uint8Array): void {
  writeFileSync(`${file}.tmp`, bytes, { mode: 0o600 });
  renameSync(`${file}.tmp`, file);
}

/**
 * Has all data of a block file on the disk, where its tier is one. Never tries again after a failure: the system may have given up
 * what it was to write. @throws WeirError `Unavailable`, or what the system says
 */
export async function syncData(
  blockFile: BlockFile,
  file: Pick<TierFile, "datasync">,
): Promise<void> {
  const { directory, key } = blockFile;
  if (!directory.persistent) return;
  const operation = `Cannot sync block file "${key}"`;
  if (blockFile.hasFailedSync) {
    throw new WeirError(
      "Unavailable",
      `${operation}: that has failed before, and its data may be lost`,
    );
  }
  try {
    await file.datasync();
  } catch (error) {
    blockFile.hasFailedSync = true;
    directory.noteError(error, "write");
    throw toWeirError(error, operation);
  }
}

/** What is left is no block file any more: data without a sidecar is cleaned at the next start. */
export async function removeSidecars(directory: TierDirectory, key: string): Promise<void> {
  const [main, beside] = sidecarsOf(directory.dataPath(key));
  await removeFile(directory, beside);
  await removeFile(directory, main);
}

/** Removes all files that a directory has of a block file. */
export async function removeCopy(directory: TierDirectory, key: string): Promise<void> {
  await removeSidecars(directory, key);
  await removeFile(directory, directory.dataPath(key));
}

/**
 * Moves the files of a block file that cannot be served out of the way. They are left for people: maybe nobody else has the
 * bytes.
 */
export async function putAside(directory: TierDirectory, key: string): Promise<void> {
  const path = directory.dataPath(key);
  const nowMs = Date.now();
  // The data first: it must not be found without a sidecar.
  for (const file of [path, ...sidecarsOf(path)]) {
    const target = join(directory.asidePath, `${nowMs}.${basename(file)}`);
    await directory.call(() => rename(file, target)).catch(ignoreMissing);
  }
}

/**
 * Copies all that was written, published or not, to a new file of the same length in `directory`; holes of blocks that are not there stay
 * holes. With `salvage` damaged blocks are copied as far as they can be read; returns which these are.
 * @throws WeirError `Corrupt` when what is published is not what was written, or cannot be read: the copy is of no use then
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
  const target = await directory.openFile(directory.dataPath(blockFile.key), "w");
  try {
    // A file that is too short is damaged, too.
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
        `Cannot copy block file "${blockFile.key}": block ${index} is not what was written`,
      );
    }
    // Zeros were not written: the last bytes may be some.
    await target.truncate(size);
    if (sync) await target.datasync();
    return damaged;
  } finally {
    await target.close();
  }
}

/** Copies bytes [from, to) but zeros; returns the sums of the first `counted` of them. */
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
    if (!piece.equals(zeros.subarray(0, piece.length))) await writeFully(target, piece, at);
  }
  return checksums.info();
}

/** Writes all of `bytes`: one call may write less, most of all on a disk that is nearly full. */
export async function writeFully(
  file: Pick<TierFile, "write">,
  bytes: Uint8Array,
  position: number,
): Promise<void> {
  for (let at = 0; at < bytes.length; ) {
    const { bytesWritten } = await file.write(bytes, at, bytes.length - at, position + at);
    at += bytesWritten;
  }
}

/** The same for several pieces, in one call where the disk takes them; returns their length. */
export async function writeAllFully(
  file: Pick<TierFile, "write" | "writev">,
  pieces: readonly Uint8Array[],
  position: number,
): Promise<number> {
  let length = 0;
  let { bytesWritten: left } = pieces.length > 1 ? await file.writev(pieces, position) : none;
  for (const piece of pieces) {
    const written = Math.min(left, piece.length);
    left -= written;
    await writeFully(file, piece.subarray(written), position + length + written);
    length += piece.length;
  }
  return length;
}

const none = { bytesWritten: 0 };

/** Removes a file of a directory, which may be gone already. */
export async function removeFile(directory: TierDirectory, path: string): Promise<void> {
  await directory.call(() => unlink(path)).catch(ignoreMissing);
}

function ignoreMissing(error: unknown): void {
  if (!isMissing(error)) throw error;
}

export function isMissing(error: unknown): boolean {
  return (error as NodeJS.ErrnoException).code === "ENOENT";
}
