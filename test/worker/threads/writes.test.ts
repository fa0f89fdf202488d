import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { createBlockClient } from "../../../src/blocks/client.ts";
import type { ConnectionPool } from "../../../src/blocks/nats-connection/pool.ts";
import { checksummedBytes } from "../../../src/lib/codec/crc32.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { poolOf } from "../../support/block-connection.ts";
import { startNatsServer, type TestNatsServer } from "../../support/servers/nats-server.ts";
import { blockFileOf, collect, never, until } from "../tools.ts";
import { clusterName, startThreadedWorker, type ThreadedWorker } from "./threaded-worker.ts";

const MiB = 1024 * 1024;
const bytes = randomBytes(7 * MiB + 1234);
/** Keeps later batches off the boundaries of checksum units. */
const odd = MiB + 4321;

describe("a write on data threads", function () {
  this.timeout(60_000);
  let nats: TestNatsServer;
  let pool: ConnectionPool;
  let workers: ThreadedWorker[];
  let id = blockFileOf(0);

  before(async () => {
    nats = await startNatsServer();
    pool = poolOf(() => nats);
    const options = { maxThreads: 1, quotaBytes: 12 * MiB };
    workers = [
      await startThreadedWorker(nats.url, 1, { medium: "SSD", ...options }),
      await startThreadedWorker(nats.url, 2, { medium: "MEM", ...options }),
    ];
  });
  beforeEach(() => {
    for (const { blockStore } of workers)
      for (const each of [...blockStore.dirtyBlockFiles]) blockStore.drop(each);
    id = blockFileOf(id.inode + 1);
  });
  after(async () => {
    await pool.close();
    for (const worker of workers) await worker.close();
    await nats.stop();
  });

  const open = ({ resumeAt = 0, isLarge = true, blockFile = id, to = workers } = {}) => {
    const options = { resumeAt, isLarge, degrade: true, signal: never };
    const chain = to.map((each) => each.id);
    return createBlockClient(pool, { clusterName, logger }).openBlockFile(
      chain,
      blockFile,
      options,
    );
  };
  /** Returns a writer that has flushed `odd` bytes, and has sent more. */
  const begin = async () => {
    const writer = await open();
    await writer.write(bytes.subarray(0, odd));
    await writer.flush({ sync: false });
    await writer.write(bytes.subarray(odd));
    return writer;
  };
  const assertStored = async (length: number, holders = workers) => {
    for (const { blockStore } of holders) {
      await until(() => blockStore.peek(id)!.writers === 0, "the write ends");
      assert.equal(blockStore.dirtyBytes, length);
      const stored = await collect(blockStore.read(id, 0, { offset: 0, length }));
      assert.ok(stored.equals(bytes.subarray(0, length)));
    }
  };
  const users = () => [...workers[0]!.threads.pool.threads][0]?.users;

  it("starts no thread unless it is large", async () => {
    const writer = await open({ isLarge: false });
    await writer.write(bytes);
    await writer.close({ keep: true });
    await assertStored(bytes.length);
    for (const { threads } of workers) assert.equal(threads.pool.threads.size, 0);
  });

  it("is checksummed once by the writer, and once by a thread of each worker", async () => {
    const before = checksummedBytes();
    await (await begin()).close({ keep: true });
    const counts = workers.map(({ threads }) => threads.checksummedBytes);
    for (const count of [checksummedBytes() - before, ...counts])
      assert.ok(count >= bytes.length && count < 1.05 * bytes.length, `${count} bytes`);
    for (const { threads } of workers) assert.equal(threads.movedBytes, bytes.length);
    await assertStored(bytes.length);
  });

  it("keeps only flushed data after an abort", async () => {
    await (await begin()).abort();
    await assertStored(odd);
  });

  it("does not acknowledge a last batch that finds no space", async () => {
    const writer = await open();
    const writeAll = async () => {
      await writer.write(Buffer.alloc(12 * MiB + 1));
      await writer.flush({ sync: false });
    };
    await assert.rejects(writeAll(), { code: "NoSpace" });
    await until(() => workers.every((each) => each.blockStore.dirtyBytes === 0), "the rollback");
  });

  it("stays on the main thread beyond eight streams per thread", async () => {
    await until(() => (users() ?? 0) === 0, "earlier writes end");
    const writers = await Promise.all(
      Array.from({ length: 10 }, (_, i) => open({ blockFile: blockFileOf(100 + i) })),
    );
    assert.equal(users(), 8);
    for (const writer of writers) await writer.close({ keep: false });
    await until(() => users() === 0, "the thread is released");
  });

  it("gives a thread no more than eight streams while the others are busy", async () => {
    const worker = await startThreadedWorker(nats.url, 3, { medium: "MEM", maxThreads: 2 });
    try {
      const busy = (await worker.thread())!;
      for (let i = 0; i < 20; i++) busy.acquire();
      const writers = await Promise.all(
        Array.from({ length: 10 }, (_, i) => open({ blockFile: blockFileOf(i), to: [worker] })),
      );
      const counts = [...worker.threads.pool.threads].map((each) => each.users);
      for (const writer of writers) await writer.close({ keep: false });
      assert.deepEqual(counts, [20, 8]);
    } finally {
      await worker.close();
    }
  });

  it("keeps flushed data if a thread dies, and can be resumed", async () => {
    const writer = await begin();
    await workers[0]!.threads.pool.restart();
    await assert.rejects(writer.flush({ sync: false }), { code: "Unavailable" });
    await assertStored(odd, workers.slice(0, 1));
    const resumed = await open({ resumeAt: odd });
    await resumed.write(bytes.subarray(odd));
    await resumed.close({ keep: true });
    await assertStored(bytes.length);
  });

  it("continues without a downstream worker whose thread dies", async () => {
    const writer = await begin();
    await workers[1]!.threads.pool.restart();
    await writer.close({ keep: true });
    assert.deepEqual(writer.workers, [workers[0]!.id]);
    await assertStored(bytes.length, workers.slice(0, 1));
    await assertStored(odd, workers.slice(1));
  });
});
