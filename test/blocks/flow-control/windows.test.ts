/** Counts messages and credit through a real NATS server. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setMaxListeners } from "node:events";
import { LinkProxy } from "../../../bench/scale-out/link-proxy.ts";
import { createBlockClient } from "../../../src/blocks/client.ts";
import { CreditPool } from "../../../src/blocks/flow-control/credit.ts";
import { ReadWindow } from "../../../src/blocks/flow-control/read-window.ts";
import { decodeMessage, encodeMessage, workerSubject } from "../../../src/blocks/messages.ts";
import { serveBlocks } from "../../../src/blocks/server.ts";
import type { BlockRead } from "../../../src/blocks/types.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { checksummed } from "../../../src/lib/codec/chunk-checksums.ts";
import type { InodeId, MountId, WorkerId, WriteId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { natsServerConfig } from "../../../src/security/nats-logins/config.ts";
import { poolOf } from "../../support/block-connection.ts";
import { startDelayProxy } from "../../support/servers/delay-proxy.ts";
import { startNatsServer, type TestNatsServer } from "../../support/servers/nats-server.ts";
import { MemoryBlockService } from "../memory-service.ts";

const [KiB, MiB] = [2 ** 10, 2 ** 20];
const clusterName = "test";
const [w1, w2] = [1 as WorkerId, 2 as WorkerId];
const stored = { inode: 1 as InodeId, writeId: 1 as WriteId };
const written = { inode: 2 as InodeId, writeId: 1 as WriteId };
const ufs = { mountId: 1 as MountId, path: "/a", fingerprint: "a", blockOffset: 0 };
const { signal } = new AbortController();
setMaxListeners(0, signal);

const times = <T>(length: number, run: () => Promise<T>) =>
  Promise.all(Array.from({ length }, run));

async function until(condition: () => boolean): Promise<void> {
  for (let checks = 0; !condition(); checks++) {
    assert.ok(checks < 2000, `never true: ${String(condition)}`);
    await sleep(10);
  }
}

describe("flow control windows", function () {
  this.timeout(60_000);
  const content = randomBytes(4 * MiB);
  const opened: { close(): Promise<void> }[] = [];
  let nats: TestNatsServer;

  before(async () => {
    const options = { clusterName, name: "test", listen: "127.0.0.1:-1", security: undefined };
    nats = await startNatsServer({ config: await natsServerConfig(options) });
  });
  after(() => nats.stop());
  afterEach(async () => {
    for (const each of opened.splice(0).reverse()) await each.close();
  });

  async function serve(worker: WorkerId, credit = new CreditPool()) {
    const service = new MemoryBlockService();
    service.pieceBytes = 512 * KiB;
    service.put(stored, content);
    const peers = poolOf(() => nats, { credit });
    const connection = await peers.connect(worker, 10_000);
    opened.push(peers, serveBlocks(connection, { clusterName, worker, service, peers, logger }));
    await connection.subscribed(10_000);
    return { service, credit };
  }

  /** By default, the stall timeout is too long to have any effect. */
  function connect({ port = nats.port, stallMs = 600_000, deadlineMs = 10_000 } = {}) {
    const url = `nats://127.0.0.1:${port}`;
    const pool = poolOf(() => ({ url }), { reads: new ReadWindow(stallMs) });
    const client = createBlockClient(pool, { clusterName, logger, deadlineMs });
    opened.push(pool, client);
    const seen = { bytes: 0, maxHeldBytes: 0 };
    const whole = { blockFile: stored, blockIndex: 0, blockLength: 4 * MiB, offset: 0 };
    const start = (length: number, more: Partial<BlockRead> = {}, worker = w1, stop = signal) =>
      client.read(worker, { ...whole, length, cache: false, ...more }, { signal: stop });
    const read = async (...request: Parameters<typeof start>) => {
      for await (const chunk of start(...request)) {
        seen.bytes += chunk.length;
        seen.maxHeldBytes = Math.max(seen.maxHeldBytes, pool.credit.heldBytes);
      }
    };
    const write = (chain = [w1]) => client.openBlockFile(chain, written, { resumeAt: 0, signal });
    return { pool, seen, start, read, write };
  }

  /** Returns the number of messages of each kind that the server carries during `work`. */
  async function messagesOf(work: () => Promise<unknown>) {
    const tap = await connect().pool.connect(w1, 10_000);
    const counts: Record<string, number> = {};
    tap.subscribe(">", ({ data }) => {
      const { kind } = decodeMessage(data).header;
      if (kind !== "alive") counts[kind] = (counts[kind] ?? 0) + 1;
    });
    await tap.subscribed(10_000);
    await work();
    await tap.subscribed(10_000);
    return counts;
  }

  it("writes a MiB with two chunks and one grant per replica, however the kernel split it", async () => {
    const [, { service }] = [await serve(w1), await serve(w2)];
    const [body, tail] = [content.subarray(48, MiB), content.subarray(0, 48)];
    const counts = await messagesOf(async () => {
      const writer = await connect().write([w1, w2]);
      await writer.write(body);
      for (let i = 1; i < 16; i++) await writer.write(tail, checksummed(body));
      await writer.close({ keep: true });
    });
    assert.equal(counts["chunk"], 2 * 2 * 16);
    assert.ok(counts["grant"]! <= 2 * 16, `${counts["grant"]} grants`);
    const expected = Buffer.alloc(16 * MiB, content.subarray(0, MiB)).subarray(48);
    assert.ok(service.blockFiles.get("2.1")!.bytes.equals(expected));
  });

  it("writes with any window, down to the guaranteed minimum", async () => {
    for (const [worker, totalBytes] of [32 * KiB, 100_001, 700_000].entries()) {
      const { service } = await serve(
        worker as WorkerId,
        new CreditPool({ streams: 1, totalBytes }),
      );
      const writer = await connect().write([worker as WorkerId]);
      const chunks = [1, 9000, 0, 600_000, 17, 300_000].map((end) => content.subarray(0, end));
      for (const chunk of chunks) await writer.write(chunk);
      await writer.write(...chunks);
      await writer.close({ keep: true });
      assert.ok(service.blockFiles.get("2.1")!.bytes.equals(Buffer.concat([...chunks, ...chunks])));
    }
  });

  it("takes credit back from an idle writer, and restores it on demand", async () => {
    const { credit } = await serve(w1);
    const writer = await connect().write();
    await until(() => credit.heldBytes === 32 * KiB);
    const counts = await messagesOf(async () => {
      await writer.write(content);
      await writer.close({ keep: true });
    });
    assert.equal(counts["chunk"], 1 + 8);
  });

  it("ends a write that releases more credit than it has", async () => {
    const { credit } = await serve(w1);
    const raw = await connect().pool.connect(w1, 10_000);
    const root = workerSubject(clusterName, w1);
    const open = { blockFile: written, resumeAt: 0, chain: [], silenceMs: undefined };
    raw.send(`${root}.open.a.1`, encodeMessage({ kind: "open", ...open }), "reply");
    await until(() => credit.heldBytes > 0);
    raw.send(`${root}.flow.a.1`, encodeMessage({ kind: "release", bytes: 4 * MiB + 1 }));
    await until(() => credit.heldBytes === 0);
  });

  it("reads many parts with one request each, full chunks and no grant", async () => {
    await serve(w1);
    const { read } = connect();
    await read(4 * MiB, { ufs });
    const both = () => Promise.all([read(4 * MiB, { ufs }), read(MiB)]);
    assert.deepEqual(await messagesOf(() => times(8, both)), { read: 16, data: 2 * 40 });
  });

  it("requests likely misses all at once", async () => {
    const { service } = await serve(w1);
    const { read } = connect();
    service.readDelay = until(() => service.active === 12);
    await times(12, () => read(MiB, { ufs }));
  });

  it("does not keep parts waiting for stalled consumers", async () => {
    await serve(w1);
    const { start, read } = connect();
    const stalled = Array.from({ length: 8 }, () => start(4 * MiB)[Symbol.asyncIterator]());
    await Promise.all(stalled.map((each) => each.next()));
    await read(MiB);
    for (const each of stalled) await each.return!();
  });

  it("does not keep parts waiting for another worker's hung disk", async () => {
    const [{ service }] = [await serve(w1), await serve(w2)];
    const { read, seen } = connect({ stallMs: 50 });
    service.readDelay = until(() => seen.bytes === MiB);
    await Promise.all([times(2, () => read(4 * MiB)), read(MiB, {}, w2)]);
  });

  it("keeps the queue of a slow link short, and lets short reads overtake", async () => {
    await serve(w1);
    const link = await LinkProxy.start("127.0.0.1", { host: "127.0.0.1", port: nats.port });
    opened.push(link);
    link.bytesPerSecond = 16 * MiB;
    const { read, seen } = connect({ port: link.port });
    for (let i = 0; i < 10; i++) await read(1);
    const bulk = times(7, () => read(4 * MiB));
    await Promise.all([read(4 * KiB), read(MiB)]);
    assert.ok(seen.bytes <= 18 * MiB, `they came after ${seen.bytes} bytes`);
    await bulk;
    assert.ok(seen.maxHeldBytes <= 10 * MiB, `${seen.maxHeldBytes} bytes were in flight`);
  });

  it("keeps its connections and streams while a window takes long to drain [slow]", async () => {
    const { service } = await serve(w1);
    const link = await LinkProxy.start("127.0.0.1", { host: "127.0.0.1", port: nats.port });
    opened.push(link);
    link.bytesPerSecond = 200_000;
    const [reader, sender] = [connect({ port: link.port }), connect({ port: link.port })];
    const writer = await sender.write();
    // The server's default write deadline, the pings and the idle timeout all allow at most 15 s.
    const slowPhase = sleep(16_000).then(() => (link.bytesPerSecond = Infinity));
    await Promise.all([
      times(3, () => reader.read(4 * MiB)),
      writer.write(content).then(() => writer.close({ keep: true })),
      slowPhase,
    ]);
    assert.equal(reader.seen.bytes, 12 * MiB);
    assert.ok(service.blockFiles.get("2.1")!.bytes.equals(content));
  });

  it("queues no more than a window for a slow reader that cancels its reads", async () => {
    await serve(w1);
    const link = await LinkProxy.start("127.0.0.1", { host: "127.0.0.1", port: nats.port });
    opened.push(link);
    const { pool, read } = connect({ port: link.port });
    const tap = await connect().pool.connect(w1, 10_000);
    let sentBytes = 0;
    tap.subscribe(">", ({ data }) => (sentBytes += decodeMessage(data).payload.length));
    await Promise.all([tap.subscribed(10_000), read(KiB)]);
    link.bytesPerSecond = 50_000;
    for (let round = 0; round < 8; round++) {
      const cancel = new AbortController();
      const before = sentBytes;
      const cancelled = assert.rejects(read(4 * MiB, {}, w1, cancel.signal));
      await until(() => sentBytes > before && sentBytes - before >= pool.credit.heldBytes);
      cancel.abort();
      await cancelled;
    }
    link.bytesPerSecond = Infinity;
    assert.ok(sentBytes <= 11 * MiB, `${sentBytes} bytes were queued`);
    await (await pool.connect(w1, 10_000)).flush();
    assert.equal((await messagesOf(() => read(4 * MiB)))["grant"], undefined);
  });

  it("notices a silent worker while the connection carries other streams", async () => {
    const { service } = await serve(w1);
    const { pool, read } = connect({ deadlineMs: 2000 });
    const raw = await pool.connect(w2, 10_000);
    raw.subscribe(`${workerSubject(clusterName, w2)}.>`, () => undefined);
    await raw.subscribed(10_000);
    // Until then, the other worker sends keep-alives.
    service.readDelay = assert.rejects(read(KiB, {}, w2), { code: "Unavailable" });
    await Promise.all([read(KiB), service.readDelay]);
  });

  it("grows on a link with a long delay, up to the limits", async () => {
    const { credit } = await serve(w1);
    const link = await startDelayProxy(nats.port, 400);
    opened.push(link);
    const { read, write, seen } = connect({ port: link.port });
    await times(16, async () => {
      for (let i = 0; i < 16 && seen.maxHeldBytes <= 12 * MiB; i++) await read(MiB);
    });
    assert.ok(seen.maxHeldBytes > 12 * MiB && seen.maxHeldBytes <= 24 * MiB);
    const writer = await write();
    for (let i = 0; i < 32 && credit.heldBytes <= 6 * MiB; i++) await writer.write(content);
    assert.ok(credit.heldBytes > 6 * MiB && credit.heldBytes <= 16 * MiB);
    await writer.abort();
  });
});
