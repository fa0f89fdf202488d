/**
 * At startup, finds the small block files stored together in pack files. Usually only the index of
 * each pack file is read.
 */
import type { Logger } from "../../../lib/logger.ts";
import type { BlockFile } from "../block-file.ts";
import { readFully } from "../block-reader.ts";
import { discard, writeSidecar } from "../data-files.ts";
import { type Home, intactLength, tolerateDiskError } from "../recovered-block-file.ts";
import { indexBytes, slotCount } from "../../../blocks/pack-slots.ts";
import { Pack } from "./pack.ts";
import { decodeSlot } from "./slots.ts";

/**
 * Reads a pack file's index, registers the pack and returns the block files in it. A corrupt index
 * entry loses only the block file that it describes.
 * @throws if the index cannot be read, in which case nothing is registered
 */
export async function readPack(
  { tier, directory }: Home,
  name: string,
  { blockSizeBytes, logger }: { readonly blockSizeBytes: number; readonly logger: Logger },
): Promise<readonly BlockFile[]> {
  const index = Buffer.alloc(indexBytes);
  const size = await directory.withFile(directory.dataPath(name), "r", async (file) => {
    const stat = await file.stat();
    await readFully(file, index.subarray(0, stat.size), 0);
    return stat.size;
  });
  const pack = new Pack(tier.packsIn(directory), name, size);
  const home = { tier, directory, blockSizeBytes };
  const blockFiles: BlockFile[] = [];
  let corruptSlots = 0;
  for (let slot = 0; slot < slotCount; slot++) {
    const found = decodeSlot(index, slot, pack, home);
    if (found === "corrupt") corruptSlots += 1;
    if (typeof found === "string") continue;
    if (found.offset + found.bytes > size) found.isUnverified = true;
    blockFiles.push(found);
  }
  try {
    if (corruptSlots > 0) {
      logger.error({ path: pack.path, corruptSlots }, "the index of a pack file is corrupt");
      await pack.quarantine("index");
    }
    if (blockFiles.length === 0) await pack.delete();
  } catch (err) {
    logger.warn({ err, path: pack.path }, "failed to clean up a pack file");
  }
  return blockFiles;
}

/**
 * Returns whether a recovered block file must be verified before it is reported to the masters.
 * Only unpersisted data needs this; cached UFS data is verified on first use.
 */
export function isSuspect({ dirty, isUnverified }: BlockFile): boolean {
  return dirty && isUnverified;
}

/**
 * Verifies the checksums of a packed block file that a power failure may have damaged. Syncs it if
 * it is intact. Otherwise quarantines it and returns false.
 */
export async function verifyRecord(blockFile: BlockFile, logger: Logger): Promise<boolean> {
  const { directory, key, record } = blockFile;
  if ((await intactLength(blockFile)) < blockFile.bytes) {
    logger.warn({ key }, "a packed block file is incomplete");
    await tolerateDiskError(directory, discard(blockFile, { preserve: true }));
    return false;
  }
  blockFile.isUnverified = false;
  // Ignore a failed sync: the data is still readable, and the next startup verifies it again.
  await record!.pack
    .sync()
    .then(() => writeSidecar(blockFile, { sync: true }))
    .catch(() => undefined);
  return true;
}
