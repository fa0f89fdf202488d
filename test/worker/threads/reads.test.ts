import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setMaxListeners } from "node:events";
import { truncate, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { createBlockClient } from "../../../src/blocks/client.ts";
import type { ConnectionPool } from "../../../src/blocks/nats-connection/pool.ts";
import { pageBytes } from "../../../src/blocks/pages.ts";
import { readRange } from "../../../src/blocks/read/whole-range.ts";
import type { BlockRead } from "../../../src/blocks/types.ts";
import { unitBytes } from "../../../src/lib/codec/chunk-checksums.ts";
import { checksummedBytes } from "../../../src/lib/codec/crc32.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { poolOf } from "../../support/block-connection.ts";
import { startNatsServer, type TestNatsServer } from "../../support/servers/nats-server.ts";
import { blockFileOf, collect, flipByte, never, readOf, until, write } from "../tools.ts";
import { clusterName, startThreadedWorker, type ThreadedWorker } from "./threaded-worker.ts";

const MiB = 1024 * 1024;
const bytes = randomBytes(5 * MiB + 1234);
setMaxListeners(0, never);

for (const [medium, maxThreads] of [
  ["MEM", 0],
  ["MEM", 1],
  ["SSD", 1],
] as const) {
  describe(`a remote read from ${medium} with ${maxThreads} data threads`, function () {
    this.timeout(60_000);
    let nats: TestNatsServer;
    let pool: ConnectionPool;
    let worker: ThreadedWorker;
    let inode = 0;

    before(async () => {
      nats = await startNatsServer();
      pool = poolOf(() => nats);
      worker = await startThreadedWorker(nats.url, 1, { medium, maxThreads });
      await writeFile(join(worker.ufsPath, "file"), bytes);
    });
    beforeEach(() => worker.thread());
    after(async () => {
      await pool.close();
      await worker.close();
      await nats.stop();
    });

    const check = async (whole: BlockRead, offset = 0, length = bytes.length - offset) => {
      const client = createBlockClient(pool, { clusterName, logger });
      const chunks = client.read(worker.id, { ...whole, offset, length }, { signal: never });
      assert.ok((await collect(chunks)).equals(bytes.subarray(offset, offset + length)));
    };
    const dirty = async () => {
      const request = readOf(blockFileOf(++inode), { length: bytes.length });
      await write(worker.writers, request.blockFile, bytes);
      return { request, stored: worker.blockStore.peek(request.blockFile)! };
    };
    /** Caches all but the first page, as a stripe. */
    const cached = async () => {
      const source = { path: "file", fingerprint: (await worker.ufs.stat("file"))!.fingerprint };
      const request = readOf(blockFileOf(++inode), { length: bytes.length }, source);
      await check(request, pageBytes);
      await worker.loader.settle();
      return { request, stored: worker.blockStore.stripes.find(request, MiB, MiB + 1)!.blockFile };
    };
    const idle = () =>
      until(() => [...worker.threads.pool.threads].every(({ users }) => users === 0), "the end");

    it("checksums each byte once, at the reader", async () => {
      const { threads } = worker;
      for (const { request } of [await dirty(), await cached()]) {
        await idle();
        const counts = () => [checksummedBytes(), threads.checksummedBytes, threads.movedBytes];
        const before = counts();
        await check(request, MiB, 4 * MiB);
        await idle();
        const added = counts().map((count, i) => count - before[i]!);
        assert.deepEqual(added, [4 * MiB, 0, maxThreads * 4 * MiB]);
      }
    });

    it("serves concurrent ranges that cut units or start with a miss", async () => {
      const { request } = await cached();
      const offsets = [0, 1, unitBytes, pageBytes + 77, MiB - 1];
      const lengths = [unitBytes, 100_000, MiB + 1, undefined];
      await Promise.all(offsets.flatMap((at) => lengths.map((each) => check(request, at, each))));
    });

    it("replaces a corrupt page, whether the read covers its unit or cuts it", async () => {
      const { request, stored } = await cached();
      const { checks } = worker.blockStore;
      for (const [from, to] of [
        [MiB, 4 * MiB],
        [2 * MiB + 5, 4 * MiB],
        [MiB, 2 * MiB + 20],
      ] as const) {
        const [damaged, loaded] = [checks.damagedBlocks, worker.loader.storeBytes];
        await flipByte(stored.path, 2 * MiB + 10);
        await check(request, from, to - from);
        await worker.loader.settle();
        assert.equal(checks.damagedBlocks, damaged + 1);
        assert.equal(worker.loader.storeBytes, loaded + pageBytes);
      }
    });

    it("answers a short probe only with bytes that are cached and intact", async () => {
      const client = createBlockClient(pool, { clusterName, logger });
      const probe = (request: BlockRead, offset: number, length = 4096) =>
        readRange(client, worker.id, {
          ...request,
          ufs: undefined,
          purpose: "probe",
          offset,
          length,
        });
      for (const { request, stored } of [await cached(), await dirty()]) {
        for (const at of [MiB, MiB + unitBytes - 7, bytes.length - 4096 - 1234])
          assert.ok(bytes.subarray(at, at + 4096).equals(await probe(request, at)));
        assert.ok(bytes.subarray(-9).equals(await probe(request, bytes.length - 9, 9)));
        await assert.rejects(probe(request, bytes.length - 9, 10), { code: "InvalidArgument" });
        await flipByte(stored.path, MiB + 10);
        await assert.rejects(probe(request, MiB), { code: "Corrupt" });
      }
    });

    it("sends the short ranges of one request from a thread, each with its own outcome", async () => {
      const client = createBlockClient(pool, { clusterName, logger });
      const { request, stored } = await dirty();
      const length = 110_000;
      const offsets = Array.from({ length: 20 }, (_, i) => i * 2 * unitBytes);
      const readAll = () =>
        Promise.allSettled(
          offsets.map((offset) => readRange(client, worker.id, { ...request, offset, length })),
        );
      // A disk's reads may end one by one, and a single short range is not worth a thread.
      const before = worker.threads.movedBytes;
      await readAll();
      await idle();
      if (medium === "MEM")
        assert.equal(worker.threads.movedBytes - before, maxThreads * offsets.length * length);
      await flipByte(stored.path, offsets[3]! + 10);
      for (const [i, result] of (await readAll()).entries()) {
        if (result.status === "rejected")
          assert.deepEqual([i, (result.reason as { code: string }).code], [3, "Corrupt"]);
        else assert.ok(result.value.equals(bytes.subarray(offsets[i], offsets[i]! + length)));
      }
    });

    it("falls back to the UFS where a cached file is too short", async () => {
      const { request, stored } = await cached();
      await truncate(stored.path, 4.75 * MiB);
      await check(request, pageBytes);
    });

    it("marks corrupt dirty data, and still serves its intact parts", async () => {
      const { request, stored } = await dirty();
      await flipByte(stored.path, MiB);
      await assert.rejects(check(request), { code: "Corrupt" });
      assert.deepEqual([...stored.damaged], [0]);
      await check(request, 2 * MiB);
    });

    if (maxThreads === 0) return;
    it("succeeds if the thread dies after sending a part of it", async () => {
      const { request } = await dirty();
      const thread = (await worker.thread())!;
      const call = thread.call.bind(thread);
      thread.call = async (name, ...args): Promise<never> => {
        await call(name, ...args);
        await thread.terminate();
        return (await call(name, ...args)) as never;
      };
      await check(request, 777);
      assert.ok(!worker.threads.pool.threads.has(thread));
    });
  });
}
