/** Tests how the block loader treats shares of the cache, and loads beside readers. */
import assert from "node:assert/strict";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { pageBytes } from "../../../src/blocks/pages.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { Pins } from "../../../src/worker/maintenance/pins.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import { BlockLoader } from "../../../src/worker/ufs-load/block-loader.ts";
import {
  blockFileOf,
  collect,
  never,
  openStore,
  readOf,
  temporaryDirectory,
  twoTiers,
  until,
} from "../tools.ts";

describe("the block loader, when teams share it,", () => {
  const size = 2 * pageBytes;
  let root: { path: string; remove(): Promise<void> };
  let ufs: UnderFileSystem;
  let blockStore: BlockStore;
  let loader: BlockLoader;
  let fingerprint: string;
  let gets: number;
  let stall: Promise<undefined> | undefined;

  async function open(quotaBytes: number): Promise<void> {
    ({ blockStore } = await openStore(twoTiers(root.path, [quotaBytes, 1]), 1, 16 * pageBytes));
    const counted: UnderFileSystem = Object.assign(Object.create(ufs) as UnderFileSystem, {
      read: async function* (...args: Parameters<UnderFileSystem["read"]>) {
        gets++;
        await stall;
        yield* ufs.read(...args);
      },
    });
    const mounts = { get: () => Promise.resolve(counted) };
    loader = new BlockLoader({ clusterId: () => "cluster", blockStore, mounts, logger });
  }
  const close = () => loader.close().then(() => blockStore.close());

  beforeEach(async () => {
    [root, gets, stall] = [await temporaryDirectory(), 0, undefined];
    await mkdir(join(root.path, "under"));
    await writeFile(join(root.path, "under/file"), Buffer.alloc(size, 1));
    ufs = await openUfs({ uri: `file://${root.path}/under`, readOnly: true, options: {} });
    fingerprint = (await ufs.stat("file"))!.fingerprint;
  });
  afterEach(async () => {
    await close();
    await ufs.close();
    await root.remove();
  });

  function requestOf(inode: number, length = size) {
    const range = { blockIndex: 0, offset: 0, length, blockLength: length };
    const request = readOf(blockFileOf(inode), range, { path: "file", fingerprint });
    return { ...request, ufs: request.ufs! };
  }
  const load = (inode: number, length?: number) => {
    const request = requestOf(inode, length);
    return loader.cacheRange(request, request.ufs, { reason: "load", signal: never });
  };
  function allot(bytes: number): void {
    const max = { bytes, pinnedBytes: bytes, loadBytes: bytes, copyBytes: 0, spareBytes: 0 };
    blockStore.space.shares.take({
      allotments: [{ id: 1, parent: 0, minBytes: 0, max: { ...max, exceeded: [] } }],
      roots: [{ mountId: requestOf(1).ufs.mountId, path: "", share: 1 }],
      renaming: [],
    });
  }

  it("keeps a split hint in memory if its share is full", async () => {
    await open(8 * size);
    allot(size);
    await load(1);
    const request = { ...requestOf(2), requestPages: 1 };
    await loader.hint(request, request.ufs, never);
    assert.equal((await collect(loader.read(requestOf(2), never))).length, size);
    assert.equal(gets, 3);
  });

  it("holds a load on a full worker until its files are sorted into shares", async () => {
    await open(4 * size);
    for (let inode = 1; inode <= 4; inode++) await load(inode);
    await close();
    await open(4 * size);
    await blockStore.scanned;
    const pins = new Pins({ blockStore, logger, ask: () => Promise.resolve({ pins: new Map() }) });
    allot(100 * size);
    const loading = load(5);
    await until(() => blockStore.space.shares.isSortingAwaited, "the load to wait");
    pins.take({ any: true, inodes: [], hasGap: false } as never);
    await pins.round(never);
    await loading;
    assert.equal(blockStore.stripes.find(requestOf(5), 0, size)?.end, size);
  });

  for (const how of ["a read", "a hint"]) {
    it(`makes loads yield to ${how} that is not cached`, async () => {
      await open(8 * size);
      const go = Promise.withResolvers<undefined>();
      stall = go.promise;
      const request = { ...requestOf(1), cache: false };
      const reading =
        how === "a read"
          ? collect(loader.read(request, never))
          : loader.hint(request, request.ufs, never);
      await until(() => gets === 1, "the read to start");
      // An eighth of the requests that loads of small objects may have in flight.
      const yielding = 40;
      const loads = Array.from({ length: yielding + 4 }, (_, i) => load(i + 2, 1000));
      await until(() => gets > yielding, "the loads to start");
      const started = gets - 1;
      go.resolve(undefined);
      await Promise.all([reading, ...loads]);
      assert.equal(started, yielding);
    });
  }
});
