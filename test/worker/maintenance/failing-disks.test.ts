import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readdir, symlink, unlink } from "node:fs/promises";
import { join } from "node:path";
import { systemClock } from "../../../src/lib/clock.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import type { BlockFileWriters } from "../../../src/worker/storage/sink.ts";
import { emptyFailingDisks } from "../../../src/worker/maintenance/failing-disks.ts";
import { workerUuid } from "../../../src/worker/identity.ts";
import type { TierDirectory } from "../../../src/worker/tiers/directory.ts";
import {
  collect,
  blockFileOf,
  failToRead,
  hang,
  openStore,
  temporaryDirectory,
  until,
  write,
} from "../tools.ts";
import { Tier } from "../../../src/worker/block-files/block-file.ts";

const MiB = 1024 * 1024;
const ioError = () => Object.assign(new Error("EIO: i/o error, write"), { code: "EIO" });

describe("failing disks", () => {
  let root: { path: string; remove(): Promise<void> };
  let blockStore: BlockStore;
  let writers: BlockFileWriters;
  let ending: AbortController;
  let emptying: Promise<void> | undefined;
  const bytes = randomBytes(2 * MiB);
  const read = (inode: number, blockIndex: number) =>
    collect(blockStore.read(blockFileOf(inode), blockIndex, { offset: 0, length: MiB }));

  const open = async () => {
    const directories = ["a", "b"].map((name) => join(root.path, name));
    ({ blockStore, writers } = await openStore([
      { medium: "SSD", directories, quotaBytes: 16 * MiB },
      { medium: "HDD", directories: [join(root.path, "c")], quotaBytes: 16 * MiB },
    ]));
  };
  beforeEach(async () => {
    root = await temporaryDirectory();
    await open();
    ending = new AbortController();
  });
  /** Unblocks the hung disk, which would otherwise keep the process from exiting. */
  let answer = () => Promise.resolve();
  afterEach(async () => {
    await answer();
    answer = () => Promise.resolve();
    ending.abort();
    await emptying;
    await blockStore.close();
    await root.remove();
  });
  const empty = () =>
    emptyFailingDisks({ blockStore, clock: systemClock, logger: silentLogger }, ending.signal);
  /** Returns whether the directory has no data and no transfer in flight. */
  const isEmptied = (directory: TierDirectory) =>
    [...blockStore.index].every((each) => each.directory !== directory && each.writers === 0);
  const inodesIn = (directory: TierDirectory) =>
    [...blockStore.index]
      .filter((each) => each.directory === directory)
      .map(({ id }): number => id.inode);

  it("are drained: readable dirty data is moved and cached data is dropped", async () => {
    for (const inode of [1, 2, 3, 4, 5, 6]) await write(writers, blockFileOf(inode), bytes);
    const [failing, other] = blockStore.tiers[0]!.directories as [TierDirectory, TierDirectory];
    const [whole, cached, lost] = inodesIn(failing) as [number, number, number];
    const untouched = inodesIn(other);
    await blockStore.release(blockFileOf(cached));
    await failToRead(blockStore.peek(blockFileOf(lost))!.path);
    failing.noteError(ioError(), "write");
    emptying = empty();
    await until(() => isEmptied(failing), "the disk to be empty");
    await blockStore.settle();

    assert.equal(blockStore.peek(blockFileOf(cached)), undefined);
    assert.ok((await read(whole, 1)).equals(bytes.subarray(MiB)));
    assert.deepEqual(
      blockStore.report(blockFileOf(lost))?.blocks,
      [],
      "its bytes are to be copied",
    );
    assert.equal(
      (await readdir(failing.quarantinePath)).length,
      2,
      "the disk may give them one day",
    );
    for (const inode of untouched)
      assert.equal(blockStore.peek(blockFileOf(inode))!.directory, other);
    assert.equal(failing.usedBytes, 0);
    assert.deepEqual(blockStore.diskTrouble?.failing, [
      {
        path: failing.path,
        reason: `Cannot write files of "${failing.path}": i/o error`,
        blockFiles: 0,
      },
    ]);
    for (const inode of [7, 8, 9]) {
      await write(writers, blockFileOf(inode), bytes.subarray(0, 1000));
      assert.notEqual(blockStore.peek(blockFileOf(inode))!.directory, failing);
    }
  });

  it("retain and report data that fits on no other disk, even if memory is free", async () => {
    await blockStore.close();
    ({ blockStore, writers } = await openStore([
      { medium: "MEM", directories: [join(root.path, "m")], quotaBytes: 3 * MiB },
      { medium: "SSD", directories: [join(root.path, "d")], quotaBytes: 16 * MiB },
    ]));
    for (const inode of [1, 2]) await write(writers, blockFileOf(inode), bytes);
    const failing = blockStore.tiers[1]!.directories[0]!;
    const [dirty] = inodesIn(failing) as [number];
    failing.noteError(ioError(), "write");
    const told: string[] = [];
    const logger = { ...silentLogger, error: (_: unknown, text: string) => told.push(text) };
    emptying = emptyFailingDisks({ blockStore, clock: systemClock, logger }, ending.signal);
    await until(
      () => told.some((text) => text.includes("no local space for the dirty replicas")),
      "it to be said",
    );
    assert.equal(blockStore.peek(blockFileOf(dirty))!.directory, failing);
    assert.ok((await read(dirty, 1)).equals(bytes.subarray(MiB)));
    assert.equal(
      blockStore.report(blockFileOf(dirty))!.isEndangered,
      true,
      "others are to keep it",
    );
    const [safe] = inodesIn(blockStore.tiers[0]!.directories[0]!) as [number];
    assert.equal(blockStore.report(blockFileOf(safe))!.isEndangered, undefined);
    await blockStore.release(blockFileOf(dirty));
    void empty();
    await until(() => isEmptied(failing), "what others keep to go");
  });

  it("go out of service while they hang, lose nothing, and return when they respond", async () => {
    await blockStore.close();
    const directories = ["h", "i"].map((name) => join(root.path, name));
    const tiers = [{ medium: "SSD" as const, directories, quotaBytes: 64 * MiB }];
    const limits = { callMs: 150, maxAtOnce: 3 };
    ({ blockStore, writers } = await openStore(tiers, 1, MiB, systemClock, limits));
    for (const inode of [1, 2, 3, 4]) await write(writers, blockFileOf(inode), bytes);
    const [hanging] = blockStore.tiers[0]!.directories as [TierDirectory];
    const [stuck, dirty] = inodesIn(hanging) as [number, number];
    await blockStore.release(blockFileOf(stuck));
    answer = await hang(blockStore.peek(blockFileOf(stuck))!.path);
    const isRefused = (reading: Promise<unknown>) =>
      assert.rejects(reading, (error) => hasCode(error, "Unavailable"));
    await isRefused(read(stuck, 0));
    await isRefused(read(dirty, 0));
    await isRefused(blockStore.checks.check(blockStore.peek(blockFileOf(dirty))!));
    await isRefused(writers.open(blockFileOf(dirty), { resumeAt: bytes.length }));
    emptying = empty();
    for (const inode of [7, 8, 9]) {
      await write(writers, blockFileOf(inode), bytes.subarray(0, 1000));
      assert.notEqual(blockStore.peek(blockFileOf(inode))!.directory, hanging);
    }
    const reason = "its disk does not answer";
    const failing = [{ path: hanging.path, reason, blockFiles: 1, hangs: true }];
    assert.deepEqual(blockStore.diskTrouble, { damagedBlocks: 0, repairedBlocks: 0, failing });
    assert.equal(blockStore.report(blockFileOf(dirty))!.isEndangered, true);
    blockStore.drop(blockStore.peek(blockFileOf(stuck))!);
    await blockStore.settle();
    const options = { loaded: true, dirty: false, bytes: 1 };
    await assert.rejects(
      blockStore.create(blockFileOf(stuck), options),
      "its files are still there",
    );

    await answer();
    answer = () => Promise.resolve();
    await until(() => !hanging.hangs, "the disk to answer");
    assert.equal(blockStore.diskTrouble, undefined);
    assert.equal(blockStore.report(blockFileOf(dirty))!.isEndangered, undefined);
    assert.ok((await read(dirty, 1)).equals(bytes.subarray(MiB)));
    const isMade = () =>
      blockStore.create(blockFileOf(stuck), options).then(
        () => true,
        () => false,
      );
    await until(isMade, "what was dropped to go");
    assert.equal((await readdir(hanging.blockFilesPath)).length, 2);
  });

  it("stay in service if only a few blocks are bad", async () => {
    const [directory] = blockStore.tiers[0]!.directories;
    for (let i = 0; i < 4; i++) directory!.noteError(ioError(), "read");
    directory!.noteError(new Error("something else"), "write");
    assert.equal(directory!.failure, undefined);
    directory!.noteError(ioError(), "read");
    assert.ok(directory!.failure !== undefined);
  });

  it("start out of service if they are unwritable, but still serve reads", async () => {
    await write(writers, blockFileOf(1), bytes);
    const { directory } = blockStore.peek(blockFileOf(1))!;
    await blockStore.close();
    await symlink("/proc/self/mem", join(directory.path, "nonce.new"));
    await open();
    const again = blockStore.tiers[0]!.directories.find(({ path }) => path === directory.path)!;
    assert.match(again.failure!, /^Cannot write files of /);
    assert.ok((await read(1, 1)).equals(bytes.subarray(MiB)));
    emptying = empty();
    await until(() => isEmptied(again), "the disk to be empty");
    assert.ok((await read(1, 1)).equals(bytes.subarray(MiB)));
  });

  it("are disabled until restart if they hang before their identity is read", async () => {
    await write(writers, blockFileOf(1), bytes);
    const { directory } = blockStore.peek(blockFileOf(1))!;
    directory.disableUntilRestart();
    await assert.rejects(read(1, 1), (error) => hasCode(error, "Unavailable"));
    assert.equal(blockStore.report(blockFileOf(1))!.isEndangered, true);
    assert.equal(blockStore.diskTrouble!.failing[0]!.hangs, true);
  });

  it("do not change the worker's identity when they fail, are replaced or move elsewhere", async () => {
    const [ssds, hdds] = blockStore.tiers as [Tier, Tier];
    const [first, second] = ssds.directories as [TierDirectory, TierDirectory];
    const disk = (directory: TierDirectory) =>
      new Tier({ level: 0, medium: "SSD", directories: [directory], quotaBytes: 0 });
    const uuid = await workerUuid(blockStore.tiers, "here");
    await failToRead(join(first.path, "uuid"));
    await symlink("/proc/self/mem", join(first.path, "uuid.new"));
    assert.equal(await workerUuid(blockStore.tiers, "here"), uuid);

    await unlink(join(first.path, "uuid.new"));
    await unlink(join(first.path, "uuid"));
    assert.equal(await workerUuid(blockStore.tiers, "here"), uuid);
    assert.equal(await workerUuid([hdds, ssds], "here"), uuid);
    assert.equal(await workerUuid(blockStore.tiers, "here"), uuid);
    assert.equal(await workerUuid(blockStore.tiers, "renamed"), uuid);
    assert.equal(await workerUuid([disk(first)], "renamed"), uuid);

    const split = await workerUuid([disk(second)], "renamed");
    const moved = await workerUuid([hdds], "there");
    assert.equal(new Set([uuid, split, moved]).size, 3);
    // Replace this worker's first disk with that of another worker.
    assert.equal(await workerUuid([hdds, disk(second)], "renamed"), split);
  });

  it("redirect writes to lower tiers, with an error when none is left", async () => {
    for (const directory of blockStore.tiers[0]!.directories)
      directory.noteError(ioError(), "write");
    await write(writers, blockFileOf(1), bytes);
    assert.equal(blockStore.peek(blockFileOf(1))!.directory.medium, "HDD");
    blockStore.tiers[1]!.directories[0]!.noteError(ioError(), "write");
    await assert.rejects(write(writers, blockFileOf(2), bytes), (error) =>
      hasCode(error, "NoSpace"),
    );
  });
});
