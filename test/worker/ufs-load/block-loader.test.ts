import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setMaxListeners } from "node:events";
import { mkdir, rm, stat, symlink, truncate, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Reporter } from "../../../src/worker/heartbeat/reporter.ts";
import { pageBytes, stripeBytes } from "../../../src/blocks/pages.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { BlockLoader } from "../../../src/worker/ufs-load/block-loader.ts";
import {
  ObjectLoads,
  prefetchesPerTurn,
  refreshBlockFiles,
} from "../../../src/worker/tasks/load-task.ts";
import { WorkerBlockService } from "../../../src/worker/block-service.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import type { BlockFileWriters } from "../../../src/worker/storage/sink.ts";
import {
  collect,
  blockFileOf,
  failToRead,
  flipByte,
  hang,
  never,
  openStore,
  readOf,
  shuffled,
  temporaryDirectory,
  twoTiers,
  until,
  write,
} from "../tools.ts";
import { waitsForRateLimit } from "../../../src/lib/waits.ts";

const MiB = 1024 * 1024;
const blockSizeBytes = 2 * stripeBytes;
setMaxListeners(0, never);

describe("the block loader", () => {
  let root: { path: string; remove(): Promise<void> };
  let ufs: UnderFileSystem;
  let blockStore: BlockStore;
  let writers: BlockFileWriters;
  let service: WorkerBlockService;
  let loader: BlockLoader;
  let storeReads: { offset: number; length: number }[];
  let gate: Promise<void> | undefined;
  /** UFS reads wait for `gate` from this offset on. */
  let gateOffset: number;
  const bytes = randomBytes(blockSizeBytes + 5000);
  let fingerprint: string;
  let isLimited: boolean;
  /** The priority of each UFS read, by its length. */
  const priorities = new Map<number, (() => string) | undefined>();

  let nowMs = 0;
  const clock = { ...systemClock, monotonicMs: () => nowMs };

  const start = async (quotas: [number, number] = [64 * MiB, MiB]) => {
    const tiers = twoTiers(root.path, quotas);
    ({ blockStore, writers } = await openStore(tiers, 1, blockSizeBytes, clock));
    const counted: UnderFileSystem = Object.assign(Object.create(ufs) as UnderFileSystem, {
      read: async function* (path: string, options: Parameters<UnderFileSystem["read"]>[1]) {
        storeReads.push({ offset: options.offset, length: options.length });
        priorities.set(options.length, options.priority);
        let at = options.offset;
        for await (const chunk of ufs.read(path, options)) {
          if (at >= gateOffset) await gate;
          at += chunk.length;
          yield chunk;
        }
      },
    });
    loader = new BlockLoader({
      clusterId: () => "cluster",
      blockStore,
      mounts: { get: () => Promise.resolve(counted) },
      throttles: { isLimited: () => isLimited },
      logger: silentLogger,
    });
    service = new WorkerBlockService(blockStore, loader, writers);
  };
  beforeEach(async () => {
    root = await temporaryDirectory();
    storeReads = [];
    gate = undefined;
    gateOffset = 0;
    isLimited = false;
    const under = join(root.path, "under");
    await mkdir(under);
    await writeFile(join(under, "file"), bytes);
    ufs = await openUfs({ uri: `file://${under}`, readOnly: false, options: {} });
    fingerprint = (await ufs.stat("file"))!.fingerprint;
  });
  afterEach(async () => {
    await loader.close();
    await blockStore.close();
    await ufs.close();
    await root.remove();
  });
  const requestOf = (inode: number, at: number, length: number, size = bytes.length) => {
    const blockIndex = Math.floor(at / blockSizeBytes);
    const blockOffset = blockIndex * blockSizeBytes;
    const blockLength = Math.min(blockSizeBytes, size - blockOffset);
    const range = { blockIndex, offset: at - blockOffset, length, blockLength };
    const request = readOf(blockFileOf(inode), range, { path: "file", fingerprint });
    return { ...request, ufs: { ...request.ufs!, blockOffset } };
  };
  const read = async (inode: number, at: number, length: number, size?: number) => {
    const got = await collect(service.read(requestOf(inode, at, length, size), never));
    assert.ok(got.equals(bytes.subarray(at, at + length)), `${length} bytes at ${at}`);
  };
  const hold = (
    inode: number,
    at: number,
    length: number,
    reason: "read" | "prefetch" | "load" = "read",
    size?: number,
  ) => {
    const request = requestOf(inode, at, length, size);
    return loader.cacheRange(request, request.ufs, { reason, signal: never });
  };
  const stripeOf = (inode: number, stripe = 0) =>
    blockStore.peek({ ...blockFileOf(inode), stripe });
  const pagesOf = (inode: number, index = 0) =>
    blockStore.stripes.pagesOf(blockFileOf(inode), index);
  const cached = (inode: number, size: number) =>
    until(() => pagesOf(inode).bytes === size && stripeOf(inode)?.writers === 0, "the pages");
  const closeGate = (offset = 0) => {
    let go = (): void => undefined;
    gate = new Promise((resolve) => (go = resolve));
    gateOffset = offset;
    return go;
  };

  it("starts a promotion at once, and only a few prefetches in each turn", async () => {
    await start();
    await blockStore.scanned;
    const go = closeGate();
    const loads = new ObjectLoads({ blockStore, loader });
    const objects = Array.from({ length: 20 }, (_, i) => {
      const { blockFile, ufs: source } = requestOf(i + 1, 0, i + 1, i + 1);
      return {
        inode: blockFile.inode,
        size: i + 1,
        ufs: { ...source, writeId: blockFile.writeId },
      };
    });
    const task = { kind: "loadObjects", taskId: 1, objects, isPrefetch: true } as const;
    const promotion = { ...task, objects: objects.slice(-1), isPromotion: true };
    const ends = [loads.run(task, never), loads.run(promotion, never)];
    const started: number[] = [];
    for (let before = 0; before < objects.length; before = storeReads.length) {
      await nextTurn();
      started.push(storeReads.length - before);
    }
    go();
    await Promise.all(ends);
    assert.equal(Math.max(...started), prefetchesPerTurn);
    assert.deepEqual([storeReads[0]!.length, storeReads.length], [20, 20]);
  });

  it("starts reads before queued background fetches, and promotes one that is read", async () => {
    await start();
    const go = closeGate();
    const loads = Array.from({ length: 300 }, (_, i) => {
      const request = requestOf(i + 1, 0, i + 1, i + 1);
      return loader.cacheRange(request, request.ufs, {
        reason: "prefetch",
        isBackground: true,
        signal: never,
      });
    });
    try {
      await until(() => storeReads.length >= 128, "the background fetches");
      loads.push(read(1000, 0, 1000, 1000), read(300, 0, 300, 300), hold(299, 0, 299, "read", 299));
      await until(() => storeReads.length >= 131, "the reads");
      const lengths = storeReads.slice(128).map(({ length }) => length);
      assert.deepEqual(new Set(lengths), new Set([299, 300, 1000]));
    } finally {
      go();
      await Promise.all(loads);
    }
    assert.equal(storeReads.length, 301);
  });

  it("puts loads behind reads under a rate limit, and lets those reads wait", async () => {
    await start();
    isLimited = true;
    const go = closeGate();
    const { signal } = new AbortController();
    const ends: Promise<unknown>[] = [1, 2].map((size) => hold(size, 0, size, "load", size));
    try {
      await until(() => storeReads.length === 2, "the loads");
      ends.push(collect(service.read(requestOf(2, 0, 2, 2), signal)));
      await until(() => waitsForRateLimit(signal), "the read");
      assert.deepEqual([priorities.get(1)!(), priorities.get(2)!()], ["load", "demand"]);
    } finally {
      go();
      await Promise.all(ends);
    }
  });

  it("fetches a missing page once for many concurrent readers, and caches it", async () => {
    await start();
    await Promise.all(Array.from({ length: 40 }, (_, i) => read(1, MiB + i * 1000, 20_000)));
    await cached(1, pageBytes);
    await read(1, MiB, pageBytes);
    assert.deepEqual(storeReads, [{ offset: MiB, length: pageBytes }]);
    assert.deepEqual(pagesOf(1), { blockIndex: 0, bytes: pageBytes, isWhole: false });
    assert.deepEqual([loader.missBytes, loader.storeBytes], [pageBytes, pageBytes]);
  });

  it("fetches only the pages that a miss touches", async () => {
    await start();
    await read(1, 4096, pageBytes);
    assert.deepEqual(storeReads, [{ offset: 0, length: 2 * pageBytes }]);
  });

  it("makes one request for each run of missing pages within a stripe", async () => {
    await start();
    await hold(1, MiB, 1);
    storeReads = [];
    await read(1, 10, stripeBytes);
    assert.deepEqual(storeReads, [
      { offset: 0, length: MiB },
      { offset: MiB + pageBytes, length: stripeBytes - MiB - pageBytes },
      { offset: stripeBytes, length: pageBytes },
    ]);
  });

  it("serves scattered pages and a short last block after a restart", async () => {
    await start();
    const places = [blockSizeBytes + 100, 3 * MiB, 9 * MiB, 0];
    for (const at of places) await read(1, at, 4900);
    await loader.close();
    await blockStore.close();
    await start();
    storeReads = [];
    for (const at of places) await read(1, at, 4900);
    assert.deepEqual(storeReads, []);
    assert.deepEqual(pagesOf(1, 1), { blockIndex: 1, bytes: 5000, isWhole: true });
    assert.equal(blockStore.usage[0]!.usedBytes, 3 * pageBytes + 5000);
  });

  it("serves cached pages to a reader that names no UFS object", async () => {
    await start();
    await hold(1, 0, MiB);
    const request = { ...requestOf(1, 5, MiB - 5), ufs: undefined };
    assert.ok((await collect(service.read(request, never))).equals(bytes.subarray(5, MiB)));
  });

  it("stores a small object that was fetched whole as one block file", async () => {
    await start();
    for (const size of [1000, 2000, MiB]) await hold(size, 0, size, "read", size);
    const [first, second, large] = [1000, 2000, MiB].map(
      (size) => blockStore.peek(blockFileOf(size))!,
    );
    assert.equal(first!.path, second!.path);
    assert.deepEqual([large!.record, large!.soundLength], [undefined, MiB]);
  });

  it("reads without caching when the tiers are full of dirty data", async () => {
    await start([MiB, 1]);
    await write(writers, blockFileOf(9), randomBytes(MiB));
    await read(1, 10, 100);
    assert.deepEqual(storeReads, [{ offset: 10, length: 100 }]);
    assert.equal(stripeOf(1), undefined);
  });

  it("reads a small block once for concurrent readers, even if no tier can cache it", async () => {
    await start([MiB, 1]);
    await write(writers, blockFileOf(9), randomBytes(MiB));
    await Promise.all(
      Array.from({ length: 10 }, (_, i) => read(1, blockSizeBytes + i * 100, 2000)),
    );
    assert.deepEqual(storeReads, [{ offset: blockSizeBytes, length: 5000 }]);
    assert.equal(pagesOf(1, 1).bytes, 0);
  });

  it("evicts the stripes of one object independently, within the quota", async () => {
    await start([2 * MiB, 1]);
    await hold(1, 0, MiB, "load");
    await hold(1, stripeBytes, MiB, "load");
    await hold(2, 0, MiB, "load");
    assert.deepEqual([stripeOf(1), stripeOf(1, stripeBytes)?.bytes], [undefined, MiB]);
    assert.equal(blockStore.usage[0]!.usedBytes, 2 * MiB);
  });

  it("fails a load that would evict the rest of its object", async () => {
    await start([2 * MiB, 1]);
    await hold(1, 0, 2 * MiB, "load");
    await assert.rejects(hold(1, stripeBytes, MiB, "load"), (error) => hasCode(error, "NoSpace"));
    assert.equal(pagesOf(1).bytes, 2 * MiB);
  });

  it("moves a stripe to a lower tier when it outgrows its own", async () => {
    await start([2 * MiB, 8 * MiB]);
    for (const at of [0, MiB, 2 * MiB]) await hold(1, at, MiB, "load");
    storeReads = [];
    await read(1, 0, 3 * MiB);
    assert.deepEqual(storeReads, []);
    assert.deepEqual(
      blockStore.usage.map(({ usedBytes }) => usedBytes),
      [0, 3 * MiB],
    );
  });

  it("A14: never serves an object that was replaced by one of the same length", async () => {
    await start();
    await writeFile(join(root.path, "under", "file"), randomBytes(bytes.length));
    await assert.rejects(read(1, 0, 1000), (error) => hasCode(error, "Stale"));
    assert.deepEqual([stripeOf(1), blockStore.usage[0]!.usedBytes], [undefined, 0]);
  });

  it("streams bytes as they arrive, and stores none if the object changes midway", async () => {
    await start();
    const go = closeGate(2 * MiB);
    const whole = assert.rejects(read(1, 0, stripeBytes), (error) => hasCode(error, "Stale"));
    await until(() => storeReads.length === 1, "the fetch to begin");
    await read(1, 500_000, 1000);
    await writeFile(join(root.path, "under", "file"), randomBytes(bytes.length));
    go();
    await whole;
    assert.deepEqual([storeReads.length, stripeOf(1)], [1, undefined]);
  });

  it("queues misses at the limit, lets files take turns, and skips abandoned ones", async () => {
    await start([512 * MiB, MiB]);
    const size = 1024 ** 4;
    await sparse(size);
    const go = closeGate();
    const scan = Array.from({ length: 300 }, (_, i) => hold(1, i * stripeBytes, 1, "read", size));
    await until(() => storeReads.length === 256, "the limit to be reached");
    const leaving = new AbortController();
    const left = collect(service.read(requestOf(3, 2 * MiB, 1, size), leaving.signal));
    const other = hold(2, MiB, 1, "read", size);
    await nextTurn();
    leaving.abort(new Error("left"));
    await assert.rejects(left, /left/);
    assert.equal(storeReads.length, 256);
    go();
    await Promise.all([...scan, other]);
    assert.equal(
      storeReads.findIndex(({ offset }) => offset === MiB),
      257,
    );
    assert.deepEqual([storeReads.length, blockStore.count], [301, 301]);
  });

  it("reports only the changed block of a 1 TiB object, and drops all its stripes", async () => {
    await start();
    const size = 1024 ** 4;
    await sparse(size);
    const reporter = new Reporter(blockStore);
    for (let i = 0; i < 20; i++) await hold(1, i * 2 ** 35, 1, "read", size);
    await hold(1, size - 1, 1, "read", size);
    assert.deepEqual([blockStore.count, reporter.next().changed], [21, []]);
    reporter.acknowledged();
    assert.ok((await stat(`${stripeOf(1, size - stripeBytes)!.path}.meta`)).size < 200);
    await blockStore.stripes.drop(blockFileOf(1));
    assert.deepEqual(reporter.next().removed, []);
    assert.deepEqual([blockStore.count, blockStore.stripes.bytesOf(blockFileOf(1))], [0, 0]);
  });

  it("fetches only a corrupt page again, returning no corrupt byte", async () => {
    await start();
    await hold(1, 0, MiB);
    await flipByte(stripeOf(1)!.path, 700_000);
    storeReads = [];
    await read(1, 0, MiB);
    await cached(1, MiB);
    await read(1, 0, MiB);
    assert.deepEqual(storeReads, [{ offset: 2 * pageBytes, length: pageBytes }]);
    assert.equal(blockStore.usage[0]!.usedBytes, MiB);
  });

  it("serves all data even if every local disk write fails", async () => {
    await start();
    const { blockFilesPath } = blockStore.tiers[0]!.directories[0]!;
    await symlink("/dev/full", join(blockFilesPath, "1.100.0"));
    await read(1, 5, 700_000);
    await loader.close();
    assert.deepEqual([stripeOf(1), blockStore.usage[0]!.usedBytes], [undefined, 0]);
  });

  it("serves all data while a write to the disk hangs", async () => {
    await start([1, 64 * MiB]);
    const path = join(blockStore.tiers[1]!.directories[0]!.blockFilesPath, "1.100.0");
    await writeFile(path, "");
    const resume = await hang(path);
    try {
      await read(1, 5, 700_000);
      await until(() => stripeOf(1) !== undefined, "the write to begin");
      await read(1, 0, 3 * pageBytes);
      assert.equal(storeReads.length, 1);
    } finally {
      await resume();
    }
  });

  async function recoversFrom(damage: (path: string) => unknown): Promise<void> {
    await start();
    await hold(1, 0, 1);
    await damage(stripeOf(1)!.path);
    await read(1, 5, 50);
    await cached(1, pageBytes);
    await read(1, 5, 50);
    assert.equal(storeReads.length, 2);
  }

  it("falls back to the UFS for an unreadable stripe, and caches it again", () =>
    recoversFrom(failToRead));

  it("A15: falls back to the UFS for a stripe that is missing from disk, and caches it again", () =>
    recoversFrom(rm));

  it("does not take a short page for the end of a longer block", async () => {
    await start();
    await hold(1, MiB, 10, "read", MiB + 1000);
    await read(1, MiB + 500, 1000);
    await cached(1, pageBytes);
    assert.equal(pagesOf(1).isWhole, false);
  });

  it("does not deadlock with a worker that misses the same page and asks this one", async () => {
    await start();
    const request = requestOf(1, 0, 1);
    const others = (range: { offset: number; length: number }) =>
      service.read({ ...request, ...range, ufs: undefined, cache: false }, never);
    await loader.cacheRange(request, request.ufs, { reason: "load", others, signal: never });
    assert.deepEqual(storeReads, [{ offset: 0, length: pageBytes }]);
  });

  it("evicts nothing for reads that keep failing while there is room", async () => {
    await start([8 * MiB, 1]);
    await hold(1, 0, MiB);
    fingerprint = "of another version";
    for (let i = 0; i < 20; i++) await assert.rejects(hold(2, 0, MiB));
    assert.equal(pagesOf(1).bytes, MiB);
  });

  it("counts a refused short-circuit read and the streamed read after it as one use", async () => {
    await start([2 * MiB, 1]);
    await hold(1, 0, 2 * MiB, "load");
    nowMs += 2000;
    await assert.rejects(hold(2, 0, 1), (error) => hasCode(error, "NoSpace"));
    nowMs += 2000;
    await read(2, 0, 1);
    assert.deepEqual([storeReads.at(-1), pagesOf(1).bytes], [{ offset: 0, length: 1 }, 2 * MiB]);
    await hold(2, 0, 1);
  });

  it("decides alike on the prefetch of a whole object and on a read of its start", async () => {
    await start([2 * MiB, 1]);
    await hold(1, 0, 2 * MiB, "load");
    nowMs += 60_000;
    await assert.rejects(hold(2, 0, MiB, "prefetch", MiB), (error) => hasCode(error, "NoSpace"));
    await read(2, 0, 1, MiB);
    assert.equal(pagesOf(1).bytes, 2 * MiB);
    nowMs += 2000;
    await hold(2, 0, MiB, "prefetch", MiB);
  });

  it("fetches no part of a split hint again if another part is refused", async () => {
    await start();
    const admits = blockStore.admits.bind(blockStore);
    blockStore.admits = (...args) => args[3] !== 1 && admits(...args);
    const request = { ...requestOf(1, 0, 3 * pageBytes), requestPages: 1 };
    await assert.rejects(loader.hint(request, request.ufs, never), { code: "NoSpace" });
    await loader.settle();
    assert.deepEqual([storeReads.length, loader.storeBytes], [2, 2 * pageBytes]);
  });

  it("loads the rest of a split hint whose first page is being fetched", async () => {
    await start();
    const go = closeGate();
    const reading = hold(1, 0, 1);
    await until(() => storeReads.length === 1, "the read to start");
    const request = { ...requestOf(1, 0, 3 * pageBytes), requestPages: 1 };
    const hinting = loader.hint(request, request.ufs, never);
    await nextTurn();
    go();
    await Promise.all([reading, hinting]);
    assert.deepEqual([storeReads.length, pagesOf(1).bytes], [3, 3 * pageBytes]);
  });

  it("accepts the offer of a range that it is fetching, whatever its room", async () => {
    await start();
    const go = closeGate();
    const offer = { ...requestOf(1, 0, MiB), offeredRoomBytes: 0 };
    const first = loader.load(offer, offer.ufs, never);
    await until(() => storeReads.length === 1, "the fetch to start");
    const again = loader.load({ ...offer, offeredRoomBytes: 2 ** 40 }, offer.ufs, never);
    go();
    await Promise.all([first, again]);
    assert.equal(loader.storeBytes, MiB);
  });

  for (const cache of [true, false]) {
    it(`serves a reader beside a flood of hinted files ${cache ? "for the tiers" : "for memory"}`, async () => {
      await start();
      const go = closeGate(MiB);
      const hints = Array.from({ length: 260 }, (_, index) => {
        const request = { ...requestOf(index + 2, MiB, 1, MiB + 1), cache };
        return loader.hint(request, request.ufs, never);
      });
      await until(() => storeReads.length > 0, "the hints to start");
      await read(1, 0, 1);
      go();
      await Promise.all(hints);
    });
  }

  it("has every hinted file ready, and keeps its share of a scan that exceeds the cache", async () => {
    const [files, size, window] = [120, 1000, 10];
    await start([60 * size, 1]);
    for (let epoch = 1; epoch <= 4; epoch++) {
      const order = shuffled(files, epoch).map((index) => index + 1);
      let demanded = 0;
      storeReads = [];
      for (let at = -window; at < files; at++) {
        nowMs += 2000;
        const reads = order
          .slice(at + window, at + window + 1)
          .map((inode) => requestOf(inode, 0, size, size));
        for (const each of reads) await collect(service.read({ ...each, keep: "hint" }, never));
        demanded -= storeReads.length;
        if (at >= 0) await read(order[at]!, 0, size, size);
        await loader.settle();
        demanded += storeReads.length;
      }
      // The second epoch evicts the last files that were used only once, even if they are hinted.
      assert.ok(demanded <= (epoch === 2 ? window : 0), `${demanded} misses in epoch ${epoch}`);
      const limit = epoch < 3 ? files : files - 0.9 * 60;
      assert.ok(storeReads.length <= limit, `${storeReads.length} fetches in epoch ${epoch}`);
    }
  });

  it("joins no stripes that have a gap, even if their bytes add up to the size", async () => {
    await start();
    for (const at of [0, stripeBytes]) await hold(1, at, MiB, "load");
    await blockStore.whole.prepare({ id: blockFileOf(1), size: 2 * MiB, isLoad: true }).done;
    await read(1, MiB, MiB, 2 * MiB);
  });

  it("evicts stripes and whole files last once a load has asked for them again", async () => {
    await start([3 * MiB, 1]);
    await hold(1, 0, MiB);
    await hold(2, 0, MiB / 2, "read", MiB / 2);
    await hold(3, 0, MiB, "load");
    const blockFiles = [1, 2, 9].map((inode) => blockFileOf(inode));
    await refreshBlockFiles({ kind: "refreshBlockFiles", taskId: 1, blockFiles }, { blockStore });
    await hold(4, 0, 1.5 * MiB, "load");
    assert.deepEqual([pagesOf(1).bytes, pagesOf(3).bytes, blockStore.count], [MiB, 0, 3]);
  });

  it("fails with NotFound for a block that is neither local nor in a UFS", async () => {
    await start();
    const request = readOf(blockFileOf(1), { length: 10 });
    await assert.rejects(collect(service.read(request, never)), (error) =>
      hasCode(error, "NotFound"),
    );
  });

  async function sparse(size: number): Promise<void> {
    await truncate(join(root.path, "under", "file"), size);
    fingerprint = (await ufs.stat("file"))!.fingerprint;
  }
});
