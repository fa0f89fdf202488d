/** Opens a large read-only file for passthrough on a real worker, alone or beside one on another host. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { copyFile, link, mkdir, readFile, stat, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { mock } from "node:test";
import { pageBytes } from "../../../src/blocks/pages.ts";
import type { BlockRead } from "../../../src/blocks/types.ts";
import { LocalStorage } from "../../../src/client/short-circuit/local-storage.ts";
import { systemClock as clock } from "../../../src/lib/clock.ts";
import { checksummedBytes } from "../../../src/lib/codec/crc32.ts";
import type { MountId, WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { workerApi } from "../../../src/rpc/protocol/worker-api.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import { RpcServer } from "../../../src/rpc/tcp/server.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { serveControl } from "../../../src/worker/control-server.ts";
import { BlockLeases } from "../../../src/worker/short-circuit/leases.ts";
import { fillingIdOf } from "../../../src/worker/block-files/block-file.ts";
import { findCached } from "../../../src/worker/tasks/cache-tasks.ts";
import { copyBlockFile, type CopyTask } from "../../../src/worker/tasks/replicate-task.ts";
import { BlockLoader } from "../../../src/worker/ufs-load/block-loader.ts";
import { eventually } from "../../support/eventually.ts";
import { peersOf, workerInfoOf } from "../peers-of.ts";
import { blockFileOf, collect, flipByte, never, openStore, shuffled } from "../tools.ts";
import { temporaryDirectory } from "../tools.ts";
import { requestOf } from "../../../src/blocks/read/wire-tokens.ts";

const MiB = 1024 * 1024;
const blockSizeBytes = 2 * MiB;
const size = 10 * MiB + 12_345;
const bytes = randomBytes(size);
const own = 1 as WorkerId;
const file = blockFileOf(1);
const pageCount = Math.ceil(size / pageBytes);

describe("a large read-only file", function () {
  this.timeout(60_000);
  let root: Awaited<ReturnType<typeof temporaryDirectory>>;
  let ufs: UnderFileSystem;
  let object: { mountId: MountId; path: string; fingerprint: string };
  let workers: Awaited<ReturnType<typeof startWorker>>[] = [];
  let settings: { hosts: number; quotas: number[]; clusterVersion: number };
  let connection: RpcClient;
  let local: LocalStorage;
  const client = {
    read: (id: WorkerId, request: BlockRead): AsyncIterable<Uint8Array> =>
      workers[id - 1]!.loader.read(request, never),
  };

  async function startWorker(id: WorkerId, bootId: number) {
    const tiers = settings.quotas.map((quotaBytes, i) => {
      const medium = i === 0 ? ("MEM" as const) : ("SSD" as const);
      return { medium, directories: [join(root.path, `${id}-${i}`)], quotaBytes };
    });
    const rest = [blockSizeBytes, clock, undefined, settings.clusterVersion] as const;
    const { blockStore, writers } = await openStore(tiers, bootId, ...rest);
    const others = settings.hosts === 1 ? [] : [(3 - id) as WorkerId];
    const peers = peersOf({ own: id, others, client, blockSizeBytes, isAlone: false });
    const mounts = { get: () => Promise.resolve(ufs) };
    const loader = new BlockLoader({ clusterId: () => "c", blockStore, mounts, peers, logger });
    const leases = new BlockLeases({ blockStore, clock, leaseMs: 30_000 });
    const server = await RpcServer.listen({ host: "127.0.0.1", port: 0, logger });
    const identity = { uuid: "u", worker: () => id, counters: () => [] };
    serveControl(server, { blockStore, writers, loader, leases, logger, ...identity });
    return { blockStore, writers, loader, leases, server };
  }

  async function boot(bootId = 1) {
    const ids = [1, 2].slice(0, settings.hosts) as WorkerId[];
    workers = await Promise.all(ids.map((id) => startWorker(id, bootId)));
    connection = new RpcClient({ host: "127.0.0.1", port: workers[0]!.server.port, logger });
    const known = {
      get: () => workerInfoOf(own, { address: connection.address }),
      refresh: async () => undefined,
      connection: () => connection,
    };
    local = new LocalStorage({
      workers: known,
      clock,
      logger,
      enabled: true,
      diskTimeoutMs: 30_000,
    });
  }

  async function stop() {
    await local.close();
    connection.close();
    for (const { server, leases, loader, blockStore } of workers) {
      for (const each of [server, leases, loader, blockStore]) await each.close();
    }
  }

  async function start({ hosts = 1, quotas = [64 * MiB], clusterVersion = 18 } = {}) {
    settings = { hosts, quotas, clusterVersion };
    root = await temporaryDirectory();
    await mkdir(join(root.path, "ufs"));
    await writeFile(join(root.path, "ufs/file"), bytes);
    ufs = await openUfs({ uri: `file://${root.path}/ufs`, readOnly: true, options: {} });
    const { fingerprint } = (await ufs.stat("file"))!;
    object = { mountId: 1 as MountId, path: "file", fingerprint };
    await boot();
  }

  afterEach(async () => {
    mock.restoreAll();
    await stop();
    await ufs.close();
    await root.remove();
  });

  const store = () => workers[0]!.blockStore;
  const whole = () => store().peek(file);
  const filling = () => store().peek(fillingIdOf(file));
  const used = () => store().tiers.map(({ usedBytes }) => usedBytes);
  const written = () => store().tiers.reduce((sum, t) => sum + t.directories[0]!.writtenBytes, 0);
  const fetched = () => workers.reduce((sum, { loader }) => sum + loader.storeBytes, 0);

  function hold({ isImmutable = true } = {}) {
    const soleOwner = settings.hosts === 1 ? own : undefined;
    return local.hold({ blockFile: file, size, isImmutable, soleOwner }, [own]);
  }

  /** Returns how an open gets passthrough, if it does. */
  async function open(options = {}) {
    const before = checksummedBytes();
    const held = await hold(options);
    const isReady = checksummedBytes() - before < MiB;
    if (held === undefined) return "no";
    assert.ok((await readFile(`/proc/self/fd/${held.descriptor}`)).equals(bytes));
    held.release();
    await eventually("the end of the lease", async () => (whole()?.leases ?? 0) === 0);
    return isReady ? "at once" : "after work";
  }

  /** Reads pages concurrently and in no order, as the faults of a mapping do. */
  async function read(pages = shuffled(pageCount, 1), { loader } = workers[0]!) {
    const readPage = async (page: number) => {
      const from = page * pageBytes;
      const [offset, length] = [from % blockSizeBytes, Math.min(pageBytes, size - from)];
      const blockOffset = from - offset;
      const request = {
        blockFile: file,
        blockIndex: blockOffset / blockSizeBytes,
        blockLength: Math.min(blockSizeBytes, size - blockOffset),
        offset,
        length,
        cache: true,
        ufs: { ...object, blockOffset },
      };
      const got = await collect(loader.read(request, never, { mayForward: true }));
      assert.ok(got.equals(bytes.subarray(from, from + length)));
    };
    await Promise.all(pages.map(readPage));
    for (const each of workers) await each.loader.settle();
  }

  /** Runs the tasks of a load, as the leader divides it. */
  async function load() {
    const stripes = [0, 1, 2, 3, 4, 5].map((i) => i * blockSizeBytes);
    const tasks = stripes.map((from) => {
      const piece = [{ from, to: Math.min(size, from + blockSizeBytes) }];
      const source = { ...object, writeId: file.writeId };
      return { ...file, size, from: [], ufs: source, stripes: piece, isWhole: true };
    });
    const options = { ...workers[0]!, client: client as never };
    await Promise.all(
      tasks.map((task) => copyBlockFile(task as never as CopyTask, options, never)),
    );
  }

  const half = () => shuffled(pageCount, 1).slice(0, pageCount / 2);

  it("is written once by a load, and needs no verification at its first open", async () => {
    await start();
    await load();
    assert.deepEqual(
      [await open(), written(), used(), store().count],
      ["at once", size, [size], 1],
    );
  });

  it("is written once by reads in any order, and ready at its next open", async () => {
    await start();
    assert.equal(await open(), "no");
    await read();
    assert.deepEqual([await open(), written(), used(), fetched()], ["at once", size, [size], size]);
  });

  it("is located in place, stripe by stripe, while it fills", async () => {
    await start();
    await open();
    await read([6, 7, 8, 9, 11]);
    const range = { blockFile: file, blockIndex: 1, blockLength: blockSizeBytes, length: 1 };
    const ranges = [1, 3].map((page) => ({ ...range, offset: page * pageBytes, cache: true }));
    const request = requestOf(ranges);
    const { places } = await connection.call(workerApi.locatePages, request, { deadlineMs: 5000 });
    assert.deepEqual(
      places.map((each) => [each!.position, each!.offset, each!.length].map((n) => n / pageBytes)),
      [
        [8, 0, 2],
        [11, 3, 1],
      ],
    );
  });

  it("goes to the fastest tier that has room for all of it", async () => {
    await start({ quotas: [8 * MiB, 64 * MiB] });
    await load();
    assert.deepEqual([await open(), used()], ["at once", [0, size]]);
  });

  it("evicts no earlier file of its load to be whole, if its stripes fit", async () => {
    await start({ quotas: [8 * MiB, 16 * MiB] });
    const earlier = { loaded: true, dirty: false, bytes: 9 * MiB, tier: store().tiers[1]! };
    store().uses.reused(await store().create(blockFileOf(2), earlier));
    await load();
    assert.deepEqual([store().space.evictions, store().stripes.bytesOf(file)], [0, size]);
  });

  it("is loaded in place of the coldest data of a full cache", async () => {
    await start({ quotas: [16 * MiB, 16 * MiB] });
    for (const [i, tier] of store().tiers.entries())
      await store().create(blockFileOf(2 + i), {
        loaded: true,
        dirty: false,
        bytes: 15 * MiB,
        tier,
      });
    await load();
    assert.deepEqual([await open(), written(), used()], ["at once", size, [size, 15 * MiB]]);
  });

  it("stays in stripes if it exceeds every tier, if it may change, or in format 17", async () => {
    for (const [i, options] of [
      { quotas: [8 * MiB, 8 * MiB] },
      { clusterVersion: 17 },
      {},
    ].entries()) {
      await start(options);
      await open({ isImmutable: i < 2 });
      await read();
      assert.deepEqual([whole(), filling(), fetched()], [undefined, undefined, size]);
      if (i === 2) break;
      assert.equal(await open(), "no");
      await stop();
      await root.remove();
    }
  });

  it("is gathered from the stripes that other readers have cached", async () => {
    await start({ quotas: [15 * MiB] });
    await read();
    assert.equal(filling(), undefined);
    assert.deepEqual([await open(), await open()], ["after work", "at once"]);
    assert.deepEqual([used(), fetched(), store().space.evictions], [[size], size, 0]);
  });

  it("counts and reports only the pages that were read, and keeps them through a restart", async () => {
    await start();
    await open();
    await read([0, 1, 2, 3, 4, 5, 6, 7, 9, 20]);
    await stop();
    await boot();
    const task = {
      kind: "findCached",
      taskId: 1,
      objects: [{ ...file, from: 0, to: size }],
    } as const;
    const stripes = [2 * MiB, 4 * MiB].map((offset) => ({ offset, bytes: pageBytes }));
    const found = [{ index: 0, ranges: [{ from: 0, to: 2 * MiB }], stripes }];
    assert.deepEqual(await findCached(task, store()), { kind: "cached", taskId: 1, found });
    assert.deepEqual([await open(), used()], ["no", [10 * pageBytes]]);
    await read();
    assert.deepEqual([await open(), fetched()], ["at once", size - 10 * pageBytes]);
  });

  it("is never truncated under a reader of pages that a crash has lost", async () => {
    await start();
    await open();
    await read([0]);
    await store().fillings.close();
    const { path } = filling()!;
    await copyFile(`${path}.meta`, join(root.path, "saved"));
    await read([30]);
    await stop();
    await copyFile(join(root.path, "saved"), `${path}.meta`);
    await boot();
    assert.deepEqual([used(), (await stat(path)).size], [[pageBytes], 31 * pageBytes]);
  });

  it("loses the old name that a crash has left", async () => {
    await start();
    await open();
    await read([0]);
    await store().fillings.close();
    const { path } = filling()!;
    await copyFile(`${path}.meta`, join(root.path, "saved"));
    await read();
    const renamed = whole()!.path;
    await stop();
    await link(renamed, path);
    await copyFile(join(root.path, "saved"), `${path}.meta`);
    await boot();
    assert.deepEqual([await open(), await open(), used()], ["after work", "at once", [size]]);
  });

  it("has no zeros where a power failure has lost pages", async () => {
    await start({ quotas: [1, 64 * MiB] });
    await open();
    await read(half());
    const { path } = filling()!;
    await stop();
    await writeFile(path, Buffer.alloc(size));
    await boot(2);
    await open();
    await read(shuffled(pageCount, 1).slice(pageCount / 2));
    assert.equal(await open(), "no");
    await read();
    assert.equal(await open(), "at once");
  });

  it("is verified if another process changes it before it is complete", async () => {
    await start();
    await open();
    await read([0]);
    await flipByte(filling()!.path, 7);
    await read(shuffled(pageCount, 1).filter((page) => page > 0));
    assert.equal(await open(), "no");
  });

  it("loses passthrough when it is damaged, and regains it with one block", async () => {
    await start();
    await load();
    await flipByte(whole()!.path, 3 * MiB);
    assert.equal(await open(), "no");
    await read();
    assert.deepEqual([await open(), used(), fetched()], ["at once", [size], size + blockSizeBytes]);
  });

  it("is verified again after a restart, but not after a move", async () => {
    await start({ quotas: [64 * MiB, 64 * MiB] });
    await load();
    await store().placement.place(whole()!, "SSD");
    assert.deepEqual([await open(), used()], ["at once", [0, size]]);
    await stop();
    await boot();
    assert.deepEqual([await open(), await open()], ["after work", "at once"]);
  });

  it("goes on filling after a move", async () => {
    await start({ quotas: [64 * MiB, 64 * MiB] });
    await open();
    await read(half());
    await store().placement.place(filling()!, "SSD");
    await read();
    assert.deepEqual([await open(), used(), fetched()], ["at once", [0, size], size]);
  });

  it("stays readable through an open descriptor after its eviction", async () => {
    await start();
    await load();
    const held = (await hold())!;
    await store().dropCache(() => true);
    assert.equal(whole()!.leases, 1);
    store().drop(whole()!);
    await store().settle();
    assert.ok((await readFile(`/proc/self/fd/${held.descriptor}`)).equals(bytes));
    held.release();
  });

  it("gets no passthrough if that would lock most of the last tier", async () => {
    await start({ quotas: [12 * MiB] });
    await load();
    assert.deepEqual([await open(), whole()!.soundLength], ["no", size]);
  });

  for (const isPinned of [false, true]) {
    it(`is a second copy on one of two hosts, beside the ${isPinned ? "pinned" : "owned"} stripes`, async () => {
      await start({ hosts: 2 });
      if (isPinned) store().space.pinned.set(file.inode, undefined);
      await open();
      await read();
      assert.deepEqual([await open(), whole()!.isSecondCopy], ["at once", true]);
      assert.equal(used()[0]! + workers[1]!.blockStore.tiers[0]!.usedBytes, 2 * size);
      store().dropClean(whole()!);
      await read(undefined, workers[1]);
      assert.equal(fetched(), size);
    });
  }

  for (const isSecondCopy of [false, true]) {
    it(isSecondCopy ? "displaces unused second copies" : "displaces no other data", async () => {
      await start({ hosts: 2, quotas: [20 * MiB] });
      await read();
      for (let i = 2; store().uses.hasRoomFor(MiB); i++)
        await store().put(blockFileOf(i), bytes.subarray(-MiB), { loaded: true, isSecondCopy });
      assert.equal(await open(), isSecondCopy ? "after work" : "no");
      assert.equal(store().space.evictions > 0, isSecondCopy);
    });
  }

  it("keeps the gathered part if a later stripe is corrupt", async () => {
    await start();
    await read();
    await flipByte(store().peek({ ...file, stripe: 10 * MiB })!.path, 0);
    assert.deepEqual([await open(), filling()!.bytes], ["no", 10 * MiB]);
    await read();
    assert.deepEqual([await open(), fetched()], ["at once", size + 12_345]);
  });

  it("causes a warning once its preparation keeps failing", async () => {
    await start();
    await read();
    const warn = mock.method(logger, "warn");
    mock.method(store(), "create", () => Promise.reject(new Error("disk failed")));
    await open();
    assert.equal(warn.mock.callCount(), 0);
    const monotonicMs = clock.monotonicMs.bind(clock);
    mock.method(clock, "monotonicMs", () => monotonicMs() + 10_000);
    assert.equal(await open(), "no");
    const messages = warn.mock.calls.map((call) => call.arguments[1]);
    assert.deepEqual(messages, ["the preparation of a file keeps failing; retrying"]);
  });
});
