/** Rereads a large file with a real reader and two real workers, of which one or both are local. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { mock } from "node:test";
import type { BlockRead } from "../../../src/blocks/types.ts";
import { LocatedPages } from "../../../src/client/read/located-pages.ts";
import { LocalStorage } from "../../../src/client/short-circuit/local-storage.ts";
import { systemClock as clock } from "../../../src/lib/clock.ts";
import { checksummedBytes } from "../../../src/lib/codec/crc32.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import type { FileLayout } from "../../../src/rpc/protocol/namespace.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import { RpcServer } from "../../../src/rpc/tcp/server.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { serveControl } from "../../../src/worker/control-server.ts";
import { BlockLeases } from "../../../src/worker/short-circuit/leases.ts";
import { BlockLoader } from "../../../src/worker/ufs-load/block-loader.ts";
import { layoutInStore, readerOf } from "../../client/reader-of.ts";
import { peersOf, workerInfoOf } from "../peers-of.ts";
import { blockFileOf, blockSizeBytes, flipByte, never, openStore } from "../tools.ts";
import { temporaryDirectory } from "../tools.ts";

const MiB = 1024 * 1024;
const size = 10 * MiB + 12_345;
const bytes = randomBytes(size);
const ids = [1, 2] as WorkerId[];
const file = blockFileOf(1);

describe("a large cached file that is read again", function () {
  this.timeout(60_000);
  let root: Awaited<ReturnType<typeof temporaryDirectory>>;
  let ufs: UnderFileSystem;
  let layout: FileLayout;
  let workers: Awaited<ReturnType<typeof startWorker>>[];
  let localIds: readonly WorkerId[];
  const client = {
    read: (id: WorkerId, request: BlockRead): AsyncIterable<Uint8Array> =>
      workers[id - 1]!.loader.read(request, never),
  };

  async function startWorker(own: WorkerId, quotaBytes: number, hasDisk: boolean) {
    const directories = [join(root.path, `${own}`)];
    const disk = {
      medium: "SSD" as const,
      directories: [join(root.path, `disk${own}`)],
      quotaBytes: 64 * MiB,
    };
    const { blockStore, writers } = await openStore([
      { medium: "MEM", directories, quotaBytes },
      ...(hasDisk ? [disk] : []),
    ]);
    const others = ids.filter((id) => id !== own);
    const peers = peersOf({ own, others, client, blockSizeBytes, isAlone: false });
    const mounts = { get: () => Promise.resolve(ufs) };
    const loader = new BlockLoader({ clusterId: () => "c", blockStore, mounts, peers, logger });
    const leases = new BlockLeases({ blockStore, clock, leaseMs: 30_000 });
    const server = await RpcServer.listen({ host: "127.0.0.1", port: 0, logger });
    const identity = { uuid: "u", worker: () => own, counters: () => [] };
    serveControl(server, { blockStore, writers, loader, leases, logger, ...identity });
    return { blockStore, loader, leases, server };
  }

  async function start({
    local = ids,
    quotaBytes = 64 * MiB,
    isImmutable = true,
    hasDisk = false,
  } = {}) {
    root = await temporaryDirectory();
    await mkdir(join(root.path, "ufs"));
    await writeFile(join(root.path, "ufs/file"), bytes);
    ufs = await openUfs({ uri: `file://${root.path}/ufs`, readOnly: true, options: {} });
    const { fingerprint } = (await ufs.stat("file"))!;
    layout = layoutInStore({ size, blockSizeBytes, fingerprint });
    layout = { ...layout, status: { ...layout.status, isImmutable } };
    workers = await Promise.all(ids.map((id) => startWorker(id, quotaBytes, hasDisk)));
    localIds = local;
  }

  afterEach(async () => {
    mock.restoreAll();
    for (const { server, leases, loader, blockStore } of workers) {
      for (const each of [server, leases, loader, blockStore]) await each.close();
    }
    await ufs.close();
    await root.remove();
  });

  /** Opens, reads and closes the file in a new client, which remembers no verification. */
  async function read({ length = size, local: near = localIds, isMount = true } = {}) {
    const connections = workers.map(
      ({ server: { port } }) => new RpcClient({ host: "127.0.0.1", port, logger }),
    );
    const infoOf = (id: WorkerId) => workerInfoOf(id, { address: connections[id - 1]!.address });
    const local = new LocalStorage({
      workers: {
        get: (id) => (near.includes(id) ? infoOf(id) : undefined),
        refresh: async () => undefined,
        connection: ({ id }) => connections[id - 1]!,
      },
      clock,
      logger,
      enabled: true,
      diskTimeoutMs: 30_000,
    });
    for (const id of near) await local.shares(id);
    let reported = Promise.resolve();
    const noteReads = local.noteReads.bind(local);
    local.noteReads = (...args) => (reported = noteReads(...args));
    const pages = new LocatedPages(clock);
    const reader = readerOf(layout, client, ids, { local, pages });
    try {
      const before = checksummedBytes();
      const passed = isMount ? await reader.localFile() : undefined;
      const isPrepared = checksummedBytes() - before < MiB;
      const content = passed
        ? await readFile(`/proc/self/fd/${passed.descriptor}`)
        : Buffer.alloc(length);
      if (passed === undefined) await reader.readInto(content, 0);
      assert.ok(content.subarray(0, length).equals(bytes.subarray(0, length)));
      return passed === undefined ? "copied" : isPrepared ? "prepared" : "verified at open";
    } finally {
      reader.close();
      await reported;
      pages.close();
      await local.close();
      for (const each of connections) each.close();
      for (const { loader } of workers) await loader.settle();
    }
  }

  const thrice = async () => [await read(), await read(), await read()];
  const whole = () => workers.flatMap(({ blockStore }) => blockStore.peek(file) ?? [])[0];
  const used = () => workers.map(({ blockStore }) => blockStore.tiers[0]!.usedBytes);
  const fetched = () => workers[0]!.loader.storeBytes + workers[1]!.loader.storeBytes;

  it("moves to one of two local workers, where all readers find it", async () => {
    await start();
    await read();
    assert.ok(whole() === undefined && used().every((each) => each > 0));
    assert.deepEqual([await read(), await read()], ["copied", "prepared"]);
    await read({ isMount: false });
    assert.deepEqual(new Set(used()), new Set([0, size]));
    await read({ local: [] });
    assert.equal(fetched(), size);
  });

  it("replaces a node's second copies, and leaves the stripes that it owns", async () => {
    await start({ local: [ids[0]!] });
    assert.deepEqual(await thrice(), ["copied", "copied", "prepared"]);
    await read({ local: [] });
    assert.deepEqual([whole()!.isSecondCopy, used()[0]! + used()[1]!], [true, 2 * size]);
    workers[0]!.blockStore.dropClean(whole()!);
    await read({ local: [] });
    assert.equal(fetched(), size);
  });

  it("is still read from memory without passthrough, if it was joined on a disk", async () => {
    await start({ quotaBytes: 10 * MiB, hasDisk: true });
    assert.deepEqual(await thrice(), ["copied", "copied", "prepared"]);
    assert.deepEqual([whole()!.tier.medium, used()[0]! + used()[1]!], ["SSD", size]);
    // Any read of the joined file would now find damage.
    await writeFile(whole()!.path, Buffer.alloc(size));
    assert.equal(await read({ length: 8 * MiB }), "copied");
    await read({ isMount: false });
    await read({ local: [] });
    assert.deepEqual([whole()!.soundLength, fetched()], [size, size]);
  });

  it("is verified ever more rarely if no open gains from it", async () => {
    await start({ quotaBytes: 10 * MiB, hasDisk: true });
    await thrice();
    const { verified } = workers.find(({ blockStore }) => blockStore.peek(file))!.blockStore;
    let count = 0;
    for (let i = 0; i < 7; i++) {
      await writeFile(whole()!.path, bytes);
      await read();
      if ((await verified.current(whole()!)) !== undefined) count++;
    }
    assert.equal(count, 3);
  });

  it("stays on its owners too if it is pinned", async () => {
    await start();
    for (const { blockStore } of workers) blockStore.space.pinned.set(file.inode, undefined);
    await thrice();
    assert.deepEqual([whole()!.isSecondCopy, used()[0]! + used()[1]!], [true, 2 * size]);
  });

  it("is not joined for reads of its header", async () => {
    await start();
    await read();
    for (let i = 0; i < 4; i++) await read({ length: 4 * MiB });
    assert.equal(whole(), undefined);
  });

  it("is not joined if a part was never read", async () => {
    await start();
    for (let i = 0; i < 2; i++) await read({ length: 8 * MiB + 1 });
    assert.deepEqual([whole(), fetched() < size], [undefined, true]);
  });

  it("is not joined if it may change", async () => {
    await start({ isImmutable: false });
    assert.deepEqual(await thrice(), ["copied", "copied", "copied"]);
  });

  for (const isSecondCopy of [false, true]) {
    it(isSecondCopy ? "displaces unused second copies" : "displaces no other data", async () => {
      await start({ quotaBytes: 16 * MiB });
      await read();
      for (const { blockStore } of workers) {
        for (let i = 2; blockStore.uses.hasRoomFor(MiB); i++)
          await blockStore.put(blockFileOf(i), bytes.subarray(-MiB), {
            loaded: true,
            isSecondCopy,
          });
      }
      await read();
      assert.equal(await read(), isSecondCopy ? "prepared" : "copied");
      assert.equal(
        workers.some(({ blockStore }) => blockStore.space.evictions > 0),
        isSecondCopy,
      );
    });
  }

  it("gets no passthrough if that would lock most of the last tier", async () => {
    await start({ quotaBytes: 12 * MiB });
    assert.equal((await thrice())[2], "copied");
    assert.equal(whole()!.soundLength, size);
  });

  it("loses passthrough when it is damaged, and regains it with one block", async () => {
    await start();
    await thrice();
    await flipByte(whole()!.path, 3 * MiB);
    assert.deepEqual([await read(), await read()], ["copied", "prepared"]);
    assert.deepEqual([fetched(), used()[0]! + used()[1]!], [size + MiB, size]);
  });

  it("loses a damaged block that a reader reports, although a stripe has it too", async () => {
    await start({ local: [ids[0]!] });
    await thrice();
    const { blockStore } = workers[0]!;
    const index = [...whole()!.blocks.keys()].find((i) =>
      blockStore.peek({ ...file, stripe: i * MiB }),
    )!;
    await flipByte(whole()!.path, index * MiB);
    assert.equal(await read({ length: 1 }), "copied");
    assert.equal(whole()!.blocks.has(index), false);
  });

  it("keeps the joined part if a later stripe is corrupt", async () => {
    await start();
    await read();
    const last = workers.flatMap(
      (each) => each.blockStore.peek({ ...file, stripe: 10 * MiB }) ?? [],
    );
    await flipByte(last[0]!.path, 0);
    await read({ length: 9 * MiB });
    assert.deepEqual([whole()!.bytes, fetched()], [10 * MiB, size]);
    assert.deepEqual([await read(), await read()], ["copied", "prepared"]);
    assert.equal(fetched(), size + 12_345);
  });

  it("causes a warning once its join keeps failing", async () => {
    await start();
    await read();
    const warn = mock.method(logger, "warn");
    for (const { blockStore } of workers)
      mock.method(blockStore, "create", () => Promise.reject(new Error("disk failed")));
    await read();
    assert.equal(warn.mock.callCount(), 0);
    const monotonicMs = clock.monotonicMs.bind(clock);
    mock.method(clock, "monotonicMs", () => monotonicMs() + 10_000);
    assert.equal(await read(), "copied");
    const messages = warn.mock.calls.map((call) => call.arguments[1]);
    assert.deepEqual(messages, ["the join of stripes keeps failing; retrying"]);
  });
});
