/**
 * Tests the startup scan of many block files. Threads read them in bulk, and files that do not
 * match their metadata are checked individually.
 */
import assert from "node:assert/strict";
import { appendFile, copyFile, readdir, stat, truncate } from "node:fs/promises";
import { join } from "node:path";
import { silentLogger } from "../../../src/lib/logger.ts";
import { BlockStore } from "../../../src/worker/storage/block-store.ts";
import { openTiers } from "../../../src/worker/storage/tiers.ts";
import {
  firstInodeOfMany,
  makeManyBlockFiles,
  writeIdOfMany,
} from "../../support/many-block-files.ts";
import {
  blockSizeBytes,
  collect,
  blockFileOf,
  evictionOptions,
  flipByte,
  openStore,
  temporaryDirectory,
  twoTiers,
} from "../tools.ts";

const count = 1200;
const data = Buffer.alloc(100, "x");

describe("the startup scan of many block files", () => {
  it("recovers each one once while serving reads, whether or not it matches its metadata [slow]", async () => {
    const root = await temporaryDirectory();
    const configs = twoTiers(root.path, [2 ** 30, 2 ** 30]);
    const first = await openStore(configs);
    const [released, longer, shorter, illegible, twice] = [1, 2, 3, 4, 5].map((i) =>
      blockFileOf(i),
    );
    for (const id of [released!, longer!, shorter!, illegible!, twice!]) {
      const sink = await first.writers.open(id, { resumeAt: 0 });
      await sink.append(Buffer.alloc(200_000, "y"));
      await sink.flush({ sync: true });
      await sink.close({ keep: true });
    }
    await first.blockStore.release(released!);
    const [fast, slow] = first.blockStore.tiers.map(({ directories }) => directories[0]!);
    await first.blockStore.close();
    const file = (inode: number, ending = "") => fast!.dataPath(`${String(inode)}.100${ending}`);
    await appendFile(file(2), "never flushed");
    await truncate(file(3), 150_000);
    await flipByte(file(4, ".meta"), 10);
    for (const ending of ["", ".meta"]) {
      await copyFile(file(5, ending), join(slow!.blockFilesPath, `5.100${ending}`));
    }
    makeManyBlockFiles(fast!.blockFilesPath, { count, data, blockSizeBytes });

    const troubles: string[] = [];
    const warn = (_: object, message: string) => troubles.push(message);
    const logger = { ...silentLogger, warn, error: warn };
    const tiers = await openTiers(configs, 2);
    const blockStore = await BlockStore.open({ tiers, blockSizeBytes, ...evictionOptions, logger });
    try {
      const asked = Array.from({ length: 150 }, (_, i) =>
        blockFileOf(firstInodeOfMany + 8 * i, writeIdOfMany),
      );
      for (const id of asked) {
        assert.deepEqual(await collect(blockStore.read(id, 0, { offset: 0, length: 100 })), data);
      }
      await blockStore.scanned;
      assert.equal(blockStore.isScanned, true);
      assert.equal(blockStore.count, count + 4);
      const lengths = [released, longer, shorter, twice].map((id) => blockStore.peek(id!)?.bytes);
      assert.deepEqual(lengths, [200_000, 200_000, 131_072, 200_000]);
      assert.equal(
        blockStore.usage[0]!.usedBytes + blockStore.usage[1]!.usedBytes,
        731_072 + count * 100,
      );
      const dirtyCount = [...blockStore.index].filter((each) => each.dirty).length;
      assert.equal(dirtyCount, 3 + 0.9 * count);
      const { dirty, isUnverified } = blockStore.peek(released!)!;
      assert.deepEqual({ dirty, isUnverified }, { dirty: false, isUnverified: true });
      assert.equal((await stat(file(2))).size, 200_000);
      assert.equal((await readdir(fast!.quarantinePath)).length, 2);
      assert.deepEqual(troubles.sort(), [
        "failed to recover a block file",
        "found a duplicate block file",
        "the end of a block file was never synced",
      ]);
    } finally {
      await blockStore.close();
      await root.remove();
    }
  });
});
