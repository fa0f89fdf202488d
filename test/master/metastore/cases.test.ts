/** LevelDB metastore cases that close gaps found by mutation testing. */
import assert from "node:assert/strict";
import { cp, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Level } from "level";
import { silentLogger } from "../../../src/lib/logger.ts";
import { openMetastore } from "../../../src/master/metastore/level-store.ts";
import type { KeyValue } from "../../../src/master/metastore/types.ts";
import { bytes } from "../../contract/metastore.ts";

describe("LevelDB metastore (edge cases)", () => {
  let root: string;
  const open = (name: string) =>
    openMetastore({
      directory: join(root, name),
      clock: { monotonicMs: () => 0, wallMs: () => 0, after: () => () => undefined },
      logger: silentLogger,
    });

  beforeEach(async () => {
    root = await mkdtemp(join(tmpdir(), "weir-store-"));
  });
  afterEach(() => rm(root, { recursive: true, force: true }));

  it("never flushes a partial entry begun during another flush", async () => {
    const metastore = await open("state");
    metastore.put("inode/1", bytes("a"));
    metastore.applied(1, 1);
    const first = metastore.flush();
    metastore.put("inode/2", bytes("b"));
    metastore.applied(2, 1);
    const second = metastore.flush();
    // Entry 3 is half done when the first flush ends and the second one could begin.
    metastore.put("inode/3", bytes("half"));
    await first;
    await cp(join(root, "state"), join(root, "crashed"), { recursive: true });
    metastore.applied(3, 1);
    await second;
    await metastore.close();
    const crashed = await open("crashed");
    assert.equal(crashed.get("inode/3"), undefined);
    assert.ok(crashed.flushedIndex < 3);
    await crashed.close();
  });

  it("syncs every batch of flushes and snapshot installs", async () => {
    const synced: boolean[] = [];
    const undo = await watchBatches(join(root, "other"), (options) => {
      synced.push(options?.sync === true);
    });
    try {
      const metastore = await open("state");
      for (let index = 1; index <= 3; index++) {
        metastore.put(`inode/${index}`, bytes("a"));
        metastore.applied(index, 1);
        await metastore.flush();
      }
      const flushes = synced.length;
      assert.ok(flushes >= 3);
      async function* rows(): AsyncGenerator<readonly KeyValue[]> {
        for (let i = 0; i < 3; i++) yield [[`inode/${i}`, new Uint8Array(600_000)]];
      }
      await metastore.install(50, 1, rows());
      assert.ok(synced.length >= flushes + 3);
      await metastore.close();
      assert.ok(synced.every(Boolean), `not all of ${synced.length} batches are synced`);
    } finally {
      undo();
    }
  });
});

type BatchOptions = { sync?: boolean } | undefined;

/**
 * Calls `onWrite` for each batch that any LevelDB of this process writes, until the returned
 * function is called.
 */
async function watchBatches(
  directory: string,
  onWrite: (options: BatchOptions) => void,
): Promise<() => void> {
  const level = new Level(directory);
  await level.open();
  // The method through which every batch write reaches the native binding.
  type Writes = { _write: (this: object, options?: BatchOptions) => Promise<void> };
  const writes = Object.getPrototypeOf(level.batch()) as Writes;
  await level.close();
  const { _write: write } = writes;
  writes._write = function (options) {
    onWrite(options);
    return write.call(this, options);
  };
  return () => {
    writes._write = write;
  };
}
