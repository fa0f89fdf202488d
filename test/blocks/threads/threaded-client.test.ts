import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createBlockClient } from "../../../src/blocks/client.ts";
import { BlockConnection } from "../../../src/blocks/nats-connection/connection.ts";
import { recycle } from "../../../src/lib/memory/buffer-pool.ts";
import { serveBlocks } from "../../../src/blocks/server.ts";
import { ThreadedBlockClient } from "../../../src/blocks/threads/threaded-client.ts";
import { blockFileName, type BlockRead } from "../../../src/blocks/types.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { NatsAccount } from "../../../src/security/nats-logins/account.ts";
import { natsServerConfig } from "../../../src/security/nats-logins/config.ts";
import { ensureCredentials } from "../../../src/security/tls/authority.ts";
import { certsLayout, Credentials, loadSecrets } from "../../../src/security/tls/credentials.ts";
import { poolOf } from "../../support/block-connection.ts";
import { eventually } from "../../support/eventually.ts";
import { startNatsServer } from "../../support/servers/nats-server.ts";
import { MemoryBlockService } from "../memory-service.ts";

const MiB = 1024 * 1024;
const clusterName = "weir";
const worker = 1 as WorkerId;
const bytes = randomBytes(3 * MiB + 12_345);
const fileOf = (writeId: number) => ({ inode: 5 as InodeId, writeId: writeId as WriteId });
const { length } = bytes;
const whole = { blockFile: fileOf(1), blockIndex: 0, blockLength: length, offset: 0, length };
const { signal } = new AbortController();

