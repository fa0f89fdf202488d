/** Several workers' stores and loaders in one process, which call each other directly. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setMaxListeners } from "node:events";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { BlockRead } from "../../../src/blocks/types.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { Placement } from "../../../src/rpc/placement.ts";
import type { WorkerInfo } from "../../../src/rpc/protocol/types/workers.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import { dropBlockFiles } from "../../../src/worker/tasks/cache-tasks.ts";
import { BlockLoader } from "../../../src/worker/ufs-load/block-loader.ts";
import { Peers } from "../../../src/worker/ufs-load/peers.ts";
import { workerInfoOf } from "../peers-of.ts";
import * as tools from "../tools.ts";

const { blockFileOf, blockSizeBytes, collect, never } = tools;
const bytes = randomBytes(1000);
const [one, two, three, four] = [1, 2, 3, 4] as [WorkerId, WorkerId, WorkerId, WorkerId];
setMaxListeners(0, never);

const listOf = (infos: readonly WorkerInfo[]) => ({
  known: new Map(infos.map((each) => [each.id, each])),
  placement: new Placement(infos),
  refresh: () => Promise.resolve(),
});

describe("workers that share a cache", function () {
  this.timeout(60_000);
  let root: Awaited<ReturnType<typeof tools.temporaryDirectory>>;
  let ufs: UnderFileSystem;
  let fingerprint: string;
  let list: ReturnType<typeof listOf>;
  let asked: WorkerId[];
  const running = new Map<WorkerId, { blockStore: BlockStore; loader: BlockLoader }>();

  async function start(id: WorkerId, { files = 200, view = list } = {}): Promise<void> {
    const directories = [join(root.path, `${id}`)];
    const quotaBytes = files * bytes.length;
    const { blockStore } = await tools.openStore([{ medium: "SSD", directories, quotaBytes }]);
    const client = {
      async *read(to: WorkerId, request: BlockRead) {
        asked.push(to);
        if (!running.has(to)) throw new WeirError("Unavailable", `Worker ${to} is down`);
        yield* running.get(to)!.loader.read(request, never);
      },
    };
    const common = { client, probeClient: client, blockSizeBytes, clock: systemClock };
    const peers = new Peers({ list: view, worker: () => id, ...common });
    const mounts = { get: () => Promise.resolve(ufs) };
    const options = { blockStore, peers, mounts, clusterId: () => "c", logger: silentLogger };
    running.set(id, { blockStore, loader: new BlockLoader(options) });
  }

  async function stop(id: WorkerId): Promise<void> {
    const { blockStore, loader } = running.get(id)!;
    running.delete(id);
    await loader.close();
    await blockStore.close();
  }

  async function startAll(ids: readonly WorkerId[], files?: number): Promise<void> {
    Object.assign(list, listOf(ids.map((id) => workerInfoOf(id))));
    for (const id of ids) if (!running.has(id)) await start(id, { ...(files && { files }) });
  }

  const ownerOf = (file: number) =>
    list.placement.owner({ inode: blockFileOf(file).inode, offset: 0, blockSizeBytes })!;
  const filesUpTo = (count: number) => Array.from({ length: count }, (_, i) => i + 1);
  const fetched = () =>
    [...running.values()].reduce((sum, { loader }) => sum + loader.storeBytes / bytes.length, 0);
  const copyOf = (id: WorkerId, file: number) =>
    running.get(id)!.blockStore.peek(blockFileOf(file));

  /** Reads as a client beside worker `at` does, and waits until the file is stored or refused. */
  async function read(at: WorkerId, file: number, holders?: WorkerId[]): Promise<void> {
    const request = tools.readOf(blockFileOf(file), bytes, { path: "file", fingerprint });
    const { loader } = running.get(at)!;
    const got = await collect(loader.read({ ...request, holders }, never, { mayForward: true }));
    assert.ok(got.equals(bytes));
    for (const each of running.values()) await each.loader.settle();
  }

  beforeEach(async () => {
    root = await tools.temporaryDirectory();
    await writeFile(join(root.path, "file"), bytes);
    ufs = await openUfs({ uri: `file://${root.path}`, readOnly: true, options: {} });
    ({ fingerprint } = (await ufs.stat("file"))!);
    [list, asked] = [listOf([]), []];
  });
  afterEach(async () => {
    for (const id of [...running.keys()]) await stop(id);
    await ufs.close();
    await root.remove();
  });

  it("fetch a file once, and keep second copies of it beside its readers", async () => {
    const all = [one, two, three];
    await startAll(all);
    await Promise.all(all.map((id) => read(id, 1)));
    assert.equal(fetched(), 1);
    for (const id of all) assert.equal(copyOf(id, 1)?.isSecondCopy, id !== ownerOf(1));
  });

  it("evict second copies first, also after a restart and if their file is pinned", async () => {
    await startAll([one, two], 20);
    const own = filesUpTo(100).filter((file) => ownerOf(file) === one);
    const foreign = filesUpTo(100).filter((file) => ownerOf(file) === two);
    for (const file of [...own.slice(0, 10), ...foreign.slice(0, 15)]) await read(one, file);
    assert.ok(foreign.some((file) => copyOf(one, file) !== undefined));
    await stop(one);
    await start(one, { files: 20 });
    const { pinned } = running.get(one)!.blockStore.space;
    for (const file of foreign) pinned.set(blockFileOf(file).inode, undefined);
    for (const file of [...own.slice(10, 19), ...foreign.slice(0, 15)]) await read(one, file);
    assert.deepEqual(
      filesUpTo(100).filter((file) => copyOf(one, file)),
      own.slice(0, 19),
    );
  });

  it("keep a pinned copy that the leader gives up only until its space is needed", async () => {
    await startAll([one], 20);
    const { blockStore } = running.get(one)!;
    for (const file of [1, 2]) {
      blockStore.space.pinned.set(blockFileOf(file).inode, undefined);
      await read(one, file);
    }
    const blockFiles = [{ ...blockFileOf(2), asSecondCopy: true }];
    await dropBlockFiles(
      { kind: "dropBlockFiles", taskId: 1, blockFiles, includesDirty: false },
      blockStore,
    );
    assert.ok(copyOf(one, 2));
    for (const file of filesUpTo(40).slice(2)) await read(one, file);
    assert.deepEqual(
      [1, 2].filter((file) => copyOf(one, file)),
      [1],
    );
  });

  it("take stripes over from their previous owners, also if several workers join", async () => {
    await startAll([one]);
    for (const file of filesUpTo(40)) await read(one, file);
    await startAll([one, two, three, four]);
    for (const file of filesUpTo(40)) await read(ownerOf(file), file);
    assert.equal(fetched(), 40);
    for (const file of filesUpTo(40)) {
      assert.equal(copyOf(one, file)!.isSecondCopy, ownerOf(file) !== one);
    }
  });

  it("soon stop asking a worker that has nothing, but always ask the last holders", async () => {
    await startAll([one, two]);
    const own = filesUpTo(200).filter((file) => ownerOf(file) === one);
    for (const file of own.slice(1, 41)) await read(one, file);
    assert.equal(asked.length, 16);
    await running.get(two)!.blockStore.put(blockFileOf(own[0]!), bytes, { loaded: true });
    await read(one, own[0]!, [two]);
    assert.equal(fetched(), 40);
  });

  it("stand in for an owner that is down, with second copies", async () => {
    await startAll([one, two]);
    await stop(two);
    const file = filesUpTo(100).find((each) => ownerOf(each) === two)!;
    await read(one, file);
    assert.deepEqual([copyOf(one, file)?.isSecondCopy, asked], [true, [two]]);
    await startAll([one]);
    await read(one, file);
    assert.equal(copyOf(one, file)?.isSecondCopy, false);
  });

  it("do not wait for each other if each takes the other for the owner", async () => {
    for (const id of [one, two]) {
      const view = listOf([one, two].map((each) => workerInfoOf(each, { draining: each === id })));
      await start(id, { view });
    }
    await Promise.all(filesUpTo(150).flatMap((file) => [read(one, file), read(two, file)]));
  });

  it("keep a sole copy in each zone, from one fetch", async () => {
    const zoned = [one, two].map((id) => workerInfoOf(id, { cacheZone: `zone-${id}` }));
    list = listOf(zoned);
    for (const { id } of zoned) await start(id);
    for (const id of [ownerOf(1), one, two]) await read(id, 1);
    assert.equal(fetched(), 1);
    assert.deepEqual([copyOf(one, 1)?.isSecondCopy, copyOf(two, 1)?.isSecondCopy], [false, false]);
  });
});
