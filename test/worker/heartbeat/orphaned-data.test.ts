import assert from "node:assert/strict";
import type { BlockFileId } from "../../../src/blocks/types.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import {
  OrphanedData,
  type OrphanedDataOptions,
} from "../../../src/worker/heartbeat/orphaned-data.ts";
import { blockFileOf, openStore, temporaryDirectory, twoTiers, until } from "../tools.ts";

describe("orphaned data", () => {
  it("that arrives after its announcement is checked alone, and dropped [slow]", async function () {
    this.timeout(30_000);
    const root = await temporaryDirectory();
    const { blockStore } = await openStore(twoTiers(root.path, [2 ** 24, 2 ** 24]));
    const asked: BlockFileId[] = [];
    const call = async (_: unknown, { blockFiles }: { blockFiles: BlockFileId[] }) => {
      asked.push(...blockFiles);
      return { orphaned: blockFiles, unpersisted: [] };
    };
    const masters = { call } as unknown as OrphanedDataOptions["masters"];
    const orphans = new OrphanedData({ masters, blockStore, logger });
    const put = (inode: number) =>
      blockStore.put(blockFileOf(inode), Buffer.alloc(9), { loaded: true });
    const ending = new AbortController();
    const running = orphans.run(ending.signal);
    await put(1);
    await orphans.take({ blockFiles: [1, 2].map((id) => blockFileOf(id)), upTo: 1, hasGap: false });
    for (const inode of [3, 2]) await put(inode);
    await until(() => blockStore.count === 1, "the late file to be dropped");
    assert.deepEqual(asked, [blockFileOf(2)]);
    ending.abort();
    await running;
    await blockStore.close();
    await root.remove();
  });
});
