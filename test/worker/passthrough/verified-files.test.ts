import assert from "node:assert/strict";
import { open, readFile } from "node:fs/promises";
import { checksummedBytes } from "../../../src/lib/codec/crc32.ts";
import { PageWatch, residentBytes } from "../../../src/lib/os/page-watch.ts";
import { eventually } from "../../support/eventually.ts";
import { hasPassthrough } from "../../support/kernel-release.ts";
import { ManualClock } from "../../support/manual-clock.ts";
import { blockFileOf, flipByte, never, openStore, temporaryDirectory } from "../tools.ts";
import { twoTiers, write } from "../tools.ts";
import { mappingsOf, pageOut } from "./page-out.ts";

const MiB = 1024 * 1024;

describe("a verified file on a disk", function () {
  this.timeout(60_000);
  const clock = new ManualClock();
  let stop: () => Promise<void>;
  afterEach(() => stop());

  async function start(size: number) {
    const root = await temporaryDirectory();
    const { blockStore, writers } = await openStore(
      twoTiers(root.path, [128 * MiB, 8 * MiB]),
      1,
      MiB,
      clock,
    );
    const { verified } = blockStore;
    stop = async () => {
      await blockStore.close();
      await root.remove();
    };
    await write(writers, blockFileOf(1), Buffer.alloc(size, "seven b"));
    const file = blockStore.peek(blockFileOf(1))!;
    await verified.verify(file, size, never);
    /** Returns whether the verification holds, and the bytes that were read to find out. */
    const check = async () => {
      clock.advance(10_000);
      const before = checksummedBytes();
      return [(await verified.current(file)) !== undefined, checksummedBytes() - before];
    };
    return { blockStore, file, check, evict: () => pageOut(file.path, 0, size) };
  }

  it("is not read again while it is in memory, however old", async () => {
    const { check } = await start(3 * MiB + 5);
    clock.advance(86_400_000);
    // The kernel may reclaim pages at any time.
    await eventually("a check without a read", async () => {
      const [holds, readBytes] = await check();
      assert.ok(holds);
      return readBytes === 0 || !hasPassthrough;
    });
  });

  it("is verified again where it has left memory", async () => {
    const { file, check, evict } = await start(3 * MiB + 5);
    await evict();
    assert.deepEqual(await check(), [true, 3 * MiB + 5]);
    // Like a fault of the disk, a wrong checksum leaves the ctime alone.
    file.blocks.get(2)!.crcs[0]! ^= 1;
    await evict();
    assert.equal((await check())[0], false);
  });

  it("is verified again where another reader has reloaded it from the disk", async () => {
    const { file, check, evict } = await start(3 * MiB);
    await evict();
    file.blocks.get(2)!.crcs[0]! ^= 1;
    await readFile(file.path);
    assert.equal((await check())[0], false);
  });

  it("has only the requested pages watched, although their neighbors are cached", async () => {
    const { file } = await start(2 * MiB);
    const handle = await open(file.path);
    const watch = (await PageWatch.open(handle.fd, 2 * MiB).finally(() => handle.close()))!;
    await watch.add({ from: 4096, to: 2 * MiB - 4096 });
    const missing = await watch.missing().finally(() => watch.close());
    assert.deepEqual([missing[0]?.from, missing.at(-1)?.to], [0, 2 * MiB]);
  });

  it("does not count as memory of the worker", async () => {
    await start(32 * MiB);
    assert.ok(process.memoryUsage.rss() - residentBytes() > 16 * MiB || !hasPassthrough);
  });

  for (const isMoved of [false, true]) {
    it(`is unmapped when it is ${isMoved ? "moved" : "dropped"}`, async () => {
      const { blockStore, file } = await start(3 * MiB);
      const { path } = file;
      assert.equal((await mappingsOf(path)).length, 1);
      if (isMoved) await blockStore.placement.place(file, "HDD");
      else blockStore.drop(file);
      await eventually("no mapping", async () => (await mappingsOf(path)).length === 0);
    });
  }

  it("is not read at length while an open waits", async () => {
    const { check, evict } = await start(65 * MiB);
    await evict();
    assert.deepEqual(await check(), [false, 0]);
  });

  it("is not trusted after a write", async () => {
    const { file, check } = await start(MiB);
    // Old kernels advance the ctime only once per tick.
    await eventually("a new ctime", async () => {
      await flipByte(file.path, 7);
      return (await check())[0] === false;
    });
  });
});
