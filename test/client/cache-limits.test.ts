import assert from "node:assert/strict";
import { MetadataCache } from "../../src/client/metadata/cache.ts";
import { Credit } from "../../src/client/prefetch/credit.ts";
import { DirectoryScan, DirectoryScans, idleMs } from "../../src/client/prefetch/directory-scan.ts";
import { Layouts } from "../../src/client/read/layouts.ts";
import { systemClock } from "../../src/lib/clock.ts";
import type { InodeId } from "../../src/lib/ids.ts";
import type { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";

describe("a client that keeps reading new files", () => {
  const inodes = [2, 3, 4] as InodeId[];

  it("caches no more layouts than client.cacheEntries", async () => {
    const call = async (_: unknown, { inode }: { inode: InodeId }) => ({
      layout: { status: { inode, size: 0, version: 1 }, segments: [], blockSizeBytes: 100 },
      appliedIndex: 1,
    });
    const layouts = new Layouts({
      masters: { call } as unknown as MasterConnection,
      clock: systemClock,
      cache: new MetadataCache(systemClock),
      cacheEntries: 2,
      readType: "CACHE",
      operationTimeoutMs: 1000,
      recoveryWaitMs: 1000,
    });
    const fetched = [];
    for (const inode of inodes) fetched.push(await layouts.fetch(inode, 0));
    const cached = fetched.map(({ status }) => layouts.cached(status, 0) !== undefined);
    assert.deepEqual(cached, [false, true, true]);
  });

  it("forgets the reads in idle directories", () => {
    const scans = new DirectoryScans();
    for (const [i, directory] of inodes.entries()) {
      const scan = new DirectoryScan();
      scan.onRead({ inode: 9 as InodeId, size: 1 }, new Credit(), i * idleMs);
      scans.keep(directory, scan);
    }
    const kept = inodes.map((directory) => scans.get(directory) !== undefined);
    assert.deepEqual(kept, [false, true, true]);
  });
});
