import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { randomBytes } from "node:crypto";
import { buffer } from "node:stream/consumers";
import { createBlockClient } from "../../../src/blocks/client.ts";
import { BlockConnection } from "../../../src/blocks/nats-connection/connection.ts";
import type { ConnectionPool, PoolOptions } from "../../../src/blocks/nats-connection/pool.ts";
import { serveBlocks } from "../../../src/blocks/server.ts";
import type { InodeId, WorkerId, WriteId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { isSilence } from "../../../src/rpc/leader-discovery/outages.ts";
import { poolOf } from "../../support/block-connection.ts";
import { eventually } from "../../support/eventually.ts";
import { startNatsServer, type TestNatsServer } from "../../support/servers/nats-server.ts";
import { MemoryBlockService } from "../memory-service.ts";

const clusterName = "test";
const [w1, w2] = [1 as WorkerId, 2 as WorkerId];
const blockFile = { inode: 5 as InodeId, writeId: 77 as WriteId };
/** More than a stream's window, so that a paused reader keeps its stream open. */
const bytes = randomBytes(24_000_000);
/** Longer than a test may take, so that only an early failure passes. */
const deadlineMs = 3_600_000;
const { signal } = new AbortController();

describe("connections to workers with a NATS server each", () => {
  const opened: { close(): Promise<void> }[] = [];
  const servers = new Map<WorkerId, TestNatsServer>();
  const services = new Map<WorkerId, MemoryBlockService>();

  const open = (options: Partial<PoolOptions> = {}) => {
    const pool = poolOf((id) => servers.get(id), options);
    opened.push(pool);
    return pool;
  };
  const clientOf = (pool: ConnectionPool) =>
    createBlockClient(pool, { clusterName, logger, deadlineMs });
  const read = (pool: ConnectionPool, worker: WorkerId, length = bytes.length) => {
    const block = { blockFile, blockIndex: 0, blockLength: bytes.length, cache: false };
    return clientOf(pool).read(worker, { ...block, offset: 0, length }, { signal });
  };
  /** Receives the first chunk, and returns a function that receives the rest and checks it all. */
  const startRead = async (pool: ConnectionPool, worker: WorkerId) => {
    const chunks = read(pool, worker)[Symbol.asyncIterator]();
    const first = (await chunks.next()).value as Uint8Array;
    return async () => {
      const rest = await buffer({ [Symbol.asyncIterator]: () => chunks });
      assert.ok(Buffer.concat([first, rest]).equals(bytes));
    };
  };

  beforeEach(async () => {
    for (const worker of [w1, w2]) {
      const [nats, service] = [await startNatsServer(), new MemoryBlockService()];
      servers.set(worker, nats);
      services.set(worker, service);
      service.put(blockFile, bytes);
      const server = { url: nats.url, name: "test" };
      const own = new BlockConnection({ server, name: "worker", logger, staysConnected: true });
      opened.push(own);
      const peers = open();
      opened.push(serveBlocks(own, { clusterName, worker, service, peers, logger }));
      await own.subscribed(10_000);
    }
  });
  afterEach(async () => {
    for (const each of servers.values()) each.resume();
    for (const each of opened.splice(0).reverse()) await each.close();
    for (const each of servers.values()) await each.stop();
  });

  it("are opened on first use, and draw on one budget", async () => {
    const pool = open();
    assert.equal(pool.size, 0);
    await buffer(read(pool, w1, 10));
    assert.equal(pool.size, 1);
    for (const worker of [w1, w2]) {
      assert.equal((await pool.connect(worker, deadlineMs)).credit, pool.credit);
    }
  });

  it("are closed when idle, but not under a stream", async () => {
    const pool = open({ idleMs: 50 });
    const finish = await startRead(pool, w1);
    const idle = await pool.connect(w2, deadlineMs);
    await eventually("the idle connection to close", () => !idle.connected);
    await finish();
    await eventually("the other one to close", () => pool.size === 0);
    assert.equal((await buffer(read(pool, w2, 10))).length, 10);
  });

  it("replicate along a chain", async () => {
    const [pool, other] = [open(), { ...blockFile, writeId: 78 as WriteId }];
    const writer = await clientOf(pool).openBlockFile([w1, w2], other, { resumeAt: 0, signal });
    await writer.write(bytes.subarray(0, 1_000_000));
    await writer.close({ keep: true });
    assert.equal(pool.size, 1);
    for (const { blockFiles } of services.values()) {
      assert.ok(bytes.subarray(0, 1_000_000).equals(blockFiles.get("5.78")!.bytes));
    }
  });

  it("fail only the streams of a killed server, without waiting, until it is back", async () => {
    const pool = open();
    const [finishFirst, finishSecond] = [await startRead(pool, w1), await startRead(pool, w2)];
    await servers.get(w1)!.kill();
    await assert.rejects(finishFirst(), { code: "Unavailable" });
    await assert.rejects(buffer(read(pool, w1)), {
      code: "Unavailable",
      message: /ECONNREFUSED|refused/,
    });
    await finishSecond();
    assert.equal(pool.credit.heldBytes, 0);
    await servers.get(w1)!.start();
    await pool.connect(w1, deadlineMs);
  });

  it("stop waiting for a server that stays silent, and serve the others meanwhile", async function () {
    this.timeout(60_000);
    const pool = open();
    servers.get(w1)!.pause();
    const failing = assert.rejects(pool.connect(w1, deadlineMs), { code: "Unavailable" });
    assert.ok((await buffer(read(pool, w2))).equals(bytes));
    await failing;
    servers.get(w1)!.resume();
    await eventually("the server to be used again", () =>
      pool.connect(w1, deadlineMs).catch(() => undefined),
    );
  });

  it("report an outage unless the server of a running worker has never been reached", async () => {
    const list = { isUp: true, isFresh: true };
    const workers = {
      get: (id: WorkerId) => ({ nats: { url: servers.get(id)!.url, name: `server-${id}` } }),
      refresh: async () => assert.ok(list.isFresh),
      isUp: () => list.isUp,
    };
    const [pool, patient] = [0, deadlineMs].map((noticeMs) => open({ workers, noticeMs }));
    const used = await pool!.connect(w2, deadlineMs);
    for (const each of servers.values()) await each.kill();
    await eventually("the disconnect", () => !used.connected);
    await assert.rejects(pool!.connect(w1, deadlineMs), {
      code: "Unavailable",
      outcome: "notApplied",
      message: /Hint: open worker\.nats\.port/,
    });
    await assert.rejects(pool!.connect(w2, deadlineMs), isSilence);
    await assert.rejects(patient!.connect(w1, deadlineMs), isSilence);
    list.isUp = false;
    await assert.rejects(pool!.connect(w1, deadlineMs), isSilence);
    Object.assign(list, { isUp: true, isFresh: false });
    await assert.rejects(pool!.connect(w1, deadlineMs), isSilence);
  });

  it("report an outage if a server greets, but is too slow for the handshake", async function () {
    this.timeout(60_000);
    const slow = createServer((socket) => {
      socket.on("error", () => undefined).resume();
      socket.write('INFO {"version":"2.10.0","max_payload":1048576,"proto":1}\r\n');
    });
    await once(slow.listen(0, "127.0.0.1"), "listening");
    const url = `nats://127.0.0.1:${(slow.address() as AddressInfo).port}`;
    const get = () => ({ nats: { url, name: "slow" } });
    const workers = { get, refresh: async () => undefined, isUp: () => true };
    try {
      await assert.rejects(open({ workers, noticeMs: 0 }).connect(w1, deadlineMs), isSilence);
    } finally {
      slow.close();
    }
  });

  it("follow a worker to a new address", async () => {
    let url = "nats://127.0.0.1:1";
    const get = () => ({ nats: { url, name: "test" } });
    const pool = open({ workers: { get, refresh: async () => (url = servers.get(w1)!.url) } });
    assert.equal((await buffer(read(pool, w1, 10))).length, 10);
  });
});
