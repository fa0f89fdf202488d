/** Sends a worker well-typed requests of clients and masters that follow no protocol. */
import assert from "node:assert/strict";
import { truncate } from "node:fs/promises";
import { join } from "node:path";
import * as fc from "fast-check";
import type { BlockFileId, BlockFileSink } from "../../src/blocks/types.ts";
import { headerOfPut } from "../../src/blocks/write/put.ts";
import { systemClock } from "../../src/lib/clock.ts";
import { FailureLog } from "../../src/lib/retry/failure-log.ts";
import { unitBytes } from "../../src/lib/codec/chunk-checksums.ts";
import type { WorkerId } from "../../src/lib/ids.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { workerApi } from "../../src/rpc/protocol/worker-api.ts";
import { RpcClient } from "../../src/rpc/tcp/client.ts";
import type { Method } from "../../src/rpc/tcp/method.ts";
import { RpcServer } from "../../src/rpc/tcp/server.ts";
import { WorkerBlockService } from "../../src/worker/block-service.ts";
import { serveControl } from "../../src/worker/control-server.ts";
import { compactPacks } from "../../src/worker/maintenance/compaction.ts";
import { BlockLeases } from "../../src/worker/short-circuit/leases.ts";
import type { BlockFile } from "../../src/worker/block-files/block-file.ts";
import { dropBlockFiles } from "../../src/worker/tasks/cache-tasks.ts";
import { BlockLoader } from "../../src/worker/ufs-load/block-loader.ts";
import { failedAssertionsOf } from "../support/assertions.ts";
import { extremeValues } from "../support/hostile-values.ts";
import { withTempDir } from "../support/temp-dir.ts";
import { blockFileOf, flipByte, never, openStore } from "./tools.ts";

const runs = Number(process.env["WEIR_MODEL_RUNS"] ?? 25);
const blockBytes = 2 * unitBytes;
const sizes = [0, 1, 1000, unitBytes, blockBytes, blockBytes + 1, 3 * blockBytes];
const limits = { deadlineMs: 5000 };

interface Arguments {
  readonly id: BlockFileId;
  readonly size: number;
  readonly flag: boolean;
  readonly seed: number;
}

