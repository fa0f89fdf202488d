/** Takes a block file's data file away from short-circuit clients that may still have it open. */
import { rename } from "node:fs/promises";
import { WeirError } from "../../lib/errors.ts";
import type { BlockFile } from "../block-files/block-file.ts";
import { readFully } from "../block-files/block-reader.ts";
import type { BlockStore } from "./block-store.ts";
import { copyRange, removeFile } from "../block-files/data-files.ts";

/**
 * Replaces the data file with a copy of its flushed bytes. A stalled short-circuit writer that
 * still has the old file open can then no longer corrupt the replica. Open readers keep the old
 * file.
 * @throws WeirError `NoSpace`, or a disk error
 */
export async function copyToOwnFile(blockStore: BlockStore, blockFile: BlockFile): Promise<void> {
  const { path, key, directory, prefixLength } = blockFile;
  if (!blockStore.grow(blockFile, prefixLength)) {
    throw new WeirError("NoSpace", `Cannot copy block file "${key}": its tier is full`);
  }
  const copy = `${path}.copy`;
  const replace = async (): Promise<void> => {
    await directory.withFile(path, "r", (source) =>
      directory.withFile(copy, "w", async (target) => {
        // Copy in chunks, because a single long call could exceed the disk timeout and mark the
        // disk as hung.
        await copyRange({ source, target, from: 0, to: prefixLength, read: readFully }, 0);
        await target.truncate(prefixLength);
        if (directory.persistent) await target.datasync();
      }),
    );
    await directory.call(() => rename(copy, path));
    blockFile.isOwn = true;
  };
  try {
    await blockStore.placement.exclusively(blockFile, replace);
  } catch (error) {
    await removeFile(directory, copy).catch(() => undefined);
    throw error;
  } finally {
    blockStore.shrink(blockFile, prefixLength);
  }
}
