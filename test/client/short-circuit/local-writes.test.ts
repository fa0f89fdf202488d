import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdtemp, open, rm, stat, symlink } from "node:fs/promises";
import { join } from "node:path";
import { blockFileName } from "../../../src/blocks/types.ts";
import type { Batch } from "../../../src/blocks/write/executor.ts";
import { headerOfPut, maxPutBytes } from "../../../src/blocks/write/put.ts";
import type { NewFile } from "../../../src/client/commit/operations.ts";
import { SmallWrites } from "../../../src/client/commit/small-writes.ts";
import type { BatchThreads } from "../../../src/client/short-circuit/batch-threads.ts";
import type { ClientThreads } from "../../../src/client/executor/functions.ts";
import { ThreadPool } from "../../../src/lib/threads/pool.ts";
import { BlockFileOpener } from "../../../src/client/write/block-file-opener.ts";
import {
  ColocatedWorker,
  ColocatedWorkers,
} from "../../../src/client/short-circuit/colocated-workers.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import { checksummedBytes } from "../../../src/lib/codec/crc32.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { currentBootId } from "../../../src/lib/os/boot-id.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import type { WorkerInfo } from "../../../src/rpc/protocol/types/workers.ts";
import { RpcServer } from "../../../src/rpc/tcp/server.ts";
import { workerApi } from "../../../src/rpc/protocol/worker-api.ts";
import {
  authorizeContainerReads,
  authorizeControl,
} from "../../../src/worker/auth/control-access.ts";
import { BlockLoader } from "../../../src/worker/ufs-load/block-loader.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import type { BlockFileWriters } from "../../../src/worker/storage/sink.ts";
import { serveControl } from "../../../src/worker/control-server.ts";
import { BlockLeases } from "../../../src/worker/short-circuit/leases.ts";
import { MemoryBlocks } from "../../support/fakes/memory-blocks.ts";
import { ManualClock } from "../../support/manual-clock.ts";
import {
  collect,
  blockFileOf,
  never,
  openStore,
  temporaryDirectory,
  twoTiers,
  until,
} from "../../worker/tools.ts";

const MiB = 1024 * 1024;
let blockBytes: number;
const [here, there] = [1 as WorkerId, 2 as WorkerId];
const id = blockFileOf(7);

