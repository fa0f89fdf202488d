/** Starts the services that load data into the cache and maintain its replicas. */
import { BulkLoader } from "../replication/bulk-loader.ts";
import { Replicator } from "../replication/replicator.ts";
import type { ServiceContext } from "./context.ts";
import type { UfsServices } from "./ufs.ts";

export interface ReplicationServices {
  readonly bulkLoader: BulkLoader;
  readonly replicas: Replicator;
}

export function startReplication(
  { shared, workers, layouts, drop, now }: ServiceContext,
  { observer }: UfsServices,
): ReplicationServices {
  const { targets, isInformed } = workers;
  const { loadAttributes } = observer;
  const { shareLoad } = observer.attributes;
  const bulkLoader = new BulkLoader({ ...shared, layouts, loadAttributes, shareLoad, targets });
  const replicas = new Replicator({
    ...shared,
    objectOf: async (inode) => (await layouts.layoutOf(inode, 0, 0)).ufs,
    drop,
    load: (directory, signal) => observer.load(directory, signal),
    wallTime: () => now().wallTime,
    isInformed,
    targets,
  });
  return { bulkLoader, replicas };
}
