import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setMaxListeners } from "node:events";
import type { ConnectionPool } from "../../../src/blocks/nats-connection/pool.ts";
import { checksummedBytes } from "../../../src/lib/codec/crc32.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { recycle, sharedBuffer } from "../../../src/lib/memory/buffer-pool.ts";
import { peerClient } from "../../../src/worker/threads/peer-reads.ts";
import { poolOf } from "../../support/block-connection.ts";
import { startNatsServer, type TestNatsServer } from "../../support/servers/nats-server.ts";
import { blockFileOf, never, readOf, write } from "../tools.ts";
import { clusterName, startThreadedWorker, type ThreadedWorker } from "./threaded-worker.ts";

const bytes = randomBytes(5 * 1024 * 1024 + 1234);
setMaxListeners(0, never);

describe("a fetch from another worker, on a data thread", function () {
  this.timeout(60_000);
  const memory = sharedBuffer(bytes.length);
  let nats: TestNatsServer;
  let pool: ConnectionPool;
  let worker: ThreadedWorker;

  before(async () => {
    nats = await startNatsServer();
    pool = poolOf(() => nats);
    worker = await startThreadedWorker(nats.url, 1, { medium: "MEM", maxThreads: 1 });
    await write(worker.writers, blockFileOf(1), bytes);
  });
  beforeEach(() => worker.thread());
  after(async () => {
    recycle(memory);
    await pool.close();
    await worker.close();
    await nats.stop();
  });

  const read = (inode: number, length = bytes.length) => {
    const workers = { get: () => ({ nats: { url: nats.url, name: "test" } }) };
    const client = peerClient(
      pool,
      { clusterName, logger },
      { pool: worker.threads.pool, workers },
    );
    const control = { signal: never, into: (at: number) => memory.subarray(at, at + length) };
    return client.read(worker.id, readOf(blockFileOf(inode), { length: bytes.length }), control);
  };

  it("fills the fetch's memory, which the main thread does not read", async () => {
    const before = checksummedBytes();
    await Array.fromAsync(read(1));
    assert.ok(memory.equals(bytes));
    assert.equal(checksummedBytes(), before);
  });

  it("reports the other worker's error", () =>
    assert.rejects(Array.fromAsync(read(2)), { name: "WeirError", code: "NotFound" }));

  it("does not blame the other worker if the thread ends", async () => {
    const chunks = read(1, 1024)[Symbol.asyncIterator]();
    await chunks.next();
    await worker.threads.pool.restart();
    await assert.rejects(chunks.next(), { code: "Internal" });
  });
});
