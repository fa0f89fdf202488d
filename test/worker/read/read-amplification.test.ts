/** Tests UFS read amplification with the real client reader, worker loader and files. */
import assert from "node:assert/strict";
import { setMaxListeners } from "node:events";
import { mkdir, open } from "node:fs/promises";
import { join } from "node:path";
import { pageBytes } from "../../../src/blocks/pages.ts";
import { seededRandom } from "../../../src/lib/clock.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { BlockLoader } from "../../../src/worker/ufs-load/block-loader.ts";
import { WorkerBlockService } from "../../../src/worker/block-service.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import type { FileReader } from "../../../src/client/files/file-reader.ts";
import { layoutInStore, readerOf, writeId } from "../../client/reader-of.ts";
import { blockFileOf, never, openStore, temporaryDirectory, twoTiers, until } from "../tools.ts";

const MiB = 1024 * 1024;
const blockBytes = 64 * MiB;
const size = 2 * blockBytes;
setMaxListeners(0, never);

describe("reading a large uncached file", () => {
  let root: { path: string; remove(): Promise<void> };
  let ufs: UnderFileSystem;
  let blockStore: BlockStore;
  let loader: BlockLoader;
  let reader: FileReader;

  beforeEach(async () => {
    root = await temporaryDirectory();
    const under = join(root.path, "under");
    await mkdir(under);
    // Each non-empty page of this sparse file contains its own offset.
    const file = await open(join(under, "file"), "w");
    await file.truncate(size);
    for (let at = 0; at < size; at += MiB) await file.write(pageAt(at), 0, 8, at);
    await file.close();
    ufs = await openUfs({ uri: `file://${under}`, readOnly: false, options: {} });
    const opened = await openStore(twoTiers(root.path, [4 * blockBytes, MiB]), 1, blockBytes);
    blockStore = opened.blockStore;
    loader = new BlockLoader({
      clusterId: () => "cluster",
      blockStore,
      mounts: { get: () => Promise.resolve(ufs) },
      logger: silentLogger,
    });
    const service = new WorkerBlockService(blockStore, loader, opened.writers);
    const { fingerprint } = (await ufs.stat("file"))!;
    const layout = layoutInStore({ size, blockSizeBytes: blockBytes, fingerprint });
    const blocks = {
      read: (_: WorkerId, request: Parameters<typeof service.read>[0], { signal = never }) =>
        service.read(request, signal),
    };
    reader = readerOf(layout, blocks, [1 as WorkerId]);
  });
  afterEach(async () => {
    reader.close();
    await loader.close();
    await blockStore.close();
    await ufs.close();
    await root.remove();
  });

  const read = async (offset: number, length: number) => {
    const target = Buffer.alloc(length);
    assert.equal(await reader.readInto(target, offset), length);
    if (offset % MiB === 0) assert.ok(target.subarray(0, 8).equals(pageAt(offset)));
  };

  it("A22: fetches one page for a random read, and only the first time", async () => {
    const random = seededRandom(22);
    const pages = Array.from({ length: 50 }, () => random.below(size / pageBytes));
    for (const page of [...pages, ...pages]) await read(page * pageBytes + 4096, 4096);
    assert.equal(loader.storeBytes, new Set(pages).size * pageBytes);
  });

  it("A22: fetches and caches the data once for a sequential read [slow]", async () => {
    for (let at = 0; at < size; at += MiB) await read(at, MiB);
    const isCached = (index: number) =>
      blockStore.stripes.pagesOf(blockFileOf(1, writeId), index).isWhole;
    await until(() => [0, 1].every(isCached), "both blocks to be here");
    assert.equal(loader.storeBytes, size);
  });
});

/** Returns the expected leading bytes of the page at `offset`. */
function pageAt(offset: number): Buffer {
  const page = Buffer.alloc(8);
  page.writeBigUInt64BE(BigInt(offset) + 1n);
  return page;
}
