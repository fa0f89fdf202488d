import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import type { BlockFileSink } from "../../../src/blocks/types.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import type { BlockFileWriters } from "../../../src/worker/storage/sink.ts";
import type { TierDirectory } from "../../../src/worker/tiers/directory.ts";
import { blockFileOf, collect, openStore, temporaryDirectory } from "../tools.ts";

const MiB = 1024 * 1024;
const id = blockFileOf(1);
const chunk = randomBytes(MiB);
const ioError = () => Object.assign(new Error("EIO: i/o error"), { code: "EIO" });

describe("a write that prefers a disk", function () {
  this.timeout(60_000);
  let root: Awaited<ReturnType<typeof temporaryDirectory>>;
  let blockStore: BlockStore;
  let writers: BlockFileWriters;
  let disk: TierDirectory;

  beforeEach(async () => {
    root = await temporaryDirectory();
  });
  afterEach(async () => {
    await writers.close();
    await blockStore.close();
    await root.remove();
  });

  /** Opens a block store with a disk tier of `diskMib`, if any, and writes the first MiB. */
  async function begin(diskMib?: number): Promise<BlockFileSink> {
    const tier = (medium: "MEM" | "SSD", mib: number) => ({
      medium,
      directories: [join(root.path, medium)],
      quotaBytes: mib * MiB,
    });
    const disks = diskMib === undefined ? [] : [tier("SSD", diskMib)];
    ({ blockStore, writers } = await openStore([tier("MEM", 64), ...disks]));
    disk = blockStore.tiers.at(-1)!.directories[0]!;
    const sink = await writers.open(id, { resumeAt: 0 });
    await sink.append(chunk);
    await sink.flush({ sync: false });
    return sink;
  }

  async function append(sink: BlockFileSink, mib: number): Promise<void> {
    await sink.preferDisk!();
    for (let i = 0; i < mib; i++) await sink.append(chunk);
  }

  async function assertStored(sink: BlockFileSink, medium: string, mib: number): Promise<void> {
    await sink.close({ keep: true });
    const used = blockStore.usage.filter(({ usedBytes }) => usedBytes > 0);
    assert.deepEqual(
      used.map((tier) => [tier.medium, tier.usedBytes]),
      [[medium, mib * MiB]],
    );
    for (const block of [0, mib - 1]) {
      const bytes = await collect(blockStore.read(id, block, { offset: 0, length: MiB }));
      assert.ok(bytes.equals(chunk));
    }
  }

  /** Calls `before` ahead of each sync of a data file on the disk. */
  function onSync(before: () => Promise<void>): void {
    const open = disk.openForPieces.bind(disk);
    disk.openForPieces = async (path, flags) => {
      const file = await open(path, flags);
      if (flags === "r") return file;
      return { ...file, datasync: () => before().then(() => file.datasync()) };
    };
  }

  it("copies only its beginning, and syncs while it grows", async () => {
    const sink = await begin(64);
    let syncs = 0;
    onSync(async () => {
      syncs += 1;
    });
    await append(sink, 19);
    assert.equal(syncs, 1);
    await writers.sync(id, undefined, { toDisk: true });
    assert.equal(syncs, 2);
    const written = blockStore.tiers.map(({ directories }) => directories[0]!.writtenBytes / MiB);
    assert.deepEqual(written, [1, 20]);
    await assertStored(sink, "SSD", 20);
  });

  it("fails its fsync if a background sync fails meanwhile", async () => {
    const sink = await begin(64);
    let fail: ((error: Error) => void) | undefined;
    // As in the kernel, only the first sync sees the error.
    onSync(() => (fail ? Promise.resolve() : new Promise((_, reject) => (fail = reject))));
    await append(sink, 19);
    const flushed = sink.flush({ sync: true });
    setImmediate(() => fail!(ioError()));
    await assert.rejects(flushed, { code: "Unavailable" });
  });

  it("does not carry unverified bytes to another tier after a failed background sync", async () => {
    const sink = await begin(64);
    onSync(() => Promise.reject(ioError()));
    await append(sink, 15);
    await blockStore.peek(id)!.backgroundSync;
    await assert.rejects(sink.append(chunk), { code: "Unavailable" });
    await sink.abort();
    // The flushed bytes have checksums, so they can move.
    const resumed = await writers.open(id, { resumeAt: MiB });
    await resumed.append(chunk);
    await assertStored(resumed, "MEM", 2);
  });

  it("closes without waiting for a background sync, whose failure a later fsync reports", async () => {
    const sink = await begin(64);
    let fail: ((error: Error) => void) | undefined;
    onSync(() => new Promise((_, reject) => (fail = reject)));
    await append(sink, 19);
    await assertStored(sink, "SSD", 20);
    const synced = writers.sync(id);
    setImmediate(() => fail!(ioError()));
    await assert.rejects(synced, { code: "Unavailable" });
  });

  for (const [title, diskMib] of [
    ["stays in memory without a disk tier", undefined],
    ["stays in memory if the disk is full", 4],
    ["returns to memory if the disk fills up", 10],
  ] as const) {
    it(title, async () => {
      const sink = await begin(diskMib);
      await append(sink, 11);
      await assertStored(sink, "MEM", 12);
    });
  }

  it("stays in memory if the disk fails", async () => {
    const sink = await begin(64);
    disk.openFile = () => Promise.reject(ioError());
    await append(sink, 1);
    assert.notEqual(disk.failure, undefined);
    await assertStored(sink, "MEM", 2);
  });

  it("stays in memory if the file is pinned there", async () => {
    const sink = await begin(64);
    blockStore.space.pinned.set(id.inode, "MEM");
    await append(sink, 1);
    await assertStored(sink, "MEM", 2);
  });
});
