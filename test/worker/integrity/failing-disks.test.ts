import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readdir, symlink, unlink } from "node:fs/promises";
import { join } from "node:path";
import { systemClock } from "../../../src/lib/clock.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import type { ContainerWriters } from "../../../src/worker/storage/sink.ts";
import { emptyFailingDisks } from "../../../src/worker/integrity/failing-disks.ts";
import { workerUuid } from "../../../src/worker/identity.ts";
import type { TierDirectory } from "../../../src/worker/tiers/directory.ts";
import { Tier } from "../../../src/worker/tiers/tiers.ts";
import {
  collect,
  containerOf,
  failToRead,
  hang,
  openStore,
  temporaryDirectory,
  until,
  write,
} from "../tools.ts";

const MiB = 1024 * 1024;
const ioError = () => Object.assign(new Error("EIO: i/o error, write"), { code: "EIO" });

describe("disks that fail", () => {
  let root: { path: string; remove(): Promise<void> };
  let store: BlockStore;
  let writers: ContainerWriters;
  let ending: AbortController;
  let emptying: Promise<void> | undefined;
  const bytes = randomBytes(2 * MiB);
  const read = (inode: number, blockIndex: number) =>
    collect(store.read(containerOf(inode), blockIndex, { offset: 0, length: MiB }));

  const open = async () => {
    const directories = ["a", "b"].map((name) => join(root.path, name));
    ({ store, writers } = await openStore([
      { medium: "SSD", directories, quotaBytes: 16 * MiB },
      { medium: "HDD", directories: [join(root.path, "c")], quotaBytes: 16 * MiB },
    ]));
  };
  beforeEach(async () => {
    root = await temporaryDirectory();
    await open();
    ending = new AbortController();
  });
  /** Ends a hang: a process cannot end with it. */
  let answer = () => Promise.resolve();
  afterEach(async () => {
    await answer();
    answer = () => Promise.resolve();
    ending.abort();
    await emptying;
    await store.close();
    await root.remove();
  });
  const empty = () =>
    emptyFailingDisks({ store, clock: systemClock, logger: silentLogger }, ending.signal);
  /** Nothing is there, and nothing on its way. */
  const isEmptied = (directory: TierDirectory) =>
    [...store.containers].every((each) => each.directory !== directory && each.writers === 0);
  const inodesIn = (directory: TierDirectory) =>
    [...store.containers]
      .filter((each) => each.directory === directory)
      .map(({ id }): number => id.inode);

  it("are emptied: what is kept is moved as far as it can be read, what is cached goes", async () => {
    for (const inode of [1, 2, 3, 4, 5, 6]) await write(writers, containerOf(inode), bytes);
    const [failing, other] = store.tiers[0]!.directories as [TierDirectory, TierDirectory];
    const [whole, cached, lost] = inodesIn(failing) as [number, number, number];
    const untouched = inodesIn(other);
    await store.release(containerOf(cached));
    await failToRead(store.peek(containerOf(lost))!.path);
    failing.noteError(ioError(), "write");
    emptying = empty();
    await until(() => isEmptied(failing), "the disk to be empty");
    await store.settle();

    assert.equal(store.peek(containerOf(cached)), undefined);
    assert.ok((await read(whole, 1)).equals(bytes.subarray(MiB)));
    assert.deepEqual(store.report(containerOf(lost))?.blocks, [], "its bytes are to be copied");
    assert.equal((await readdir(failing.asidePath)).length, 2, "the disk may give them one day");
    for (const inode of untouched) assert.equal(store.peek(containerOf(inode))!.directory, other);
    assert.equal(failing.usedBytes, 0);
    assert.deepEqual(store.diskTrouble?.failing, [
      {
        path: failing.path,
        reason: `Cannot write files of "${failing.path}": i/o error`,
        containers: 0,
      },
    ]);
    for (const inode of [7, 8, 9]) {
      await write(writers, containerOf(inode), bytes.subarray(0, 1000));
      assert.notEqual(store.peek(containerOf(inode))!.directory, failing);
    }
  });

  it("keep what has no other place, not even where memory has room, and say so", async () => {
    await store.close();
    ({ store, writers } = await openStore([
      { medium: "MEM", directories: [join(root.path, "m")], quotaBytes: 3 * MiB },
      { medium: "SSD", directories: [join(root.path, "d")], quotaBytes: 16 * MiB },
    ]));
    for (const inode of [1, 2]) await write(writers, containerOf(inode), bytes);
    const failing = store.tiers[1]!.directories[0]!;
    const [kept] = inodesIn(failing) as [number];
    failing.noteError(ioError(), "write");
    const told: string[] = [];
    const logger = { ...silentLogger, error: (_: unknown, text: string) => told.push(text) };
    emptying = emptyFailingDisks({ store, clock: systemClock, logger }, ending.signal);
    await until(() => told.some((text) => text.includes("has no other place")), "it to be said");
    assert.equal(store.peek(containerOf(kept))!.directory, failing);
    assert.ok((await read(kept, 1)).equals(bytes.subarray(MiB)));
    assert.equal(store.report(containerOf(kept))!.isEndangered, true, "others are to keep it");
    const [safe] = inodesIn(store.tiers[0]!.directories[0]!) as [number];
    assert.equal(store.report(containerOf(safe))!.isEndangered, undefined);
    await store.release(containerOf(kept));
    void empty();
    await until(() => isEmptied(failing), "what others keep to go");
  });

  it("are out of service while they hang, lose nothing, and are used again when they answer", async () => {
    await store.close();
    const directories = ["h", "i"].map((name) => join(root.path, name));
    const tiers = [{ medium: "SSD" as const, directories, quotaBytes: 64 * MiB }];
    const limits = { callMs: 150, mostAtOnce: 3 };
    ({ store, writers } = await openStore(tiers, 1, MiB, systemClock, limits));
    for (const inode of [1, 2, 3, 4]) await write(writers, containerOf(inode), bytes);
    const [hanging] = store.tiers[0]!.directories as [TierDirectory];
    const [stuck, kept] = inodesIn(hanging) as [number, number];
    await store.release(containerOf(stuck));
    answer = await hang(store.peek(containerOf(stuck))!.path);
    const isRefused = (reading: Promise<unknown>) =>
      assert.rejects(reading, (error) => hasCode(error, "Unavailable"));
    await isRefused(read(stuck, 0));
    await isRefused(read(kept, 0));
    await isRefused(store.checks.check(store.peek(containerOf(kept))!));
    await isRefused(writers.open(containerOf(kept), { resumeAt: bytes.length }));
    emptying = empty();
    for (const inode of [7, 8, 9]) {
      await write(writers, containerOf(inode), bytes.subarray(0, 1000));
      assert.notEqual(store.peek(containerOf(inode))!.directory, hanging);
    }
    const reason = "its disk does not answer";
    const failing = [{ path: hanging.path, reason, containers: 1, hangs: true }];
    assert.deepEqual(store.diskTrouble, { damagedBlocks: 0, repairedBlocks: 0, failing });
    assert.equal(store.report(containerOf(kept))!.isEndangered, true);
    store.drop(store.peek(containerOf(stuck))!);
    await store.settle();
    const options = { loaded: true, kept: false, bytes: 1 };
    await assert.rejects(store.create(containerOf(stuck), options), "its files are still there");

    await answer();
    answer = () => Promise.resolve();
    await until(() => !hanging.hangs, "the disk to answer");
    assert.equal(store.diskTrouble, undefined);
    assert.equal(store.report(containerOf(kept))!.isEndangered, undefined);
    assert.ok((await read(kept, 1)).equals(bytes.subarray(MiB)));
    const isMade = () =>
      store.create(containerOf(stuck), options).then(
        () => true,
        () => false,
      );
    await until(isMade, "what was dropped to go");
    assert.equal((await readdir(hanging.containersPath)).length, 2);
  });

  it("are used as long as they lose a few blocks alone", async () => {
    const [directory] = store.tiers[0]!.directories;
    for (let i = 0; i < 4; i++) directory!.noteError(ioError(), "read");
    directory!.noteError(new Error("something else"), "write");
    assert.equal(directory!.failure, undefined);
    directory!.noteError(ioError(), "read");
    assert.ok(directory!.failure !== undefined);
  });

  it("are out of service from the start where they take nothing any more, and give what they have", async () => {
    await write(writers, containerOf(1), bytes);
    const { directory } = store.peek(containerOf(1))!;
    await store.close();
    await symlink("/proc/self/mem", join(directory.path, "nonce.new"));
    await open();
    const again = store.tiers[0]!.directories.find(({ path }) => path === directory.path)!;
    assert.match(again.failure!, /^Cannot write files of /);
    assert.ok((await read(1, 1)).equals(bytes.subarray(MiB)));
    emptying = empty();
    await until(() => isEmptied(again), "the disk to be empty");
    assert.ok((await read(1, 1)).equals(bytes.subarray(MiB)));
  });

  it("are given up until the next start where they hang before it is known whose data they have", async () => {
    await write(writers, containerOf(1), bytes);
    const { directory } = store.peek(containerOf(1))!;
    directory.giveUp();
    await assert.rejects(read(1, 1), (error) => hasCode(error, "Unavailable"));
    assert.equal(store.report(containerOf(1))!.isEndangered, true);
    assert.equal(store.diskTrouble!.failing[0]!.hangs, true);
  });

  it("do not take the worker's identity with them, whether they fail, are replaced or go to another worker", async () => {
    const [ssds, hdds] = store.tiers as [Tier, Tier];
    const [first, second] = ssds.directories as [TierDirectory, TierDirectory];
    const disk = (directory: TierDirectory) =>
      new Tier({ place: 0, medium: "SSD", directories: [directory], quotaBytes: 0 });
    const uuid = await workerUuid(store.tiers, "here");
    await failToRead(join(first.path, "uuid"));
    await symlink("/proc/self/mem", join(first.path, "uuid.new"));
    assert.equal(await workerUuid(store.tiers, "here"), uuid);

    await unlink(join(first.path, "uuid.new"));
    await unlink(join(first.path, "uuid"));
    assert.equal(await workerUuid(store.tiers, "here"), uuid);
    assert.equal(await workerUuid([hdds, ssds], "here"), uuid);
    assert.equal(await workerUuid(store.tiers, "here"), uuid);
    assert.equal(await workerUuid(store.tiers, "renamed"), uuid);
    assert.equal(await workerUuid([disk(first)], "renamed"), uuid);

    const split = await workerUuid([disk(second)], "renamed");
    const moved = await workerUuid([hdds], "there");
    assert.equal(new Set([uuid, split, moved]).size, 3);
    // The first disk of another worker in the place of the own one.
    assert.equal(await workerUuid([hdds, disk(second)], "renamed"), split);
  });

  it("leave the tiers below to those who write, and say so when none is left", async () => {
    for (const directory of store.tiers[0]!.directories) directory.noteError(ioError(), "write");
    await write(writers, containerOf(1), bytes);
    assert.equal(store.peek(containerOf(1))!.directory.medium, "HDD");
    store.tiers[1]!.directories[0]!.noteError(ioError(), "write");
    await assert.rejects(write(writers, containerOf(2), bytes), (error) =>
      hasCode(error, "NoSpace"),
    );
  });
});
