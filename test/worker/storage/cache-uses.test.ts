import assert from "node:assert/strict";
import { join } from "node:path";
import { pageBytes } from "../../../src/blocks/pages.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { Balancer } from "../../../src/worker/maintenance/balancer.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import { blockFileOf, never, openStore, shuffled, temporaryDirectory } from "../tools.ts";

const fileBytes = 1000;
const hourMs = 3_600_000;

describe("admission to a block store", () => {
  let root: Awaited<ReturnType<typeof temporaryDirectory>>;
  let blockStore: BlockStore;
  let nowMs = 0;
  const clock = { ...systemClock, monotonicMs: () => nowMs };
  beforeEach(async () => {
    root = await temporaryDirectory();
  });
  afterEach(async () => {
    await blockStore.close();
    await root.remove();
  });

  async function open(quotas: readonly number[]): Promise<void> {
    const tiers = quotas.map((quotaBytes, i) => ({
      medium: i === 0 ? ("SSD" as const) : ("HDD" as const),
      quotaBytes,
      directories: [join(root.path, String(i))],
    }));
    ({ blockStore } = await openStore(tiers, 1, 64 * 1024 ** 2, clock));
  }

  const has = (inode: number) => blockStore.peek(blockFileOf(inode)) !== undefined;
  const balance = () => new Balancer({ blockStore, clock, logger: silentLogger }).round(never);
  const inodes = (from: number, count: number) => Array.from({ length: count }, (_, i) => from + i);

  async function fetch(inode: number, reason: "read" | "prefetch" | "load"): Promise<void> {
    const id = blockFileOf(inode);
    if (has(inode) || !blockStore.admits(id, fileBytes, reason)) return;
    await blockStore.put(id, Buffer.alloc(fileBytes), { loaded: true });
  }

  /** Reads files eight at a time, and counts the hits and all changes to the tiers. */
  async function read(files: readonly number[], durationMs = 10_000) {
    const places = () =>
      new Set(Array.from(blockStore.index, ({ key, tier }) => `${key} ${tier.level}`));
    let [hits, changes, before] = [0, 0, places()];
    const readOne = async (inode: number) => {
      nowMs += durationMs / files.length;
      if (has(inode)) hits += 1;
      else await fetch(inode, "read");
      blockStore.find(blockFileOf(inode), 0, 1);
    };
    for (let i = 0; i < files.length; i += 8) {
      await Promise.all(files.slice(i, i + 8).map(readOne));
      await balance();
      const now = places();
      const keys = [...before, ...now].filter((each) => before.has(each) !== now.has(each));
      changes += new Set(keys.map((each) => each.split(" ")[0])).size;
      before = now;
    }
    return { hits, changes };
  }

  for (const [quotas, epochMs] of [
    [[200_000], 1000],
    [[100_000, 100_000], hourMs],
  ] as const) {
    it(`keeps a share of a shuffled scan in ${quotas.length} tier(s), also through a restart`, async () => {
      await open(quotas);
      for (let epoch = 1; epoch <= 7; epoch++) {
        if (epoch === 5) {
          await blockStore.close();
          await open(quotas);
        }
        const { hits, changes } = await read(shuffled(400, epoch), epochMs);
        if (epoch < 3) continue;
        assert.ok(hits >= 0.9 * 200, `${hits} hits in epoch ${epoch}`);
        assert.ok(changes <= 20, `${changes} changes in epoch ${epoch}`);
      }
      assert.ok(blockStore.uses.refusedBytes >= 3 * 200 * fileBytes);
    });
  }

  it("keeps a reread footer through a slow scan that reads each stripe in parts", async () => {
    await open([16 * pageBytes]);
    const blockLength = 4 * pageBytes;
    const readPage = async (blockIndex: number, page: number) => {
      nowMs += 5000;
      const block = { blockFile: blockFileOf(1), blockIndex, blockLength };
      const id = blockStore.stripes.idOf(block, 0);
      if (blockStore.find(id, page, 1) !== undefined) return true;
      if (blockStore.admits(id, pageBytes, "read", page)) {
        await blockStore.stripes.put(block, page * pageBytes, [Buffer.alloc(pageBytes)]);
      }
      blockStore.find(id, page, 1);
      return false;
    };
    for (const isHit of [false, true]) assert.equal(await readPage(99, 3), isHit);
    for (let i = 0; i < 64; i++) await readPage(i >> 2, i % 4);
    assert.ok(await readPage(99, 3));
  });

  it("counts a prefetch and its read as one use", async () => {
    await open([20_000]);
    for (let i = 0; i < 2; i++) await read(inodes(1, 10));
    for (const inode of inodes(100, 40)) {
      await fetch(inode, "prefetch");
      assert.ok(has(inode));
      await read([inode]);
    }
    assert.ok(inodes(1, 10).every(has));
  });

  it("does not let a prefetch displace prefetched data that is still unread", async () => {
    await open([20_000]);
    for (const inode of inodes(1, 40)) await fetch(inode, "prefetch");
    assert.deepEqual(inodes(1, 40).filter(has), inodes(1, 19));
  });

  it("admits loads and pinned files in place of reused data, and new reads once that is idle", async () => {
    await open([20_000]);
    for (let i = 0; i < 2; i++) await read(inodes(1, 19));
    await read([50]);
    assert.ok(!has(50));
    blockStore.space.pinned.set(blockFileOf(60).inode, undefined);
    await read([60]);
    for (const inode of inodes(100, 10)) await fetch(inode, "load");
    assert.ok([60, ...inodes(100, 10)].every(has));
    nowMs += hourMs;
    await read([51]);
    assert.ok(has(51));
  });

  it("refuses pinned loads beyond nine tenths of the tiers, and leaves the rest to reads", async () => {
    await open([20 * fileBytes]);
    for (const inode of inodes(1, 30)) {
      blockStore.space.pinned.set(blockFileOf(inode).inode, undefined);
      await fetch(inode, "load");
    }
    assert.deepEqual(inodes(1, 30).filter(has), inodes(1, 18));
    assert.deepEqual(
      [blockStore.space.pinnedBytes, blockStore.uses.pinRoomBytes],
      [18 * fileBytes, 0],
    );
    await read([50]);
    assert.ok(has(50));
    blockStore.drop(blockStore.peek(blockFileOf(1))!);
    assert.equal(blockStore.uses.pinRoomBytes, fileBytes);
  });

  it("refuses reads while dirty and pinned data fill the tiers", async () => {
    await open([2.5 * fileBytes]);
    await blockStore.put(blockFileOf(1), Buffer.alloc(fileBytes), { loaded: false });
    blockStore.space.pinned.set(blockFileOf(2).inode, undefined);
    await read([2, 3]);
    assert.deepEqual([1, 2, 3].map(has), [true, true, false]);
    await blockStore.release(blockFileOf(1));
    await read([3]);
    assert.ok(has(2) && has(3));
  });
});
