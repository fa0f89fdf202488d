import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { readdir, readFile, stat, statfs, truncate, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { writeAll } from "../../../src/lib/os/file-io.ts";
import { type BlockFileId, blockFileName } from "../../../src/blocks/types.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { BlockStore } from "../../../src/worker/storage/block-store.ts";
import { BlockFileWriters } from "../../../src/worker/storage/sink.ts";
import { Reporter } from "../../../src/worker/heartbeat/reporter.ts";
import { openTiers } from "../../../src/worker/storage/tiers.ts";
import {
  blockSizeBytes,
  collect,
  blockFileOf,
  evictionOptions,
  flipByte,
  openStore,
  temporaryDirectory,
  twoTiers,
  until,
  write,
} from "../tools.ts";
import { blockOf } from "../../../src/worker/block-files/data-files.ts";

const MiB = 1024 * 1024;

describe("block store", () => {
  let root: { path: string; remove(): Promise<void> };
  const opened: { close(): Promise<void> }[] = [];
  const openWith = async (quotas: [number, number]) => {
    const made = await openStore(twoTiers(root.path, quotas));
    opened.push(made.blockStore);
    return made;
  };
  beforeEach(async () => {
    root = await temporaryDirectory();
  });
  afterEach(async () => {
    for (const each of opened.splice(0)) await each.close();
    await root.remove();
  });

  it("keeps the blocks of a short-circuit flush that failed for the next flush", async () => {
    const { blockStore, writers } = await openWith([4 * MiB, 1]);
    const [id, bytes] = [blockFileOf(1), randomBytes(1000)];
    const lent = (await writers.lend(id, () => true))!;
    await writeFile((await lent.makeSpace({ min: 1000, max: 1000 })).path, bytes);
    blockStore.peek(id)!.hasFailedSync = true;
    const blocks = new Map([[0, blockOf(bytes)]]);
    await assert.rejects(lent.publish(blocks, { sync: true }), { code: "Unavailable" });
    await lent.close({ keep: true });
    assert.deepEqual(await collect(blockStore.read(id, 0, { offset: 0, length: 1000 })), bytes);
  });

  it("stops an eviction of dirty data before it deletes anything", async () => {
    const { blockStore, writers } = await openWith([4 * MiB, 1]);
    await write(writers, blockFileOf(1), randomBytes(1000));
    const blockFile = blockStore.peek(blockFileOf(1))!;
    assert.throws(() => blockStore.space.evict(blockFile), /a dirty replica is deleted/);
    await blockStore.settle();
    assert.ok(existsSync(blockFile.path) && !blockFile.dropped);
  });

  it("reads back what was written, across blocks and from any offset", async () => {
    const { blockStore, writers } = await openWith([16 * MiB, 16 * MiB]);
    const id = blockFileOf(1);
    const bytes = randomBytes(2 * blockSizeBytes + 123_457);
    await write(writers, id, bytes);
    const { length } = bytes;
    assert.deepEqual(blockStore.report(id), { ...id, blocks: [0, 1, 2], dirty: true, length });
    for (const [blockIndex, offset, length] of [
      [0, 0, blockSizeBytes],
      [1, 65_535, 70_000],
      [2, 123_000, 457],
    ] as const) {
      const at = blockIndex * blockSizeBytes + offset;
      const got = await collect(blockStore.read(id, blockIndex, { offset, length }));
      assert.ok(got.equals(bytes.subarray(at, at + length)));
    }
    await assert.rejects(collect(blockStore.read(id, 2, { offset: 0, length: 123_458 })), (error) =>
      hasCode(error, "NotFound"),
    );
  });

  it("tracks dirty bytes as they are written, removed and released", async () => {
    const { blockStore, writers } = await openWith([MiB, 16 * MiB]);
    const summed = () => {
      const dirty = [...blockStore.index].filter((each) => each.dirty);
      return dirty.reduce((sum, each) => sum + each.bytes, 0);
    };
    for (const inode of [1, 2, 3]) await write(writers, blockFileOf(inode), Buffer.alloc(5000));
    assert.deepEqual([blockStore.dirtyBytes, summed()], [15_000, 15_000]);
    await blockStore.release(blockFileOf(1));
    blockStore.drop(blockStore.peek(blockFileOf(2))!);
    const sink = await writers.open(blockFileOf(3), { resumeAt: 5000 });
    await sink.append(Buffer.alloc(7000));
    assert.equal(blockStore.dirtyBytes, 12_000);
    await sink.close({ keep: false });
    assert.deepEqual([blockStore.dirtyBytes, summed()], [5000, 5000]);
    // This block file outgrows its tier and moves to the other one.
    await write(writers, blockFileOf(4), Buffer.alloc(2 * MiB));
    assert.deepEqual([blockStore.dirtyBytes, summed()], [5000 + 2 * MiB, 5000 + 2 * MiB]);
    await blockStore.release(blockFileOf(4));
    await blockStore.release(blockFileOf(3));
    assert.equal(blockStore.dirtyBytes, 0);
  });

  it("lends buffers only to streaming readers, in pieces sized to their demand", async () => {
    const { blockStore, writers } = await openWith([16 * MiB, 16 * MiB]);
    const bytes = randomBytes(blockSizeBytes);
    await write(writers, blockFileOf(1), bytes);
    for (const demanded of [undefined, MiB, 100_000, 1]) {
      const pieces: Uint8Array[] = [];
      const demand = demanded === undefined ? undefined : () => Promise.resolve(demanded);
      let at = 0;
      for await (const piece of blockStore.read(
        blockFileOf(1),
        0,
        { offset: 0, length: MiB },
        demand,
      )) {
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
    const { blockStore, writers } = await openWith([16 * MiB, 16 * MiB]);
    const id = blockFileOf(1);
    const bytes = randomBytes(200_000);
    const sink = await writers.open(id, { resumeAt: 0 });
    await sink.append(bytes.subarray(0, 90_000));
    assert.equal(blockStore.find(id, 0, 1), undefined);
    await sink.flush({ sync: true });
    await sink.append(bytes.subarray(90_000, 150_000));
    const range = { offset: 0, length: 90_000 };
    assert.ok((await collect(blockStore.read(id, 0, range))).equals(bytes.subarray(0, 90_000)));
    assert.equal(blockStore.find(id, 0, 90_001), undefined);
    await sink.abort();
    assert.equal((await stat(blockStore.peek(id)!.path)).size, 90_000);
    await assert.rejects(sink.append(bytes), (error) => hasCode(error, "LeaseLost"));
    const again = await writers.open(id, { resumeAt: 90_000 });
    await again.append(bytes.subarray(90_000));
    await again.close({ keep: true });
    const whole = { offset: 0, length: 200_000 };
    assert.ok((await collect(blockStore.read(id, 0, whole))).equals(bytes));
  });

  it("discards bytes that a writer retracts, and resumes only at the end", async () => {
    const { blockStore, writers } = await openWith([16 * MiB, 16 * MiB]);
    const id = blockFileOf(1);
    const sink = await writers.open(id, { resumeAt: 0 });
    await sink.append(randomBytes(1000));
    await sink.flush({ sync: false });
    await sink.close({ keep: false });
    assert.equal(blockStore.peek(id), undefined);
    assert.equal(blockStore.usage[0]!.usedBytes, 0);
    await assert.rejects(writers.open(id, { resumeAt: 10 }), (error) => hasCode(error, "NotFound"));
    await write(writers, id, randomBytes(1000));
    await assert.rejects(writers.open(id, { resumeAt: 10 }), (error) =>
      hasCode(error, "InvalidArgument"),
    );
  });

  it("fails open writes with a retryable error when the worker stops", async () => {
    const { writers } = await openWith([16 * MiB, 16 * MiB]);
    const sink = await writers.open(blockFileOf(1), { resumeAt: 0 });
    await writers.stop();
    await assert.rejects(sink.append(randomBytes(1000)), { code: "Unavailable" });
    await assert.rejects(sink.flush({ sync: false }), { code: "Unavailable" });
  });

  it("lets the latest writer win", async () => {
    const { blockStore, writers } = await openWith([16 * MiB, 16 * MiB]);
    const id = blockFileOf(1);
    const first = await writers.open(id, { resumeAt: 0 });
    await first.append(randomBytes(1000));
    const bytes = randomBytes(500);
    const second = await writers.open(id, { resumeAt: 0 });
    await assert.rejects(first.append(bytes), (error) => hasCode(error, "LeaseLost"));
    await second.append(bytes);
    await second.close({ keep: true });
    assert.ok((await collect(blockStore.read(id, 0, { offset: 0, length: 500 }))).equals(bytes));
  });

  it("A7: never evicts dirty data: full tiers fail with NoSpace until data is released", async () => {
    const { blockStore, writers } = await openWith([3 * MiB, 2 * MiB]);
    for (let inode = 1; inode <= 5; inode++) {
      await write(writers, blockFileOf(inode), randomBytes(MiB));
    }
    assert.deepEqual(
      blockStore.usage.map(({ usedBytes }) => usedBytes),
      [3 * MiB, 2 * MiB],
    );
    await assert.rejects(write(writers, blockFileOf(6), randomBytes(MiB)), (error) =>
      hasCode(error, "NoSpace"),
    );
    for (let inode = 1; inode <= 5; inode++) assert.ok(blockStore.report(blockFileOf(inode)));
    await blockStore.release(blockFileOf(2));
    await write(writers, blockFileOf(6), randomBytes(MiB));
    assert.equal(blockStore.report(blockFileOf(2)), undefined);
    for (const inode of [1, 3, 4, 5, 6]) assert.ok(blockStore.report(blockFileOf(inode)));
    assert.equal(blockStore.space.evictions, 1);
  });

  it("moves replicas to their pinned tier, displacing others without disturbing readers", async () => {
    const { blockStore, writers } = await openWith([2 * MiB, 9 * MiB]);
    const bytes = randomBytes(3 * MiB);
    const ids = [1, 2, 3].map((inode) => blockFileOf(inode));
    for (const [i, id] of ids.entries())
      await write(writers, id, bytes.subarray(i * MiB, (i + 1) * MiB));
    const [first, second, third] = ids as [BlockFileId, BlockFileId, BlockFileId];
    const mediumOf = (id: BlockFileId) => blockStore.peek(id)?.directory.medium;
    assert.deepEqual(ids.map(mediumOf), ["SSD", "SSD", "HDD"]);
    blockStore.space.pinned.set(third.inode, "SSD");
    const place = async () => {
      const placed: boolean[] = [];
      for (const blockFile of [...blockStore.index]) {
        const medium = blockStore.placement.mediumFor(blockFile);
        if (medium === undefined) continue;
        placed.push(await blockStore.placement.place(blockFile, medium));
      }
      return placed;
    };
    assert.deepEqual(await place(), [false], "the others have to be dirty");
    await blockStore.release(first);
    const reading = blockStore.read(third, 0, { offset: 0, length: MiB })[Symbol.asyncIterator]();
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
        .equals(await collect(blockStore.read(third, 0, { offset: 0, length: MiB }))),
    );
    blockStore.space.pinned.set(second.inode, "MEM");
    assert.deepEqual(await place(), [], "what is dirty on a disk stays there");
    await blockStore.release(second);
    assert.deepEqual(await place(), [false], "there is no such tier");
    blockStore.space.pinned.set(9 as InodeId, "HDD");
    assert.equal(
      (await blockStore.create(blockFileOf(9), { loaded: true, dirty: false, bytes: 1 })).tier
        .level,
      1,
    );
  });

  it("preserves zeros in a move, including trailing ones", async () => {
    const { blockStore, writers } = await openWith([3 * MiB, 9 * MiB]);
    const id = blockFileOf(1);
    const bytes = Buffer.concat([randomBytes(MiB + 5), Buffer.alloc(2 * MiB - 5)]);
    await write(writers, id, bytes);
    blockStore.space.pinned.set(id.inode, "HDD");
    assert.equal(await blockStore.placement.place(blockStore.peek(id)!, "HDD"), true);
    assert.equal((await stat(blockStore.peek(id)!.path)).size, bytes.length);
    const parts = [0, 1, 2].map((index) =>
      collect(blockStore.read(id, index, { offset: 0, length: MiB })),
    );
    assert.ok(Buffer.concat(await Promise.all(parts)).equals(bytes));
  });

  it("does not move a corrupt replica", async () => {
    const { blockStore, writers } = await openWith([3 * MiB, 3 * MiB]);
    const id = blockFileOf(1);
    await write(writers, id, randomBytes(MiB));
    const { path } = blockStore.peek(id)!;
    await flipByte(path, 200_000);
    await assert.rejects(blockStore.placement.place(blockStore.peek(id)!, "HDD"), (error) =>
      hasCode(error, "Corrupt"),
    );
    assert.equal(blockStore.peek(id)!.path, path);
    assert.deepEqual(
      blockStore.usage.map(({ usedBytes }) => usedBytes),
      [MiB, 0],
    );
    assert.deepEqual(await readdir(blockStore.tiers[1]!.directories[0]!.blockFilesPath), []);
  });

  it("continues after a short write", async () => {
    const target = Buffer.alloc(1010);
    const file = {
      write: async (bytes: Buffer, offset: number, length: number, position: number) => {
        const bytesWritten = bytes.copy(target, position, offset, offset + Math.min(length, 300));
        return { bytesWritten, buffer: bytes };
      },
    };
    const bytes = randomBytes(1000);
    await writeAll(file, bytes, 10);
    assert.ok(target.subarray(10).equals(bytes));
  });

  it("lets a writer continue at the new location of a moved replica", async () => {
    const { blockStore, writers } = await openWith([90 * MiB, 90 * MiB]);
    const begun = 40 * MiB;
    const bytes = randomBytes(begun + 5000);
    const id = blockFileOf(1);
    await write(writers, id, bytes.subarray(0, begun));
    await blockStore.release(id);
    blockStore.space.pinned.set(id.inode, "HDD");
    const placing = blockStore.placement.place(blockStore.peek(id)!, "HDD");
    const target = blockStore.tiers[1]!.directories[0]!.dataPath(blockFileName(id));
    await until(() => existsSync(target), "the move to have begun");
    const sink = await writers.open(id, { resumeAt: begun });
    for (let at = begun; at < bytes.length; at += 1000) {
      await sink.append(bytes.subarray(at, at + 1000));
    }
    await sink.close({ keep: true });
    assert.equal(await placing, true);
    assert.equal(blockStore.peek(id)!.directory.medium, "HDD");
    const last = await collect(blockStore.read(id, 40, { offset: 0, length: 5000 }));
    assert.ok(bytes.subarray(begun).equals(last));
  });

  it("evicts pinned replicas for dirty data, but not for cache loads", async () => {
    const { blockStore, writers } = await openWith([3 * MiB, 1]);
    for (let inode = 1; inode <= 3; inode++) {
      await write(writers, blockFileOf(inode), randomBytes(MiB));
      await blockStore.release(blockFileOf(inode));
    }
    assert.deepEqual(
      [...blockStore.index].map(({ id }) => id.inode),
      [1, 2, 3],
    );
    for (const inode of [1, 3] as InodeId[]) blockStore.space.pinned.set(inode, undefined);
    const load = { loaded: true, dirty: false, bytes: MiB };
    const loaded = await blockStore.create(blockFileOf(4), load);
    assert.equal(blockStore.report(blockFileOf(2)), undefined);
    blockStore.drop(loaded);
    await blockStore.create(blockFileOf(5), load);
    await assert.rejects(blockStore.create(blockFileOf(6), { ...load, bytes: 2 * MiB }), (error) =>
      hasCode(error, "NoSpace"),
    );
    await blockStore.create(blockFileOf(7), { loaded: false, dirty: true, bytes: 2 * MiB });
    assert.equal(blockStore.report(blockFileOf(1)), undefined);
    assert.ok(blockStore.report(blockFileOf(3)));
    blockStore.space.pinned.clear();
    await blockStore.create(blockFileOf(8), load);
    assert.equal(blockStore.report(blockFileOf(3)), undefined);
  });

  it("A17: reserves space as data arrives, never exceeding a quota", async () => {
    const { blockStore, writers } = await openWith([4 * MiB, 16 * MiB]);
    const sinks = await Promise.all(
      [1, 2, 3, 4].map((inode) => writers.open(blockFileOf(inode), { resumeAt: 0 })),
    );
    const chunk = randomBytes(256 * 1024);
    for (let round = 0; round < 8; round++) {
      for (const sink of sinks) await sink.append(chunk);
      for (const { usedBytes, quotaBytes } of blockStore.usage) assert.ok(usedBytes <= quotaBytes);
    }
    for (const sink of sinks) await sink.close({ keep: true });
    for (const inode of [1, 2, 3, 4]) {
      const got = await collect(
        blockStore.read(blockFileOf(inode), 1, { offset: MiB - 5, length: 5 }),
      );
      assert.ok(got.equals(chunk.subarray(-5)));
    }
    assert.equal(
      blockStore.usage.reduce((sum, { usedBytes }) => sum + usedBytes, 0),
      4 * 8 * chunk.length,
    );
  });

  it("evicts the least recently used, but nothing that is leased", async () => {
    const { blockStore, writers } = await openWith([3 * MiB, 1]);
    for (const inode of [1, 2, 3]) {
      await write(writers, blockFileOf(inode), randomBytes(MiB));
      await blockStore.release(blockFileOf(inode));
    }
    blockStore.peek(blockFileOf(1))!.leases += 1;
    blockStore.find(blockFileOf(2), 0, 1);
    await write(writers, blockFileOf(4), randomBytes(MiB));
    assert.deepEqual(
      [1, 2, 3, 4].filter((inode) => blockStore.report(blockFileOf(inode)) !== undefined),
      [1, 2, 4],
    );
  });

  it("continues a read of a file that is evicted meanwhile", async () => {
    const { blockStore, writers } = await openWith([4 * MiB, 1]);
    const bytes = randomBytes(MiB);
    await write(writers, blockFileOf(1), bytes);
    const reading = blockStore.read(blockFileOf(1), 0, { offset: 0, length: MiB });
    const iterator = reading[Symbol.asyncIterator]();
    const parts = [(await iterator.next()).value as Uint8Array];
    blockStore.drop(blockStore.peek(blockFileOf(1))!);
    await blockStore.settle();
    for (let next = await iterator.next(); next.done !== true; next = await iterator.next()) {
      parts.push(next.value);
    }
    assert.ok(Buffer.concat(parts).equals(bytes));
  });

  it("moves a block file that outgrows its tier, and keeps the former file while it is leased", async () => {
    const { blockStore, writers } = await openWith([2 * MiB, 16 * MiB]);
    const bytes = randomBytes(5 * MiB);
    const sink = await writers.open(blockFileOf(1), { resumeAt: 0 });
    await sink.append(bytes.subarray(0, MiB));
    await sink.flush({ sync: false });
    const blockFile = blockStore.peek(blockFileOf(1))!;
    const former = blockFile.path;
    blockFile.leases += 1;
    for (let at = MiB; at < bytes.length; at += MiB)
      await sink.append(bytes.subarray(at, at + MiB));
    await sink.close({ keep: true });
    assert.notEqual(blockFile.path, former);
    assert.ok((await readFile(former)).subarray(0, MiB).equals(bytes.subarray(0, MiB)));
    blockFile.leases -= 1;
    blockStore.settleLeases(blockFile);
    await blockStore.settle();
    await assert.rejects(stat(former));
    assert.equal(blockStore.usage[0]!.usedBytes, 0);
    for (let index = 0; index < 5; index++) {
      const got = await collect(blockStore.read(blockFileOf(1), index, { offset: 0, length: MiB }));
      assert.ok(got.equals(bytes.subarray(index * MiB, (index + 1) * MiB)));
    }
  });

  it("serves the intact parts of a corrupt dirty replica, and reports the intact blocks", async () => {
    const { blockStore, writers } = await openWith([16 * MiB, 1]);
    const id = blockFileOf(1);
    const bytes = randomBytes(2 * MiB + 300_000);
    await write(writers, id, bytes);
    await flipByte(blockStore.peek(id)!.path, MiB + 200_000);
    const before = blockStore.tracked.changes.sequence;
    const read = (blockIndex: number, offset: number, length: number) =>
      collect(blockStore.read(id, blockIndex, { offset, length }));
    const got: number[] = [];
    await assert.rejects(
      (async () => {
        const range = { offset: 199_000, length: 2000 };
        for await (const piece of blockStore.read(id, 1, range)) got.push(piece.length);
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
    assert.deepEqual(blockStore.report(id), {
      ...id,
      blocks: [0, 2],
      dirty: true,
      length: undefined,
    });
    assert.deepEqual(
      blockStore.tracked.changes.since(before, 10)!.map(({ blockFile }) => blockFile),
      [id],
    );
    assert.equal(blockStore.peek(id)!.soundLength, MiB);
    await flipByte(blockStore.peek(id)!.path, MiB + 200_000);
    await blockStore.checks.check(blockStore.peek(id)!);
    assert.equal(
      blockStore.report(id)!.length,
      bytes.length,
      "it was looked at again, and is whole",
    );
  });

  it("forgets corruption in bytes that a writer retracted", async () => {
    const { blockStore, writers } = await openWith([16 * MiB, 1]);
    const id = blockFileOf(1);
    await write(writers, id, randomBytes(MiB));
    const sink = await writers.open(id, { resumeAt: MiB });
    await sink.append(randomBytes(5000));
    await sink.flush({ sync: false });
    await flipByte(blockStore.peek(id)!.path, MiB + 5);
    await blockStore.checks.check(blockStore.peek(id)!);
    assert.deepEqual(blockStore.report(id)!.blocks, [0]);
    await sink.close({ keep: false });
    assert.deepEqual(blockStore.report(id), { ...id, blocks: [0], dirty: true, length: MiB });
    await blockStore.release(id);
    assert.equal(blockStore.peek(id)!.blocks.size, 1);
  });

  it("does not attribute corruption at a block file's old location to its new one", async () => {
    const { blockStore, writers } = await openWith([16 * MiB, 16 * MiB]);
    const id = blockFileOf(1);
    const bytes = randomBytes(MiB);
    await write(writers, id, bytes);
    const blockFile = blockStore.peek(id)!;
    const former = blockFile.path;
    blockFile.leases += 1;
    const reading = blockStore.read(id, 0, { offset: 0, length: MiB })[Symbol.asyncIterator]();
    await reading.next();
    assert.equal(await blockStore.placement.place(blockFile, "HDD"), true);
    await flipByte(former, MiB - 5);
    // The intact data before the corruption is returned first.
    await reading.next();
    await assert.rejects(reading.next(), (error) => hasCode(error, "Corrupt"));
    assert.deepEqual(blockStore.report(id)!.blocks, [0]);
    assert.ok((await collect(blockStore.read(id, 0, { offset: 0, length: MiB }))).equals(bytes));
    blockFile.leases -= 1;
    blockStore.settleLeases(blockFile);
  });

  it("drops a block file that is found entirely corrupt during a move", async () => {
    const { blockStore, writers } = await openWith([16 * MiB, 16 * MiB]);
    const id = blockFileOf(1);
    await write(writers, id, randomBytes(5000));
    await blockStore.release(id);
    const blockFile = blockStore.peek(id)!;
    const moving = blockStore.placement.place(blockFile, "HDD");
    blockStore.checks.note(blockFile, 0, blockFile.blocks.get(0)!, undefined);
    await moving;
    await blockStore.settle();
    assert.equal(blockStore.peek(id), undefined);
    for (const { directories } of blockStore.tiers) {
      assert.deepEqual(await readdir(directories[0]!.blockFilesPath), []);
    }
  });

  it("drops only the corrupt block of a cached replica, which becomes partial", async () => {
    const { blockStore, writers } = await openWith([16 * MiB, 1]);
    const id = blockFileOf(1);
    const bytes = randomBytes(2 * MiB + 300_000);
    await write(writers, id, bytes);
    await flipByte(blockStore.peek(id)!.path, MiB + 200_000);
    await blockStore.release(id);
    await blockStore.checks.check(blockStore.peek(id)!);
    assert.deepEqual(blockStore.report(id), {
      ...id,
      blocks: [0, 2],
      dirty: false,
      length: undefined,
    });
    assert.equal(blockStore.usage[0]!.usedBytes, MiB + 300_000);
    const got = await collect(blockStore.read(id, 2, { offset: 0, length: 300_000 }));
    assert.ok(got.equals(bytes.subarray(2 * MiB)));
    await assert.rejects(writers.open(id, { resumeAt: MiB }), (error) =>
      hasCode(error, "InvalidArgument"),
    );
    blockStore.drop(blockStore.peek(id)!);
    assert.equal(blockStore.usage[0]!.usedBytes, 0);
  });

  it("drops a corrupt replica if it is cached, or once it is no longer dirty", async () => {
    const { blockStore, writers } = await openWith([16 * MiB, 1]);
    const ids = [1, 2].map((inode) => blockFileOf(inode));
    const [cached, dirty] = ids as [BlockFileId, BlockFileId];
    for (const id of ids) {
      await write(writers, id, randomBytes(300_000));
      await flipByte(blockStore.peek(id)!.path, 5);
    }
    await blockStore.release(cached);
    for (const id of ids) {
      await assert.rejects(collect(blockStore.read(id, 0, { offset: 0, length: 10 })), (error) =>
        hasCode(error, "Corrupt"),
      );
    }
    assert.deepEqual([blockStore.peek(cached), blockStore.peek(dirty)?.dirty], [undefined, true]);
    await blockStore.release(dirty);
    await blockStore.settle();
    assert.equal(blockStore.peek(dirty), undefined);
    assert.deepEqual(await readdir(blockStore.tiers[0]!.directories[0]!.blockFilesPath), []);
    assert.equal(blockStore.usage[0]!.usedBytes, 0);
  });

  it("recovers flushed data and its dirty state after a restart, and removes the rest", async () => {
    const first = await openWith([16 * MiB, 16 * MiB]);
    const [dirty, cached] = [randomBytes(150_000), randomBytes(2000)];
    await write(first.writers, blockFileOf(1), dirty);
    await write(first.writers, blockFileOf(2), cached);
    await first.blockStore.release(blockFileOf(2));
    const unfinished = await first.writers.open(blockFileOf(3), { resumeAt: 0 });
    await unfinished.append(randomBytes(5000));
    const partly = await first.writers.open(blockFileOf(4), { resumeAt: 0 });
    await partly.append(dirty.subarray(0, 1000));
    await partly.flush({ sync: false });
    await partly.append(dirty.subarray(1000, 3000));
    const { blockFilesPath } = first.blockStore.tiers[0]!.directories[0]!;
    await writeFile(join(blockFilesPath, "9.9.meta.tmp"), "leftover");
    // Simulate a kill: release the directory lock without closing or aborting any writer.
    await first.blockStore.close();
    opened.length = 0;

    const second = await openWith([16 * MiB, 16 * MiB]);
    assert.equal(second.blockStore.count, 3);
    assert.equal(second.blockStore.peek(blockFileOf(1))!.dirty, true);
    assert.equal(second.blockStore.peek(blockFileOf(2))!.dirty, false);
    assert.equal(second.blockStore.peek(blockFileOf(3)), undefined);
    const read = (inode: number, length: number) =>
      collect(second.blockStore.read(blockFileOf(inode), 0, { offset: 0, length }));
    assert.ok((await read(1, 150_000)).equals(dirty));
    assert.ok((await read(2, 2000)).equals(cached));
    assert.ok((await read(4, 1000)).equals(dirty.subarray(0, 1000)));
    assert.deepEqual((await readdir(blockFilesPath)).sort(), [
      "1.100",
      "1.100.meta",
      "2.100",
      "2.100.meta",
      "4.100",
      "4.100.meta",
    ]);
    assert.equal((await stat(join(blockFilesPath, "4.100"))).size, 1000);
    assert.equal(second.blockStore.usage[0]!.usedBytes, 153_000);
    const resumed = await second.writers.open(blockFileOf(4), { resumeAt: 1000 });
    await resumed.append(dirty.subarray(1000, 3000));
    await resumed.close({ keep: true });
    assert.ok((await read(4, 3000)).equals(dirty.subarray(0, 3000)));
    // The "killed" process is this one, so close the files it left open.
    await Promise.all([unfinished.abort(), partly.abort()]);
  });

  it("serves reads during the startup scan [slow]", async () => {
    const first = await openWith([16 * MiB, 16 * MiB]);
    const inodes = Array.from({ length: 400 }, (_, i) => i + 1);
    for (const inode of inodes)
      await write(first.writers, blockFileOf(inode), Buffer.from([inode]));
    await first.blockStore.close();
    opened.splice(0);
    const tiers = await openTiers(twoTiers(root.path, [16 * MiB, 16 * MiB]), 1);
    const options = { tiers, blockSizeBytes, ...evictionOptions, logger: silentLogger };
    const blockStore = await BlockStore.open(options);
    opened.push(blockStore);
    const reporter = new Reporter(blockStore);
    const last = [...inodes]
      .reverse()
      .find((inode) => blockStore.peek(blockFileOf(inode)) === undefined)!;
    const range = { offset: 0, length: 1 };
    assert.equal((await collect(blockStore.read(blockFileOf(last), 0, range)))[0], last % 256);
    // Resuming a write also works, and an existing block file is never replaced by a new one.
    const before = inodes.find((inode) => blockStore.peek(blockFileOf(inode)) === undefined)!;
    const sink = await new BlockFileWriters(blockStore).open(blockFileOf(before), { resumeAt: 1 });
    await sink.close({ keep: true });
    assert.equal(blockStore.isScanned, false);
    assert.equal(reporter.next().complete, false, "nothing is missing that was not looked for");
    await blockStore.scanned;
    assert.equal(blockStore.count, inodes.length);
    assert.equal(reporter.next().complete, true);
    assert.equal(blockStore.usage[0]!.usedBytes, inodes.length);
  });

  it("does not report the startup scan as complete if it is closed early", async () => {
    const first = await openWith([16 * MiB, 16 * MiB]);
    const inodes = Array.from({ length: 100 }, (_, i) => i + 1);
    for (const inode of inodes) await write(first.writers, blockFileOf(inode), Buffer.from([1]));
    await first.blockStore.close();
    opened.splice(0);
    const tiers = await openTiers(twoTiers(root.path, [16 * MiB, 16 * MiB]), 1);
    const options = { tiers, blockSizeBytes, ...evictionOptions, logger: silentLogger };
    const blockStore = await BlockStore.open(options);
    await blockStore.close();
    assert.ok(blockStore.count < inodes.length);
    assert.equal(new Reporter(blockStore).next().complete, false);
  });

  it("keeps the intact part of a truncated file at startup", async () => {
    const first = await openWith([16 * MiB, 16 * MiB]);
    const id = blockFileOf(1);
    const bytes = randomBytes(MiB + 200_000);
    await write(first.writers, id, bytes);
    const { path } = first.blockStore.peek(id)!;
    await first.blockStore.close();
    opened.length = 0;
    await truncate(path, MiB + 100_000);
    const { blockStore } = await openWith([16 * MiB, 16 * MiB]);
    const length = MiB + 64 * 1024;
    assert.deepEqual(blockStore.report(id), { ...id, blocks: [0, 1], dirty: true, length });
    const got = await collect(blockStore.read(id, 1, { offset: 0, length: 64 * 1024 }));
    assert.ok(got.equals(bytes.subarray(MiB, length)));
    assert.equal(blockStore.usage[0]!.usedBytes, length);
  });

  it("quarantines unidentifiable files at startup instead of deleting them", async () => {
    const first = await openWith([16 * MiB, 16 * MiB]);
    const inodes = [1, 2, 3, 4, 5, 6];
    for (const inode of inodes) await write(first.writers, blockFileOf(inode), randomBytes(9000));
    const { blockFilesPath, quarantinePath } = first.blockStore.tiers[0]!.directories[0]!;
    await first.blockStore.close();
    opened.length = 0;
    for (const inode of inodes) await writeFile(join(blockFilesPath, `${inode}.100.meta`), "?");
    const { blockStore } = await openWith([16 * MiB, 16 * MiB]);
    assert.equal(blockStore.count, 0);
    assert.deepEqual(await readdir(blockFilesPath), []);
    const names = (await readdir(quarantinePath)).map((name) => name.replace(/^\d+\./, "")).sort();
    assert.deepEqual(
      names,
      inodes.flatMap((inode) => [`${inode}.100`, `${inode}.100.meta`]),
    );
  });

  it("prefers the file with later writes when an interrupted move left two", async () => {
    const first = await openWith([16 * MiB, 16 * MiB]);
    const id = blockFileOf(1);
    const key = blockFileName(id);
    const bytes = randomBytes(3 * MiB + 5);
    await write(first.writers, id, bytes.subarray(0, MiB + 5));
    const [fast, slow] = first.blockStore.tiers.map(
      (tier) => tier.directories[0]!.blockFilesPath,
    ) as [string, string];
    const stale = [key, `${key}.meta`].map(
      (name) => [name, readFileSync(join(fast, name))] as const,
    );
    first.blockStore.space.pinned.set(id.inode, "HDD");
    assert.equal(await first.blockStore.placement.place(first.blockStore.peek(id)!, "HDD"), true);
    const sink = await first.writers.open(id, { resumeAt: MiB + 5 });
    await sink.append(bytes.subarray(MiB + 5));
    await sink.close({ keep: true });
    await first.blockStore.close();
    opened.length = 0;
    for (const [name, content] of stale) await writeFile(join(fast, name), content);

    const { blockStore } = await openWith([16 * MiB, 16 * MiB]);
    assert.equal(blockStore.report(id)?.length, bytes.length);
    const last = await collect(blockStore.read(id, 3, { offset: 0, length: 5 }));
    assert.ok(last.equals(bytes.subarray(-5)));
    assert.deepEqual(await readdir(fast), []);
    assert.ok((await readdir(slow)).includes(key));
  });

  it("prefers the newer of two files, even if the older one's disk was offline at its creation", async () => {
    const quotas: [number, number] = [16 * MiB, 16 * MiB];
    const first = await openWith(quotas);
    const id = blockFileOf(1);
    const key = blockFileName(id);
    const bytes = randomBytes(MiB);
    const sink = await first.writers.open(id, { resumeAt: 0 });
    // Give this file more metadata updates than its successor will have.
    for (let at = 0; at < 5000; at += 1000) {
      await sink.append(bytes.subarray(at, at + 1000));
      await sink.flush({ sync: false });
    }
    const [fast, slow] = first.blockStore.tiers.map(
      (tier) => tier.directories[0]!.blockFilesPath,
    ) as [string, string];
    const early = [key, `${key}.meta`].map(
      (name) => [name, readFileSync(join(fast, name))] as const,
    );
    await sink.close({ keep: false });
    await first.blockStore.close();
    const second = await openWith(quotas);
    await write(second.writers, id, bytes);
    await second.blockStore.close();
    opened.length = 0;
    for (const [name, content] of early) await writeFile(join(slow, name), content);

    const { blockStore } = await openWith(quotas);
    assert.equal(blockStore.report(id)?.length, bytes.length);
    assert.ok((await collect(blockStore.read(id, 0, { offset: 0, length: MiB }))).equals(bytes));
  });

  it("prefers the shorter file if a writer retracted bytes before the move", async () => {
    const first = await openWith([16 * MiB, 16 * MiB]);
    const id = blockFileOf(1);
    const key = blockFileName(id);
    const bytes = randomBytes(MiB);
    await write(first.writers, id, bytes);
    const fast = first.blockStore.tiers[0]!.directories[0]!.blockFilesPath;
    const sink = await first.writers.open(id, { resumeAt: MiB });
    await sink.append(randomBytes(5000));
    await sink.flush({ sync: false });
    const stale = [key, `${key}.meta`].map(
      (name) => [name, readFileSync(join(fast, name))] as const,
    );
    await sink.close({ keep: false });
    first.blockStore.space.pinned.set(id.inode, "HDD");
    assert.equal(await first.blockStore.placement.place(first.blockStore.peek(id)!, "HDD"), true);
    await first.blockStore.close();
    opened.length = 0;
    for (const [name, content] of stale) await writeFile(join(fast, name), content);

    const { blockStore } = await openWith([16 * MiB, 16 * MiB]);
    assert.equal(blockStore.report(id)?.length, MiB);
    assert.ok((await collect(blockStore.read(id, 0, { offset: 0, length: MiB }))).equals(bytes));
  });

  it("limits a MEM tier to half of what its file system has free", async () => {
    const huge = Number.MAX_SAFE_INTEGER;
    const tier = { medium: "MEM" as const, directories: [root.path], quotaBytes: huge };
    const { blockStore } = await openStore([tier]);
    opened.push(blockStore);
    const { bavail, bsize } = await statfs(root.path);
    const quota = blockStore.usage[0]!.quotaBytes;
    assert.ok(quota <= (bavail * bsize) / 2 + 64 * MiB && quota > 0, String(quota));
  });

  it("uses mode 0700 for directories and 0600 for the nonce, which changes at each start", async () => {
    const { blockStore } = await openWith([MiB, MiB]);
    const directory = blockStore.tiers[0]!.directories[0]!;
    const modeOf = async (path: string) => (await stat(path)).mode & 0o777;
    assert.equal(await modeOf(directory.path), 0o700);
    assert.equal(await modeOf(join(directory.path, "nonce")), 0o600);
    assert.equal(await readFile(join(directory.path, "nonce"), "utf8"), directory.nonce);
    await assert.rejects(openStore(twoTiers(root.path, [MiB, MiB])), (error) =>
      hasCode(error, "Busy"),
    );
    await blockStore.close();
    opened.length = 0;
    const again = await openWith([MiB, MiB]);
    assert.notEqual(again.blockStore.tiers[0]!.directories[0]!.nonce, directory.nonce);
  });
});
