/** Workers and the read paths of clients in one process, connected by a real NATS server. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setMaxListeners } from "node:events";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { createBlockClient } from "../../../src/blocks/client.ts";
import { BlockConnection } from "../../../src/blocks/nats-connection/connection.ts";
import { pageBytes, stripeBytes } from "../../../src/blocks/pages.ts";
import { serveBlocks } from "../../../src/blocks/server.ts";
import type { BlockClient } from "../../../src/blocks/types.ts";
import { Transfers } from "../../../src/client/read/transfers.ts";
import { LocatedPages } from "../../../src/client/read/located-pages.ts";
import { Owners } from "../../../src/client/read/owners.ts";
import { ReplicaChoice } from "../../../src/client/read/replica-choice.ts";
import { systemClock, systemRandom } from "../../../src/lib/clock.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { MountCounters } from "../../../src/rpc/mount-counters.ts";
import { Placement } from "../../../src/rpc/placement.ts";
import type { FileLayout } from "../../../src/rpc/protocol/types/layouts.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { WorkerBlockService } from "../../../src/worker/block-service.ts";
import { HotStripes } from "../../../src/worker/read/hot-stripes.ts";
import { BlockLoader } from "../../../src/worker/ufs-load/block-loader.ts";
import { Peers } from "../../../src/worker/ufs-load/peers.ts";
import { poolOf } from "../../support/block-connection.ts";
import { startNatsServer, type TestNatsServer } from "../../support/servers/nats-server.ts";
import { workerInfoOf } from "../peers-of.ts";
import { blockFileOf, collect, never, openStore, temporaryDirectory, write } from "../tools.ts";
import { piecesOf } from "../../../src/client/read/block-ranges.ts";

const blockSizeBytes = 8 * stripeBytes;
const content = randomBytes(2 * pageBytes);
const clusterName = "test";
const upTo = (length: number) => Array.from({ length }, (_, i) => i + 1);
const sum = (values: number[]) => values.reduce((total, each) => total + each, 0);
setMaxListeners(0, never);

describe("hot stripes", function () {
  this.timeout(60_000);
  let nowMs = 0;
  /** Its timers never fire, so a slow machine hedges no read. */
  const clock = { ...systemClock, monotonicMs: () => nowMs, after: () => () => undefined };
  const opened: { close(): Promise<void> }[] = [];
  let nats: TestNatsServer;
  let root: string;
  let ufs: UnderFileSystem;
  let fingerprint: string;
  let blocks: BlockClient;
  let list: ConstructorParameters<typeof Peers>[0]["list"];
  /** In the rank of file 1, so its owner is first. */
  let workers: Awaited<ReturnType<typeof startWorker>>[];

  async function startWorker(id: WorkerId, quotaBytes: number) {
    const tier = { medium: "SSD" as const, directories: [join(root, `${id}`)], quotaBytes };
    const { blockStore, writers } = await openStore([tier], 1, blockSizeBytes);
    const pool = poolOf(() => nats);
    const client = createBlockClient(pool, { clusterName, logger });
    const peers = new Peers({
      list,
      worker: () => id,
      client,
      probeClient: client,
      blockSizeBytes,
      clock,
    });
    const mounts = { get: () => Promise.resolve(ufs) };
    const loader = new BlockLoader({ blockStore, peers, mounts, clusterId: () => "c", logger });
    const hot = new HotStripes(peers, clock);
    const service = new WorkerBlockService(blockStore, loader, writers, undefined, hot);
    const own = new BlockConnection({
      server: { url: nats.url, name: "test" },
      name: `${id}`,
      logger,
      staysConnected: true,
    });
    const server = serveBlocks(own, { clusterName, worker: id, service, peers: pool, logger });
    opened.push(blockStore, pool, own, loader, server);
    await own.ready(20_000);
    return { id, blockStore, writers, loader, hot, service, server };
  }

  async function start({ count = 8, othersBytes = blockSizeBytes } = {}): Promise<void> {
    const infos = upTo(count).map((id) => workerInfoOf(id as WorkerId));
    const known = new Map(infos.map((each) => [each.id, each]));
    list = { known, placement: new Placement(infos), refresh: () => Promise.resolve() };
    workers = await Promise.all(
      rankOf(1).map((id, i) => startWorker(id, i === 0 ? blockSizeBytes : othersBytes)),
    );
  }

  const rankOf = (file: number) =>
    list.placement.rank({ ...blockFileOf(file), offset: 0, blockSizeBytes });

  function layoutOf({ file = 1, length = content.length, holders = [] as typeof workers } = {}) {
    const { inode, writeId } = blockFileOf(file);
    const block = { writeId, blockIndex: 0, offset: 0, length };
    return {
      status: { inode, size: length },
      blockSizeBytes,
      segments: [{ fileOffset: 0, length, block, locations: holders.map(({ id }) => id) }],
      ufs: { mountId: 1, path: "file", fingerprint, writeId },
    } as unknown as FileLayout;
  }
  const pieceOf = (layout: FileLayout) =>
    [...piecesOf(layout, { offset: 0, length: layout.status.size })][0]!;

  /** Returns a client on a host without a worker. */
  function newClient() {
    const replicas = new ReplicaChoice({
      clock,
      random: systemRandom,
      distance: () => 2,
      distrusts: () => false,
    });
    const owners = new Owners({
      replicas,
      workers: {
        ...list,
        refreshIfOld: async () => undefined,
        liveNow: () => [],
        get: () => undefined,
      },
      sharing: { prove: async () => undefined, isProven: () => false, proven: [] },
    });
    const counters = { readBytes: { local: 0, remote: 0 }, byMount: new MountCounters() };
    const sources = { owners, replicas, blocks, pages: new LocatedPages(clock), ...counters };
    const transfers = new Transfers(sources as never);
    return {
      async read(layout = layoutOf(), position = 0, length = layout.status.size) {
        const cursor = { layout, segment: layout.segments[0]!, position };
        const chunks = transfers.stream(cursor, length, never);
        assert.ok((await collect(chunks)).equals(content.subarray(position, position + length)));
      },
      async readBatch(layouts: FileLayout[]) {
        const pieces = layouts.map(pieceOf);
        await transfers.read(pieces);
        for (const each of pieces)
          assert.ok(content.subarray(0, each.range.length).equals(each.content!));
      },
    };
  }

  async function atOnce(
    clients: number,
    work: (client: ReturnType<typeof newClient>) => Promise<unknown>,
  ) {
    await Promise.all(upTo(clients).map(() => work(newClient())));
    for (const { loader } of workers) await loader.settle();
  }

  const sent = () => workers.map(({ service }) => service.streamedBytes);
  const fetchedBytes = () => sum(workers.map(({ loader }) => loader.storeBytes));
  const redirectedBytes = () => sum(workers.map(({ hot }) => hot.redirectedBytes));
  const assertShare = (limit: number) =>
    assert.ok(Math.max(...sent()) <= limit * sum(sent()), sent().join());

  before(async () => (nats = await startNatsServer()));
  after(() => nats.stop());
  beforeEach(async () => {
    const directory = await temporaryDirectory();
    root = directory.path;
    await writeFile(join(root, "file"), content);
    ufs = await openUfs({ uri: `file://${root}`, readOnly: true, options: {} });
    ({ fingerprint } = (await ufs.stat("file"))!);
    const pool = poolOf(() => nats);
    blocks = createBlockClient(pool, { clusterName, logger });
    opened.push({ close: () => directory.remove() }, ufs, pool);
  });
  afterEach(async () => {
    for (const each of opened.splice(0).reverse()) await each.close();
  });

  it("leave none of 8 workers more than 40 % of the bytes if 16 clients reread one", async () => {
    await start();
    await atOnce(16, async (client) => {
      for (let round = 0; round < 4; round++)
        await Promise.all([0, pageBytes].map((at) => client.read(layoutOf(), at, pageBytes)));
    });
    assertShare(0.4);
    assert.equal(fetchedBytes(), content.length);
    const copies = workers.flatMap(
      ({ blockStore }) => blockStore.peek({ ...blockFileOf(1), stripe: 0 }) ?? [],
    );
    assert.ok(copies.length >= 4);
    assert.equal(copies.filter(({ isSecondCopy }) => !isSecondCopy).length, 1);
  });

  it("are spread if 100 clients read a cold one once each", async () => {
    await start();
    await atOnce(100, (client) => client.read());
    assertShare(0.25);
    assert.equal(fetchedBytes(), content.length);
    assert.ok(sum(sent()) <= 107 * content.length);
  });

  it("are relayed from memory by workers without space", async () => {
    await start({ othersBytes: 1000 });
    for (let round = 0; round < 30; round++) await atOnce(1, (client) => client.read());
    assertShare(0.4);
    assert.equal(sum(sent()), 34 * content.length);
    assert.equal(sum(workers.map(({ blockStore }) => blockStore.count)), 1);
  });

  it("are served by last holders and loaded replicas before any copy is made", async () => {
    await start();
    const holders = workers.slice(-2);
    for (const { blockStore } of [...workers.slice(0, 2), ...holders])
      await blockStore.put(blockFileOf(1), content, { loaded: true });
    await atOnce(24, (client) => client.read(layoutOf({ holders })));
    assertShare(0.25);
    assert.equal(sum(sent()), 24 * content.length);
  });

  it("are read from all holders while they are dirty", async () => {
    await start({ count: 3 });
    for (const { writers } of workers) await write(writers, blockFileOf(1), content);
    const layout = { ...layoutOf({ holders: workers }), ufs: undefined };
    await atOnce(8, (client) => Promise.all(upTo(3).map(() => client.read(layout))));
    assertShare(0.34);
  });

  it("include a small file that is read in batches", async () => {
    await start();
    const neighbor = upTo(200).findLast((file) => rankOf(file)[0] === workers[0]!.id)!;
    const layouts = [layoutOf({ length: 100_000 }), layoutOf({ file: neighbor, length: 100 })];
    await atOnce(100, (client) => client.readBatch(layouts));
    assertShare(0.3);
    assert.equal(fetchedBytes(), 100_100);
  });

  it("are spread if the readers are workers that forward local misses", async () => {
    await start({ count: 25 });
    const { range } = pieceOf(layoutOf());
    const miss = { reason: "read", mayForward: true, signal: never } as const;
    await Promise.all(workers.map(({ loader }) => loader.cacheRange(range, range.ufs!, miss)));
    assertShare(0.2);
    assert.equal(sum(sent()), 24 * content.length);
    assert.equal(fetchedBytes(), content.length);
  });

  it("of a cold model pass from worker to worker before the UFS has sent them all", async () => {
    await start();
    const model = randomBytes(stripeBytes);
    const { range } = pieceOf(layoutOf({ length: model.length }));
    const haveBytes = workers.map(() => Promise.withResolvers<true>());
    const real = ufs;
    ufs = {
      uri: real.uri,
      async *read(_: string, { offset, length }: { offset: number; length: number }) {
        yield Buffer.from(model.subarray(offset, offset + length / 2));
        await Promise.all(haveBytes.map(({ promise }) => promise));
        yield Buffer.from(model.subarray(offset + length / 2, offset + length));
      },
    } as never;
    const rank = async (worker: number) => {
      const chunks: Uint8Array[] = [];
      for await (const chunk of workers[worker]!.service.readOwn(range, never)) {
        chunks.push(chunk);
        haveBytes[worker]!.resolve(true);
      }
      assert.ok(model.equals(Buffer.concat(chunks)));
    };
    await Promise.all(workers.flatMap((_, worker) => [rank(worker), rank(worker)]));
    assert.equal(fetchedBytes(), model.length);
    // Each worker also counts the two copies that its own ranks have read.
    const copiesSent = sent().map((bytes) => bytes / model.length - 2);
    assert.deepEqual([sum(copiesSent), Math.max(...copiesSent)], [7, 2]);
  });

  it("come from the owner if the worker before in the chain has lost them, or is down", async () => {
    await start({ count: 4 });
    const model = randomBytes(4 * pageBytes);
    await writeFile(join(root, "file"), model);
    ({ fingerprint } = (await ufs.stat("file"))!);
    const { range } = pieceOf(layoutOf({ length: model.length }));
    const [, first, second, third] = workers;
    const read = async (worker: typeof first) => {
      assert.ok(model.equals(await collect(worker!.service.readOwn(range, never))));
      await worker!.loader.settle();
    };
    await read(first);
    first!.blockStore.dropClean(first!.blockStore.stripes.find(range, 0, 1)!.blockFile);
    await read(second);
    await second!.server.close();
    await read(third);
    assert.deepEqual([redirectedBytes(), fetchedBytes()], [2 * model.length, model.length]);
  });

  it("fall back to the owner, not the UFS, if their relays are down", async () => {
    await start();
    for (const { server } of workers.slice(1, 4)) await server.close();
    await atOnce(12, (client) => client.read());
    const { range } = pieceOf(layoutOf());
    for (const { service } of workers.slice(4))
      assert.ok(content.equals(await collect(service.readOwn(range, never))));
    assert.ok(redirectedBytes() > 0);
    assert.equal(fetchedBytes(), content.length);
  });

  it("do not include data that few clients reread, or that many read at different times", async () => {
    await start({ count: 2 });
    await atOnce(4, (client) => Promise.all(upTo(8).map(() => client.read())));
    for (let round = 0; round < 4; round++) {
      nowMs += 5000;
      await atOnce(4, (client) => client.read());
    }
    assert.equal(redirectedBytes(), 0);
  });

  it("do not include a data set that hashing has spread", async () => {
    await start({ count: 2 });
    const layouts = upTo(30).map((file) => layoutOf({ file, length: pageBytes }));
    for (let round = 0; round < 6; round++) await atOnce(1, (client) => client.readBatch(layouts));
    assert.equal(redirectedBytes(), 0);
  });
});
