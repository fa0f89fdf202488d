import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setMaxListeners } from "node:events";
import { crc32 } from "node:zlib";
import { connect } from "nats";
import { createBlockClient } from "../../src/blocks/client.ts";
import { BlockConnection } from "../../src/blocks/nats-connection/connection.ts";
import type { ConnectionPool } from "../../src/blocks/nats-connection/pool.ts";
import { type CreditOptions, CreditPool } from "../../src/blocks/flow-control/credit.ts";
import { encodeMessage, workerSubject } from "../../src/blocks/messages.ts";
import { serveBlocks } from "../../src/blocks/server.ts";
import type { BlockClient, BlockRead, BlockFileId } from "../../src/blocks/types.ts";
import { sleep } from "../../src/lib/clock.ts";
import { hasCode } from "../../src/lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../src/lib/ids.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { poolOf } from "../support/block-connection.ts";
import { startNatsServer, type TestNatsServer } from "../support/servers/nats-server.ts";
import { MemoryBlockService } from "./memory-service.ts";

const clusterName = "test";
const blockFile: BlockFileId = { inode: 5 as InodeId, writeId: 77 as WriteId };
const w1 = 1 as WorkerId;
const w2 = 2 as WorkerId;
const deadlineMs = 2000;

function readOf(length: number, offset = 0): BlockRead {
  return { blockFile, blockIndex: 0, blockLength: offset + length, offset, length, cache: false };
}

async function collect(source: AsyncIterable<Uint8Array>): Promise<Buffer> {
  const parts: Uint8Array[] = [];
  for await (const part of source) parts.push(part);
  return Buffer.concat(parts);
}

async function until(condition: () => boolean, what: string): Promise<void> {
  const end = performance.now() + 10_000;
  while (!condition()) {
    assert.ok(performance.now() < end, `waited in vain: ${what}`);
    await sleep(5);
  }
}

/** Waits until a counter stops changing. */
async function settled(count: () => number): Promise<number> {
  for (let last = -1, same = 0; ;) {
    const now = count();
    same = now === last ? same + 1 : 0;
    if (same >= 30) return now;
    last = now;
    await sleep(10);
  }
}

const never = new AbortController().signal;
setMaxListeners(0, never);

