import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { readdir, readFile, stat, statfs, truncate, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { type ContainerId, containerName } from "../../../src/blocks/types.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { BlockStore } from "../../../src/worker/storage/block-store.ts";
import { writeFully } from "../../../src/worker/storage/data-files.ts";
import { ChangeReader } from "../../../src/worker/heartbeat/change-log.ts";
import { ContainerWriters } from "../../../src/worker/storage/sink.ts";
import { Reporter } from "../../../src/worker/heartbeat/reporter.ts";
import { openTiers } from "../../../src/worker/tiers/tiers.ts";
import {
  blockSizeBytes,
  collect,
  containerOf,
  evictionOptions,
  flipByte,
  openStore,
  temporaryDirectory,
  twoTiers,
  until,
  write,
} from "../tools.ts";

const MiB = 1024 * 1024;

describe("block store", () => {
  let root: { path: string; remove(): Promise<void> };
  const opened: { close(): Promise<void> }[] = [];
  const openWith = async (quotas: [number, number]) => {
    const made = await openStore(twoTiers(root.path, quotas));
    opened.push(made.store);
    return made;
  };
  beforeEach(async () => {
    root = await temporaryDirectory();
  });
  afterEach(async () => {
    for (const each of opened.splice(0)) await each.close();
    await root.remove();
  });

  it("reads back what was written, across blocks and from any offset", async () => {
    const { store, writers } = await openWith([16 * MiB, 16 * MiB]);
    const id = containerOf(1);
    const bytes = randomBytes(2 * blockSizeBytes + 123_457);
    await write(writers, id, bytes);
    const { length } = bytes;
    assert.deepEqual(store.report(id), { ...id, blocks: [0, 1, 2], kept: true, length });
    for (const [blockIndex, offset, length] of [
      [0, 0, blockSizeBytes],
      [1, 65_535, 70_000],
      [2, 123_000, 457],
    ] as const) {
      const at = blockIndex * blockSizeBytes + offset;
      const got = await collect(store.read(id, blockIndex, { offset, length }));
      assert.ok(got.equals(bytes.subarray(at, at + length)));
    }
    await assert.rejects(collect(store.read(id, 2, { offset: 0, length: 123_458 })), (error) =>
      hasCode(error, "NotFound"),
    );
  });

  it("counts the bytes that it has to keep, as they come, go and are kept no more", async () => {
    const { store, writers } = await openWith([MiB, 16 * MiB]);
    const summed = () => {
      const kept = [...store.containers].filter((each) => each.kept);
      return kept.reduce((sum, each) => sum + each.bytes, 0);
    };
    for (const inode of [1, 2, 3]) await write(writers, containerOf(inode), Buffer.alloc(5000));
    assert.deepEqual([store.keptBytes, summed()], [15_000, 15_000]);
    await store.release(containerOf(1));
    store.drop(store.peek(containerOf(2))!);
    const sink = await writers.open(containerOf(3), { resumeAt: 5000 });
    await sink.append(Buffer.alloc(7000));
    assert.equal(store.keptBytes, 12_000);
    await sink.close({ keep: false });
    assert.deepEqual([store.keptBytes, summed()], [5000, 5000]);
    // It outgrows its tier, and lies in the other one from then on.
    await write(writers, containerOf(4), Buffer.alloc(2 * MiB));
    assert.deepEqual([store.keptBytes, summed()], [5000 + 2 * MiB, 5000 + 2 * MiB]);
    await store.release(containerOf(4));
    await store.release(containerOf(3));
    assert.equal(store.keptBytes, 0);
  });

  it("lends memory to who sends what it reads, in pieces that can leave, and to nobody else", async () => {
    const { store, writers } = await openWith([16 * MiB, 16 * MiB]);
    const bytes = randomBytes(blockSizeBytes);
    await write(writers, containerOf(1), bytes);
    for (const demanded of [undefined, MiB, 100_000, 1]) {
      const pieces: Uint8Array[] = [];
      const demand = demanded === undefined ? undefined : () => Promise.resolve(demanded);
      let at = 0;
      for await (const piece of store.read(containerOf(1), 0, { offset: 0, length: MiB }, demand)) {
        assert.ok(bytes.subarray(at, at + piece.length).equals(piece));
        assert.ok(piece.length <= Math.max(demanded ?? MiB, 64 * 1024));
        at += piece.length;
        pieces.push(piece);
      }
      assert.equal(at, MiB);
      const memories = new Set(pieces.map(({ buffer }) => buffer)).size;
      assert.equal(memories, demand === undefined ? pieces.length : 1);
    }
  });

  it("shows readers exactly what was flushed", async () => {
    const { store, writers } = await openWith([16 * MiB, 16 * MiB]);
    const id = containerOf(1);
    const bytes = randomBytes(200_000);
    const sink = await writers.open(id, { resumeAt: 0 });
    await sink.append(bytes.subarray(0, 90_000));
    assert.equal(store.find(id, 0, 1), undefined);
    await sink.flush({ sync: true });
    await sink.append(bytes.subarray(90_000, 150_000));
    const range = { offset: 0, length: 90_000 };
    assert.ok((await collect(store.read(id, 0, range))).equals(bytes.subarray(0, 90_000)));
    assert.equal(store.find(id, 0, 90_001), undefined);
    await sink.abort();
    assert.equal((await stat(store.peek(id)!.path)).size, 90_000);
    await assert.rejects(sink.append(bytes), (error) => hasCode(error, "LeaseLost"));
    const again = await writers.open(id, { resumeAt: 90_000 });
    await again.append(bytes.subarray(90_000));
    await again.close({ keep: true });
    const whole = { offset: 0, length: 200_000 };
    assert.ok((await collect(store.read(id, 0, whole))).equals(bytes));
  });

  it("takes back what a writer disowns, and refuses to resume elsewhere than at the end", async () => {
    const { store, writers } = await openWith([16 * MiB, 16 * MiB]);
    const id = containerOf(1);
    const sink = await writers.open(id, { resumeAt: 0 });
    await sink.append(randomBytes(1000));
    await sink.flush({ sync: false });
    await sink.close({ keep: false });
    assert.equal(store.peek(id), undefined);
    assert.equal(store.usage[0]!.usedBytes, 0);
    await assert.rejects(writers.open(id, { resumeAt: 10 }), (error) => hasCode(error, "NotFound"));
    await write(writers, id, randomBytes(1000));
    await assert.rejects(writers.open(id, { resumeAt: 10 }), (error) =>
      hasCode(error, "InvalidArgument"),
    );
  });

  it("lets the latest writer win", async () => {
    const { store, writers } = await openWith([16 * MiB, 16 * MiB]);
    const id = containerOf(1);
    const first = await writers.open(id, { resumeAt: 0 });
    await first.append(randomBytes(1000));
    const bytes = randomBytes(500);
    const second = await writers.open(id, { resumeAt: 0 });
    await assert.rejects(first.append(bytes), (error) => hasCode(error, "LeaseLost"));
    await second.append(bytes);
    await second.close({ keep: true });
    assert.ok((await collect(store.read(id, 0, { offset: 0, length: 500 }))).equals(bytes));
  });

  it("A7: never evicts what it keeps: full tiers say NoSpace, released data makes room", async () => {
    const { store, writers } = await openWith([3 * MiB, 2 * MiB]);
    for (let inode = 1; inode <= 5; inode++) {
      await write(writers, containerOf(inode), randomBytes(MiB));
    }
    assert.deepEqual(
      store.usage.map(({ usedBytes }) => usedBytes),
      [3 * MiB, 2 * MiB],
    );
    await assert.rejects(write(writers, containerOf(6), randomBytes(MiB)), (error) =>
      hasCode(error, "NoSpace"),
    );
    for (let inode = 1; inode <= 5; inode++) assert.ok(store.report(containerOf(inode)));
    await store.release(containerOf(2));
    await write(writers, containerOf(6), randomBytes(MiB));
    assert.equal(store.report(containerOf(2)), undefined);
    for (const inode of [1, 3, 4, 5, 6]) assert.ok(store.report(containerOf(inode)));
    assert.equal(store.room.evictions, 1);
  });

  it("puts copies where they are pinned, before which others give way, and who reads reads on", async () => {
    const { store, writers } = await openWith([2 * MiB, 9 * MiB]);
    const bytes = randomBytes(3 * MiB);
    const ids = [1, 2, 3].map((inode) => containerOf(inode));
    for (const [i, id] of ids.entries())
      await write(writers, id, bytes.subarray(i * MiB, (i + 1) * MiB));
    const [first, second, third] = ids as [ContainerId, ContainerId, ContainerId];
    const mediumOf = (id: ContainerId) => store.peek(id)?.directory.medium;
    assert.deepEqual(ids.map(mediumOf), ["SSD", "SSD", "HDD"]);
    store.room.pinned.set(third.inode, "SSD");
    const place = async () => {
      const placed: boolean[] = [];
      for (const container of [...store.containers]) {
        const medium = store.placement.mediumFor(container);
        if (medium === undefined) continue;
        placed.push(await store.placement.place(container, medium));
      }
      return placed;
    };
    assert.deepEqual(await place(), [false], "the others have to be kept");
    await store.release(first);
    const reading = store.read(third, 0, { offset: 0, length: MiB })[Symbol.asyncIterator]();
    const begun = await reading.next();
    assert.deepEqual(await place(), [true]);
    assert.deepEqual(ids.map(mediumOf), [undefined, "SSD", "SSD"]);
    assert.deepEqual(await place(), []);
    const parts = [begun.value as Uint8Array];
    for (let next = await reading.next(); next.done !== true; next = await reading.next()) {
      parts.push(next.value);
    }
    assert.ok(bytes.subarray(2 * MiB).equals(Buffer.concat(parts)));
    assert.ok(
      bytes
        .subarray(2 * MiB)
        .equals(await collect(store.read(third, 0, { offset: 0, length: MiB }))),
    );
    store.room.pinned.set(second.inode, "MEM");
    assert.deepEqual(await place(), [], "what is kept on a disk stays there");
    await store.release(second);
    assert.deepEqual(await place(), [false], "there is no such tier");
    store.room.pinned.set(9 as InodeId, "HDD");
    assert.equal(
      (await store.create(containerOf(9), { loaded: true, kept: false, bytes: 1 })).tier.place,
      1,
    );
  });

  it("moves zeros as well, whatever of them is at the end", async () => {
    const { store, writers } = await openWith([3 * MiB, 9 * MiB]);
    const id = containerOf(1);
    const bytes = Buffer.concat([randomBytes(MiB + 5), Buffer.alloc(2 * MiB - 5)]);
    await write(writers, id, bytes);
    store.room.pinned.set(id.inode, "HDD");
    assert.equal(await store.placement.place(store.peek(id)!, "HDD"), true);
    assert.equal((await stat(store.peek(id)!.path)).size, bytes.length);
    const parts = [0, 1, 2].map((index) =>
      collect(store.read(id, index, { offset: 0, length: MiB })),
    );
    assert.ok(Buffer.concat(await Promise.all(parts)).equals(bytes));
  });

  it("moves no copy that is damaged: it stays where it is", async () => {
    const { store, writers } = await openWith([3 * MiB, 3 * MiB]);
    const id = containerOf(1);
    await write(writers, id, randomBytes(MiB));
    const { path } = store.peek(id)!;
    await flipByte(path, 200_000);
    await assert.rejects(store.placement.place(store.peek(id)!, "HDD"), (error) =>
      hasCode(error, "Corrupt"),
    );
    assert.equal(store.peek(id)!.path, path);
    assert.deepEqual(
      store.usage.map(({ usedBytes }) => usedBytes),
      [MiB, 0],
    );
    assert.deepEqual(await readdir(store.tiers[1]!.directories[0]!.containersPath), []);
  });

  it("writes on where a call wrote less than it was given", async () => {
    const target = Buffer.alloc(1010);
    const file = {
      write: async (bytes: Buffer, offset: number, length: number, position: number) => {
        const bytesWritten = bytes.copy(target, position, offset, offset + Math.min(length, 300));
        return { bytesWritten, buffer: bytes };
      },
    };
    const bytes = randomBytes(1000);
    await writeFully(file, bytes, 10);
    assert.ok(target.subarray(10).equals(bytes));
  });

  it("lets a writer go on where the copy lies then, when it is put elsewhere", async () => {
    const { store, writers } = await openWith([90 * MiB, 90 * MiB]);
    const begun = 40 * MiB;
    const bytes = randomBytes(begun + 5000);
    const id = containerOf(1);
    await write(writers, id, bytes.subarray(0, begun));
    await store.release(id);
    store.room.pinned.set(id.inode, "HDD");
    const placing = store.placement.place(store.peek(id)!, "HDD");
    const target = store.tiers[1]!.directories[0]!.dataPath(containerName(id));
    await until(() => existsSync(target), "the move to have begun");
    const sink = await writers.open(id, { resumeAt: begun });
    for (let at = begun; at < bytes.length; at += 1000) {
      await sink.append(bytes.subarray(at, at + 1000));
    }
    await sink.close({ keep: true });
    assert.equal(await placing, true);
    assert.equal(store.peek(id)!.directory.medium, "HDD");
    const last = await collect(store.read(id, 40, { offset: 0, length: 5000 }));
    assert.ok(bytes.subarray(begun).equals(last));
  });

  it("keeps pinned copies from loads, and gives their room to what nobody else has", async () => {
    const { store, writers } = await openWith([3 * MiB, 1]);
    for (let inode = 1; inode <= 3; inode++) {
      await write(writers, containerOf(inode), randomBytes(MiB));
      await store.release(containerOf(inode));
    }
    assert.deepEqual(
      [...store.containers].map(({ id }) => id.inode),
      [1, 2, 3],
    );
    for (const inode of [1, 3] as InodeId[]) store.room.pinned.set(inode, undefined);
    const load = { loaded: true, kept: false, bytes: MiB };
    const loaded = await store.create(containerOf(4), load);
    assert.equal(store.report(containerOf(2)), undefined);
    store.drop(loaded);
    await store.create(containerOf(5), load);
    await assert.rejects(store.create(containerOf(6), { ...load, bytes: 2 * MiB }), (error) =>
      hasCode(error, "NoSpace"),
    );
    await store.create(containerOf(7), { loaded: false, kept: true, bytes: 2 * MiB });
    assert.equal(store.report(containerOf(1)), undefined);
    assert.ok(store.report(containerOf(3)));
    store.room.pinned.clear();
    await store.create(containerOf(8), load);
    assert.equal(store.report(containerOf(3)), undefined);
  });

  it("A17: takes room as data arrives and never beyond a quota", async () => {
    const { store, writers } = await openWith([4 * MiB, 16 * MiB]);
    const sinks = await Promise.all(
      [1, 2, 3, 4].map((inode) => writers.open(containerOf(inode), { resumeAt: 0 })),
    );
    const chunk = randomBytes(256 * 1024);
    for (let round = 0; round < 8; round++) {
      for (const sink of sinks) await sink.append(chunk);
      for (const { usedBytes, quotaBytes } of store.usage) assert.ok(usedBytes <= quotaBytes);
    }
    for (const sink of sinks) await sink.close({ keep: true });
    for (const inode of [1, 2, 3, 4]) {
      const got = await collect(store.read(containerOf(inode), 1, { offset: MiB - 5, length: 5 }));
      assert.ok(got.equals(chunk.subarray(-5)));
    }
    assert.equal(
      store.usage.reduce((sum, { usedBytes }) => sum + usedBytes, 0),
      4 * 8 * chunk.length,
    );
  });

  it("evicts the least recently used, but nothing that is leased", async () => {
    const { store, writers } = await openWith([3 * MiB, 1]);
    for (const inode of [1, 2, 3]) {
      await write(writers, containerOf(inode), randomBytes(MiB));
      await store.release(containerOf(inode));
    }
    store.peek(containerOf(1))!.leases += 1;
    store.find(containerOf(2), 0, 1);
    await write(writers, containerOf(4), randomBytes(MiB));
    assert.deepEqual(
      [1, 2, 3, 4].filter((inode) => store.report(containerOf(inode)) !== undefined),
      [1, 2, 4],
    );
  });

  it("reads on from a file that was evicted meanwhile", async () => {
    const { store, writers } = await openWith([4 * MiB, 1]);
    const bytes = randomBytes(MiB);
    await write(writers, containerOf(1), bytes);
    const reading = store.read(containerOf(1), 0, { offset: 0, length: MiB });
    const iterator = reading[Symbol.asyncIterator]();
    const parts = [(await iterator.next()).value as Uint8Array];
    store.drop(store.peek(containerOf(1))!);
    await store.settle();
    for (let next = await iterator.next(); next.done !== true; next = await iterator.next()) {
      parts.push(next.value);
    }
    assert.ok(Buffer.concat(parts).equals(bytes));
  });

  it("moves a container that outgrows its tier, and keeps the former file while it is leased", async () => {
    const { store, writers } = await openWith([2 * MiB, 16 * MiB]);
    const bytes = randomBytes(5 * MiB);
    const sink = await writers.open(containerOf(1), { resumeAt: 0 });
    await sink.append(bytes.subarray(0, MiB));
    await sink.flush({ sync: false });
    const container = store.peek(containerOf(1))!;
    const former = container.path;
    container.leases += 1;
    for (let at = MiB; at < bytes.length; at += MiB)
      await sink.append(bytes.subarray(at, at + MiB));
    await sink.close({ keep: true });
    assert.notEqual(container.path, former);
    assert.ok((await readFile(former)).subarray(0, MiB).equals(bytes.subarray(0, MiB)));
    container.leases -= 1;
    store.settleLeases(container);
    await store.settle();
    await assert.rejects(stat(former));
    assert.equal(store.usage[0]!.usedBytes, 0);
    for (let index = 0; index < 5; index++) {
      const got = await collect(store.read(containerOf(1), index, { offset: 0, length: MiB }));
      assert.ok(got.equals(bytes.subarray(index * MiB, (index + 1) * MiB)));
    }
  });

  it("goes on to give all that is kept but the bytes that are damaged, and says which blocks are whole", async () => {
    const { store, writers } = await openWith([16 * MiB, 1]);
    const id = containerOf(1);
    const bytes = randomBytes(2 * MiB + 300_000);
    await write(writers, id, bytes);
    await flipByte(store.peek(id)!.path, MiB + 200_000);
    const before = store.changes.sequence;
    const read = (blockIndex: number, offset: number, length: number) =>
      collect(store.read(id, blockIndex, { offset, length }));
    const got: number[] = [];
    await assert.rejects(
      (async () => {
        const range = { offset: 199_000, length: 2000 };
        for await (const piece of store.read(id, 1, range)) got.push(piece.length);
      })(),
      (error) => hasCode(error, "Corrupt"),
    );
    assert.deepEqual(got, []);
    for (const [blockIndex, offset, length] of [
      [0, 0, MiB],
      [1, 0, 150_000],
      [1, 300_000, MiB - 300_000],
      [2, 0, 300_000],
    ] as const) {
      const at = blockIndex * MiB + offset;
      assert.ok((await read(blockIndex, offset, length)).equals(bytes.subarray(at, at + length)));
    }
    assert.deepEqual(store.report(id), { ...id, blocks: [0, 2], kept: true, length: undefined });
    assert.deepEqual(
      new ChangeReader(store.changes).since(before, 10)!.map(({ removed }) => removed),
      [false],
    );
    assert.equal(store.peek(id)!.soundLength, MiB);
    await flipByte(store.peek(id)!.path, MiB + 200_000);
    await store.checks.check(store.peek(id)!);
    assert.equal(store.report(id)!.length, bytes.length, "it was looked at again, and is whole");
  });

  it("knows of no damage any more in bytes that a writer took back", async () => {
    const { store, writers } = await openWith([16 * MiB, 1]);
    const id = containerOf(1);
    await write(writers, id, randomBytes(MiB));
    const sink = await writers.open(id, { resumeAt: MiB });
    await sink.append(randomBytes(5000));
    await sink.flush({ sync: false });
    await flipByte(store.peek(id)!.path, MiB + 5);
    await store.checks.check(store.peek(id)!);
    assert.deepEqual(store.report(id)!.blocks, [0]);
    await sink.close({ keep: false });
    assert.deepEqual(store.report(id), { ...id, blocks: [0], kept: true, length: MiB });
    await store.release(id);
    assert.equal(store.peek(id)!.blocks.size, 1);
  });

  it("does not take damage of a file that a container has left for that of its new one", async () => {
    const { store, writers } = await openWith([16 * MiB, 16 * MiB]);
    const id = containerOf(1);
    const bytes = randomBytes(MiB);
    await write(writers, id, bytes);
    const container = store.peek(id)!;
    const former = container.path;
    container.leases += 1;
    const reading = store.read(id, 0, { offset: 0, length: MiB })[Symbol.asyncIterator]();
    await reading.next();
    assert.equal(await store.placement.place(container, "HDD"), true);
    await flipByte(former, MiB - 5);
    // What is whole before the damage comes first.
    await reading.next();
    await assert.rejects(reading.next(), (error) => hasCode(error, "Corrupt"));
    assert.deepEqual(store.report(id)!.blocks, [0]);
    assert.ok((await collect(store.read(id, 0, { offset: 0, length: MiB }))).equals(bytes));
    container.leases -= 1;
    store.settleLeases(container);
  });

  it("keeps no container of which all turned out to be damaged while it was moved", async () => {
    const { store, writers } = await openWith([16 * MiB, 16 * MiB]);
    const id = containerOf(1);
    await write(writers, id, randomBytes(5000));
    await store.release(id);
    const container = store.peek(id)!;
    const moving = store.placement.place(container, "HDD");
    store.checks.note(container, 0, container.blocks.get(0)!, undefined);
    await moving;
    await store.settle();
    assert.equal(store.peek(id), undefined);
    for (const { directories } of store.tiers) {
      assert.deepEqual(await readdir(directories[0]!.containersPath), []);
    }
  });

  it("takes no more than the damaged block out of a cached copy, which is no whole copy then", async () => {
    const { store, writers } = await openWith([16 * MiB, 1]);
    const id = containerOf(1);
    const bytes = randomBytes(2 * MiB + 300_000);
    await write(writers, id, bytes);
    await flipByte(store.peek(id)!.path, MiB + 200_000);
    await store.release(id);
    await store.checks.check(store.peek(id)!);
    assert.deepEqual(store.report(id), { ...id, blocks: [0, 2], kept: false, length: undefined });
    assert.equal(store.usage[0]!.usedBytes, MiB + 300_000);
    const got = await collect(store.read(id, 2, { offset: 0, length: 300_000 }));
    assert.ok(got.equals(bytes.subarray(2 * MiB)));
    await assert.rejects(writers.open(id, { resumeAt: MiB }), (error) =>
      hasCode(error, "InvalidArgument"),
    );
    store.drop(store.peek(id)!);
    assert.equal(store.usage[0]!.usedBytes, 0);
  });

  it("drops a cached copy that is damaged, and one that is kept and damaged when it need not be", async () => {
    const { store, writers } = await openWith([16 * MiB, 1]);
    const ids = [1, 2].map((inode) => containerOf(inode));
    const [cached, kept] = ids as [ContainerId, ContainerId];
    for (const id of ids) {
      await write(writers, id, randomBytes(300_000));
      await flipByte(store.peek(id)!.path, 5);
    }
    await store.release(cached);
    for (const id of ids) {
      await assert.rejects(collect(store.read(id, 0, { offset: 0, length: 10 })), (error) =>
        hasCode(error, "Corrupt"),
      );
    }
    assert.deepEqual([store.peek(cached), store.peek(kept)?.kept], [undefined, true]);
    await store.release(kept);
    await store.settle();
    assert.equal(store.peek(kept), undefined);
    assert.deepEqual(await readdir(store.tiers[0]!.directories[0]!.containersPath), []);
    assert.equal(store.usage[0]!.usedBytes, 0);
  });

  it("serves again after a restart what was flushed, kept as before, and cleans the rest", async () => {
    const first = await openWith([16 * MiB, 16 * MiB]);
    const [kept, cached] = [randomBytes(150_000), randomBytes(2000)];
    await write(first.writers, containerOf(1), kept);
    await write(first.writers, containerOf(2), cached);
    await first.store.release(containerOf(2));
    const unfinished = await first.writers.open(containerOf(3), { resumeAt: 0 });
    await unfinished.append(randomBytes(5000));
    const partly = await first.writers.open(containerOf(4), { resumeAt: 0 });
    await partly.append(kept.subarray(0, 1000));
    await partly.flush({ sync: false });
    await partly.append(kept.subarray(1000, 3000));
    const { containersPath } = first.store.tiers[0]!.directories[0]!;
    await writeFile(join(containersPath, "9.9.meta.tmp"), "leftover");
    // As after a kill: nothing is closed or aborted; only the lock goes, with the process.
    await first.store.close();
    opened.length = 0;

    const second = await openWith([16 * MiB, 16 * MiB]);
    assert.equal(second.store.count, 3);
    assert.equal(second.store.peek(containerOf(1))!.kept, true);
    assert.equal(second.store.peek(containerOf(2))!.kept, false);
    assert.equal(second.store.peek(containerOf(3)), undefined);
    const read = (inode: number, length: number) =>
      collect(second.store.read(containerOf(inode), 0, { offset: 0, length }));
    assert.ok((await read(1, 150_000)).equals(kept));
    assert.ok((await read(2, 2000)).equals(cached));
    assert.ok((await read(4, 1000)).equals(kept.subarray(0, 1000)));
    assert.deepEqual((await readdir(containersPath)).sort(), [
      "1.100",
      "1.100.meta",
      "2.100",
      "2.100.meta",
      "4.100",
      "4.100.meta",
    ]);
    assert.equal((await stat(join(containersPath, "4.100"))).size, 1000);
    assert.equal(second.store.usage[0]!.usedBytes, 153_000);
    const resumed = await second.writers.open(containerOf(4), { resumeAt: 1000 });
    await resumed.append(kept.subarray(1000, 3000));
    await resumed.close({ keep: true });
    assert.ok((await read(4, 3000)).equals(kept.subarray(0, 3000)));
    // The "killed" process is this one: let go of what it had open.
    await Promise.all([unfinished.abort(), partly.abort()]);
  });

  it("gives what is asked for at once after a restart, while it still looks through what the disks hold", async () => {
    const first = await openWith([16 * MiB, 16 * MiB]);
    const inodes = Array.from({ length: 400 }, (_, i) => i + 1);
    for (const inode of inodes)
      await write(first.writers, containerOf(inode), Buffer.from([inode]));
    await first.store.close();
    opened.splice(0);
    const tiers = await openTiers(twoTiers(root.path, [16 * MiB, 16 * MiB]), 1);
    const options = { tiers, blockSizeBytes, ...evictionOptions, logger: silentLogger };
    const store = await BlockStore.open(options);
    opened.push(store);
    const reporter = new Reporter(store);
    const last = [...inodes]
      .reverse()
      .find((inode) => store.peek(containerOf(inode)) === undefined)!;
    const range = { offset: 0, length: 1 };
    assert.equal((await collect(store.read(containerOf(last), 0, range)))[0], last % 256);
    // To write on is as good, and no other container is made in the place of one that is there.
    const before = inodes.find((inode) => store.peek(containerOf(inode)) === undefined)!;
    const sink = await new ContainerWriters(store).open(containerOf(before), { resumeAt: 1 });
    await sink.close({ keep: true });
    assert.equal(store.isScanned, false);
    assert.equal(reporter.next().complete, false, "nothing is missing that was not looked for");
    await store.scanned;
    assert.equal(store.count, inodes.length);
    assert.equal(reporter.next().complete, true);
    assert.equal(store.usage[0]!.usedBytes, inodes.length);
  });

  it("does not say that it has told all when it is closed before it has looked at all", async () => {
    const first = await openWith([16 * MiB, 16 * MiB]);
    const inodes = Array.from({ length: 100 }, (_, i) => i + 1);
    for (const inode of inodes) await write(first.writers, containerOf(inode), Buffer.from([1]));
    await first.store.close();
    opened.splice(0);
    const tiers = await openTiers(twoTiers(root.path, [16 * MiB, 16 * MiB]), 1);
    const options = { tiers, blockSizeBytes, ...evictionOptions, logger: silentLogger };
    const store = await BlockStore.open(options);
    await store.close();
    assert.ok(store.count < inodes.length);
    assert.equal(new Reporter(store).next().complete, false);
  });

  it("keeps at the start what is intact of a file that is shorter than it should be", async () => {
    const first = await openWith([16 * MiB, 16 * MiB]);
    const id = containerOf(1);
    const bytes = randomBytes(MiB + 200_000);
    await write(first.writers, id, bytes);
    const { path } = first.store.peek(id)!;
    await first.store.close();
    opened.length = 0;
    await truncate(path, MiB + 100_000);
    const { store } = await openWith([16 * MiB, 16 * MiB]);
    const length = MiB + 64 * 1024;
    assert.deepEqual(store.report(id), { ...id, blocks: [0, 1], kept: true, length });
    const got = await collect(store.read(id, 1, { offset: 0, length: 64 * 1024 }));
    assert.ok(got.equals(bytes.subarray(MiB, length)));
    assert.equal(store.usage[0]!.usedBytes, length);
  });

  it("puts aside at the start what nobody can tell any more what it is, and removes none of it", async () => {
    const first = await openWith([16 * MiB, 16 * MiB]);
    const inodes = [1, 2, 3, 4, 5, 6];
    for (const inode of inodes) await write(first.writers, containerOf(inode), randomBytes(9000));
    const { containersPath, asidePath } = first.store.tiers[0]!.directories[0]!;
    await first.store.close();
    opened.length = 0;
    for (const inode of inodes) await writeFile(join(containersPath, `${inode}.100.meta`), "?");
    const { store } = await openWith([16 * MiB, 16 * MiB]);
    assert.equal(store.count, 0);
    assert.deepEqual(await readdir(containersPath), []);
    const names = (await readdir(asidePath)).map((name) => name.replace(/^\d+\./, "")).sort();
    assert.deepEqual(
      names,
      inodes.flatMap((inode) => [`${inode}.100`, `${inode}.100.meta`]),
    );
  });

  it("takes the copy that was written on, of two that a move left which was cut short", async () => {
    const first = await openWith([16 * MiB, 16 * MiB]);
    const id = containerOf(1);
    const key = containerName(id);
    const bytes = randomBytes(3 * MiB + 5);
    await write(first.writers, id, bytes.subarray(0, MiB + 5));
    const [fast, slow] = first.store.tiers.map((tier) => tier.directories[0]!.containersPath) as [
      string,
      string,
    ];
    const stale = [key, `${key}.meta`].map(
      (name) => [name, readFileSync(join(fast, name))] as const,
    );
    first.store.room.pinned.set(id.inode, "HDD");
    assert.equal(await first.store.placement.place(first.store.peek(id)!, "HDD"), true);
    const sink = await first.writers.open(id, { resumeAt: MiB + 5 });
    await sink.append(bytes.subarray(MiB + 5));
    await sink.close({ keep: true });
    await first.store.close();
    opened.length = 0;
    for (const [name, content] of stale) await writeFile(join(fast, name), content);

    const { store } = await openWith([16 * MiB, 16 * MiB]);
    assert.equal(store.report(id)?.length, bytes.length);
    const last = await collect(store.read(id, 3, { offset: 0, length: 5 }));
    assert.ok(last.equals(bytes.subarray(-5)));
    assert.deepEqual(await readdir(fast), []);
    assert.ok((await readdir(slow)).includes(key));
  });

  it("takes the later one of two, though the disk with the other did not answer when that was made", async () => {
    const quotas: [number, number] = [16 * MiB, 16 * MiB];
    const first = await openWith(quotas);
    const id = containerOf(1);
    const key = containerName(id);
    const bytes = randomBytes(MiB);
    const sink = await first.writers.open(id, { resumeAt: 0 });
    // Described more often than the one that comes after it.
    for (let at = 0; at < 5000; at += 1000) {
      await sink.append(bytes.subarray(at, at + 1000));
      await sink.flush({ sync: false });
    }
    const [fast, slow] = first.store.tiers.map((tier) => tier.directories[0]!.containersPath) as [
      string,
      string,
    ];
    const early = [key, `${key}.meta`].map(
      (name) => [name, readFileSync(join(fast, name))] as const,
    );
    await sink.close({ keep: false });
    await first.store.close();
    const second = await openWith(quotas);
    await write(second.writers, id, bytes);
    await second.store.close();
    opened.length = 0;
    for (const [name, content] of early) await writeFile(join(slow, name), content);

    const { store } = await openWith(quotas);
    assert.equal(store.report(id)?.length, bytes.length);
    assert.ok((await collect(store.read(id, 0, { offset: 0, length: MiB }))).equals(bytes));
  });

  it("takes the shorter one where a writer took bytes back before the move", async () => {
    const first = await openWith([16 * MiB, 16 * MiB]);
    const id = containerOf(1);
    const key = containerName(id);
    const bytes = randomBytes(MiB);
    await write(first.writers, id, bytes);
    const fast = first.store.tiers[0]!.directories[0]!.containersPath;
    const sink = await first.writers.open(id, { resumeAt: MiB });
    await sink.append(randomBytes(5000));
    await sink.flush({ sync: false });
    const stale = [key, `${key}.meta`].map(
      (name) => [name, readFileSync(join(fast, name))] as const,
    );
    await sink.close({ keep: false });
    first.store.room.pinned.set(id.inode, "HDD");
    assert.equal(await first.store.placement.place(first.store.peek(id)!, "HDD"), true);
    await first.store.close();
    opened.length = 0;
    for (const [name, content] of stale) await writeFile(join(fast, name), content);

    const { store } = await openWith([16 * MiB, 16 * MiB]);
    assert.equal(store.report(id)?.length, MiB);
    assert.ok((await collect(store.read(id, 0, { offset: 0, length: MiB }))).equals(bytes));
  });

  it("limits a MEM tier to half of what its file system has free", async () => {
    const huge = Number.MAX_SAFE_INTEGER;
    const tier = { medium: "MEM" as const, directories: [root.path], quotaBytes: huge };
    const { store } = await openStore([tier]);
    opened.push(store);
    const { bavail, bsize } = await statfs(root.path);
    const quota = store.usage[0]!.quotaBytes;
    assert.ok(quota <= (bavail * bsize) / 2 + 64 * MiB && quota > 0, String(quota));
  });

  it("closes its directories to others: 0700, the nonce 0600, new at each start", async () => {
    const { store } = await openWith([MiB, MiB]);
    const directory = store.tiers[0]!.directories[0]!;
    const modeOf = async (path: string) => (await stat(path)).mode & 0o777;
    assert.equal(await modeOf(directory.path), 0o700);
    assert.equal(await modeOf(join(directory.path, "nonce")), 0o600);
    assert.equal(await readFile(join(directory.path, "nonce"), "utf8"), directory.nonce);
    await assert.rejects(openStore(twoTiers(root.path, [MiB, MiB])), (error) =>
      hasCode(error, "Busy"),
    );
    await store.close();
    opened.length = 0;
    const again = await openWith([MiB, MiB]);
    assert.notEqual(again.store.tiers[0]!.directories[0]!.nonce, directory.nonce);
  });
});
