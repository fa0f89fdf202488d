/**
 * Gives a block file a file of its own. A client that had the former one open to write may do so at any time yet, though it is
 * dead for everybody else: paused, or behind a disk that stood still.
 */
import { rename } from "node:fs/promises";
import { WeirError } from "../../lib/errors.ts";
import { readFully } from "./block-reader.ts";
import type { BlockStore } from "./block-store.ts";
import type { BlockFile } from "./block-file.ts";
import { copyRange, removeFile } from "./data-files.ts";

/**
 * Puts a copy of what is published in the place of the file; who reads the former one goes on in it.
 * @throws WeirError `NoSpace`, and what the disk says
 */
export async function copyToOwnFile(blockStore: BlockStore, blockFile: BlockFile): Promise<void> {
  const { path, key, directory, prefixLength } = blockFile;
  if (!blockStore.grow(blockFile, prefixLength)) {
    throw new WeirError("NoSpace", `Cannot copy block file "${key}": its tier is full`);
  }
  const copy = `${path}.copy`;
  const replace = async (): Promise<void> => {
    const source = await directory.openFile(path, "r");
    try {
      const target = await directory.openFile(copy, "w");
      try {
        // In pieces: a disk that takes long over one call is taken for one that hangs.
        await copyRange({ source, target, from: 0, to: prefixLength, read: readFully }, 0);
        await target.truncate(prefixLength);
        if (directory.persistent) await target.datasync();
      } finally {
        await target.close();
      }
    } finally {
      await source.close();
    }
    await directory.call(() => rename(copy, path));
    blockFile.isOwn = true;
  };
  try {
    await blockStore.placement.alone(blockFile, replace);
  } catch (error) {
    await removeFile(directory, copy).catch(() => undefined);
    throw error;
  } finally {
    blockStore.shrink(blockFile, prefixLength);
  }
}