describe("the block protocol over NATS", () => {
  let nats: TestNatsServer;
  const opened: { close(): Promise<void> }[] = [];
  let client: BlockClient;
  let pool: ConnectionPool;
  let clientConnection: BlockConnection;

  const connection = async (
    name: string,
    credit?: Partial<CreditOptions>,
  ): Promise<BlockConnection> => {
    const made = new BlockConnection({
      server: { url: nats.url, name: "test" },
      name,
      logger: silentLogger,
      credit: new CreditPool(credit),
      staysConnected: true,
    });
    opened.push(made);
    return made;
  };
  const serve = async (
    worker: WorkerId,
    service: MemoryBlockService,
    credit?: Partial<CreditOptions>,
    attemptTimeoutMs?: number,
  ) => {
    const own = await connection(`worker-${worker}`, credit);
    const peers = poolOf(() => nats, { credit: own.credit });
    opened.push(peers);
    const options = {
      clusterName,
      peers,
      worker,
      service,
      logger: silentLogger,
      deadlineMs,
      attemptTimeoutMs,
    };
    const served = serveBlocks(own, options);
    opened.push(served);
    await own.ready(5000);
    return own;
  };

  beforeEach(async () => {
    nats = await startNatsServer();
    pool = poolOf(() => nats);
    opened.push(pool);
    client = createBlockClient(pool, { clusterName, logger: silentLogger, deadlineMs });
    clientConnection = await pool.connect(w1, 5000);
  });
  afterEach(async () => {
    for (const each of opened.splice(0).reverse()) await each.close();
    await nats.stop();
  });

  it("transfers 40 MB to a worker and back intact", async () => {
    const service = new MemoryBlockService();
    await serve(w1, service);
    const bytes = randomBytes(40_000_000);
    const writer = await client.openBlockFile([w1], blockFile, { resumeAt: 0, signal: never });
    for (let at = 0; at < bytes.length; at += 1_000_003) {
      await writer.write(bytes.subarray(at, at + 1_000_003));
    }
    assert.equal(writer.length, bytes.length);
    await writer.flush({ sync: true });
    await writer.close({ keep: true });
    const back = await collect(client.read(w1, readOf(bytes.length), { signal: never }));
    assert.ok(back.equals(bytes));
    const part = await collect(client.read(w1, readOf(1234, 4321), { signal: never }));
    assert.ok(part.equals(bytes.subarray(4321, 4321 + 1234)));
    assert.equal(clientConnection.credit.heldBytes, 0);
  });

  it("sends full chunks to a consumer that is slower than the network", async () => {
    const service = new MemoryBlockService();
    service.pieceBytes = clientConnection.maxChunkBytes;
    const length = 48 * service.pieceBytes;
    service.put(blockFile, Buffer.alloc(length));
    await serve(w1, service);
    for await (const chunk of client.read(w1, readOf(length), { signal: never })) {
      assert.equal(chunk.length, service.pieceBytes);
      await sleep(5);
    }
  });

  it("sends a slow consumer no more than its credit allows", async () => {
    const service = new MemoryBlockService();
    await serve(w1, service);
    service.put(blockFile, Buffer.alloc(64 * 1024 * 1024, 7));
    const reader = client.read(w1, readOf(64 * 1024 * 1024), { signal: never });
    const iterator = reader[Symbol.asyncIterator]();
    await iterator.next();
    await settled(() => service.yieldedBytes);
    assert.ok(clientConnection.credit.heldBytes <= 16 * 1024 * 1024);
    assert.ok(service.yieldedBytes <= 18 * 1024 * 1024, `sent ${service.yieldedBytes}`);
    let received = 0;
    for (let next = await iterator.next(); next.done !== true; next = await iterator.next()) {
      received += next.value.length;
    }
    assert.ok(received > 63 * 1024 * 1024);
  });

  it("reads no more from storage than it can send to a stalled consumer", async () => {
    const service = new MemoryBlockService();
    service.pieceBytes = 32 * 1024;
    await serve(w1, service);
    service.put(blockFile, Buffer.alloc(64 * 1024 * 1024, 7));
    const reader = client.read(w1, readOf(64 * 1024 * 1024), { signal: never });
    const iterator = reader[Symbol.asyncIterator]();
    await iterator.next();
    await settled(() => service.yieldedBytes);
    assert.equal(service.yieldedBytes, clientConnection.credit.heldBytes);
    await iterator.return!();
  });

  it("A1: completes 64 concurrent reads while other readers stall", async () => {
    const service = new MemoryBlockService();
    await serve(w1, service);
    const bytes = randomBytes(1_000_000);
    service.put(blockFile, bytes);
    const stalled = Array.from({ length: 32 }, () =>
      client.read(w1, readOf(bytes.length), { signal: never })[Symbol.asyncIterator](),
    );
    await Promise.all(stalled.map((each) => each.next()));
    const all = await Promise.all(
      Array.from({ length: 64 }, () =>
        collect(client.read(w1, readOf(bytes.length), { signal: never })),
      ),
    );
    for (const each of all) assert.ok(each.equals(bytes));
    for (const each of stalled) await each.return!();
    await until(() => service.active === 0, "the worker lets go of stalled streams");
  });

  it("always grants a sender enough credit for its next chunk, for any piece size", async () => {
    const service = new MemoryBlockService();
    service.pieceBytes = 100_000;
    await serve(w1, service);
    const bytes = randomBytes(2_000_000);
    service.put(blockFile, bytes);
    const read = () => client.read(w1, readOf(bytes.length), { signal: never });
    // These readers hold all credit except the minimum reserved for other streams.
    const stalled = Array.from({ length: 16 }, () => read()[Symbol.asyncIterator]());
    await Promise.all(stalled.map((each) => each.next()));
    const all = await Promise.all(Array.from({ length: 8 }, () => collect(read())));
    for (const each of all) assert.ok(each.equals(bytes));
    for (const each of stalled) await each.return!();
  });

  it("opens any number of crossing write chains without deadlock", async () => {
    const [first, second] = [new MemoryBlockService(), new MemoryBlockService()];
    const credit = { streams: 4 };
    await serve(w1, first, credit);
    await serve(w2, second, credit);
    const written = Array.from({ length: 16 }, async (_, i) => {
      const chain = i % 2 === 0 ? [w1, w2] : [w2, w1];
      const of = { ...blockFile, writeId: i as WriteId };
      const writer = await client.openBlockFile(chain, of, { resumeAt: 0, signal: never });
      await writer.write(Buffer.alloc(100_000, i));
      await writer.flush({ sync: false });
      assert.deepEqual(writer.workers, chain);
      await writer.close({ keep: true });
    });
    await Promise.all(written);
  });

  it("reports a corrupt byte instead of delivering it", async () => {
    const raw = await connect({ servers: nats.url });
    raw.subscribe(`${workerSubject(clusterName, w1)}.read.>`, {
      callback: (_, message) => {
        const payload = Buffer.alloc(1000, 1);
        const parts = [{ range: 0, offset: 0, length: 1000, crc: crc32(payload) }];
        const header = { kind: "data", parts } as const;
        const body = encodeMessage(header, payload);
        body[body.length - 10]! ^= 1;
        message.respond(body);
      },
    });
    await raw.flush();
    await assert.rejects(collect(client.read(w1, readOf(1000), { signal: never })), (error) =>
      hasCode(error, "Corrupt"),
    );
    await raw.close();
  });

  it("sends no request to a worker of format 17, and says why it has to wait", async () => {
    const raw = await connect({ servers: nats.url });
    const actions = new Set<string>();
    raw.subscribe(`weir.${clusterName}.w.${w1}.>`, {
      callback: (_, message) => {
        actions.add(message.subject.split(".")[4]!);
        message.respond(encodeMessage({ kind: "error", code: "Unavailable", message: "closed" }));
      },
    });
    await raw.flush();
    const silence = { code: "Unavailable", outcome: "unknown", message: /an earlier release/ };
    await assert.rejects(collect(client.read(w1, readOf(10), {})), silence);
    const open = client.openBlockFile([w1], blockFile, { resumeAt: 0, signal: never });
    await assert.rejects(open, silence);
    await raw.close();
    assert.deepEqual([...actions], ["flow"]);
  });

  it("leaves a client of format 17 without a responder, which makes it wait", async () => {
    await serve(w1, new MemoryBlockService());
    const raw = await connect({ servers: nats.url });
    for (const action of ["read", "open", "put"]) {
      const request = raw.request(`weir.${clusterName}.w.${w1}.${action}.a.1`, "old");
      await assert.rejects(request, /no responders/i);
    }
    await raw.close();
  });

  it("fails immediately if the worker does not exist", async () => {
    await assert.rejects(collect(client.read(w2, readOf(10), { signal: never })), (error) => {
      assert.ok(hasCode(error, "Unavailable"));
      assert.match(error.message, /worker 2/);
      return true;
    });
    await assert.rejects(
      client.openBlockFile([w2], blockFile, { resumeAt: 0, signal: never }),
      (error) => hasCode(error, "Unavailable"),
    );
  });

  it("propagates the worker's error", async () => {
    await serve(w1, new MemoryBlockService());
    await assert.rejects(collect(client.read(w1, readOf(10), { signal: never })), (error) =>
      hasCode(error, "NotFound"),
    );
  });

  it("delivers a correct prefix, then Unavailable, when a worker dies mid-stream", async () => {
    const service = new MemoryBlockService();
    const own = await serve(w1, service);
    const bytes = randomBytes(40_000_000);
    service.put(blockFile, bytes);
    let received = 0;
    await assert.rejects(
      (async () => {
        for await (const chunk of client.read(w1, readOf(bytes.length), { signal: never })) {
          assert.ok(bytes.subarray(received, received + chunk.length).equals(chunk));
          received += chunk.length;
          if (received > 5_000_000) await own.close();
        }
      })(),
      (error) => hasCode(error, "Unavailable"),
    );
    assert.ok(received > 5_000_000 && received < bytes.length);
    const other = new MemoryBlockService();
    other.put(blockFile, bytes);
    await serve(w2, other);
    const rest = readOf(bytes.length - received, received);
    assert.ok(
      (await collect(client.read(w2, rest, { signal: never }))).equals(bytes.subarray(received)),
    );
  });

  it("detects a hung worker by timeout", async () => {
    const raw = await connect({ servers: nats.url });
    raw.subscribe(`${workerSubject(clusterName, w1)}.>`, { callback: () => undefined });
    await raw.flush();
    await assert.rejects(collect(client.read(w1, readOf(10), { signal: never })), (error) => {
      assert.ok(hasCode(error, "Unavailable"));
      assert.match(error.message, /silent/);
      return true;
    });
    await raw.close();
  });

  it("times out on a hung disk in a live worker", async () => {
    const service = new MemoryBlockService();
    service.put(blockFile, Buffer.alloc(100));
    await serve(w1, service, undefined, 300);
    let release = (): void => undefined;
    service.readDelay = service.appendDelay = new Promise((resolve) => {
      release = resolve;
    });
    const isHung = (error: unknown) =>
      hasCode(error, "Unavailable") && error.message.includes("disk or UFS does not respond");
    await assert.rejects(collect(client.read(w1, readOf(10), { signal: never })), isHung);
    const writer = await client.openBlockFile([w1], blockFile, { resumeAt: 100, signal: never });
    const written = writer.write(Buffer.alloc(10)).then(() => writer.flush({ sync: false }));
    await assert.rejects(written, isHung);
    release();
  });

  it("does not mistake a pause of its own process for a worker timeout", async () => {
    const service = new MemoryBlockService();
    await serve(w1, service);
    const bytes = randomBytes(20_000_000);
    service.put(blockFile, bytes);
    const options = { clusterName, logger: silentLogger, deadlineMs: 300 };
    const hasty = createBlockClient(pool, options);
    opened.push(hasty);
    const reading = collect(hasty.read(w1, readOf(bytes.length), { signal: never }));
    await until(() => service.yieldedBytes > 0, "the worker started");
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1000);
    assert.ok((await reading).equals(bytes));
  });

  it("frees the sender when the consumer stops or its signal is aborted", async () => {
    const service = new MemoryBlockService();
    await serve(w1, service);
    service.put(blockFile, Buffer.alloc(50_000_000));
    const reader = client.read(w1, readOf(50_000_000), { signal: never });
    const iterator = reader[Symbol.asyncIterator]();
    await iterator.next();
    await iterator.return!();
    await until(() => service.active === 0, "the worker saw the end of the loop");
    const stop = new AbortController();
    const reading = collect(client.read(w1, readOf(50_000_000), { signal: stop.signal }));
    await until(() => service.active === 1, "the worker started");
    stop.abort(new Error("enough"));
    await assert.rejects(reading, /enough/);
    await until(() => service.active === 0, "the worker saw the abort");
    assert.equal(clientConnection.credit.heldBytes, 0);
  });

  it("stores all data on both workers of a chain after a flush", async () => {
    const [first, second] = [new MemoryBlockService(), new MemoryBlockService()];
    await serve(w1, first);
    await serve(w2, second);
    const bytes = randomBytes(9_999_999);
    const writer = await client.openBlockFile([w1, w2], blockFile, { resumeAt: 0, signal: never });
    await writer.write(bytes);
    await writer.flush({ sync: false });
    assert.deepEqual(writer.workers, [w1, w2]);
    for (const { blockFiles } of [first, second]) {
      assert.ok(blockFiles.get("5.77")!.bytes.equals(bytes));
    }
    await writer.close({ keep: true });
    await assert.rejects(writer.write(bytes), (error) => hasCode(error, "InvalidArgument"));
  });

  it("lets the caller reuse a buffer as soon as its write is accepted", async () => {
    const service = new MemoryBlockService();
    await serve(w1, service);
    const writer = await client.openBlockFile([w1], blockFile, { resumeAt: 0, signal: never });
    const buffer = Buffer.alloc(300_000);
    for (const letter of "abc") await writer.write(buffer.fill(letter));
    await writer.close({ keep: true });
    const wanted = Buffer.concat(["a", "b", "c"].map((letter) => Buffer.alloc(300_000, letter)));
    assert.ok(service.blockFiles.get("5.77")!.bytes.equals(wanted));
  });

  it("reports which worker of a chain died", async () => {
    const [first, second] = [new MemoryBlockService(), new MemoryBlockService()];
    await serve(w1, first);
    const own = await serve(w2, second);
    const writer = await client.openBlockFile([w1, w2], blockFile, { resumeAt: 0, signal: never });
    await writer.write(randomBytes(1_000_000));
    await own.close();
    await assert.rejects(
      (async () => {
        await writer.write(randomBytes(1_000_000));
        await writer.flush({ sync: false });
      })(),
      (error) => {
        assert.ok(hasCode(error, "Unavailable"));
        assert.match(error.message, /worker 2/);
        return true;
      },
    );
    assert.deepEqual(writer.workers, [w1]);
    await writer.close({ keep: false });
  });

  it("continues with the rest of the chain if requested", async () => {
    const [first, second] = [new MemoryBlockService(), new MemoryBlockService()];
    await serve(w1, first);
    const own = await serve(w2, second);
    const bytes = randomBytes(3_000_000);
    const options = { resumeAt: 0, signal: never, degrade: true };
    const writer = await client.openBlockFile([w1, w2], blockFile, options);
    await writer.write(bytes.subarray(0, 1_000_000));
    await own.close();
    await writer.write(bytes.subarray(1_000_000));
    await writer.flush({ sync: false });
    assert.deepEqual(writer.workers, [w1]);
    assert.ok(first.blockFiles.get("5.77")!.bytes.equals(bytes));
    await writer.close({ keep: true });
  });

  it("sends a slow worker no more than its write window", async () => {
    const service = new MemoryBlockService();
    await serve(w1, service);
    let release = (): void => undefined;
    service.appendDelay = new Promise((resolve) => {
      release = resolve;
    });
    const writer = await client.openBlockFile([w1], blockFile, { resumeAt: 0, signal: never });
    const chunk = Buffer.alloc(512 * 1024);
    const writing = (async () => {
      for (let i = 0; i < 40; i++) await writer.write(chunk);
    })();
    await settled(() => writer.length);
    assert.ok(writer.length <= 4 * 1024 * 1024, `${writer.length} in flight`);
    release();
    await writing;
    await writer.close({ keep: true });
    assert.equal(service.blockFiles.get("5.77")!.bytes.length, 40 * chunk.length);
  });

  it("does not treat a missing subject as an outage, and replies only if a reply is expected", async () => {
    const warned: unknown[] = [];
    const logger = { ...silentLogger, warn: (...of: unknown[]) => warned.push(of) };
    const own = await connection(`worker-${w1}`);
    const service = new MemoryBlockService();
    opened.push(
      serveBlocks(own, { clusterName, worker: w1, service, peers: pool, logger, deadlineMs }),
    );
    await own.subscribed(5000);
    const cancel = encodeMessage({ kind: "cancel" });
    clientConnection.send(`${workerSubject(clusterName, w1)}.flow.gone.1`, cancel);
    await assert.rejects(collect(client.read(w1, readOf(10), { signal: never })));
    assert.deepEqual(warned, []);
    for (const reply of [undefined, ""]) {
      const send = () => clientConnection.send(reply ?? "", cancel, reply);
      assert.throws(send, (error) => hasCode(error, "InvalidArgument"));
    }
    assert.throws(
      () => clientConnection.send("a b", cancel),
      (error) => !hasCode(error, "Unavailable"),
    );
  });

  it("fails with Unavailable while NATS is down, and recovers by itself", async () => {
    const service = new MemoryBlockService();
    const own = await serve(w1, service);
    const bytes = randomBytes(30_000_000);
    service.put(blockFile, bytes);
    const reader = client.read(w1, readOf(bytes.length), { signal: never })[Symbol.asyncIterator]();
    await reader.next();
    const writer = await client.openBlockFile(
      [w1],
      { ...blockFile, writeId: 78 as WriteId },
      {
        resumeAt: 0,
        signal: never,
      },
    );
    await writer.write(bytes.subarray(0, 1000));
    await nats.kill();
    await assert.rejects(
      (async () => {
        for (;;) if ((await reader.next()).done === true) return;
      })(),
      (error) => hasCode(error, "Unavailable"),
    );
    await assert.rejects(writer.flush({ sync: false }), (error) => hasCode(error, "Unavailable"));
    await writer.close({ keep: false });
    await assert.rejects(collect(client.read(w1, readOf(10), { signal: never })), (error) => {
      assert.ok(hasCode(error, "Unavailable"));
      assert.ok(error.message.includes(`NATS at ${nats.url} cannot be reached`), error.message);
      return true;
    });
    await nats.start();
    await own.ready(10_000);
    const back = await collect(client.read(w1, readOf(bytes.length), { signal: never }));
    assert.ok(back.equals(bytes));
  });
});
