/** Lets an administrator save or discard dirty data that the masters do not know. */
import type { Logger } from "../lib/logger.ts";
import { workerApi } from "../rpc/protocol/worker-api.ts";
import type { RpcServer } from "../rpc/tcp/server.ts";
import type { BlockStore } from "./storage/block-store.ts";

export function serveUnclaimed(server: RpcServer, blockStore: BlockStore, logger: Logger): void {
  server.handleStream(workerApi.readUnclaimed, async function* () {
    for (const { id, blocks, blockSizeBytes } of [...blockStore.tracked.unclaimed.keys()]) {
      for (const [index, { length }] of [...blocks]) {
        let offset = index * blockSizeBytes;
        for await (const bytes of blockStore.read(id, index, { offset: 0, length })) {
          yield { blockFile: id, offset, bytes };
          offset += bytes.length;
        }
      }
    }
  });

  server.handle(workerApi.discardUnclaimed, async () => {
    const discarded = blockStore.diskTrouble?.unclaimed ?? { blockFiles: 0, bytes: 0 };
    blockStore.tracked.discardUnclaimed();
    await blockStore.settle();
    logger.warn(discarded, "discarded the unclaimed data");
    return discarded;
  });
}
