import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { systemClock } from "../../src/lib/clock.ts";
import type { WorkerId } from "../../src/lib/ids.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { RpcClient } from "../../src/rpc/tcp/client.ts";
import { RpcServer } from "../../src/rpc/tcp/server.ts";
import { workerApi } from "../../src/rpc/protocol/worker-api.ts";
import { BlockLoader } from "../../src/worker/ufs-load/block-loader.ts";
import type { BlockStore } from "../../src/worker/storage/block-store.ts";
import type { BlockFileWriters } from "../../src/worker/storage/sink.ts";
import { serveControl } from "../../src/worker/control-server.ts";
import { BlockLeases } from "../../src/worker/short-circuit/leases.ts";
import {
  blockFileOf,
  flipByte,
  openStore,
  temporaryDirectory,
  twoTiers,
  until,
  write,
} from "./tools.ts";
import { requestOf } from "../../src/blocks/read/wire-tokens.ts";

const MiB = 1024 * 1024;
const options = { deadlineMs: 5000 };

describe("a worker's control server", () => {
  let root: { path: string; remove(): Promise<void> };
  let blockStore: BlockStore;
  let writers: BlockFileWriters;
  let leases: BlockLeases;
  let server: RpcServer;
  /** The masters have registered the worker. */
  let isKnown: boolean;
  const clients: RpcClient[] = [];
  const bytes = randomBytes(MiB);

  const connect = (): RpcClient => {
    const made = new RpcClient({ host: "127.0.0.1", port: server.port, logger: silentLogger });
    clients.push(made);
    return made;
  };
  const readNonces = async (client: RpcClient): Promise<string[]> => {
    const { directories } = await client.call(workerApi.tiers, {}, options);
    return Promise.all(directories.map((each) => readFile(join(each, "nonce"), "utf8")));
  };
  const lease = async (client: RpcClient, inode: number) => {
    const file = { blockFile: blockFileOf(inode), size: MiB, isImmutable: true, keepsAll: true };
    return (await client.call(workerApi.openWhole, { ...file, lease: inode }, options)).file;
  };

  const start = async (leaseMs: number) => {
    isKnown = true;
    leases = new BlockLeases({ blockStore, clock: systemClock, leaseMs });
    const mounts = { get: () => Promise.reject(new Error("there are no mounts")) };
    serveControl(server, {
      blockStore,
      writers,
      loader: new BlockLoader({
        clusterId: () => "cluster",
        blockStore,
        mounts,
        logger: silentLogger,
      }),
      leases,
      uuid: "u",
      logger: silentLogger,
      worker: () => (isKnown ? (1 as WorkerId) : undefined),
      counters: () => [{ name: "x", value: 3 }],
    });
  };
  beforeEach(async () => {
    root = await temporaryDirectory();
    ({ blockStore, writers } = await openStore(twoTiers(root.path, [2 * MiB, 1])));
    server = await RpcServer.listen({ host: "127.0.0.1", port: 0, logger: silentLogger });
    await write(writers, blockFileOf(1), bytes);
    await blockStore.release(blockFileOf(1));
  });
  afterEach(async () => {
    for (const client of clients.splice(0)) client.close();
    await server.close();
    leases.close();
    await blockStore.close();
    await root.remove();
  });

  it("syncs block files for any caller, and reports missing ones", async () => {
    await start(30_000);
    const blockFile = blockStore.peek(blockFileOf(1))!;
    assert.equal(blockFile.syncedRevision, 0);
    const blockFiles = [blockFileOf(2), blockFileOf(1)];
    const answer = await connect().call(workerApi.syncBlockFiles, { blockFiles }, options);
    assert.deepEqual(answer.failed, [0]);
    assert.equal(blockFile.syncedRevision, blockFile.revision);
    // A block file that is being written is synced up to its current length.
    const sink = await writers.open(blockFileOf(3), { resumeAt: 0 });
    await sink.append(bytes.subarray(0, 100));
    await writers.sync(blockFileOf(3));
    assert(blockStore.peek(blockFileOf(3))!.syncedRevision > 0);
    await sink.abort();
  });

  it("does not confirm a sync of a block file that is too short or only cached", async () => {
    await start(30_000);
    await write(writers, blockFileOf(2), bytes.subarray(0, 100));
    const request = { blockFiles: [1, 2, 2].map((each) => blockFileOf(each)), ends: [1, 100, 101] };
    const answer = await connect().call(workerApi.syncBlockFiles, request, options);
    assert.deepEqual(answer.failed, [0, 2]);
  });

  it("syncs a block file that its writer is closing", async () => {
    await start(30_000);
    const sink = await writers.open(blockFileOf(3), { resumeAt: 0 });
    await sink.append(bytes.subarray(0, 100));
    await Promise.all([sink.close({ keep: true }), writers.sync(blockFileOf(3))]);
    const { revision, syncedRevision } = blockStore.peek(blockFileOf(3))!;
    assert.equal(syncedRevision, revision);
  });

  it("A21: grants short-circuit access by nonce, regardless of host name or address", async () => {
    await start(30_000);
    const stranger = connect();
    // This client has the same host name and address, but has not read the nonces.
    assert.equal(await lease(stranger, 1), undefined);
    const wrong = await stranger.call(
      workerApi.proveLocal,
      { nonces: ["", "0".repeat(64)] },
      options,
    );
    assert.deepEqual(wrong.local, [false, false]);
    assert.equal(await lease(stranger, 1), undefined);

    const sharer = connect();
    const nonces = await readNonces(sharer);
    const half = await sharer.call(workerApi.proveLocal, { nonces: ["", nonces[1]!] }, options);
    assert.deepEqual(half.local, [false, true]);
    assert.equal(await lease(sharer, 1), undefined, "it lies in the other directory");
    const whole = await sharer.call(workerApi.proveLocal, { nonces }, options);
    assert.deepEqual(whole.local, [true, true]);
    const address = await lease(sharer, 1);
    assert.ok(address !== undefined);
    assert.equal(address.leaseMs, 30_000);
    assert.ok((await readFile(address.path)).equals(bytes));
    assert.equal(await lease(sharer, 7), undefined, "not here");
    // The proof applies per connection, so the other client still has no access.
    assert.equal(await lease(stranger, 1), undefined);
  });

  it("leases no file before registration, since its data may belong to another cluster", async () => {
    await start(30_000);
    isKnown = false;
    const client = connect();
    await client.call(workerApi.proveLocal, { nonces: await readNonces(client) }, options);
    assert.equal(await lease(client, 1), undefined);
    isKnown = true;
    assert.ok(await lease(client, 1));
  });

  it("shows checksums only to local clients, and checks their reports of corruption", async () => {
    await start(30_000);
    const client = connect();
    const request = { blockFile: blockFileOf(1), blockIndex: 0, offset: 0 };
    const ranges = [{ ...request, blockLength: MiB, length: MiB, cache: true }];
    const crcs = async () =>
      (await client.call(workerApi.locatePages, requestOf(ranges), options)).places[0]?.crcs;
    assert.equal(await crcs(), undefined);
    await client.call(workerApi.proveLocal, { nonces: await readNonces(client) }, options);
    const blockFile = blockStore.peek(blockFileOf(1))!;
    await client.call(workerApi.verifyBlock, request, options);
    assert.deepEqual(await crcs(), [...blockFile.blocks.get(0)!.crcs]);
    await flipByte(blockFile.path, 100);
    await client.call(workerApi.verifyBlock, request, options);
    assert.equal(blockFile.dropped, true);
  });

  it("protects a leased block file from eviction until it is released", async () => {
    await start(30_000);
    const client = connect();
    await client.call(workerApi.proveLocal, { nonces: await readNonces(client) }, options);
    assert.ok(await lease(client, 1));
    await write(writers, blockFileOf(2), bytes);
    await blockStore.release(blockFileOf(2));
    await write(writers, blockFileOf(3), bytes);
    assert.ok(blockStore.report(blockFileOf(1)));
    assert.equal(blockStore.report(blockFileOf(2)), undefined);
    await client.call(workerApi.closeWhole, { lease: 1 }, options);
    assert.equal(blockStore.peek(blockFileOf(1))!.leases, 0);
  });

  it("ends the leases of a client that disconnects, and of one that does not renew [slow]", async () => {
    await start(300);
    const [gone, silent, lively] = [connect(), connect(), connect()];
    for (const client of [gone, silent, lively]) {
      await client.call(workerApi.proveLocal, { nonces: await readNonces(client) }, options);
      assert.ok(await lease(client, 1));
    }
    const blockFile = blockStore.peek(blockFileOf(1))!;
    assert.equal(blockFile.leases, 3);
    gone.close();
    const renewing = setInterval(() => {
      lively.call(workerApi.renewLeases, {}, options).catch(() => undefined);
    }, 50);
    await until(() => blockFile.leases === 1, "only the lively one is left");
    clearInterval(renewing);
    await until(() => blockFile.leases === 0, "the last one does not renew any more");
  });

  it("reports its contents and activity", async () => {
    await start(300);
    const status = await connect().call(workerApi.status, {}, options);
    assert.deepEqual(
      status.tiers.map(({ usedBytes }) => usedBytes),
      [MiB, 0],
    );
    assert.equal(status.blockFiles, 1);
    assert.equal(status.dirtyBytes, 0);
    assert.deepEqual(status.counters, [{ name: "x", value: 3 }]);
  });
});
