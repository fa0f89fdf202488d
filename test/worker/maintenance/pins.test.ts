import assert from "node:assert/strict";
import { type Clock, systemClock } from "../../../src/lib/clock.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { Medium } from "../../../src/rpc/protocol/types/workers.ts";
import { Pins } from "../../../src/worker/maintenance/pins.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import { blockFileOf, openStore, temporaryDirectory, twoTiers, until } from "../tools.ts";

describe("pins", () => {
  const { signal } = new AbortController();
  let root: Awaited<ReturnType<typeof temporaryDirectory>>;
  let blockStore: BlockStore;
  let pins: Pins;
  let truth: Map<number, Medium | undefined>;
  let asked: string[];
  let isDown: boolean;

  beforeEach(async () => {
    root = await temporaryDirectory();
    ({ blockStore } = await openStore(twoTiers(root.path, [2 ** 24, 2500])));
    truth = new Map();
    [asked, isDown] = [[], false];
    pins = new Pins({
      blockStore,
      logger: silentLogger,
      ask: async ({ inodes, hasChanged }) => {
        if (isDown) throw new WeirError("Unavailable", "No master answers");
        asked.push(`${hasChanged ? "changed " : ""}${inodes.join()}`);
        const pinned = inodes.filter((id) => truth.has(id));
        return { pins: new Map(pinned.map((id) => [id, truth.get(id)])) };
      },
    });
    for (const inode of [1, 2, 3]) await put(inode);
  });
  afterEach(async () => {
    await blockStore.close();
    await root.remove();
  });

  const put = (inode: number) =>
    blockStore.put(blockFileOf(inode), Buffer.alloc(1000), { loaded: true });
  const announce = (inodes: number[], { hasGap = false, any = true } = {}) =>
    pins.take({ any, inodes: inodes as InodeId[], upTo: { term: 1, sequence: 0 }, hasGap });
  /** Runs rounds until `isDone`, because a round skips the scan that follows another too soon. */
  const roundsUntil = (isDone: () => boolean) =>
    until(async () => (await pins.round(signal), isDone()), "the pins");
  const pinnedBytes = () => blockStore.space.pinnedBytes;

  it("are asked for only the announced, new and deleted files", async () => {
    truth.set(2, undefined).set(4, undefined);
    announce([2, 99]);
    await roundsUntil(() => pinnedBytes() === 1000);
    await put(4);
    blockStore.drop(blockStore.peek(blockFileOf(2))!);
    for (let i = 0; i < 5; i++) await pins.round(signal);
    assert.deepEqual([asked, pinnedBytes()], [["2", "changed 4,2"], 1000]);
    truth.clear();
    announce([2, 4]);
    await roundsUntil(() => blockStore.space.pinned.size === 0);
    assert.equal(pinnedBytes(), 0);
  });

  it("are known only after the first sweep, or an announcement that there are none", async () => {
    await pins.round(signal);
    announce([], { hasGap: true });
    isDown = true;
    await assert.rejects(pins.round(signal));
    assert.equal(pins.areKnown, false);
    isDown = false;
    await roundsUntil(() => pins.areKnown);
    assert.deepEqual(asked, ["1,2,3"]);
    pins.areKnown = false;
    announce([], { any: false });
    await pins.round(signal);
    assert.equal(pins.areKnown, true);
  });

  it("are swept as fast as the masters answer until they are known", async () => {
    const { index } = blockStore;
    const [one] = await Array.fromAsync(index.summaries());
    index.summaries = async function* () {
      for (let inode = 1; inode <= 1000; inode++) yield { ...one!, id: blockFileOf(inode) };
    };
    const [pauses, responseMs] = [[] as number[], [3, 900, 3, 3]];
    let nowMs = 0;
    const clock: Clock = {
      ...systemClock,
      monotonicMs: () => nowMs,
      after: (delayMs, callback) => (pauses.push(delayMs), systemClock.after(0, callback)),
    };
    const ask = async () => ((nowMs += responseMs.shift()!), { pins: new Map() });
    pins = new Pins({ blockStore, logger: silentLogger, clock, ask });
    for (const left of [2, 0]) {
      announce([], { hasGap: true });
      await roundsUntil(() => responseMs.length === left);
    }
    assert.deepEqual(pauses, [3, 200, 200, 200]);
  });

  it("are asked for all files once after a gap, even if the masters fail at first", async () => {
    truth.set(1, undefined);
    announce([], { hasGap: true });
    isDown = true;
    await assert.rejects(pins.round(signal));
    isDown = false;
    for (let i = 0; i < 5; i++) await pins.round(signal);
    assert.deepEqual([asked, pinnedBytes()], [["1,2,3"], 1000]);
    announce([], { any: false, hasGap: true });
    await put(4);
    await pins.round(signal);
    assert.deepEqual([asked.length, pinnedBytes()], [1, 0]);
  });

  it("move replicas to their tier as far as they fit, and the rest when space appears", async () => {
    for (const inode of [1, 2, 3]) truth.set(inode, "HDD");
    announce([1, 2, 3]);
    await roundsUntil(() => pins.misplaced.length > 0);
    assert.deepEqual(pins.misplaced, [{ medium: "HDD", bytes: 1000, hasTier: true }]);
    const held = blockStore.tiers.map((tier) => blockStore.index.heldIn(tier).pinnedBytes);
    assert.deepEqual(held, [1000, 2000]);
    truth.delete(1);
    announce([1]);
    await roundsUntil(() => pins.misplaced.length === 0);
    assert.equal(blockStore.peek(blockFileOf(3))!.tier.medium, "HDD");
  });
});
