import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { systemClock } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { Balancer } from "../../../src/worker/maintenance/balancer.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import type { BlockFileWriters } from "../../../src/worker/storage/sink.ts";
import {
  blockSizeBytes,
  collect,
  blockFileOf,
  never,
  openStore,
  temporaryDirectory,
  twoTiers,
  write,
} from "../tools.ts";

const MiB = 1024 * 1024;

describe("the tier balancer", () => {
  let root: { path: string; remove(): Promise<void> };
  let blockStore: BlockStore;
  let writers: BlockFileWriters;
  let balancer: Balancer;
  let nowMs = 0;
  const clock = { ...systemClock, monotonicMs: () => nowMs };
  beforeEach(async () => {
    root = await temporaryDirectory();
    const tiers = twoTiers(root.path, [10 * MiB, 10 * MiB]);
    ({ blockStore, writers } = await openStore(tiers, 1, blockSizeBytes, clock));
    balancer = new Balancer({ blockStore, clock, logger: silentLogger });
  });
  afterEach(async () => {
    await blockStore.close();
    await root.remove();
  });

  const round = () => balancer.round(never);
  const placeOf = (inode: number) => blockStore.peek(blockFileOf(inode))?.tier.level;
  const placesOf = (inodes: readonly number[]) => inodes.map(placeOf);
  /** Writes 1 MiB block files, one minute apart. */
  const fill = async (inodes: readonly number[], { dirty }: { dirty: boolean }) => {
    for (const inode of inodes) {
      nowMs += 60_000;
      await write(writers, blockFileOf(inode), Buffer.alloc(MiB, inode));
      if (!dirty) await blockStore.release(blockFileOf(inode));
    }
  };
  /** Adds a clean block file to the last tier. */
  const cache = async (inode: number, bytes: number) => {
    nowMs += 60_000;
    await write(writers, blockFileOf(inode), Buffer.alloc(bytes));
    await blockStore.release(blockFileOf(inode));
    assert.ok(await blockStore.placement.place(blockStore.peek(blockFileOf(inode))!, "HDD"));
  };
  const use = (inode: number, times: number) => {
    for (let i = 0; i < times; i++) {
      nowMs += 60_000;
      assert.ok(blockStore.find(blockFileOf(inode), 0, 1));
    }
  };

  it("demotes the coldest data, dirty or not, before a tier fills, and evicts from the last", async () => {
    await fill([1, 2], { dirty: true });
    await fill([3, 4, 5, 6, 7, 8, 9, 10], { dirty: false });
    use(1, 2);
    await round();
    assert.deepEqual(placesOf([1, 2, 3, 4]), [0, 1, 0, 0]);
    await fill([11], { dirty: false });
    await fill([12, 13, 14, 15, 16, 17, 18, 19, 20], { dirty: false });
    assert.ok(blockStore.usage.every(({ usedBytes, quotaBytes }) => usedBytes === quotaBytes));
    await round();
    for (const { usedBytes } of blockStore.usage) assert.ok(usedBytes <= 9.5 * MiB);
    assert.equal(placeOf(2), 1, "nobody else has it");
    const lost = Array.from({ length: 20 }, (_, i) => i + 1).filter(
      (inode) => placeOf(inode) === undefined,
    );
    assert.ok(lost.length > 0 && lost.length <= 2, `gone: ${lost.join()}`);
  });

  it("does not demote pinned data or a single block file that fills its tier", async () => {
    await write(writers, blockFileOf(1), randomBytes(9.8 * MiB));
    await blockStore.release(blockFileOf(1));
    await round();
    assert.equal(placeOf(1), 0);
    blockStore.drop(blockStore.peek(blockFileOf(1))!);
    await fill([2, 3, 4, 5, 6, 7, 8, 9, 10, 11], { dirty: false });
    blockStore.space.pinned.set(blockFileOf(2).inode, "SSD");
    await round();
    assert.deepEqual(placesOf([2, 3, 4]), [0, 1, 0]);
  });

  it("leaves the rest of a batch once its tier has room for another reason", async () => {
    const small = Array.from({ length: 40 }, (_, i) => i + 1);
    for (const inode of small) await cache(inode, MiB / 4);
    const { placement } = blockStore;
    const leave = placement.leave.bind(placement);
    placement.leave = (blockFile) => {
      for (const inode of small.splice(20)) blockStore.drop(blockStore.peek(blockFileOf(inode))!);
      return leave(blockFile);
    };
    await round();
    assert.equal(blockStore.space.evictions, 1);
  });

  it("trims no tier until a restarted worker knows its pins", async () => {
    const inodes = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10];
    for (const inode of inodes) await cache(inode, MiB);
    let isKnown = false;
    balancer = new Balancer({ blockStore, clock, logger: silentLogger, knowsPins: () => isKnown });
    await round();
    blockStore.space.pinned.set(blockFileOf(1).inode, undefined);
    isKnown = true;
    await round();
    assert.deepEqual(placesOf([1, 2, 3]), [1, undefined, 1]);
  });

  describe("with a large cold file in a last tier above its high watermark", () => {
    beforeEach(async () => {
      await cache(1, 4 * MiB);
      for (let inode = 2; inode <= 25; inode++) await cache(inode, MiB / 4);
      await round();
    });

    it("evicts no hotter file in its place, and looks no further in later rounds", async () => {
      const { space } = blockStore;
      const evictable = space.evictable.bind(space);
      let examined = 0;
      space.evictable = (tier) => Iterator.from(evictable(tier)).filter(() => ++examined > 0);
      await round();
      assert.deepEqual([space.evictions, examined], [0, 1]);
    });

    for (const reason of ["read", "prefetch", "load"] as const) {
      it(`gives its space to a ${reason}`, async () => {
        await fill([31, 32, 33, 34, 35, 36, 37, 38, 39, 40], { dirty: true });
        nowMs += 24 * 3600_000;
        assert.ok(blockStore.uses.admits(blockFileOf(50), MiB, reason, 0));
        await blockStore.put(blockFileOf(50), Buffer.alloc(MiB), { loaded: true });
        assert.deepEqual(placesOf([1, 2, 50]), [undefined, 1, 1]);
      });
    }

    it("gives its space to a demoted file", async () => {
      await fill([31, 32, 33, 34, 35, 36, 37, 38, 39, 40], { dirty: false });
      await round();
      assert.deepEqual(placesOf([1, 2, 31]), [undefined, 1, 1]);
    });
  });

  it("swaps reread data in a slower tier with colder data, without disturbing readers", async () => {
    await fill([1, 2, 3, 4, 5, 6, 7, 8, 9, 10], { dirty: true });
    for (const inode of [1, 2, 3, 4, 5, 6, 7, 8]) use(inode, 3);
    await fill([11], { dirty: true });
    assert.deepEqual(placesOf([9, 10, 11]), [0, 0, 1], "there is no room for it above");
    use(11, 1);
    assert.deepEqual(
      [...blockStore.uses.takePromotionCandidates()],
      [],
      "one read alone changes nothing",
    );
    let isReading = true;
    let reads = 0;
    const reading = (async () => {
      for (; isReading; reads++) {
        for (const inode of [9, 11]) {
          const range = { offset: 0, length: MiB };
          const got = await collect(blockStore.read(blockFileOf(inode), 0, range));
          assert.ok(got.equals(Buffer.alloc(MiB, inode)));
        }
      }
    })();
    use(11, 3);
    await round();
    isReading = false;
    await reading;
    assert.ok(reads > 0);
    assert.deepEqual(placesOf([9, 10, 11]), [1, 1, 0]);
    for (const { usedBytes, quotaBytes } of blockStore.usage) assert.ok(usedBytes <= quotaBytes);
  });

  it("promotes a loaded block file on a reader's request, displacing colder data", async () => {
    await fill([1, 2, 3, 4, 5, 6, 7, 8, 9, 10], { dirty: false });
    await round();
    await fill([11, 12], { dirty: false });
    const asked = blockStore.peek(blockFileOf(12))!;
    assert.equal(
      await blockStore.placement.promote(asked),
      false,
      "it is hardly warmer than others",
    );
    asked.writers += 1;
    blockStore.promoteSoon(asked);
    await round();
    assert.equal(asked.tier.level, 1);
    asked.writers -= 1;
    await round();
    assert.equal(asked.tier.level, 0);
  });

  it("promotes a large block file only after more than its upload and one read", async () => {
    await write(writers, blockFileOf(1), Buffer.alloc(9 * MiB, 1));
    const blockFile = blockStore.peek(blockFileOf(1))!;
    await blockStore.placement.place(blockFile, blockStore.tiers[1]!.medium);
    const scan = async () => {
      nowMs += 60_000;
      for (const [index, { length }] of blockFile.blocks)
        await collect(blockStore.read(blockFile.id, index, { offset: 0, length }));
      return [...blockStore.uses.takePromotionCandidates()].length;
    };
    assert.deepEqual([await scan(), await scan(), await scan()], [0, 0, 1]);
  });

  it("retries failed moves later", async () => {
    await fill([1, 2, 3, 4, 5, 6, 7, 8, 9, 10], { dirty: true });
    const tried: string[] = [];
    blockStore.placement.leave = ({ key }) => {
      tried.push(key);
      return Promise.reject(new Error("the disk is full"));
    };
    for (let rounds = 0; rounds < 3; rounds++) await round();
    assert.deepEqual(tried, ["1.100", "2.100", "3.100"], "each of them once");
    nowMs += 60_000;
    await round();
    assert.equal(tried.at(-1), "1.100");
  });

  it("never moves a block file onto itself or over a file that is still being read", async () => {
    await fill([1], { dirty: true });
    const blockFile = blockStore.peek(blockFileOf(1))!;
    // The list of misplaced block files may be stale.
    assert.equal(await blockStore.placement.place(blockFile, "SSD"), true);
    blockFile.leases += 1;
    assert.equal(await blockStore.placement.place(blockFile, "HDD"), true);
    assert.equal(blockFile.tier.level, 1);
    assert.equal(
      await blockStore.placement.place(blockFile, "SSD"),
      false,
      "its former file is there",
    );
    assert.equal(await blockStore.placement.promote(blockFile), false);
    blockFile.leases -= 1;
    blockStore.settleLeases(blockFile);
    await blockStore.settle();
    assert.equal(await blockStore.placement.place(blockFile, "SSD"), true);
    const got = await collect(blockStore.read(blockFile.id, 0, { offset: 0, length: MiB }));
    assert.ok(got.equals(Buffer.alloc(MiB, 1)));
  });

  it("skips a block file if a write starts while space is being freed for it", async () => {
    await fill([1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11], { dirty: true });
    use(11, 4);
    const promoting = blockStore.placement.promote(blockStore.peek(blockFileOf(11))!);
    const sink = await writers.open(blockFileOf(11), { resumeAt: MiB });
    await sink.append(Buffer.alloc(1000, 7));
    assert.equal(await promoting, false);
    await sink.close({ keep: true });
    const got = await collect(blockStore.read(blockFileOf(11), 1, { offset: 0, length: 1000 }));
    assert.ok(got.equals(Buffer.alloc(1000, 7)));
  });

  it("leaves a new replica intact if the old one was dropped during its move", async () => {
    await write(writers, blockFileOf(1), Buffer.alloc(4 * MiB, 1));
    const moving = blockStore.placement.place(blockStore.peek(blockFileOf(1))!, "HDD");
    blockStore.drop(blockStore.peek(blockFileOf(1))!);
    const writing = write(writers, blockFileOf(1), Buffer.alloc(MiB, 2));
    await assert.rejects(moving, { code: "NotFound" });
    await writing;
    await blockStore.settle();
    const got = await collect(blockStore.read(blockFileOf(1), 0, { offset: 0, length: MiB }));
    assert.ok(got.equals(Buffer.alloc(MiB, 2)));
  });

  it("makes a concurrent repair wait for the move", async () => {
    await write(writers, blockFileOf(1), Buffer.alloc(4 * MiB, 1));
    const blockFile = blockStore.peek(blockFileOf(1))!;
    const moving = blockStore.placement.place(blockFile, "HDD");
    await blockStore.repair(blockFile, () => assert.fail("nothing is damaged"));
    assert.equal(blockFile.tier.level, 1);
    assert.equal(await moving, true);
  });
});
