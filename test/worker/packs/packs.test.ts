import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { open, readdir, rm, truncate } from "node:fs/promises";
import { join } from "node:path";
import { mock } from "node:test";
import { silentLogger } from "../../../src/lib/logger.ts";
import { DiskCalls } from "../../../src/lib/os/disk-calls.ts";
import { watchPacks } from "../../../src/worker/maintenance/compaction.ts";
import { slotBytes } from "../../../src/blocks/pack-slots.ts";
import { secureDirtyData } from "../../../src/worker/shutdown.ts";
import { restoreSaved } from "../../../src/worker/storage/saved-memory.ts";
import { eventually } from "../../support/eventually.ts";
import { ManualClock } from "../../support/manual-clock.ts";
import { blockFileOf, flipByte } from "../tools.ts";
import { contentOf, range, World } from "./world.ts";
import { encodeSlot } from "../../../src/worker/block-files/packs/slots.ts";

async function assertHolds(world: World, inodes: readonly number[]): Promise<void> {
  assert.equal(world.blockStore.count, inodes.length);
  for (const inode of inodes) assert.deepEqual(await world.read(inode), contentOf(inode));
}

/** Makes writes to new files in the first tier fail with ENOSPC. */
function fillDisk({ directory }: World): void {
  const openFile = directory.openForPieces.bind(directory);
  directory.openForPieces = (path, flags) => openFile(existsSync(path) ? path : "/dev/full", flags);
}

