/** A fake co-located worker for short-circuit writes, whose disk can be made to hang. */
import { stat, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { BlockFileOpener } from "../../src/client/write/block-file-opener.ts";
import {
  ColocatedWorker,
  type ColocatedWorkers,
} from "../../src/client/short-circuit/colocated-workers.ts";
import { systemClock } from "../../src/lib/clock.ts";
import type { WorkerId } from "../../src/lib/ids.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import type { RpcClient } from "../../src/rpc/tcp/client.ts";
import { workerApi } from "../../src/rpc/protocol/worker-api.ts";
import type { MemoryBlocks } from "../support/fakes/memory-blocks.ts";
import { StuckDisk } from "../support/stuck-disk.ts";

/** Stores the block files of `worker` on that disk, and those of other workers in `blocks`. */
export async function openStuckDisk(
  directory: string,
  worker: WorkerId,
  blocks: MemoryBlocks,
): Promise<{ readonly blockFiles: BlockFileOpener; readonly disk: StuckDisk }> {
  const path = join(directory, "blockFile");
  await writeFile(path, "");
  const { ino: fileId } = await stat(path);
  const { blockSizeBytes } = blocks;
  const call = async (method: object, request: { readonly min?: number }) => {
    if (method !== workerApi.beginBlockFile) return { path, fileId, end: request.min };
    return { begun: { writer: 1, path, fileId, leaseMs: 60_000, blockSizeBytes } };
  };
  const disk = new StuckDisk(directory);
  const connection = { call } as unknown as RpcClient;
  const shared = new ColocatedWorker(connection, [
    { path: directory, inMemory: false, calls: disk },
  ]);
  const sharing = {
    writable: async (id: WorkerId) => (id === worker ? shared : undefined),
    renewAfter: () => undefined,
    forget: () => undefined,
  } as unknown as ColocatedWorkers;
  const common = { clock: systemClock, logger: silentLogger };
  return { blockFiles: new BlockFileOpener({ ...common, blocks, sharing }), disk };
}
