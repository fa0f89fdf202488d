import assert from "node:assert/strict";
import { Layouts } from "../../../src/client/read/layouts.ts";
import { MetadataCache } from "../../../src/client/metadata/cache.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import type { MasterConnection } from "../../../src/rpc/leader-discovery/master-connection.ts";

describe("the block files that fsync flushes", () => {
  it("are the dirty ones, each up to the last byte that the file references", async () => {
    const inode = 5 as InodeId;
    const stored = 9;
    const segments = [
      { writeId: 7, blockIndex: 2, offset: 30, locations: [1] },
      { writeId: 7, blockIndex: 0, offset: 50, locations: [2] },
      { writeId: stored, blockIndex: 0, offset: 0, locations: [1] },
    ].map(({ locations, ...block }, i) => ({ fileOffset: 10 * i, length: 10, block, locations }));
    const status = { inode, size: 30, version: 1, persistence: "none" };
    const layout = { status, segments, blockSizeBytes: 100, ufs: { writeId: stored } };
    const layouts = new Layouts({
      masters: { call: async () => ({ layout, appliedIndex: 1 }) } as unknown as MasterConnection,
      clock: systemClock,
      cache: new MetadataCache(systemClock),
      readType: "CACHE",
      operationTimeoutMs: 1000,
      recoveryWaitMs: 1000,
    });
    const { blockFiles } = await layouts.dirtyBlockFiles(inode);
    assert.deepEqual([...blockFiles], [[7, { holders: new Set([1, 2]), end: 240 }]]);
  });
});