describe("packed block files", () => {
  it("share one file, and concurrent ones share its writes", () =>
    World.with(["SSD"], async (world) => {
      const openFile = world.directory.openFile.bind(world.directory);
      let opens = 0;
      world.directory.openFile = (path, flags) => {
        opens += 1;
        return openFile(path, flags);
      };
      await world.put(range(0, 500));
      assert.deepEqual({ opens, files: world.files().length }, { opens: 1, files: 1 });
    }));

  for (const media of [["MEM", "SSD"], ["SSD"]] as const) {
    it(`let concurrent uploads share their fsyncs, with the tiers ${media.join(", ")}`, () =>
      World.with(media, async (world) => {
        const inodes = range(0, 64);
        for (const inode of inodes) {
          const sink = await world.writers.open(blockFileOf(inode), { resumeAt: 0 });
          await sink.append(contentOf(inode));
          await sink.close({ keep: true });
        }
        const calls = mock.method(DiskCalls.prototype, "run");
        const syncs = inodes.map((i) => world.writers.sync(blockFileOf(i), 1000, { toDisk: true }));
        await Promise.all(syncs).finally(() => calls.mock.restore());
        const { length } = calls.mock.calls.filter((call) => call.arguments[1]?.syncs === true);
        // In files of their own they would need three each: data, sidecar and directory.
        assert.ok(length >= 2 && length <= inodes.length / 2, `${length} fsyncs`);
        await world.restart("machine", () =>
          rm(join(world.root, "MEM"), { recursive: true, force: true }),
        );
        await assertHolds(world, inodes);
      }));
  }

  it("take one fsync if they arrive whole, and still count as synced after a restart", () =>
    World.with(["SSD"], async (world) => {
      const put = (inode: number) =>
        world.writers.put(blockFileOf(inode), contentOf(inode), { sync: true });
      await put(1);
      const calls = mock.method(DiskCalls.prototype, "run");
      await put(2).finally(() => calls.mock.restore());
      assert.equal(calls.mock.calls.filter((call) => call.arguments[1]?.syncs === true).length, 1);
      await world.restart("process");
      assert.ok(world.get(2).syncedRevision > 0);
    }));

  it("cannot be replaced with other content", () =>
    World.with(["MEM"], async (world) => {
      await world.put([1, 1]);
      const replacing = world.writers.put(blockFileOf(1), contentOf(2));
      await assert.rejects(replacing, { code: "InvalidArgument" });
      await assertHolds(world, [1]);
    }));

  it("never expose a neighbour, even to a reader with an outdated address", () =>
    World.with(["MEM"], async (world) => {
      await world.put([1, 2]);
      await assert.rejects(world.read(1, 1001), { code: "NotFound" });
      const { path, offset } = world.get(1);
      await using file = await open(path);
      await world.drop([1]);
      await world.put([3]);
      assert.deepEqual((await file.read(Buffer.alloc(1000), 0, 1000, offset)).buffer, contentOf(1));
    }));

  it("are compacted in a tier that is full of dirty data, except while leased", () =>
    World.with(
      ["SSD"],
      async (world) => {
        await world.put(range(0, 160));
        await assert.rejects(world.put([160]), { code: "NoSpace" });
        await world.drop(range(0, 160).filter((inode) => inode % 5 === 0));
        await world.put(range(160, 192));
        const { path } = world.get(1);
        world.get(1).leases = 1;
        await world.compact();
        assert.equal(world.get(1).path, path);
        world.get(1).leases = 0;
        await world.compact();
        assert.equal(world.packBytes(), 160_000);
        await assertHolds(
          world,
          range(0, 192).filter((inode) => inode >= 160 || inode % 5 !== 0),
        );
      },
      160_000,
    ));

  it("count once while they are compacted, so that nothing is evicted for their copies", () =>
    World.with(["SSD"], async (world) => {
      await world.put(range(0, 20));
      await world.restart("process");
      await world.drop(range(0, 12));
      const { directory } = world;
      const seen = new Set<number>();
      const openFile = directory.openFile.bind(directory);
      directory.openFile = (path, flags) => {
        seen.add(directory.usedBytes);
        return openFile(path, flags);
      };
      await world.compact();
      assert.deepEqual([[...seen], directory.usedBytes, world.packBytes()], [[8000], 8000, 8000]);
    }));

  it("are evicted unless pinned, and leave bounded dead space without compaction", () =>
    World.with(
      ["MEM"],
      async (world) => {
        for (const inode of range(0, 600)) {
          const id = blockFileOf(inode);
          if (inode % 10 === 0) world.blockStore.space.pinned.set(id.inode, undefined);
          assert.ok(await world.blockStore.put(id, contentOf(inode), { loaded: true }));
        }
        await world.blockStore.settle();
        assert.equal(world.blockStore.count, 160);
        assert.ok(range(0, 60).every((i) => world.has(10 * i)));
        assert.ok(world.packBytes() <= 1.25 * 160_000 + 1000);
      },
      160_000,
    ));

  it("go to another tier if the disk is full, when written and when compacted", () =>
    World.with(["SSD", "HDD"], async (world) => {
      await world.put(range(0, 4));
      await world.restart("process");
      fillDisk(world);
      await world.put([4]);
      await world.drop([0, 1]);
      await world.compact();
      assert.deepEqual(world.files(), []);
      await assertHolds(world, [2, 3, 4]);
    }));

  it("cause a warning if their compaction keeps failing", () =>
    World.with(["SSD"], async (world) => {
      await world.put(range(0, 4));
      await world.restart("process");
      world.directory.openForPieces = () => Promise.reject(new Error("too many open files"));
      await world.drop([0, 1, 2]);
      const warnings: string[] = [];
      const warn = (fields: object, text: string) => warnings.push(text + JSON.stringify(fields));
      const [clock, stop] = [new ManualClock(), new AbortController()];
      const options = { blockStore: world.blockStore, clock, logger: { ...silentLogger, warn } };
      const watching = watchPacks(options, stop.signal);
      for (let round = 0; round < 20; round++) {
        await eventually("the end of a round", () => clock.waiting > 0);
        clock.advance(1000);
      }
      stop.abort();
      await watching;
      assert.equal(warnings.length, 1);
      assert.match(warnings[0]!, /^pack compaction keeps failing.*too many open files.*"hint"/);
    }));

  it("are checked, rescued and repaired one by one", () =>
    World.with(["SSD", "HDD"], async (world) => {
      await world.put([1, 2, 3]);
      await world.blockStore.release(blockFileOf(3));
      for (const { path, offset } of [world.get(2), world.get(3)]) await flipByte(path, offset);
      for (const inode of [1, 2, 3]) await world.blockStore.checks.check(world.get(inode));
      for (const inode of [1, 2])
        assert.ok(await world.blockStore.placement.rescue(world.get(inode)));
      assert.deepEqual([...world.get(2).damaged], [0]);
      assert.equal((await readdir(world.directory.quarantinePath)).length, 1);
      await world.blockStore.repair(world.get(2), async function* ({ offset, length }) {
        yield contentOf(2).subarray(offset, offset + length);
      });
      await assertHolds(world, [1, 2]);
    }));

  it("count as corrupt if their slot describes no data", () =>
    World.with(["SSD"], async (world) => {
      await world.put([0, 1]);
      const blockFile = world.get(1);
      blockFile.blocks.set(0, { length: 0, crcs: new Uint32Array() });
      const { record } = blockFile;
      await record!.pack.writeSlot(record!, encodeSlot(blockFile, { synced: true }));
      await world.restart("process");
      await assertHolds(world, [0]);
    }));

  it("survive a neighbour's corrupt slot and a truncated tail", () =>
    World.with(["SSD"], async (world) => {
      await world.put(range(0, 4));
      const { path, offset } = world.get(3);
      await flipByte(path, slotBytes + 6);
      await world.restart("process", () => truncate(path, offset + 10));
      await assertHolds(world, [0, 2]);
      assert.equal((await readdir(world.directory.quarantinePath)).length, 2);
    }));

  for (const media of [["MEM"], ["MEM", "SSD"]] as const) {
    it(`survive a shutdown and reboot with tiers ${media.join(", ")}`, () =>
      World.with(media, async (world) => {
        const { blockStore, writers } = world;
        const stateDir = join(world.root, "state");
        await world.put(range(0, 200));
        blockStore.drop(world.get(0));
        await writers.stop();
        await assert.rejects(world.put([200]), { code: "Unavailable" });
        await secureDirtyData({ blockStore, writers, logger: silentLogger }, stateDir);
        await world.restart("machine", async () => {
          for (const path of world.files()) await rm(path);
          await restoreSaved(blockStore.tiers, stateDir);
        });
        await assertHolds(world, range(1, 200));
        assert.equal(world.files(media.length - 1).length, 1);
      }));
  }
});
