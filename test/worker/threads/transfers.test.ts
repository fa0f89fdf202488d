import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setMaxListeners } from "node:events";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { createBlockClient } from "../../../src/blocks/client.ts";
import type { ConnectionPool } from "../../../src/blocks/nats-connection/pool.ts";
import type { BlockRead } from "../../../src/blocks/types.ts";
import { checksummedBytes } from "../../../src/lib/codec/crc32.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { setMemoryLimit } from "../../../src/lib/memory/limit.ts";
import { takeServerWaitMs } from "../../../src/lib/waits.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { poolOf } from "../../support/block-connection.ts";
import { startNatsServer, type TestNatsServer } from "../../support/servers/nats-server.ts";
import { keyOf, SyntheticBucket } from "../../support/servers/synthetic-bucket.ts";
import { blockFileOf, collect, never, readOf, until } from "../tools.ts";
import { clusterName, startThreadedWorker, type ThreadedWorker } from "./threaded-worker.ts";

const MiB = 1024 * 1024;
const content = randomBytes(5 * MiB + 1234);
const set = { files: 1, perDirectory: 1, fileBytes: content.length, content };
const path = keyOf(set, 0);
setMaxListeners(0, never);

for (const maxThreads of [0, 1]) {
  describe(`a cold read with ${maxThreads} data threads`, function () {
    this.timeout(60_000);
    let nats: TestNatsServer;
    let pool: ConnectionPool;
    let worker: ThreadedWorker;
    let bucket: SyntheticBucket;
    let s3: UnderFileSystem;
    let mounted: UnderFileSystem;
    let inode = 0;

    const mount = (server: SyntheticBucket) =>
      openUfs({ uri: `s3://${server.add(set)}`, readOnly: true, options: server.mountOptions });
    before(async () => {
      [nats, bucket] = await Promise.all([startNatsServer(), SyntheticBucket.start()]);
      pool = poolOf(() => nats);
      s3 = await mount(bucket);
      setMemoryLimit(512 * MiB);
      const options = { medium: "MEM", quotaBytes: 256 * MiB, mounted: () => mounted } as const;
      worker = await startThreadedWorker(nats.url, 1, { maxThreads, ...options });
      setMemoryLimit(undefined);
      await writeFile(join(worker.ufsPath, "file"), content);
    });
    beforeEach(async () => {
      mounted = s3;
      await worker.thread();
    });
    after(async () => {
      for (const each of [pool, worker, s3, bucket]) await each.close();
      await nats.stop();
    });

    const requestOf = async (name = path): Promise<BlockRead> => {
      const source = { path: name, fingerprint: (await mounted.stat(name))!.fingerprint };
      return readOf(blockFileOf(++inode), { length: content.length }, source);
    };
    const remotely = (request: BlockRead) =>
      createBlockClient(pool, { clusterName, logger }).read(worker.id, request, { signal: never });
    const check = async (request: BlockRead) => {
      const { offset, length } = request;
      assert.ok(
        (await collect(remotely(request))).equals(content.subarray(offset, offset + length)),
      );
    };

    for (const kind of ["a bucket", "a directory"]) {
      for (const cache of [true, false]) {
        it(`checksums each byte of ${kind} once, off the main thread, ${cache ? "and stores it" : "past the cache"}`, async () => {
          if (kind === "a directory") mounted = worker.ufs;
          const request = { ...(await requestOf(kind === "a bucket" ? path : "file")), cache };
          const [checksummed, moved] = [checksummedBytes(), worker.threads.movedBytes];
          await check(request);
          await worker.loader.settle();
          // The reader, which also runs on this thread, verifies each byte.
          const passes = (checksummedBytes() - checksummed) / content.length;
          assert.equal(Math.round(passes), maxThreads > 0 ? 1 : 2);
          assert.equal(worker.threads.movedBytes > moved, maxThreads > 0);
          if (cache) await check({ ...request, ufs: undefined, verify: true });
        });
      }
    }

    it("serves ranges that cut checksum units", async () => {
      for (const cache of [true, false])
        await check({ ...(await requestOf()), offset: 70_001, length: 3 * MiB + 5, cache });
    });

    it("reuses its memory, but not the bytes that readers got", async () => {
      const kept = await Array.fromAsync(worker.loader.read(await requestOf(), never));
      await worker.loader.settle();
      mounted = worker.ufs;
      await writeFile(join(worker.ufsPath, "zeros"), Buffer.alloc(content.length));
      await collect(worker.loader.read(await requestOf("zeros"), never));
      assert.ok(Buffer.concat(kept).equals(content));
    });

    it("has 64 requests in flight under a memory limit of 512 MiB", async () => {
      const request = { ...(await requestOf()), length: MiB };
      const opened = Promise.withResolvers();
      bucket.gate = () => opened.promise;
      bucket.takeCounts();
      const source = request.ufs!;
      const miss = { reason: "read", signal: never } as const;
      const holds = Array.from({ length: 66 }, () =>
        worker.loader.cacheRange({ ...request, blockFile: blockFileOf(++inode) }, source, miss),
      );
      await until(() => bucket.inFlight === 64, "64 requests");
      opened.resolve(undefined);
      await Promise.all(holds);
      assert.equal(bucket.takeCounts().maxInFlight, 64);
    });

    it("tells a remote reader of the wait for a UFS that fails", async () => {
      const request = await requestOf();
      const stale = { ...request, ufs: { ...request.ufs!, fingerprint: "other" } };
      bucket.gate = () => new Promise((resolve) => setTimeout(resolve, 20));
      for (const cache of [true, false]) {
        let ufsMs = 0;
        const control = { signal: never, onUfsWait: (ms: number) => void (ufsMs += ms) };
        const client = createBlockClient(pool, { clusterName, logger });
        await assert.rejects(collect(client.read(worker.id, { ...stale, cache }, control)));
        assert.ok(ufsMs > 0);
      }
      bucket.gate = undefined;
    });

    it("counts only the wait for the UFS as such", async () => {
      const waitOf = async (others: () => AsyncIterable<Uint8Array>) => {
        const [request, { signal }] = [await requestOf(), new AbortController()];
        await worker.loader.cacheRange(request, request.ufs!, { reason: "read", signal, others });
        return takeServerWaitMs(signal, "ufs");
      };
      const pause = () => new Promise((resolve) => setTimeout(resolve, 20));
      bucket.gate = pause;
      const slowPeer = async function* () {
        await pause();
        yield content;
      };
      assert.equal(await waitOf(slowPeer), undefined);
      assert.ok((await waitOf(async function* () {}))! > 0);
      bucket.gate = undefined;
    });

    if (maxThreads === 0) return;
    it("passes on bytes while they arrive, and resumes after its thread has ended", async () => {
      const slow = await SyntheticBucket.start({ bytesPerSecond: 8 * MiB });
      mounted = await mount(slow);
      try {
        for (const cache of [true, false]) {
          await worker.thread();
          const request = { ...(await requestOf()), cache };
          const chunks: Uint8Array[] = [];
          for await (const chunk of remotely(request))
            if (chunks.push(chunk) === 1) await worker.threads.pool.restart();
          assert.ok(Buffer.concat(chunks).equals(content));
          await worker.loader.settle();
          if (cache) await check({ ...request, ufs: undefined, verify: true });
        }
      } finally {
        await mounted.close();
        await slow.close();
      }
    });
  });
}