describe("a block client with data threads", function () {
  this.timeout(120_000);
  const service = new MemoryBlockService();
  const cleanUps: (() => unknown)[] = [];
  let client: ThreadedBlockClient;
  let revokeServer: () => void;
  let hasMasters = true;

  before(async () => {
    const certsDir = mkdtempSync(join(tmpdir(), "weir-thread-certs-"));
    cleanUps.push(() => rmSync(certsDir, { recursive: true }));
    await ensureCredentials(certsDir, clusterName);
    const config = loadConfig({ flags: { "security.certsDir": certsDir } });
    const [secrets, pem] = [loadSecrets(config), certsLayout(certsDir).certificate("worker")];
    const files = { secrets, certFile: pem, keyFile: pem };
    const named = { clusterName, name: "test", logger, deadlineMs: 600_000 };
    const text = await natsServerConfig({ ...named, listen: "127.0.0.1:-1", security: files });
    const nats = await startNatsServer({ config: text });
    const account = new NatsAccount(secrets[0]!, { clusterName, server: "test" });
    const credentials = new Credentials(config, "worker");
    revokeServer = () => credentials.revocations.add([credentials.certificateId!]);
    const login = async () => {
      if (!hasMasters) throw new WeirError("Unavailable", "Cannot log in: no master answers");
      return account.clientLogin("ann", Date.now() + 3_600_000);
    };
    const security = { credentials, login };
    const pool = poolOf(() => nats, { security });
    const connection = new BlockConnection({
      ...named,
      server: { url: nats.url, name: "test" },
      security: { credentials, login: () => account.workerLogin("worker") },
    });
    const served = serveBlocks(connection, { ...named, worker, service, peers: pool });
    const own = createBlockClient(pool, named);
    const limits = { maxThreads: 1, module: "client/executor/client-thread" };
    client = new ThreadedBlockClient({ ...named, ...limits, own, pool, security });
    cleanUps.push(() => nats.stop());
    for (const each of [connection, pool, served, client]) cleanUps.push(() => each.close());
    service.put(whole.blockFile, bytes);
    await connection.ready(30_000);
  });

  after(async () => {
    for (const cleanUp of cleanUps.reverse()) await cleanUp();
  });

  /** Reads and checks a range. Returns how many of its bytes a data thread has received. */
  async function read(change: Partial<BlockRead> = {}, afterChunk?: () => Promise<void>) {
    const request = { ...whole, cache: false, ...change };
    let [at, sharedBytes] = [request.offset, 0];
    for await (const chunk of client.read(worker, request, { signal })) {
      assert.ok(bytes.subarray(at, (at += chunk.length)).equals(chunk));
      if (chunk.buffer instanceof SharedArrayBuffer) sharedBytes += chunk.length;
      recycle(chunk);
      await afterChunk?.();
    }
    assert.equal(at, request.offset + request.length);
    return sharedBytes;
  }

  async function withThread(): Promise<void> {
    (await client.threads.acquireForLong())!.release();
    await eventually("a read on the thread", async () => (await read()) === length);
  }

  /** Stalls the worker's reads after their first piece, until the result is called. */
  function stall(): () => void {
    let resume!: () => void;
    const delay = new Promise<void>((resolve) => (resume = resolve));
    const before = service.yieldedBytes;
    const get = () => (service.yieldedBytes > before ? delay : undefined);
    Object.defineProperty(service, "readDelay", { get });
    return resume;
  }

  const openLarge = (writeId: number) =>
    client.openBlockFile([worker], fileOf(writeId), { resumeAt: 0, signal, isLarge: true });

  it("starts no thread for small transfers", async () => {
    await read({ length: 256 * 1024 });
    const writer = await client.openBlockFile([worker], fileOf(2), { resumeAt: 0, signal });
    await writer.close({ keep: false });
    assert.equal(client.threads.threads.size, 0);
  });

  it("reads and writes on the main thread while no master issues logins", async () => {
    await read({ length: 1 });
    hasMasters = false;
    await (await openLarge(3)).close({ keep: true });
    assert.equal(await read(), 0);
    hasMasters = true;
  });

  it("reads on a thread, and passes errors on", async () => {
    await withThread();
    for (let offset = 0; offset < 8; offset++) {
      assert.equal(await read({ offset, length: length - offset }), length - offset);
      await assert.rejects(read({ blockFile: fileOf(99) }), { code: "NotFound" });
    }
  });

  it("reports the reads that wait for a thread's window", async () => {
    // A new thread has the smallest window.
    await client.threads.restart();
    await withThread();
    const resume = stall();
    const events: boolean[] = [];
    const control = { signal, onQueued: (isQueued: boolean) => void events.push(isQueued) };
    const reads = [1, 2, 3].map(async () => {
      for await (const chunk of client.read(worker, { ...whole, cache: false }, control))
        recycle(chunk);
    });
    await eventually("the wait", () => events.length > 0).finally(resume);
    await Promise.all(reads);
    assert.deepEqual(events, [true, false]);
  });

  it("cancels a read at the worker, and frees its buffers", async () => {
    await withThread();
    const before = service.cancelled;
    const resume = stall();
    const giveUp = () => Promise.reject(new Error("enough"));
    await assert.rejects(read({}, giveUp), /enough/);
    // This follows the cancellation on the same connection.
    await assert.rejects(read({ blockFile: fileOf(99) }));
    resume();
    await eventually("the cancellation", async () => service.cancelled > before);
    assert.equal([...client.threads.threads][0]!.users, 0);
  });

  it("keeps flushed data and completes a read when the thread dies", async () => {
    await withThread();
    const writer = await openLarge(4);
    const ends = [0, 100, 100 + MiB, length];
    await writer.write(...ends.slice(1).map((end, i) => bytes.subarray(ends[i], end)));
    await writer.flush({ sync: true });
    await writer.write(bytes);
    const resume = stall();
    assert.equal(await read({}, () => client.threads.restart().then(resume)), service.pieceBytes);
    await assert.rejects(writer.flush({ sync: false }), { code: "Unavailable" });
    await writer.abort();
    assert.ok(service.blockFiles.get(blockFileName(fileOf(4)))!.bytes.equals(bytes));
  });

  it("ends a thread's connection when the server's certificate is revoked", async () => {
    await withThread();
    const resume = stall();
    const reading = read({}, async () => revokeServer()).finally(resume);
    await assert.rejects(reading, /NATS at .* cannot be reached/);
  });
});