describe("a short-circuit write", () => {
  let root: { path: string; remove(): Promise<void> };
  let blockStore: BlockStore;
  let writers: BlockFileWriters;
  let leases: BlockLeases;
  let server: RpcServer;
  let client: RpcClient;
  let sharing: ColocatedWorkers;
  let opener: BlockFileOpener;
  /** Receives the data sent over NATS. */
  let streamed: MemoryBlocks;

  const start = async (quotas: [number, number] = [8 * MiB, 8 * MiB], port = 0) => {
    const tiers = twoTiers(root.path, quotas);
    ({ blockStore, writers } = await openStore(tiers, await currentBootId(), blockBytes));
    leases = new BlockLeases({ blockStore, clock: systemClock, leaseMs: 30_000 });
    server = await RpcServer.listen({ host: "127.0.0.1", port, logger: silentLogger });
    const mounts = { get: () => Promise.reject(new Error("there are no mounts")) };
    serveControl(server, {
      blockStore,
      writers,
      leases,
      uuid: "u",
      worker: () => here,
      counters: () => [],
      logger: silentLogger,
      loader: new BlockLoader({
        clusterId: () => "cluster",
        blockStore,
        mounts,
        logger: silentLogger,
      }),
    });
  };
  const stop = async () => {
    await server.close();
    leases.close();
    await writers.close();
    await blockStore.close();
  };
  const share = (diskTimeoutMs: number, threads?: BatchThreads): void => {
    sharing = new ColocatedWorkers({
      clock: systemClock,
      logger: silentLogger,
      workers: {
        get: (worker) =>
          worker === here ? ({ id: worker, address: client.address } as WorkerInfo) : undefined,
        refresh: async () => undefined,
        connection: () => client,
      },
      enabled: true,
      diskTimeoutMs,
      onLost: () => undefined,
    });
    opener = new BlockFileOpener({
      clock: systemClock,
      logger: silentLogger,
      blocks: streamed,
      sharing,
      threads,
    });
  };
  const begin = (chain = [here]) => opener.openBlockFile(chain, id, { resumeAt: 0, signal: never });
  const read = async (length: number) => {
    const parts: Buffer[] = [];
    for (let at = 0; at < length; at += blockBytes) {
      const range = { offset: 0, length: Math.min(blockBytes, length - at) };
      parts.push(await collect(blockStore.read(id, at / blockBytes, range)));
    }
    return Buffer.concat(parts);
  };

  beforeEach(async () => {
    blockBytes = MiB + 1000;
    root = await temporaryDirectory();
    await start();
    client = new RpcClient({ host: "127.0.0.1", port: server.port, logger: silentLogger });
    streamed = new MemoryBlocks(blockBytes);
    share(30_000);
  });
  afterEach(async () => {
    sharing.close();
    client.close();
    await stop();
    await root.remove();
  });

  it("goes to the worker's file with correct checksums, bypassing NATS", async () => {
    const bytes = randomBytes(3 * MiB);
    const writer = await begin();
    for (const end of [100, MiB, MiB + 70_000, 3 * MiB]) {
      await writer.write(bytes.subarray(writer.length, end));
      await writer.flush({ sync: end === MiB });
      assert.deepEqual(await read(end), bytes.subarray(0, end));
    }
    await writer.close({ keep: true });
    const blockFile = blockStore.peek(id)!;
    assert.equal(blockFile.bytes, 3 * MiB);
    assert.equal(blockFile.writers, 0);
    assert.deepEqual(streamed.blockFiles.size, 0);
    await blockStore.checks.check(blockFile);
    assert.equal(blockFile.damaged.size, 0);
  });

  it("accepts several chunks of any size at once, also for downstream workers", async () => {
    const bytes = randomBytes(3 * MiB);
    const writer = await begin([here, there]);
    const between = (...ends: number[]) =>
      ends.slice(1).map((end, place) => bytes.subarray(ends[place], end));
    await writer.write(...between(0, 10, 5000));
    await writer.write(...between(5000, MiB - 16, MiB, 3 * MiB));
    await writer.flush({ sync: false });
    await writer.close({ keep: true });
    assert.ok((await read(bytes.length)).equals(bytes));
    assert.ok(streamed.blockFiles.get("7.100")!.equals(bytes));
  });

  for (const place of ["on a disk", "in memory"]) {
    describe(`with data threads, ${place}`, function () {
      this.timeout(60_000);
      const bytes = Buffer.from(new SharedArrayBuffer(7 * MiB));
      const batchBytes = MiB + 4321;
      let threads: ClientThreads;
      let calls: string[];
      /** Runs when a thread has been given a call. */
      let onCall: (() => void) | undefined;

      beforeEach(async () => {
        bytes.set(randomBytes(bytes.length));
        await stop();
        // Checksums can be shared only if blocks consist of whole units.
        blockBytes = 2 * MiB;
        if (place === "in memory") {
          await root.remove();
          const path = await mkdtemp("/dev/shm/weir-worker-");
          root = { path, remove: () => rm(path, { recursive: true }) };
        }
        await start(undefined, server.port);
        const module = "client/executor/client-thread";
        const settings = () => ({ clusterName: "test", name: "test", deadlineMs: 1000 });
        const options = { module, maxThreads: 1, settings, functions: {}, logger: silentLogger };
        threads = new ThreadPool(options);
        const thread = (await threads.acquireForLong())!;
        [calls, onCall] = [[], undefined];
        const call = (name: "storeBatch", batch: Batch, descriptor: number) => {
          calls.push(name);
          return thread.call(name, batch, descriptor).finally(onCall);
        };
        sharing.close();
        share(30_000, {
          acquire: () => ({ call, release: () => undefined }),
        } as unknown as BatchThreads);
      });
      afterEach(() => threads.close());

      const writeOverlapping = async () => {
        const writer = await begin();
        assert.ok(writer.maxWrites! > 1);
        const writes: Promise<void>[] = [];
        for (let at = 0; at < bytes.length; at += batchBytes) {
          if (writes.length === writer.maxWrites) await writes.shift();
          writes.push(writer.write(bytes.subarray(at, at + batchBytes)));
        }
        await Promise.all(writes);
        await writer.close({ keep: true });
      };

      it("leaves the bytes to other threads", async () => {
        const before = checksummedBytes();
        await writeOverlapping();
        // This thread is also the worker's, and cuts the batches at the ends of blocks.
        assert.ok(checksummedBytes() - before < bytes.length / 10);
        const countOf = (name: string) => calls.filter((each) => each === name).length;
        assert.equal(countOf("checksumBatch"), 7);
        if (place === "in memory") assert.equal(countOf("storeBatch"), 7);
        assert.ok((await read(bytes.length)).equals(bytes));
      });

      it("loses nothing if the thread dies", async () => {
        onCall = () => void threads.restart();
        await writeOverlapping();
        assert.ok((await read(bytes.length)).equals(bytes));
      });
    });
  }

  it("sends a small complete file in one message, falling back to NATS", async () => {
    const content = randomBytes(5000);
    const options = { resumeAt: 0, signal: never, whole: { content, sync: true } };
    const writer = await opener.openBlockFile([here], id, options);
    assert.deepEqual([writer.length, writer.workers], [content.length, [here]]);
    await writer.close({ keep: true });
    assert.ok((await read(content.length)).equals(content));
    assert.equal((await blockStore.lookUp(id))?.writers, 0);
    // The block file id cannot be reused.
    const changed = { ...options, whole: { content: randomBytes(5000), sync: true } };
    await assert.rejects(opener.openBlockFile([here], id, changed), { code: "InvalidArgument" });
    const other = await opener.openBlockFile([there], id, options);
    assert.equal(other.length, 0);
    const both = blockFileOf(9);
    const chain = await opener.openBlockFile([here, there], both, options);
    assert.deepEqual([chain.length, chain.workers], [content.length, [here, there]]);
    assert.ok(streamed.blockFiles.get(blockFileName(both))?.equals(content));
  });

  describe("of a small new file", () => {
    const content = randomBytes(5000);
    const put = (bytes = content, payload = bytes) => {
      const header = headerOfPut({ files: [{ blockFile: id, bytes }] });
      return client.call(workerApi.put, { header, payload }, { deadlineMs: 5000 });
    };
    /** The worker and the number of files of each message over NATS. */
    let messages: [WorkerId, number][];
    let examined: WorkerId[];
    let clock: ManualClock;
    let writes: SmallWrites;

    beforeEach(() => {
      [messages, examined, clock] = [[], [], new ManualClock()];
      writes = new SmallWrites({
        blocks: {
          putWhole: async (worker, { files, toDisk = false }) => {
            messages.push([worker, files.length]);
            return toDisk;
          },
        },
        reservations: { token: async () => undefined },
        workers: { distrustUnresponsive: async (ids) => void examined.push(...ids) },
        config: { writeReplicas: 2, strictWriteReplicas: false, placement: "local" },
        sharing,
        clock,
        logger: silentLogger,
      });
    });

    async function store(reserved = id, data: Uint8Array = content, workers = [here]) {
      const candidates = workers.map((each) => ({
        worker: { id: each, host: `host-${each}`, tiers: [] } as unknown as WorkerInfo,
        shared: each === here,
        distrusted: false,
      }));
      return (await writes.store({ reserved, parent: 1, data } as NewFile, candidates))?.content
        .holders;
    }

    for (const size of [1, maxPutBytes]) {
      it(`bypasses NATS only for the co-located replica, with ${size} bytes`, async () => {
        const data = randomBytes(size);
        assert.deepEqual(await store(id, data, [here, there]), [here, there]);
        assert.deepEqual(messages, [[there, 1]]);
        assert.ok((await read(size)).equals(data));
        const { dirty, record } = blockStore.peek(id)!;
        assert.deepEqual([dirty, record !== undefined], [true, blockStore.isPackable(size)]);
      });
    }

    it("stores concurrent files with one call", async () => {
      const shared = (await sharing.prove(here))!;
      const [original, counts] = [shared.put.bind(shared), [] as number[]];
      shared.put = (request, limits) => (
        counts.push(request.files.length), original(request, limits)
      );
      await Promise.all([7, 8, 9].map((inode) => store(blockFileOf(inode))));
      assert.deepEqual([messages, counts, blockStore.count], [[], [3], 3]);
    });

    it("goes over NATS if the worker has no proof from the connection", async () => {
      sharing.prove = async () => new ColocatedWorker(client, []);
      assert.deepEqual(await store(), [here]);
      assert.deepEqual([messages, blockStore.count], [[[here, 1]], 0]);
    });

    it("goes over NATS to a worker in another container", async () => {
      Object.defineProperty(await sharing.prove(here), "isInContainer", { value: true });
      assert.deepEqual(await store(), [here]);
      assert.deepEqual([messages, blockStore.count], [[[here, 1]], 0]);
    });

    it("names no holder if the worker is stopping, and pauses", async () => {
      await writers.stop();
      assert.equal(await store(id, content, [here, there]), undefined);
      assert.equal(await store(blockFileOf(8)), undefined);
      assert.deepEqual(examined, [here]);
      clock.advance(3000);
      await store(blockFileOf(9));
      assert.deepEqual(examined, [here, here]);
    });

    it("may be repeated, but stores no damaged or different bytes", async () => {
      await sharing.prove(here);
      const other = randomBytes(content.length);
      await assert.rejects(put(content, other), { code: "Corrupt" });
      assert.equal(blockStore.count, 0);
      for (let i = 0; i < 2; i++) assert.ok((await put()).stored);
      await assert.rejects(put(other), { code: "InvalidArgument" });
      assert.deepEqual(await read(content.length), content);
    });

    it("is denied to other users, even where they may read the tiers", () => {
      const principal = { kind: "token", role: "user", uid: process.geteuid!() + 1 };
      for (const authorize of [authorizeControl, authorizeContainerReads]) {
        const call = () => authorize(workerApi.put.name, {}, { principal } as never);
        assert.throws(call, { code: "NotPermitted" });
      }
    });
  });

  it("requires proof of shared storage, and is restricted to the client that started it", async () => {
    const stranger = new RpcClient({ host: "127.0.0.1", port: server.port, logger: silentLogger });
    const options = { deadlineMs: 5000 };
    const request = { blockFile: id, bootId: await currentBootId() };
    assert.deepEqual(await stranger.call(workerApi.beginBlockFile, request, options), {
      begun: undefined,
    });
    await sharing.prove(here);
    // Writes from a client on another kernel would not be visible here immediately.
    const foreign = { ...request, bootId: request.bootId + 1 };
    assert.deepEqual(await client.call(workerApi.beginBlockFile, foreign, options), {
      begun: undefined,
    });
    assert.equal(blockStore.count, 0);
    const { begun } = await client.call(workerApi.beginBlockFile, request, options);
    const { writer } = begun!;
    await assert.rejects(
      stranger.call(workerApi.growBlockFile, { writer, min: 1, max: 1 }, options),
      { code: "NotFound" },
    );
    stranger.close();
  });

  it("drops unflushed data when the client disconnects, and its late writes corrupt no file", async () => {
    const bytes = randomBytes(2 * MiB);
    const writer = await begin();
    await writer.write(bytes.subarray(0, MiB));
    await writer.flush({ sync: true });
    await writer.write(randomBytes(MiB));
    const blockFile = blockStore.peek(id)!;
    const late = await open(blockFile.path, "r+");
    client.abandon("the process was killed");
    await until(() => blockFile.writers === 0 && blockFile.bytes === MiB, "the writer to end");
    assert.equal((await stat(blockFile.path)).size, MiB);
    // Another writer resumes the block file before the first one's write reaches the disk.
    await late.write(randomBytes(1000), 0, 1000, MiB);
    const sink = await writers.open(id, { resumeAt: MiB });
    await sink.append(bytes.subarray(MiB));
    await sink.close({ keep: true });
    await late.write(randomBytes(1000), 0, 1000, MiB);
    await late.close();
    assert.deepEqual(await read(2 * MiB), bytes);
    assert.equal(blockFile.bytes, 2 * MiB);
    await assert.rejects(writer.write(bytes), { code: "NotFound" });
    await writer.abort();
  });

  it("is superseded by a later writer of the same block file", async () => {
    const [former, later] = [await begin(), await begin()];
    const bytes = randomBytes(MiB);
    await assert.rejects(former.write(randomBytes(MiB)), { code: "LeaseLost" });
    await later.write(bytes);
    await later.flush({ sync: false });
    await former.close({ keep: false });
    assert.deepEqual(await read(MiB), bytes);
    await later.close({ keep: true });
    assert.deepEqual(await read(MiB), bytes);
  });

  it("overflows to the next tier without preallocating, and fails with NoSpace if all are full", async () => {
    await stop();
    await start([4 * MiB, 6 * MiB], server.port);
    const bytes = randomBytes(6 * MiB);
    const writer = await begin();
    for (let at = 0; at < bytes.length; at += MiB) {
      await writer.write(bytes.subarray(at, at + MiB));
      const [fast, slow] = blockStore.tiers.map(({ usedBytes }) => usedBytes);
      assert.ok(fast! <= 4 * MiB && slow! <= 6 * MiB);
    }
    await writer.flush({ sync: false });
    assert.deepEqual(
      blockStore.tiers.map(({ usedBytes }) => usedBytes),
      [0, 6 * MiB],
    );
    assert.deepEqual(await read(6 * MiB), bytes);
    await assert.rejects(writer.write(bytes.subarray(0, MiB)), { code: "NoSpace" });
    await writer.close({ keep: false });
    await until(() => blockStore.count === 0, "what was taken back to be gone");
  });

  it("releases unused reserved space at each flush", async () => {
    const writer = await begin();
    for (const length of [MiB, MiB, 10]) await writer.write(randomBytes(length));
    const blockFile = blockStore.peek(id)!;
    assert.ok(blockFile.bytes > 2 * MiB + 10);
    await writer.flush({ sync: false });
    assert.equal(blockFile.bytes, 2 * MiB + 10);
    await writer.write(randomBytes(10));
    await writer.abort();
    await until(() => blockFile.writers === 0, "the writer to end");
    assert.equal(blockFile.bytes, 2 * MiB + 10);
  });

  it("replicates to the rest of the chain over NATS, and tolerates failures there", async () => {
    const bytes = randomBytes(2 * MiB);
    const writer = await begin([here, there]);
    await writer.write(bytes.subarray(0, MiB));
    await writer.flush({ sync: false });
    assert.deepEqual(writer.workers, [here, there]);
    assert.deepEqual(streamed.blockFiles.get("7.100"), bytes.subarray(0, MiB));
    streamed.down.add(there);
    await writer.write(bytes.subarray(MiB));
    await writer.flush({ sync: false });
    assert.deepEqual(writer.workers, [here]);
    assert.deepEqual(await read(2 * MiB), bytes);
    await writer.close({ keep: true });
  });

  it("falls back to NATS if the worker lacks support or its file cannot be opened", async () => {
    const older = async () => {
      throw new WeirError("NotSupported", "Cannot call: no such method");
    };
    const answers = [
      older,
      async () => ({ begun: { ...begun, path: join(root.path, "elsewhere") } }),
      async () => ({ begun: { ...begun, path: `${begun.path}/../../../../elsewhere` } }),
      async () => ({ begun: { ...begun, path: join(root.path, "fast", "link") } }),
      async () => ({ begun: { ...begun, fileId: begun.fileId + 1 } }),
    ];
    const path = join(root.path, "fast", "file");
    for (const each of [path, join(root.path, "elsewhere")]) await (await open(each, "w")).close();
    await symlink(path, join(root.path, "fast", "link"));
    const { ino: fileId } = await stat(path);
    const begun = { writer: 1, path, fileId, leaseMs: 1000, blockSizeBytes: blockBytes };
    for (const answer of answers) {
      server.handle(workerApi.beginBlockFile, answer);
      const writer = await begin();
      await writer.write(Buffer.from("bytes"));
      await writer.flush({ sync: false });
      assert.equal(String(streamed.blockFiles.get("7.100")), "bytes");
      streamed.blockFiles.clear();
      (await sharing.prove(here))!.writesDisabledUntilMs = 0;
    }
    for (const each of [path, join(root.path, "elsewhere")])
      assert.equal((await stat(each)).size, 0);
  });

  it("does not block on a hung disk", async () => {
    const path = join(root.path, "fast", "pipe");
    // Opening a FIFO blocks until it has a reader.
    execFileSync("mkfifo", [path]);
    const begun = { writer: 1, path, fileId: 1, leaseMs: 1000, blockSizeBytes: blockBytes };
    server.handle(workerApi.beginBlockFile, async () => ({ begun }));
    sharing.close();
    share(300);
    const writer = await begin();
    await (await open(path, "r")).close();
    await writer.write(Buffer.from("bytes"));
    await writer.flush({ sync: false });
    assert.equal(String(streamed.blockFiles.get("7.100")), "bytes");
  });

  it("falls back to NATS for a while after a write error", async () => {
    const writer = await begin();
    await writer.write(randomBytes(MiB));
    // The block file has moved to a path that this process cannot open.
    const path = join(root.path, "fast", "missing");
    server.handle(workerApi.growBlockFile, async ({ min }) => ({ path, fileId: 1, end: min }));
    await assert.rejects(writer.write(randomBytes(2 * MiB)), { code: "Unavailable" });
    await writer.close({ keep: false });
    assert.equal(blockStore.count, 0);
    const next = await begin();
    await next.write(Buffer.from("bytes"));
    await next.flush({ sync: false });
    assert.equal(String(streamed.blockFiles.get("7.100")), "bytes");
  });

  it("proves shared storage again after the worker restarts at the same address", async () => {
    const writer = await begin();
    await writer.write(randomBytes(MiB));
    await stop();
    await start([8 * MiB, 8 * MiB], server.port);
    await assert.rejects(writer.flush({ sync: false }), { code: "NotFound" });
    await writer.close({ keep: false }).catch(() => undefined);
    const bytes = randomBytes(MiB);
    const next = await begin();
    await next.write(bytes);
    await next.close({ keep: true });
    assert.equal(streamed.blockFiles.size, 0);
    assert.deepEqual(await read(MiB), bytes);
  });
});
