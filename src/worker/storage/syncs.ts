/** Makes closed block files durable. */
import { isFullDisk } from "../tiers/disk-errors.ts";
import type { BlockFile } from "../block-files/block-file.ts";
import { syncData, writeSidecar } from "../block-files/data-files.ts";
import type { BlockStore } from "./block-store.ts";

/**
 * Fsyncs a block file that has no writer. A block file in a memory tier is left alone, or moved
 * to a disk tier if `toDisk` is set. With `toDisk`, a small one also moves into a pack file, where
 * concurrent calls share their fsyncs.
 * @throws as `syncData`
 */
export async function syncBlockFile(
  store: BlockStore,
  blockFile: BlockFile,
  { toDisk = false } = {},
): Promise<void> {
  while (blockFile.exclusiveLock !== undefined) await blockFile.exclusiveLock;
  const pack = toDisk && isWorthPacking(store, blockFile);
  if (toDisk && !blockFile.directory.persistent) {
    await store.placement.moveToDisk(blockFile, { pack });
    return;
  }
  if (pack) {
    try {
      await store.placement.rewrite(blockFile, "repack");
      return;
    } catch (error) {
      // Syncing the file in place needs no space for a copy.
      if (!isFullDisk(error)) throw error;
    }
  }
  const { directory, record } = blockFile;
  // A block file in a shared pack file never counts as already synced. After a worker restart,
  // its index entry may say "synced" although the entry itself has not reached the disk.
  const isSynced = record === undefined && blockFile.syncedRevision === blockFile.revision;
  if (!directory.persistent || isSynced) return;
  await store.placement.exclusively(blockFile, async () => {
    if (record !== undefined) await syncData(blockFile, { datasync: () => record.pack.sync() });
    else await directory.withFile(blockFile.path, "r+", (file) => syncData(blockFile, file));
    await writeSidecar(blockFile, { sync: true });
  });
}

/** Whether this is a small, intact, dirty block file that was never packed or synced. */
function isWorthPacking(store: BlockStore, blockFile: BlockFile): boolean {
  const { record, dirty, loaded, syncedRevision, hasFailedSync, bytes } = blockFile;
  if (record !== undefined || !dirty || loaded || syncedRevision > 0 || hasFailedSync) return false;
  return store.isPackable(bytes) && blockFile.soundLength === bytes;
}