/** Starts a worker with small tiers. Returns the things that can happen to it. */
async function startWorker(root: string) {
  const tiers = (["MEM", "SSD", "HDD"] as const).map((medium) => ({
    medium,
    directories: [join(root, medium)],
    quotaBytes: 5 * blockBytes,
  }));
  const { blockStore, writers } = await openStore(tiers, 1, blockBytes);
  const mounts = { get: () => Promise.reject(new Error("there are no mounts")) };
  const loader = new BlockLoader({ clusterId: () => "cluster", blockStore, mounts, logger });
  const service = new WorkerBlockService(blockStore, loader, writers);
  const leases = new BlockLeases({ blockStore, clock: systemClock, leaseMs: 60_000 });
  const server = await RpcServer.listen({ host: "127.0.0.1", port: 0, logger });
  const identity = { uuid: "u", worker: () => 1 as WorkerId, counters: () => [] };
  serveControl(server, { blockStore, writers, loader, leases, logger, ...identity });
  const client = new RpcClient({ host: "127.0.0.1", port: server.port, logger });
  const call = <Q, R>(method: Method<Q, R>, request: Q) => client.call(method, request, limits);
  const nonces = blockStore.tiers.map(({ directories }) => directories[0]!.nonce);
  await call(workerApi.proveLocal, { nonces });

  const sinks = new Map<number, BlockFileSink>();
  const lent = new Map<number, number>();
  const lengthOf = (id: BlockFileId) => blockStore.peek(id)?.prefixLength ?? 0;
  const sinkOf = async (id: BlockFileId) => {
    if (sinks.has(id.inode)) return sinks.get(id.inode)!;
    const sink = await service.openBlockFile(id, { resumeAt: lengthOf(id) });
    return sinks.set(id.inode, sink).get(id.inode)!;
  };
  const writerOf = async (id: BlockFileId) => {
    const { begun } = lent.has(id.inode)
      ? { begun: undefined }
      : await call(workerApi.beginBlockFile, { blockFile: id, bootId: 1 });
    if (begun !== undefined) lent.set(id.inode, begun.writer);
    return lent.get(id.inode) ?? 0;
  };
  const stored = (act: (blockFile: BlockFile, rest: Arguments) => unknown) => (all: Arguments) => {
    const blockFile = blockStore.peek(all.id);
    return blockFile && act(blockFile, all);
  };

  const events: ((all: Arguments) => unknown)[] = [
    // Streams
    async ({ id, size }) =>
      sinks.set(id.inode, await service.openBlockFile(id, { resumeAt: size })),
    async ({ id, size }) => (await sinkOf(id)).append(Buffer.alloc(size, 1)),
    async ({ id, size, flag }) => {
      const sink = await sinkOf(id);
      await sink.append(Buffer.alloc(size, 2));
      await sink.flush({ sync: flag, toDisk: size % 2 === 0 });
    },
    async ({ id }) => (await sinkOf(id)).preferDisk?.(),
    ({ id, flag }) => sinks.get(id.inode)?.close({ keep: flag }),
    ({ id }) =>
      sinks
        .get(id.inode)
        ?.abort()
        .finally(() => sinks.delete(id.inode)),
    ({ id, size }) =>
      service.putWhole({
        files: [{ blockFile: id, bytes: Buffer.alloc(size, 3) }],
        token: undefined,
      }),
    // The control port
    async ({ id, size, flag, seed }) => {
      const writer = await writerOf(id);
      const from = seed % 4 === 0 ? sizes[seed % sizes.length]! : lengthOf(id);
      const request = { writer, min: from + size, max: from + size, toDisk: seed % 3 === 0 };
      await truncate((await call(workerApi.growBlockFile, request)).path, from + size);
      const length = Math.min(blockBytes, (from % blockBytes) + size);
      const crcs = Buffer.alloc(4 * Math.ceil(length / unitBytes));
      const blocks = [{ index: Math.floor(from / blockBytes), length, crcs }];
      await call(workerApi.flushBlockFile, { writer, blocks, sync: flag });
    },
    async ({ id, flag }) => {
      const writer = await writerOf(id);
      lent.delete(id.inode);
      await call(workerApi.endBlockFile, { writer, keep: flag });
    },
    ({ id, size, flag, seed }) => {
      const content = Buffer.alloc(size, 4);
      const put = {
        files: [{ blockFile: id, bytes: content }],
        sync: flag,
        toDisk: seed % 2 === 0,
      };
      return call(workerApi.put, { header: headerOfPut(put), payload: content });
    },
    ({ id, size, flag }) => {
      const object = { blockFile: id, size, isImmutable: flag, keepsAll: true };
      return call(workerApi.openWhole, { ...object, lease: id.inode });
    },
    ({ id }) => call(workerApi.closeWhole, { lease: id.inode }),
    ({ id, flag }) => call(workerApi.syncBlockFiles, { blockFiles: [id], toDisk: flag }),
    async ({ id, seed }) => {
      const methods = Object.values(workerApi) as Method<object, unknown>[];
      const method = methods[seed % methods.length]!;
      const known: Record<string, unknown[]> = {
        inode: [id.inode],
        writeId: [id.writeId],
        writer: [...lent.values()],
      };
      if (method.name === workerApi.proveLocal.name) return undefined;
      const values = extremeValues(method.request, (field) => known[field] ?? []);
      return call(method, (await fc.sample(values, { seed, numRuns: 1 }))[0]!);
    },
    // The leader
    ({ id, flag }) => blockStore.release(id, { isInUfs: flag }),
    ({ id, flag }) =>
      dropBlockFiles(
        { kind: "dropBlockFiles", taskId: 1, blockFiles: [id], includesDirty: flag },
        blockStore,
      ),
    stored((blockFile, { flag }) => blockStore.placement.place(blockFile, flag ? "MEM" : "HDD")),
    // The UFS
    ({ id, size }) => blockStore.put(id, Buffer.alloc(1 + (size % blockBytes)), { loaded: true }),
    ({ id, flag }) => {
      const block = { blockFile: id, blockIndex: 0, blockLength: unitBytes };
      const { stripes } = blockStore;
      return flag
        ? stripes.put(block, 0, [Buffer.alloc(unitBytes)])
        : blockStore.whole.prepare({ id, size: unitBytes, isLoad: true }).done;
    },
    // Disk faults and background work
    stored((blockFile) => (blockFile.hasFailedSync = true)),
    stored(async (blockFile) => {
      await flipByte(blockFile.path, blockFile.offset);
      await blockStore.checks.check(blockFile);
    }),
    stored((blockFile) => blockStore.placement.leave(blockFile)),
    stored((blockFile) => blockStore.placement.promote(blockFile, { isAsked: true })),
    () => compactPacks({ blockStore, failures: new FailureLog("compaction", { logger }) }, never),
  ];
  const stop = async () => {
    client.close();
    await server.close();
    leases.close();
    await writers.stop();
    await blockStore.close();
  };
  return { events, stop };
}

const event = fc.record({
  kind: fc.noBias(fc.nat(999)),
  id: fc.constantFrom(1, 2, 3).map((inode) => blockFileOf(inode)),
  size: fc.constantFrom(...sizes),
  flag: fc.boolean(),
  seed: fc.noBias(fc.nat()),
});
/** The events of an inner list are concurrent. */
const batch = fc.array(event, { minLength: 1, maxLength: 3 });
const histories = fc.array(batch, { minLength: 60, maxLength: 100 });

describe("a worker that gets hostile requests", () => {
  it("fails no assertion [slow]", async function () {
    this.timeout(60_000 + 2000 * runs);
    const property = fc.property(histories, (history) =>
      withTempDir(async (root) => {
        const { events, stop } = await startWorker(root);
        const typeErrors: unknown[] = [];
        const run = async ({ kind, ...rest }: Arguments & { kind: number }) => {
          try {
            await events[kind % events.length]!(rest);
          } catch (error) {
            if (error instanceof TypeError) typeErrors.push(error);
          }
        };
        const failed = await failedAssertionsOf(async () => {
          for (const each of history) await Promise.all(each.map(run));
          await stop();
        });
        assert.deepEqual([...failed, ...typeErrors], []);
      }),
    );
    await fc.assert(property, { numRuns: runs, endOnFailure: true });
  });
});
