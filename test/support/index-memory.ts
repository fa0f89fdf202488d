/** Measures the memory that a block store needs for each small cached file. */
import { setImmediate as nextTurn } from "node:timers/promises";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import pMap from "p-map";
import type { BlockStore } from "../../src/worker/storage/block-store.ts";
import { blockFileOf, openStore, temporaryDirectory, twoTiers } from "../worker/tools.ts";

/** Collects garbage, including what finalizers release. */
export async function collectGarbage(): Promise<void> {
  setFlagsFromString("--expose-gc");
  const collect = runInNewContext("gc") as () => void;
  for (let i = 0; i < 4; i++) {
    await nextTurn();
    collect();
  }
}

async function usedBytes(): Promise<number> {
  await collectGarbage();
  const { heapUsed, arrayBuffers } = process.memoryUsage();
  return heapUsed + arrayBuffers;
}

/**
 * Returns the heap and typed array bytes per file once `count` files are cached, and again after a
 * restart. Half of them are loaded, and half are written and then released.
 */
export async function bytesPerCachedFile(count: number, fileBytes = 100) {
  const root = await temporaryDirectory();
  const tiers = twoTiers(root.path, [2 ** 36, 2 ** 36]);
  const data = Buffer.alloc(fileBytes);
  const fill = async (store: BlockStore, from: number, length: number) => {
    const add = async (i: number) => {
      const id = blockFileOf(2 ** 40 + from + i, 2 ** 50);
      const loaded = i % 2 === 0 && store.admits(id, fileBytes, "read");
      await store.put(id, data, { loaded });
      await store.release(id, { isInUfs: true });
      store.find(id, 0, 1);
    };
    await pMap(Array.from({ length }).keys(), add, { concurrency: 256 });
  };
  try {
    const { blockStore } = await openStore(tiers);
    // The first files pay for compiled code and for tables of a fixed size.
    const firstCount = 4096;
    await fill(blockStore, count, firstCount);
    const before = await usedBytes();
    await fill(blockStore, 0, count);
    const filled = await usedBytes();
    await blockStore.close();
    const restarted = (await openStore(tiers)).blockStore;
    const recovered = ((await usedBytes()) - filled) / (count + firstCount);
    await restarted.close();
    // This use also keeps the first store from being collected during the second measurement.
    if (restarted.count !== blockStore.count) throw new Error("The restart lost block files");
    return { cached: (filled - before) / count, recovered };
  } finally {
    await root.remove();
  }
}
