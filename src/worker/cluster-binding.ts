/**
 * Which cluster a worker's block files belong to. Names of block files mean something only within one cluster: data of
 * another one must never be served under them.
 */
import { WeirError } from "../lib/errors.ts";
import type { Logger } from "../lib/logger.ts";
import type { BlockStore } from "./storage/block-store.ts";

/**
 * Notes the cluster in every directory; cached copies of another cluster are dropped.
 * @throws WeirError `ConfigInvalid` when a directory keeps data for another cluster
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
      // Whose its data is was to be known before any of it is served.
      if (directory.hangs) directory.giveUp();
    });
    if (known === clusterId) continue;
    // What is there has to be known before it is judged.
    if (known !== undefined || directory.failure !== undefined) await blockStore.scanned;
    if (known !== undefined && !blockStore.isScanned) {
      throw new WeirError("Cancelled", "The worker stops before it knows what it holds");
    }
    // Nothing of it is served, and nothing is put there.
    if (directory.failure !== undefined && directory.usedBytes === 0) continue;
    if (known !== undefined) {
      const keeping = blockStore.keptIn(directory);
      if (keeping > 0) {
        throw new WeirError(
          "ConfigInvalid",
          `Cannot use the tier directory "${directory.path}": it keeps ${keeping} block files of cluster ${known}, and the masters are of ${clusterId}; remove it if that data is not needed`,
        );
      }
      logger.warn(
        { directory: directory.path, known, clusterId },
        "cached copies of another cluster go",
      );
      blockStore.dropCache(directory);
    }
    await directory.writeText("cluster", clusterId);
  }
}
