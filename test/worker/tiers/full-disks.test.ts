import assert from "node:assert/strict";
import { symlink } from "node:fs/promises";
import { join } from "node:path";
import { containerName } from "../../../src/blocks/types.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import type { ContainerWriters } from "../../../src/worker/storage/sink.ts";
import { lookAtDisks } from "../../../src/worker/tiers/free-space.ts";
import type { TierDirectory } from "../../../src/worker/tiers/directory.ts";
import { containerOf, openStore, temporaryDirectory, write } from "../tools.ts";

const MiB = 1024 * 1024;

describe("disks of one tier", () => {
  let root: Awaited<ReturnType<typeof temporaryDirectory>>;
  let store: BlockStore;
  let writers: ContainerWriters;
  let small: TierDirectory;
  let large: TierDirectory;
  const bytes = Buffer.alloc(MiB, 1);
  beforeEach(async () => {
    root = await temporaryDirectory();
    const directories = ["small", "large"].map((name) => join(root.path, name));
    ({ store, writers } = await openStore([
      { medium: "SSD", directories, quotaBytes: 64 * MiB },
      { medium: "HDD", directories: [join(root.path, "slow")], quotaBytes: 64 * MiB },
    ]));
    [small, large] = store.tiers[0]!.directories as [TierDirectory, TierDirectory];
  });
  afterEach(async () => {
    await store.close();
    await root.remove();
  });
  const placeOf = (inode: number) => store.peek(containerOf(inode))?.directory;
  /** Has a disk take nothing of a container, as if it were full. Linux alone. */
  const refuse = (directory: TierDirectory, inode: number) =>
    symlink("/dev/full", directory.dataPath(containerName(containerOf(inode))));

  it("fill by their sizes, and cached copies go when there is no more on them, whatever the quota", async () => {
    const of = new Map([
      [small, 2 * MiB],
      [large, 8 * MiB],
    ]);
    for (const [directory, size] of of) {
      directory.fileSystem = () =>
        Promise.resolve({ device: size, totalBytes: size, freeBytes: size - directory.usedBytes });
    }
    await lookAtDisks(store.tiers);
    for (let inode = 1; inode <= 10; inode++) await write(writers, containerOf(inode), bytes);
    assert.deepEqual([small.usedBytes, large.usedBytes], [2 * MiB, 8 * MiB]);
    await write(writers, containerOf(11), bytes);
    assert.equal(placeOf(11)!.medium, "HDD");

    await store.release(containerOf(1));
    store.room.make(store.tiers[0]!, MiB, true);
    assert.equal(placeOf(1), undefined);
  });

  it("take more of a container when cached copies on them have gone, though no other one has room for all of it", async () => {
    await store.close();
    const directories = ["one", "other"].map((name) => join(root.path, name));
    ({ store, writers } = await openStore([{ medium: "SSD", directories, quotaBytes: 64 * MiB }]));
    const [one, other] = store.tiers[0]!.directories as [TierDirectory, TierDirectory];
    const setSize = (directory: TierDirectory, size: number) => {
      directory.fileSystem = () =>
        Promise.resolve({ device: size, totalBytes: size, freeBytes: size - directory.usedBytes });
    };
    setSize(one, 8 * MiB);
    setSize(other, 0);
    await lookAtDisks(store.tiers);
    for (let inode = 1; inode <= 6; inode++) {
      await write(writers, containerOf(inode), bytes);
      await store.release(containerOf(inode));
    }
    const sink = await writers.open(containerOf(7), { resumeAt: 0 });
    await sink.append(Buffer.alloc(2 * MiB));
    setSize(other, MiB);
    await lookAtDisks(store.tiers);
    await sink.append(Buffer.alloc(2 * MiB));
    await sink.close({ keep: true });
    assert.equal(placeOf(7), one);
  });

  it("take what another one has no room for, before a slower tier does", async () => {
    await refuse(small, 1);
    await write(writers, containerOf(1), bytes);
    assert.equal(placeOf(1), large);
    assert.equal(small.usedBytes, 0);
    await write(writers, containerOf(2), bytes);
    assert.equal(placeOf(2), large, "the full one is left alone until it is looked at again");
    await lookAtDisks(store.tiers);
    await write(writers, containerOf(3), bytes);
    assert.equal(placeOf(3), small);
  });

  it("charge nothing for what they do not take", async () => {
    await store.close();
    const directories = [join(root.path, "only")];
    ({ store, writers } = await openStore([{ medium: "SSD", directories, quotaBytes: 64 * MiB }]));
    const [only] = store.tiers[0]!.directories as [TierDirectory];
    await refuse(only, 1);
    const sink = await writers.open(containerOf(1), { resumeAt: 0 });
    await assert.rejects(sink.append(bytes), (error) => hasCode(error, "NoSpace"));
    assert.equal(only.usedBytes, 0);
    await sink.close({ keep: false });
  });
});
