import assert from "node:assert/strict";
import { join } from "node:path";
import { systemClock } from "../../../src/lib/clock.ts";
import type { MountId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { Allotment } from "../../../src/rpc/protocol/types/cache-shares.ts";
import { Balancer } from "../../../src/worker/maintenance/balancer.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import { blockFileOf, never, openStore, temporaryDirectory } from "../tools.ts";

const fileBytes = 1000;
const mountId = 2 as MountId;

describe("shares in a block store of 100 small files", () => {
  let root: Awaited<ReturnType<typeof temporaryDirectory>>;
  let blockStore: BlockStore;
  let inode: number;

  async function open(): Promise<void> {
    const tiers = (["SSD", "HDD"] as const).map((medium) => ({
      medium,
      quotaBytes: 50 * fileBytes,
      directories: [join(root.path, medium)],
    }));
    ({ blockStore } = await openStore(tiers));
  }
  beforeEach(async () => {
    [root, inode] = [await temporaryDirectory(), 0];
    await open();
  });
  afterEach(async () => {
    await blockStore.close();
    await root.remove();
  });

  /** Share N has the objects below "N/". Its limits are numbers of files. */
  function allot(...limits: { min?: number; max?: number; spare?: number }[]): void {
    const allotments = limits.map(({ min = 0, max, spare = 0 }, i): Allotment => {
      const [bytes, spareBytes] = [(max ?? 0) * fileBytes, spare * fileBytes];
      const all = { bytes, pinnedBytes: bytes, copyBytes: 0, loadBytes: bytes, spareBytes };
      const limit = max === undefined ? undefined : { ...all, exceeded: ["bytes" as const] };
      return { id: i + 1, parent: 0, minBytes: min * fileBytes, max: limit };
    });
    const roots = allotments.map(({ id }) => ({ mountId, path: `${id}`, share: id }));
    blockStore.space.shares.take({ allotments, roots, renaming: [] });
  }

  async function fetch(share: number, count: number, how: "read" | "load" | "pin" = "load") {
    for (let i = 0; i < count; i++) {
      const id = blockFileOf(++inode);
      if (how === "pin") blockStore.space.pinned.set(id.inode, undefined);
      blockStore.space.shares.fetching(id.inode, { mountId, path: `${share}/d/${inode}` });
      if (blockStore.admits(id, fileBytes, how === "read" ? how : "load"))
        await blockStore.put(id, Buffer.alloc(fileBytes), { loaded: true });
      if (i % 4 === 3) await balance();
    }
  }
  const balance = () =>
    new Balancer({ blockStore, clock: systemClock, logger: silentLogger }).round(never);
  const filesIn = (share: number) => blockStore.index.useOf(share).bytes / fileBytes;

  it("keep a minimum in both tiers, and lend the rest", async () => {
    allot({ min: 60 }, {});
    await fetch(1, 60, "read");
    await fetch(2, 150);
    assert.equal(filesIn(1), 60);
    assert.ok(filesIn(2) >= 30, `${filesIn(2)} files`);
  });

  it("admit first reads up to a minimum, in place of reused data and of pins", async () => {
    allot({ min: 40 }, { max: 100 });
    await fetch(2, 100, "pin");
    assert.equal(filesIn(2), 90);
    await fetch(1, 40, "read");
    assert.equal(filesIn(1), 40);
    // Otherwise the leader would load the pins again.
    await fetch(2, 10, "pin");
    assert.deepEqual([filesIn(1), filesIn(2)], [40, 60]);
  });

  it("stop at a maximum in an empty cache, and shrink with it", async () => {
    allot({ max: 10 });
    await fetch(1, 30, "read");
    assert.equal(filesIn(1), 10);
    allot({ max: 3 });
    await balance();
    assert.equal(filesIn(1), 3);
    assert.equal(blockStore.space.shares.reports[1]!.evictedBytes, 27 * fileBytes);
  });

  it("let a load have the free space of a share that reads leave to other workers", async () => {
    allot({ max: 1, spare: 2 }, { max: 1, spare: 2 });
    await fetch(1, 3, "read");
    await fetch(2, 3);
    assert.deepEqual([filesIn(1), filesIn(2)], [1, 3]);
  });

  it("never refuse a write, even in a cache that minimums fill", async () => {
    allot({ min: 90 });
    await fetch(1, 90);
    for (let i = 0; i < 100; i++)
      assert.ok(
        await blockStore.put(blockFileOf(++inode), Buffer.alloc(fileBytes), { loaded: false }),
      );
  });

  it("evict nothing after a restart whose share is not known yet", async () => {
    allot({ min: 80 }, {});
    await fetch(1, 80);
    await blockStore.close();
    await open();
    allot({ min: 80 }, {});
    await fetch(2, 60);
    for (let kept = 1; kept <= 80; kept++) assert.ok(blockStore.index.has(blockFileOf(kept)));
  });
});
