import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { fstatSync } from "node:fs";
import { open, rm, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import * as fc from "fast-check";
import { isStored, readPieces, type StoredPiece } from "../../../src/client/executor/pieces.ts";
import { Executor, ReadPlan } from "../../../src/client/executor/read-plan.ts";
import { LocatedPages } from "../../../src/client/read/located-pages.ts";
import type { ColocatedWorker } from "../../../src/client/short-circuit/colocated-workers.ts";
import { verifiedMs } from "../../../src/client/short-circuit/open-tier-files.ts";
import type { ClientThreads } from "../../../src/client/executor/functions.ts";
import { unitBytes } from "../../../src/lib/codec/chunk-checksums.ts";
import { checksummedBytes } from "../../../src/lib/codec/crc32.ts";
import type { InodeId, WriteId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { pooledBuffer, sharedBuffer } from "../../../src/lib/memory/buffer-pool.ts";
import { DiskCalls, defaultDiskLimits } from "../../../src/lib/os/disk-calls.ts";
import { ThreadPool } from "../../../src/lib/threads/pool.ts";
import { blockOf } from "../../../src/worker/block-files/data-files.ts";
import { eventually } from "../../support/eventually.ts";
import { ManualClock } from "../../support/manual-clock.ts";
import { flipByte, temporaryDirectory } from "../../worker/tools.ts";

/** Once `isHung` is set, the next call times out, and later ones are refused. */
class HangingDisk extends DiskCalls {
  isHung = false;
  #hasTimedOut = false;

  override get hangs(): boolean {
    return this.isHung;
  }

  override whenResponsive(action: () => void): void {
    action();
  }

  override run<T>(call: () => Promise<T>): Promise<T> {
    if (!this.isHung) return call();
    if (!this.#hasTimedOut) void call();
    this.#hasTimedOut = true;
    return Promise.reject(new Error("timed out"));
  }
}

describe("the plan of a read", () => {
  const content = randomBytes(5 * unitBytes + 99);
  /** The block starts here in its file, as in a pack. */
  const position = 1000;
  const block = { blockFile: { inode: 7 as InodeId, writeId: 9 as WriteId }, blockIndex: 0 };
  const all: LocatedPages[] = [];
  let root: Awaited<ReturnType<typeof temporaryDirectory>>;

  before(async () => {
    root = await temporaryDirectory();
  });
  after(async () => {
    for (const pages of all) pages.close();
    await root.remove();
  });

  /** Stores a block of `length` bytes, of which `blockLength` are committed. */
  async function stored({
    length = content.length,
    blockLength = length,
    inMemory = true,
  }: {
    length?: number;
    blockLength?: number;
    inMemory?: boolean;
  } = {}) {
    const path = join(root.path, `${all.length}`);
    await writeFile(path, Buffer.concat([randomBytes(position), content]));
    const [clock, disk] = [new ManualClock(), new HangingDisk("disk", defaultDiskLimits)];
    const pages = new LocatedPages(clock);
    all.push(pages);
    const reported: number[] = [];
    const crcs = [...blockOf(content.subarray(0, length)).crcs];
    const call = async ({ name }: { name: string }, request: { offset: number }) => {
      if (name === "verifyBlock") reported.push(request.offset);
      return { paths: [path], places: [{ file: 0, position, offset: 0, length, crcs }] };
    };
    const directoryOf = () => ({ path: root.path, inMemory, calls: disk });
    const worker = { id: "1", connection: { call }, directoryOf } as unknown as ColocatedWorker;
    const planOf = async (offset: number, bytes: number, isTrusting = false, by?: Executor) => {
      const range = { ...block, blockLength, offset, length: 1, cache: true };
      if (!pages.has(range, 1)) await pages.locate(worker, [range]);
      const plan = new ReadPlan(by);
      await pages.addTo(plan, range, { length: bytes, isTrusting });
      return plan;
    };
    /** Returns whether the read succeeds, which it must do with the right bytes. */
    const read = async (...wanted: Parameters<typeof planOf>) => {
      const plan = await planOf(...wanted);
      const target = sharedBuffer(plan.length);
      const isRead = await plan.fill(target).finally(() => plan.release());
      const expected = content.subarray(wanted[0], Math.min(blockLength, wanted[0] + wanted[1]));
      assert.ok(!isRead || target.equals(expected));
      return isRead;
    };
    const flip = (at: number) => flipByte(path, position + at);
    return { pages, path, clock, disk, reported, planOf, read, flip };
  }

  it("refuses and reports exactly the reads that touch a corrupt unit", async () => {
    const offset = fc.nat(content.length - 1);
    const reads = fc.array(
      fc.tuple(offset, fc.integer({ min: 1, max: 6 * unitBytes }), fc.boolean()),
    );
    const property = fc.property(offset, reads, fc.boolean(), async (flipped, ranges, inMemory) => {
      const { read, reported, flip } = await stored({ inMemory });
      await flip(flipped);
      const unit = flipped - (flipped % unitBytes);
      for (const [at, length, isTrusting] of ranges) {
        const isIntact = at >= unit + unitBytes || at + length <= unit;
        assert.equal(await read(at, length, isTrusting), isIntact);
        assert.deepEqual(reported.splice(0), isIntact ? [] : [unit]);
      }
    });
    await fc.assert(property, { numRuns: 40 });
  });

  it("trusts a verified unit only for a limited time", async () => {
    for (const [length, isTrusting] of [
      [1, false],
      [unitBytes, true],
    ] as const) {
      const { read, clock } = await stored();
      const cost = async () => {
        const before = checksummedBytes();
        await read(0, length, isTrusting);
        return checksummedBytes() - before;
      };
      assert.deepEqual([await cost(), await cost()], [unitBytes, 0]);
      clock.advance(verifiedMs);
      assert.equal(await cost(), unitBytes);
    }
  });

  it("verifies a disk's units, a small file, and the whole units of a copy every time", async () => {
    const cases = [
      [{ inMemory: false }, unitBytes, true],
      [{ length: 2 * unitBytes }, 10, true],
      [{}, unitBytes, false],
    ] as const;
    for (const [options, length, isTrusting] of cases) {
      const { read, flip } = await stored(options);
      assert.equal(await read(0, length, isTrusting), true);
      await flip(7);
      assert.equal(await read(0, length, isTrusting), false);
    }
  });

  it("returns neither uncommitted bytes nor those that follow the block", async () => {
    const { planOf, read } = await stored({
      length: 3 * unitBytes + 50,
      blockLength: 3 * unitBytes + 5,
    });
    assert.equal(await read(3 * unitBytes, 100), true);
    assert.equal((await planOf(3 * unitBytes + 5, 1)).length, 0);
  });

  it("keeps its descriptor open until it is released, also after an eviction", async () => {
    const { pages, path, planOf } = await stored();
    const plan = await planOf(0, content.length);
    const { descriptor } = plan.pieces[0] as StoredPiece;
    const { ino } = fstatSync(descriptor);
    await rm(path);
    pages.close();
    const target = Buffer.alloc(content.length);
    assert.ok((await plan.fill(target)) && target.equals(content));
    plan.release();
    await eventually("the file to be closed", () => {
      try {
        return fstatSync(descriptor).ino !== ino;
      } catch {
        return true;
      }
    });
  });

  it("fails on a disk error", async () => {
    const { path, read } = await stored({ inMemory: false });
    await rm(path);
    // The lowest addresses of a process are unmapped, so reading them fails with EIO.
    await symlink("/proc/self/mem", path);
    assert.equal(await read(0, 4), false);
  });

  it("fails when its disk hangs, and never reuses the buffer that the disk may still fill", async () => {
    const { path, disk, planOf } = await stored({ inMemory: false });
    const plan = await planOf(0, unitBytes);
    // The page cache cannot serve a file that has become too short.
    await using file = await open(path, "r+");
    await file.truncate(0);
    disk.isHung = true;
    assert.equal(await plan.verify(), false);
    const { loaded } = plan.pieces.find(isStored)!;
    plan.release();
    assert.notEqual(sharedBuffer(unitBytes).buffer, loaded!.buffer);
    assert.equal((await planOf(0, 1)).length, 0);
  });

  it("passes large received chunks on without a copy, and keeps them until it is released", () => {
    const lengths = fc.array(fc.tuple(fc.integer({ min: 1, max: 100_000 }), fc.boolean()));
    const property = fc.property(lengths, (parts) => {
      const plan = new ReadPlan();
      const expected = parts.map(([length, isHole]) => {
        if (isHole) plan.addHole(length);
        else plan.addReceived(pooledBuffer(length).fill(content));
        pooledBuffer(length).fill(1);
        return isHole ? Buffer.alloc(length) : content.subarray(0, length);
      });
      const chunks = readPieces(plan.pieces) as Uint8Array[];
      assert.ok(Buffer.concat(chunks).equals(Buffer.concat(expected)));
      for (const piece of plan.pieces)
        if (piece instanceof Uint8Array)
          assert.equal(chunks.includes(piece), piece.length >= 16_384);
      plan.release();
    });
    return fc.assert(property, { numRuns: 40 });
  });

  it("runs on a data thread under load, and on the main thread if that crashes [slow]", async () => {
    const threads: ClientThreads = new ThreadPool({
      module: "client/executor/client-thread",
      maxThreads: 1,
      settings: () => ({ clusterName: "test", name: "test", deadlineMs: 1000 }),
      functions: {},
      logger: silentLogger,
    });
    const executor = new Executor(threads);
    const { read, planOf, flip, reported } = await stored({ inMemory: false });
    const checksummedHere = async () => {
      const before = checksummedBytes();
      assert.equal(await read(1, content.length, false, executor), true);
      return checksummedBytes() - before;
    };
    try {
      await checksummedHere();
      assert.equal(threads.threads.size, 0);
      for (let i = 0; i < 1000 && threads.threads.size === 0; i++) await checksummedHere();
      (await threads.acquireForLong())!.release();
      assert.equal(await checksummedHere(), 0);
      await flip(unitBytes);
      assert.equal(await read(0, content.length, false, executor), false);
      assert.deepEqual(reported, [unitBytes]);
      await flip(unitBytes);
      const plans = await Promise.all(
        Array.from({ length: 50 }, () => planOf(0, content.length, false, executor)),
      );
      const targets = plans.map(() => sharedBuffer(content.length).fill(0));
      const runs = plans.map((plan, i) => plan.fill(targets[i]!).finally(() => plan.release()));
      await threads.restart();
      assert.ok((await Promise.all(runs)).every(Boolean));
      assert.ok(targets.every((target) => target.equals(content)));
    } finally {
      await threads.close();
    }
  }).timeout(120_000);
});
