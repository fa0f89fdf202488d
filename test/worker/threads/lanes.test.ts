import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { createBlockClient } from "../../../src/blocks/client.ts";
import type { ConnectionPool } from "../../../src/blocks/nats-connection/pool.ts";
import { stripeBytes } from "../../../src/blocks/pages.ts";
import { ThreadedBlockClient } from "../../../src/blocks/threads/threaded-client.ts";
import type { BlockClient, BlockFileWriter } from "../../../src/blocks/types.ts";
import { checksummedBytes } from "../../../src/lib/codec/crc32.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { poolOf } from "../../support/block-connection.ts";
import { startNatsServer, type TestNatsServer } from "../../support/servers/nats-server.ts";
import { blockFileOf, collect, never, until } from "../tools.ts";
import { clusterName, startThreadedWorker, type ThreadedWorker } from "./threaded-worker.ts";

const MiB = 1024 * 1024;
/** The block file repeats these bytes. Batches thus end anywhere in a checksum unit. */
const bytes = Buffer.from(new SharedArrayBuffer(3 * MiB + 4321));
bytes.set(randomBytes(bytes.length));

describe("a write with several streams", function () {
  this.timeout(120_000);
  let nats: TestNatsServer;
  let pool: ConnectionPool;
  let workers: ThreadedWorker[];
  let own: BlockClient;
  let id = blockFileOf(0);

  before(async () => {
    nats = await startNatsServer();
    pool = poolOf(() => nats);
    own = createBlockClient(pool, { clusterName, logger });
    const options = { medium: "MEM", quotaBytes: 1024 * MiB } as const;
    workers = [
      await startThreadedWorker(nats.url, 1, { maxThreads: 2, ...options }),
      await startThreadedWorker(nats.url, 2, { maxThreads: 1, ...options }),
      await startThreadedWorker(nats.url, 3, { maxThreads: 0, ...options }),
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

  const chainOf = (to: ThreadedWorker[]) => to.map((each) => each.id);
  const assertStored = async (length: number, holders: ThreadedWorker[]) => {
    const expected = Buffer.alloc(length, bytes);
    for (const { blockStore } of holders) {
      await until(() => blockStore.peek(id)!.writers === 0, "the write ends");
      assert.equal(blockStore.dirtyBytes, length);
      for (let at = 0; at < length; at += stripeBytes) {
        const block = expected.subarray(at, at + stripeBytes);
        const range = { offset: 0, length: block.length };
        assert.ok((await collect(blockStore.read(id, at / stripeBytes, range))).equals(block));
      }
    }
  };

  describe("at the workers", () => {
    const open = (joins: boolean, to = workers, key = "key") => {
      const options = { resumeAt: 0, isLarge: true, degrade: !joins, signal: never };
      return own.openBlockFile(chainOf(to), id, { ...options, lane: { key, joins } });
    };
    const send = async (stream: BlockFileWriter, from: number, to: number) => {
      stream.skip!(from - stream.length);
      await stream.write(bytes.subarray(from, to));
      stream.skip!(0);
    };

    it("is stored in order along the chain, and flushed only without gaps", async () => {
      const [first, second, third] = [await open(false), await open(true), await open(true)];
      await send(third, 2 * MiB + 5, bytes.length);
      await send(first, 0, MiB + 77);
      first.skip!(bytes.length - first.length);
      const flushed = first.flush({ sync: true });
      await until(() => workers.every((each) => each.blockStore.dirtyBytes > MiB), "the start");
      for (const { blockStore } of workers) assert.equal(blockStore.peek(id)!.prefixLength, 0);
      await send(second, MiB + 77, 2 * MiB + 5);
      await flushed;
      for (const { blockStore } of workers)
        assert.equal(blockStore.peek(id)!.prefixLength, bytes.length);
      await first.close({ keep: true });
      await Promise.all([second.abort(), third.abort()]);
      assert.deepEqual(first.workers, chainOf(workers));
      await assertStored(bytes.length, workers);
    });

    it("refuses a lane with another key, and one that repeats bytes or flushes", async () => {
      const to = workers.slice(2);
      const first = await open(false, to);
      await assert.rejects(open(true, to, "other"), { code: "Unavailable" });
      await send(first, 0, 100);
      await first.flush({ sync: false });
      const [repeating, flushing] = [await open(true, to), await open(true, to)];
      await repeating.write(bytes.subarray(0, 10));
      await assert.rejects(repeating.flush({ sync: false }), /continues at 0, expected 100/);
      await assert.rejects(flushing.flush({ sync: false }), /a lane carries only data/);
      await first.close({ keep: true });
      await assertStored(100, to);
    });

    it("frees the threads and keeps the flushed data if it ends with a gap", async () => {
      const [first, lane] = [await open(false), await open(true)];
      await send(first, 0, 100);
      await first.flush({ sync: false });
      await send(lane, MiB, 2 * MiB);
      await send(first, 2 * MiB, 3 * MiB);
      const flushed = first.flush({ sync: false });
      await Promise.all([first.abort(), lane.abort(), assert.rejects(flushed)]);
      await assertStored(100, workers);
      const threads = workers.flatMap((each) => [...each.threads.pool.threads]);
      await until(() => threads.every(({ users }) => users === 0), "the threads are released");
    });
  });

  describe("of a client with data threads", () => {
    let client: ThreadedBlockClient;
    let to: ThreadedWorker[];

    beforeEach(() => {
      const module = "client/executor/client-thread";
      const options = { clusterName, name: "test", logger, deadlineMs: 600_000, maxThreads: 2 };
      const main = { own: createBlockClient(pool, options), pool, security: undefined };
      client = new ThreadedBlockClient({ ...options, ...main, module });
      to = workers.slice(0, 2);
    });
    afterEach(() => client.close());

    const write = (writer: BlockFileWriter, count: number) =>
      Promise.all(Array.from({ length: count }, () => writer.write(bytes.subarray())));
    /** Returns a flushed write that has two streams. */
    const begin = async (isLarge = true) => {
      const threads = [
        await client.threads.acquireForLong(),
        await client.threads.acquireForLong(),
      ];
      for (const thread of threads) thread!.release();
      const options = { resumeAt: 0, signal: never, degrade: true, isLarge };
      const writer = await client.openBlockFile(chainOf(to), id, options);
      while (writer.maxWrites === 2) {
        await write(writer, 1);
        await writer.flush({ sync: false });
      }
      return writer;
    };

    for (const isLarge of [true, false]) {
      it(`passes no main thread, if it began ${isLarge ? "large" : "small"}`, async () => {
        const writer = await begin(isLarge);
        const before = checksummedBytes();
        await write(writer, 4);
        await writer.close({ keep: true });
        // This thread is the main thread of the client and of both workers.
        assert.ok(checksummedBytes() - before < MiB, `${checksummedBytes() - before} bytes`);
        assert.deepEqual(writer.workers, chainOf(to));
        await assertStored(writer.length, to);
        await until(() => client.threads.threads.values().every(({ users }) => users === 0), "end");
      });
    }

    // The client comes last, because a worker keeps the stream of a dead thread for half a minute.
    const crashes = {
      "the first worker": () => to[0]!.threads.pool.restart(),
      "the second worker": () => to[1]!.threads.pool.restart(),
      "the client": () => [...client.threads.threads].at(-1)!.terminate(),
    };
    for (const [name, crash] of Object.entries(crashes)) {
      it(`fails, and keeps the flushed data, if a thread of ${name} dies`, async () => {
        const writer = await begin();
        const flushedLength = writer.length;
        const writing = async () => {
          await Promise.all([write(writer, 2), crash()]);
          for (let i = 0; i < 8; i++) await write(writer, 2);
          await writer.flush({ sync: false });
        };
        await assert.rejects(writing(), { code: "Unavailable" });
        // A later writer displaces any stream that is left.
        for (const { blockStore, writers } of to) {
          assert.equal(blockStore.peek(id)!.prefixLength, flushedLength);
          await (await writers.open(id, { resumeAt: flushedLength })).abort();
        }
        await assertStored(flushedLength, to);
      });
    }
  });
});
