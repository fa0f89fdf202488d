/** A worker's block server with real storage and data threads, but without masters. */
import { join } from "node:path";
import { BlockConnection } from "../../../src/blocks/nats-connection/connection.ts";
import { stripeBytes } from "../../../src/blocks/pages.ts";
import { serveBlocks } from "../../../src/blocks/server.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { WorkerBlockService } from "../../../src/worker/block-service.ts";
import { DataThreads } from "../../../src/worker/threads/data-threads.ts";
import { BlockLoader } from "../../../src/worker/ufs-load/block-loader.ts";
import { poolOf } from "../../support/block-connection.ts";
import { openStore, temporaryDirectory } from "../tools.ts";

export const clusterName = "test";
export type ThreadedWorker = Awaited<ReturnType<typeof startThreadedWorker>>;

export async function startThreadedWorker(
  url: string,
  id: number,
  {
    medium,
    maxThreads,
    quotaBytes = 8 * stripeBytes,
    mounted,
  }: {
    medium: "MEM" | "SSD";
    maxThreads: number;
    quotaBytes?: number;
    mounted?: () => UnderFileSystem;
  },
) {
  const worker = id as WorkerId;
  const root = await temporaryDirectory();
  const tier = { medium, directories: [join(root.path, "tier")], quotaBytes };
  const { blockStore, writers } = await openStore([tier], 1, stripeBytes);
  const ufs = await openUfs({ uri: `file://${root.path}`, readOnly: false, options: {} });
  const mounts = { get: () => Promise.resolve(mounted?.() ?? ufs) };
  const loader = new BlockLoader({ clusterId: () => "cluster", blockStore, mounts, logger });
  const service = new WorkerBlockService(blockStore, loader, writers);
  const own = { server: { url, name: "test" }, name: "worker", logger };
  const connection = new BlockConnection(own);
  const peers = poolOf(() => own.server);
  const workers = { get: () => ({ nats: own.server }), refresh: async () => undefined };
  const threads = new DataThreads({ maxThreads, own, peers: { workers }, logger });
  const served = serveBlocks(connection, { clusterName, worker, service, peers, threads, logger });
  await connection.subscribed(10_000);
  return {
    id: worker,
    ufsPath: root.path,
    ufs,
    blockStore,
    writers,
    loader,
    service,
    threads,
    /** Waits for a thread, if the pool may have one. */
    thread: async () => {
      const thread = await threads.pool.acquireForLong();
      thread?.release();
      return thread;
    },
    close: async () => {
      for (const each of [served, threads, peers, connection, writers, loader, blockStore, ufs])
        await each.close();
      await root.remove();
    },
  };
}
