import assert from "node:assert/strict";
import { symlink } from "node:fs/promises";
import { join } from "node:path";
import { blockFileName } from "../../../src/blocks/types.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import type { BlockFileWriters } from "../../../src/worker/storage/sink.ts";
import { refreshFreeSpace } from "../../../src/worker/storage/tiers.ts";
import type { TierDirectory } from "../../../src/worker/tiers/directory.ts";
import { blockFileOf, openStore, temporaryDirectory, write } from "../tools.ts";

const MiB = 1024 * 1024;

describe("disks of one tier", () => {
  let root: Awaited<ReturnType<typeof temporaryDirectory>>;
  let blockStore: BlockStore;
  let writers: BlockFileWriters;
  let small: TierDirectory;
  let large: TierDirectory;
  const bytes = Buffer.alloc(MiB, 1);
  beforeEach(async () => {
    root = await temporaryDirectory();
    const directories = ["small", "large"].map((name) => join(root.path, name));
    ({ blockStore, writers } = await openStore([
      { medium: "SSD", directories, quotaBytes: 64 * MiB },
      { medium: "HDD", directories: [join(root.path, "slow")], quotaBytes: 64 * MiB },
    ]));
    [small, large] = blockStore.tiers[0]!.directories as [TierDirectory, TierDirectory];
  });
  afterEach(async () => {
    await blockStore.close();
    await root.remove();
  });
  const placeOf = (inode: number) => blockStore.peek(blockFileOf(inode))?.directory;
  /** Makes writes to a block file fail as if the disk were full. Linux only. */
  const refuse = (directory: TierDirectory, inode: number) =>
    symlink("/dev/full", directory.dataPath(blockFileName(blockFileOf(inode))));

  it("fill in proportion to their size, and evict when physically full regardless of quota", async () => {
    const of = new Map([
      [small, 2 * MiB],
      [large, 8 * MiB],
    ]);
    for (const [directory, size] of of) {
      directory.fileSystem = () =>
        Promise.resolve({
          freeInodes: Infinity,
          device: size,
          totalBytes: size,
          freeBytes: size - directory.usedBytes,
        });
    }
    await refreshFreeSpace(blockStore.tiers);
    for (let inode = 1; inode <= 10; inode++) await write(writers, blockFileOf(inode), bytes);
    assert.deepEqual([small.usedBytes, large.usedBytes], [2 * MiB, 8 * MiB]);
    await write(writers, blockFileOf(11), bytes);
    assert.equal(placeOf(11)!.medium, "HDD");

    await blockStore.release(blockFileOf(1));
    blockStore.space.make(blockStore.tiers[0]!, MiB, true);
    assert.equal(placeOf(1), undefined);
  });

  it("evict cached replicas to grow a block file that fits on no other disk", async () => {
    await blockStore.close();
    const directories = ["one", "other"].map((name) => join(root.path, name));
    ({ blockStore, writers } = await openStore([
      { medium: "SSD", directories, quotaBytes: 64 * MiB },
    ]));
    const [one, other] = blockStore.tiers[0]!.directories as [TierDirectory, TierDirectory];
    const setSize = (directory: TierDirectory, size: number) => {
      directory.fileSystem = () =>
        Promise.resolve({
          freeInodes: Infinity,
          device: size,
          totalBytes: size,
          freeBytes: size - directory.usedBytes,
        });
    };
    setSize(one, 8 * MiB);
    setSize(other, 0);
    await refreshFreeSpace(blockStore.tiers);
    for (let inode = 1; inode <= 6; inode++) {
      await write(writers, blockFileOf(inode), bytes);
      await blockStore.release(blockFileOf(inode));
    }
    const sink = await writers.open(blockFileOf(7), { resumeAt: 0 });
    await sink.append(Buffer.alloc(2 * MiB));
    setSize(other, MiB);
    await refreshFreeSpace(blockStore.tiers);
    await sink.append(Buffer.alloc(2 * MiB));
    await sink.close({ keep: true });
    assert.equal(placeOf(7), one);
  });

  it("take each other's overflow before a slower tier does", async () => {
    await refuse(small, 1);
    await write(writers, blockFileOf(1), bytes);
    assert.equal(placeOf(1), large);
    assert.equal(small.usedBytes, 0);
    await write(writers, blockFileOf(2), bytes);
    assert.equal(placeOf(2), large, "the full one is left alone until it is looked at again");
    await refreshFreeSpace(blockStore.tiers);
    await write(writers, blockFileOf(3), bytes);
    assert.equal(placeOf(3), small);
  });

  it("do not count failed writes as used space", async () => {
    await blockStore.close();
    const directories = [join(root.path, "only")];
    ({ blockStore, writers } = await openStore([
      { medium: "SSD", directories, quotaBytes: 64 * MiB },
    ]));
    const [only] = blockStore.tiers[0]!.directories as [TierDirectory];
    await refuse(only, 1);
    const sink = await writers.open(blockFileOf(1), { resumeAt: 0 });
    await assert.rejects(sink.append(bytes), (error) => hasCode(error, "NoSpace"));
    assert.equal(only.usedBytes, 0);
    await sink.close({ keep: false });
  });
});
