/** Tests short-circuit reads of blocks that are still loading, with real client and worker code. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { BlockRead } from "../../../src/blocks/types.ts";
import { pageBytes } from "../../../src/blocks/pages.ts";
import type { FileReader } from "../../../src/client/files/file-reader.ts";
import { LocatedPages } from "../../../src/client/read/located-pages.ts";
import { LocalStorage } from "../../../src/client/short-circuit/local-storage.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import type { WorkerInfo } from "../../../src/rpc/protocol/types/workers.ts";
import { RpcServer } from "../../../src/rpc/tcp/server.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { BlockLoader } from "../../../src/worker/ufs-load/block-loader.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import { serveControl } from "../../../src/worker/control-server.ts";
import { BlockLeases } from "../../../src/worker/short-circuit/leases.ts";
import { peersOf } from "../peers-of.ts";
import { layoutInStore, readerOf, writeId } from "../../client/reader-of.ts";
import { blockFileOf, flipByte, openStore, temporaryDirectory, twoTiers, until } from "../tools.ts";

const KiB = 1024;
const MiB = KiB * KiB;
const blockBytes = 4 * MiB;
const worker = 1 as WorkerId;

describe("an uncached file read through a co-located worker", () => {
  let root: { path: string; remove(): Promise<void> };
  let ufs: UnderFileSystem;
  let blockStore: BlockStore;
  let loader: BlockLoader;
  let leases: BlockLeases;
  let server: RpcServer;
  let client: RpcClient;
  let local: LocalStorage;
  let reader: FileReader;
  let pages: LocatedPages;
  const bytes = randomBytes(3 * blockBytes + 12_345);
  /** The UFS serves bytes below this offset, and blocks on the rest until it is raised. */
  let tide: number;
  /** Offsets of the UFS reads. */
  let asked: number[];
  /** Number of streaming reads sent to the worker. */
  let streamed: number;

  /** A second worker that has all blocks, and a record of the data it served. */
  const other = 2 as WorkerId;
  let copiedBytes: number;
  let hasOther: boolean;
  const others = {
    read: async function* (from: WorkerId, { blockIndex, offset, length }: BlockRead) {
      assert.equal(from, other);
      if (!hasOther) throw new WeirError("NotFound", "Cannot read: no replica");
      const at = blockIndex * blockBytes + offset;
      copiedBytes += length;
      yield bytes.subarray(at, at + length);
    },
  };

  const start = async (
    quotas: [number, number],
    locations: readonly WorkerId[] = [],
    size = bytes.length,
  ) => {
    hasOther = locations.includes(other);
    const opened = await openStore(twoTiers(root.path, quotas), 1, blockBytes);
    ({ blockStore } = opened);
    const held: UnderFileSystem = Object.assign(Object.create(ufs) as UnderFileSystem, {
      read: async function* (path: string, options: Parameters<UnderFileSystem["read"]>[1]) {
        let at = options.offset;
        asked.push(at);
        for await (const chunk of ufs.read(path, options)) {
          await until(() => at + chunk.length <= tide, "the tide to rise");
          at += chunk.length;
          yield chunk;
        }
      },
    });
    loader = new BlockLoader({
      clusterId: () => "cluster",
      blockStore,
      mounts: { get: () => Promise.resolve(held) },
      peers: peersOf({
        own: worker,
        others: [other],
        client: others,
        blockSizeBytes: blockBytes,
        isAlone: true,
      }),
      logger: silentLogger,
    });
    leases = new BlockLeases({ blockStore, clock: systemClock, leaseMs: 30_000 });
    server = await RpcServer.listen({ host: "127.0.0.1", port: 0, logger: silentLogger });
    const shown = { uuid: "u", worker: () => worker, counters: () => [] };
    serveControl(server, {
      ...opened,
      loader,
      leases,
      logger: silentLogger,
      ...shown,
    });
    client = new RpcClient({ host: "127.0.0.1", port: server.port, logger: silentLogger });
    const info = { id: worker, address: client.address } as WorkerInfo;
    local = new LocalStorage({
      workers: {
        get: (id) => (id === worker ? info : undefined),
        refresh: async () => undefined,
        connection: () => client,
      },
      clock: systemClock,
      logger: silentLogger,
      enabled: true,
      diskTimeoutMs: 30_000,
    });
    const { fingerprint } = (await ufs.stat("file"))!;
    const layout = layoutInStore({
      size,
      blockSizeBytes: blockBytes,
      fingerprint,
      locations,
    });
    const blocks = {
      read: () => {
        streamed += 1;
        throw new WeirError("NotSupported", "Nothing is streamed here");
      },
    };
    pages = new LocatedPages(systemClock);
    reader = readerOf(layout, blocks, [worker], { local, pages });
  };
  beforeEach(async () => {
    root = await temporaryDirectory();
    tide = Infinity;
    asked = [];
    streamed = 0;
    copiedBytes = 0;
    const under = join(root.path, "under");
    await mkdir(under);
    await writeFile(join(under, "file"), bytes);
    ufs = await openUfs({ uri: `file://${under}`, readOnly: false, options: {} });
  });
  afterEach(async () => {
    tide = Infinity;
    reader.close();
    pages.close();
    await local.close();
    client.close();
    await server.close();
    leases.close();
    await loader.close();
    await blockStore.close();
    await ufs.close();
    await root.remove();
  });

  const read = async (offset: number, length: number) => {
    const target = Buffer.alloc(Math.min(length, bytes.length - offset));
    assert.equal(await reader.readInto(target, offset), target.length);
    assert.ok(target.equals(bytes.subarray(offset, offset + target.length)), `at ${offset}`);
  };

  const scan = async (from = 0, to = bytes.length) => {
    for (let at = from; at < to; at += 128 * KiB) await read(at, 128 * KiB);
  };
  const stripeAt = (stripe: number) => blockStore.peek({ ...blockFileOf(1, writeId), stripe })!;

  it("is packed if it is small, and read at its offset in the pack", async () => {
    const size = 200 * KiB;
    await start([64 * MiB, 64 * MiB], [], size);
    await blockStore.put(blockFileOf(7), Buffer.alloc(KiB), { loaded: true });
    await read(0, size);
    assert.equal(streamed, 0);
    const blockFile = blockFileOf(1, writeId);
    assert.equal(blockStore.peek(blockFile)!.path, blockStore.peek(blockFileOf(7))!.path);
    assert.equal(await local.hold({ blockFile, size, isImmutable: true }, [worker]), undefined);
  });

  it("is read sequentially without streaming, and fetched from the UFS once", async () => {
    await start([64 * MiB, MiB]);
    await scan();
    await scan();
    assert.deepEqual([streamed, loader.storeBytes], [0, bytes.length]);
  });

  it("is copied once from another worker instead of from the UFS", async () => {
    await start([64 * MiB, MiB], [other]);
    await scan();
    assert.deepEqual([streamed, loader.storeBytes, copiedBytes], [0, 0, bytes.length]);
  });

  it("is served to concurrent readers while later parts are still loading", async () => {
    await start([64 * MiB, MiB]);
    tide = 2 * MiB;
    const pieces = Array.from({ length: 8 }, (_, i) => i * 128 * KiB);
    await Promise.all(pieces.map((at) => read(at, 128 * KiB)));
    const late = read(2 * MiB, 128 * KiB);
    const first = await Promise.race([late.then(() => "late"), read(MiB, MiB).then(() => "there")]);
    assert.equal(first, "there");
    tide = Infinity;
    await late;
    assert.equal(streamed, 0);
  });

  it("is loaded ahead of a reader of cached pages", async () => {
    await start([64 * MiB, MiB]);
    await read(0, blockBytes);
    assert.equal(loader.storeBytes, blockBytes);
    await read(8 * MiB, 4 * KiB);
    await scan(0, blockBytes);
    await until(() => loader.storeBytes > blockBytes + 2 * MiB, "the next block to be loaded");
  });

  it("is loaded a page at a time for random reads", async () => {
    await start([64 * MiB, MiB]);
    for (const at of [9, 5, 11, 9, 5, 11]) await read(at * MiB, 4 * KiB);
    assert.deepEqual([streamed, loader.storeBytes], [0, 3 * pageBytes]);
  });

  it("is verified, and a corrupt page is fetched again", async () => {
    await start([64 * MiB, MiB]);
    await read(0, 4 * KiB);
    await flipByte(stripeAt(0).path, 100 * KiB);
    const plan = await reader.plan({ offset: 100 * KiB, length: KiB });
    assert.equal(await plan.verify().finally(() => plan.release()), false);
    await read(100 * KiB, KiB);
    assert.deepEqual([streamed, loader.storeBytes], [0, 2 * pageBytes]);
  });

  it("is streamed if the tiers have no space for it", async () => {
    await start([64 * KiB, 64 * KiB]);
    await assert.rejects(read(0, 128 * KiB), /Nothing is streamed here/);
  });

  it("stays readable when a stripe is evicted and loaded again at the same path", async () => {
    await start([64 * MiB, MiB]);
    await read(0, 128 * KiB);
    blockStore.drop(stripeAt(0));
    await scan(128 * KiB);
    await scan(0, 128 * KiB);
    assert.equal(streamed, 0);
  });
});
