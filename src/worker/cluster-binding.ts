/**
 * Binds tier directories to one cluster. Block file names are unique only within a cluster, so data
 * from another cluster must never be served.
 */
import { WeirError } from "../lib/errors.ts";
import type { Logger } from "../lib/logger.ts";
import type { BlockStore } from "./storage/block-store.ts";

/**
 * Records the cluster id in every directory and drops replicas cached for another cluster.
 * @throws WeirError `ConfigInvalid` if a directory has another cluster's dirty data
 */
export async function bindToCluster(
  blockStore: BlockStore,
  clusterId: string,
  logger: Logger,
): Promise<void> {
  const directories = blockStore.tiers.flatMap((tier) => tier.directories);
  for (const directory of directories) {
    const known = await directory.readText("cluster").catch((error: unknown) => {
      if (directory.failure === undefined) throw error;
      // The disk hung before its cluster id could be read. Keep it disabled even if it recovers,
      // because its data may belong to another cluster.
      if (directory.hangs) directory.disableUntilRestart();
    });
    if (known === clusterId) continue;
    // Wait for the startup scan, because the checks below depend on which block files the directory
    // has.
    if (known !== undefined || directory.failure !== undefined) await blockStore.scanned;
    if (known !== undefined && !blockStore.isScanned) {
      throw new WeirError("Cancelled", "The worker stopped before its tier scan finished");
    }
    // A failed, empty directory is neither read nor written, so it needs no cluster id.
    if (directory.failure !== undefined && directory.usedBytes === 0) continue;
    if (known !== undefined) {
      const dirtyCount = blockStore.dirtyCountIn(directory);
      if (dirtyCount > 0) {
        throw new WeirError(
          "ConfigInvalid",
          `Cannot use the tier directory "${directory.path}": it holds ${dirtyCount} dirty block files of cluster ${known}, but the masters belong to ${clusterId}; remove it if that data is not needed`,
        );
      }
      logger.warn(
        { directory: directory.path, known, clusterId },
        "dropping cached replicas of another cluster",
      );
      await blockStore.dropCache(directory);
    }
    await directory.writeText("cluster", clusterId);
  }
}
