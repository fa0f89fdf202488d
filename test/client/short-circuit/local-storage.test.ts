import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { mkdtemp, rm, stat, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { LocalStorage } from "../../../src/client/short-circuit/local-storage.ts";
import { sleep, systemClock } from "../../../src/lib/clock.ts";
import type { InodeId, WorkerId, WriteId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import type { WorkerInfo } from "../../../src/rpc/protocol/types/workers.ts";
import { RpcServer } from "../../../src/rpc/tcp/server.ts";
import { workerApi } from "../../../src/rpc/protocol/worker-api.ts";
import { eventually } from "../../support/eventually.ts";

const worker = 1 as WorkerId;
const blockFile = { inode: 7 as InodeId, writeId: 9 as WriteId };

describe("a co-located worker's storage", () => {
  let directory: string;
  let server: RpcServer;
  let client: RpcClient;
  let storage: LocalStorage;
  let makeStorage: (connectionTo?: (id: WorkerId) => RpcClient) => LocalStorage;
  /** The nonce that the worker wrote to its tier. The client may see a different one. */
  let nonce: string;
  const content = "0123456789";
  const wanted = { blockFile, size: content.length, isImmutable: true };
  const calls: string[] = [];
  /** The `st_ino` that the worker names in its next responses, instead of the true one. */
  let wrongIds: number[];
  /** If it is set, the time that `storage` measures stands still. */
  let nowMs: number | undefined;

  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-tier-"));
    nonce = "the worker's own";
    [wrongIds, nowMs] = [[], undefined];
    calls.length = 0;
    await writeFile(join(directory, "nonce"), nonce);
    await writeFile(join(directory, "7.9"), content);
    server = await RpcServer.listen({ host: "127.0.0.1", port: 0, logger: silentLogger });
    server.handle(workerApi.tiers, async () => ({ directories: [directory] }));
    server.handle(workerApi.proveLocal, async ({ nonces }) => ({
      local: nonces.map((each) => each === nonce),
    }));
    server.handle(workerApi.openWhole, async () => {
      calls.push("lease");
      const path = join(directory, "7.9");
      return {
        file: { path, fileId: wrongIds.shift() ?? (await stat(path)).ino, leaseMs: 30_000 },
      };
    });
    server.handle(workerApi.renewLeases, async () => ({ leaseMs: 30_000 }));
    server.handle(workerApi.closeWhole, async () => {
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
        clock: { ...systemClock, monotonicMs: () => nowMs ?? performance.now() },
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
    assert.equal(storage.sharing.isProven(worker), false);
    assert.equal((await storage.sharing.prove(worker)) !== undefined, true);
    assert.equal(storage.sharing.isProven(worker), true);
    const held = (await storage.hold(wanted, [worker]))!;
    await rm(join(directory, "7.9"));
    assert.equal(readFileSync(held.descriptor, "utf8"), content);
    held.release();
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
    assert.equal((await other.sharing.prove(worker)) !== undefined, false);
    nonce = own;
    assert.equal((await other.sharing.prove(worker)) !== undefined, false);
    host = "node-2";
    assert.equal((await other.sharing.prove(worker)) !== undefined, true);
    await other.close();
  });

  it("A21: is not used if the nonce is wrong or missing, even on the same host", async () => {
    nonce = "another storage, mounted at the same path";
    assert.equal((await storage.sharing.prove(worker)) !== undefined, false);
    assert.equal(storage.sharing.isProven(worker), false);
    assert.equal(await storage.hold(wanted, [worker]), undefined);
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
    assert.equal((await other.sharing.prove(worker)) !== undefined, false);
    await other.close();
    assert.deepEqual(calls, []);
  });

  it("releases a file that is not the verified one, and tries the next co-located worker", async () => {
    wrongIds = [1];
    const next = 2 as WorkerId;
    // Workers are told apart by their addresses.
    const toNext = new RpcClient({ host: "localhost", port: server.port, logger: silentLogger });
    await storage.close();
    storage = makeStorage((id) => (id === next ? toNext : client));
    try {
      const held = await storage.hold(wanted, [worker, next]);
      await eventually("the first lease to come back", async () => calls.includes("release"));
      assert.deepEqual(calls.toSorted(), ["lease", "lease", "release"]);
      held!.release();
    } finally {
      toNext.close();
    }
  });

  it("asks once for the opens of a read-only file that overlap, unless it has changed", async () => {
    nowMs = 0;
    const hold = async (file = wanted) => (await storage.hold(file, [worker]))!;
    const [first, second] = await Promise.all([hold(), hold()]);
    first.release();
    first.release();
    const third = await hold();
    second.release();
    assert.equal(readFileSync(third.descriptor, "utf8"), content);
    assert.deepEqual(calls, ["lease"]);

    const path = join(directory, "7.9");
    const { ctimeMs } = await stat(path);
    await eventually("another ctime", async () => {
      await writeFile(path, content);
      return (await stat(path)).ctimeMs !== ctimeMs;
    });
    const changed = await hold();
    assert.deepEqual(calls, ["lease", "lease"]);
    nowMs = 1000;
    const later = await hold();
    nowMs = 2000;
    const mutable = await Promise.all([1, 2].map(() => hold({ ...wanted, isImmutable: false })));
    assert.equal(calls.length, 5);
    for (const each of [third, changed, later, ...mutable]) each.release();
    await eventually("the leases to come back", async () => calls.length === 10);
  });

  it("does not use a file of another size", async () => {
    for (const size of [9, 11])
      assert.equal(await storage.hold({ ...wanted, size }, [worker]), undefined);
  });

  it("reacquires the lease of a held file after a reconnect, until the file is released [slow]", async () => {
    const held = await storage.hold(wanted, [worker]);
    calls.length = 0;
    storage.sharing.forget(client);
    await eventually("the lease is taken anew", async () => calls.includes("lease"));
    held!.release();
    await eventually("the lease to come back", async () => calls.includes("release"));
    calls.length = 0;
    storage.sharing.forget(client);
    await sleep(1100);
    assert.deepEqual(calls, []);
  });
});
