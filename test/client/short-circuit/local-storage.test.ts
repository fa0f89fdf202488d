import assert from "node:assert/strict";
import { mkdtemp, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { LocalBlockFile } from "../../../src/client/short-circuit/local-block-file.ts";
import { LocalStorage } from "../../../src/client/short-circuit/local-storage.ts";
import { sleep, systemClock } from "../../../src/lib/clock.ts";
import { openGuarded } from "../../../src/lib/os/guarded-file.ts";
import type { InodeId, WorkerId, WriteId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import type { WorkerInfo } from "../../../src/rpc/protocol/namespace.ts";
import { RpcServer } from "../../../src/rpc/tcp/server.ts";
import { workerApi } from "../../../src/rpc/protocol/worker-api.ts";
import { crcsOf } from "../../../src/worker/short-circuit/checksums.ts";
import { blockOf } from "../../../src/worker/storage/data-files.ts";
import { eventually } from "../../support/eventually.ts";
import { StuckDisk } from "../../support/stuck-disk.ts";

const worker = 1 as WorkerId;
const blockFile = { inode: 7 as InodeId, writeId: 9 as WriteId };

describe("a short-circuit read", () => {
  let directory: string;
  let server: RpcServer;
  let client: RpcClient;
  let storage: LocalStorage;
  let makeStorage: (connectionTo?: (id: WorkerId) => RpcClient) => LocalStorage;
  /** The nonce that the worker wrote to its tier. The client may see a different one. */
  let nonce: string;
  let length: number;
  let offset: number;
  let content: string;
  const calls: string[] = [];
  const address = () => {
    const firstBlock = crcsOf(blockOf(Buffer.from(content.slice(offset, offset + length))));
    const path = join(directory, "7.9");
    return { path, offset, length, leaseMs: 30_000, blockSizeBytes: 2 ** 20, firstBlock };
  };

  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-tier-"));
    nonce = "the worker's own";
    length = 10;
    offset = 2;
    calls.length = 0;
    await writeFile(join(directory, "nonce"), nonce);
    content = "--0123456789abc";
    await writeFile(join(directory, "7.9"), content);
    server = await RpcServer.listen({ host: "127.0.0.1", port: 0, logger: silentLogger });
    server.handle(workerApi.tiers, async () => ({ directories: [directory] }));
    server.handle(workerApi.proveLocal, async ({ nonces }) => ({
      local: nonces.map((each) => each === nonce),
    }));
    server.handle(workerApi.leaseBlockFile, async () => {
      calls.push("lease");
      return { address: address() };
    });
    server.handle(workerApi.renewLeases, async () => ({ leaseMs: 30_000 }));
    server.handle(workerApi.releaseBlockFiles, async () => {
      calls.push("release");
      return {};
    });
    client = new RpcClient({ host: "127.0.0.1", port: server.port, logger: silentLogger });
    makeStorage = (connectionTo = () => client) =>
      new LocalStorage({
        workers: {
          get: (id) => ({ id, address: connectionTo(id).address }) as WorkerInfo,
          refresh: async () => undefined,
          connection: ({ id }) => connectionTo(id),
        },
        clock: systemClock,
        logger: silentLogger,
        enabled: true,
        diskTimeoutMs: 30_000,
      });
    storage = makeStorage();
  });

  afterEach(async () => {
    await storage.close();
    client.close();
    await server.close();
    await rm(directory, { recursive: true, force: true });
  });

  it("A21: uses the tier's file if the nonce proves that storage is shared", async () => {
    assert.equal(storage.sharesNow(worker), false);
    assert.equal(await storage.shares(worker), true);
    assert.equal(storage.sharesNow(worker), true);
    const local = await storage.open(blockFile, [worker], 10);
    const target = Buffer.alloc(4);
    assert.equal(await local!.read(target, 3), true);
    assert.equal(target.toString(), "3456");
  });

  it("tests a remote worker again as soon as it has moved to another machine", async () => {
    const own = nonce;
    nonce = "the storage of another machine";
    let host = "node-1";
    const other = new LocalStorage({
      workers: {
        get: () => ({ id: worker, address: client.address, host }) as WorkerInfo,
        refresh: async () => undefined,
        connection: () => client,
      },
      clock: systemClock,
      logger: silentLogger,
      enabled: true,
      diskTimeoutMs: 30_000,
    });
    assert.equal(await other.shares(worker), false);
    nonce = own;
    assert.equal(await other.shares(worker), false);
    host = "node-2";
    assert.equal(await other.shares(worker), true);
    await other.close();
  });

  it("A21: is not used if the nonce is wrong or missing, even on the same host", async () => {
    nonce = "another storage, mounted at the same path";
    assert.equal(await storage.shares(worker), false);
    assert.equal(storage.sharesNow(worker), false);
    assert.equal(await storage.open(blockFile, [worker], 10), undefined);
    await rm(join(directory, "nonce"));
    const other = new LocalStorage({
      workers: {
        get: () => ({ id: worker, address: client.address }) as WorkerInfo,
        refresh: async () => undefined,
        connection: () => client,
      },
      clock: systemClock,
      logger: silentLogger,
      enabled: true,
      diskTimeoutMs: 30_000,
    });
    assert.equal(await other.shares(worker), false);
    await other.close();
    assert.deepEqual(calls, []);
  });

  it("leases a block file once for concurrent readers, and survives its eviction", async () => {
    const opened = await Promise.all(
      Array.from({ length: 8 }, () => storage.open(blockFile, [worker], 10)),
    );
    assert(opened.every((each) => each === opened[0]));
    assert.deepEqual(calls, ["lease"]);
    await rm(join(directory, "7.9"));
    const target = Buffer.alloc(10);
    assert.equal(await opened[0]!.read(target, 0), true);
    assert.equal(target.toString(), "0123456789");
  });

  it("falls back to the worker on a disk error", async () => {
    await rm(join(directory, "7.9"));
    // The lowest addresses of a process are unmapped, so reading them fails with EIO.
    await symlink("/proc/self/mem", join(directory, "7.9"));
    const local = await storage.open(blockFile, [worker], 10);
    assert.equal(await local!.read(Buffer.alloc(4), 0), false);
  });

  it("falls back without blocking when the disk hangs", async () => {
    const disk = new StuckDisk(directory);
    const file = await openGuarded(disk, join(directory, "7.9"), "r");
    const place = { base: 2, length: 10, inMemory: false };
    const local = new LocalBlockFile(file, place);
    assert.equal(await local.read(Buffer.alloc(4), 0), true);
    const answer = disk.hang();
    assert.equal(await local.read(Buffer.alloc(4), 0), false);
    await local.retire();
    answer();
  });

  it("closes its descriptors when the worker and its leases are gone [slow]", async () => {
    await storage.open(blockFile, [worker], 10);
    await server.close();
    await eventually(
      "the block file to be given up",
      () => storage.opened(blockFile) === undefined,
    );
  });

  it("reacquires the lease of a held file after a reconnect, until the file is released [slow]", async () => {
    assert.equal(await storage.hold(blockFile, [worker], 10), undefined, "its file has more");
    await storage.close();
    storage = makeStorage();
    [offset, length] = [0, 15];
    const held = await storage.hold(blockFile, [worker], 15);
    assert.ok(held!.descriptor > 0);
    calls.length = 0;
    storage.sharing.forget(client);
    await eventually("the lease is taken anew", async () => calls.includes("lease"));
    held!.release();
    calls.length = 0;
    storage.sharing.forget(client);
    await sleep(1100);
    assert.deepEqual(calls, []);
  });

  it("releases the leases of idle files, but not of files being read or held [slow]", async () => {
    [offset, length] = [0, 15];
    const [read, held] = [8, 9].map((inode) => ({ ...blockFile, inode: inode as InodeId }));
    await storage.open(read!, [worker], 15);
    await storage.hold(held!, [worker], 15);
    await storage.open(blockFile, [worker], 15);
    await eventually("a lease to come back", () => {
      storage.opened(read!);
      return calls.includes("release");
    });
    const areOpen = [blockFile, read!, held!].map((each) => storage.opened(each) !== undefined);
    assert.deepEqual(areOpen, [false, true, true]);
  });

  it("releases an incomplete replica and tries the next co-located worker", async () => {
    const lengths = [3, 10];
    server.handle(workerApi.leaseBlockFile, async () => {
      length = lengths.shift()!;
      return { address: address() };
    });
    const next = 2 as WorkerId;
    // Workers are told apart by their addresses.
    const toNext = new RpcClient({ host: "localhost", port: server.port, logger: silentLogger });
    await storage.close();
    storage = makeStorage((id) => (id === next ? toNext : client));
    try {
      assert.equal((await storage.open(blockFile, [worker, next], 10))?.length, 10);
      await eventually("the first lease to come back", () => {
        assert.ok(storage.opened(blockFile), "the second is in use");
        return calls.includes("release");
      });
    } finally {
      toNext.close();
    }
  });

  it("does not return bytes that have not arrived yet", async () => {
    assert.equal(await storage.open(blockFile, [worker], 11), undefined);
  });
});
