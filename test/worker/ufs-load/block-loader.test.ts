import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setMaxListeners } from "node:events";
import { mkdir, rm, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { hasCode } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { BlockLoader } from "../../../src/worker/ufs-load/block-loader.ts";
import { WorkerBlockService } from "../../../src/worker/block-service.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import type { BlockFileWriters } from "../../../src/worker/storage/sink.ts";
import {
  blockSizeBytes,
  collect,
  blockFileOf,
  failToRead,
  flipByte,
  never,
  openStore,
  readOf,
  temporaryDirectory,
  twoTiers,
  until,
  write,
} from "../tools.ts";

const MiB = 1024 * 1024;
setMaxListeners(0, never);

describe("the block loader", () => {
  let root: { path: string; remove(): Promise<void> };
  let ufs: UnderFileSystem;
  let blockStore: BlockStore;
  let writers: BlockFileWriters;
  let service: WorkerBlockService;
  let loader: BlockLoader;
  let storeReads: { offset: number; length: number }[];
  let gate: Promise<void> | undefined;
  const bytes = randomBytes(3 * MiB + 5000);
  let fingerprint: string;

  const start = async (quotas: [number, number]) => {
    ({ blockStore, writers } = await openStore(twoTiers(root.path, quotas)));
    const counted: UnderFileSystem = Object.assign(Object.create(ufs) as UnderFileSystem, {
      read: async function* (path: string, options: Parameters<UnderFileSystem["read"]>[1]) {
        storeReads.push({ offset: options.offset, length: options.length });
        for await (const chunk of ufs.read(path, options)) {
          await gate;
          yield chunk;
        }
      },
    });
    loader = new BlockLoader({
      clusterId: () => "cluster",
      blockStore,
      mounts: { get: () => Promise.resolve(counted) },
      logger: silentLogger,
    });
    service = new WorkerBlockService(blockStore, loader, writers);
  };
  beforeEach(async () => {
    root = await temporaryDirectory();
    storeReads = [];
    gate = undefined;
    const under = join(root.path, "under");
    await mkdir(under);
    await writeFile(join(under, "file"), bytes);
    ufs = await openUfs({ uri: `file://${under}`, readOnly: false, options: {} });
    fingerprint = (await ufs.stat("file"))!.fingerprint;
  });
  afterEach(async () => {
    await loader.close();
    await blockStore.close();
    await ufs.close();
    await root.remove();
  });
  /** Waits until the load has fully ended. Until then, reads are served from the load's buffers. */
  const loaded = (inode: number) => {
    const id = blockFileOf(inode);
    const isOver = () => blockStore.report(id) !== undefined && blockStore.peek(id)?.writers === 0;
    return until(isOver, `block file ${inode} to be loaded`);
  };
  const read = (inode: number, blockIndex: number, offset: number, length: number) => {
    const blockLength = Math.min(blockSizeBytes, bytes.length - blockIndex * blockSizeBytes);
    const range = { blockIndex, offset, length, blockLength };
    const request = readOf(blockFileOf(inode), range, { path: "file", fingerprint });
    return collect(service.read(request, never));
  };
  const expected = (blockIndex: number, offset: number, length: number) => {
    const at = blockIndex * blockSizeBytes + offset;
    return bytes.subarray(at, at + length);
  };

  it("loads a missing block once for many concurrent readers", async () => {
    await start([16 * MiB, MiB]);
    const readers = Array.from({ length: 40 }, (_, i) =>
      read(1, 1, i * 1000, 20_000).then((got) => {
        assert.ok(got.equals(expected(1, i * 1000, 20_000)));
      }),
    );
    await Promise.all(readers);
    await until(() => blockStore.report(blockFileOf(1)) !== undefined, "the block is published");
    assert.deepEqual(storeReads, [{ offset: MiB, length: MiB }]);
    assert.deepEqual(blockStore.report(blockFileOf(1)), {
      ...blockFileOf(1),
      blocks: [1],
      kept: false,
      length: undefined,
    });
    assert.ok((await read(1, 1, 0, MiB)).equals(expected(1, 0, MiB)));
    assert.equal(storeReads.length, 1);
  });

  it("caches non-adjacent blocks and a short last block, and serves them after a restart", async () => {
    await start([16 * MiB, MiB]);
    for (const index of [3, 0]) {
      const length = index === 3 ? 5000 : MiB;
      assert.ok((await read(1, index, 0, length)).equals(expected(index, 0, length)));
    }
    await until(() => blockStore.report(blockFileOf(1))?.blocks.length === 2, "both are published");
    await loader.close();
    await blockStore.close();
    await start([16 * MiB, MiB]);
    assert.deepEqual(blockStore.report(blockFileOf(1))!.blocks, [0, 3]);
    storeReads = [];
    assert.ok((await read(1, 3, 100, 4900)).equals(expected(3, 100, 4900)));
    assert.equal(storeReads.length, 0);
    assert.equal(blockStore.usage[0]!.usedBytes, MiB + 5000);
  });

  it("reads without caching when the tiers are full of dirty data", async () => {
    await start([MiB, 1]);
    await write(writers, blockFileOf(9), randomBytes(MiB));
    assert.ok((await read(1, 0, 10, 100)).equals(expected(0, 10, 100)));
    assert.deepEqual(storeReads, [{ offset: 10, length: 100 }]);
    assert.equal(blockStore.report(blockFileOf(1)), undefined);
  });

  it("reads a small block once for concurrent readers, even if no tier can cache it", async () => {
    await start([MiB, 1]);
    await write(writers, blockFileOf(9), randomBytes(MiB));
    const readers = Array.from({ length: 10 }, (_, i) =>
      read(1, 3, i * 100, 2000).then((got) => {
        assert.ok(got.equals(expected(3, i * 100, 2000)));
      }),
    );
    await Promise.all(readers);
    assert.deepEqual(storeReads, [{ offset: 3 * MiB, length: 5000 }]);
    assert.equal(blockStore.report(blockFileOf(1)), undefined);
  });

  it("keeps a small block's buffers valid for readers after writing it to disk", async () => {
    await start([8 * MiB, MiB]);
    const length = 100 * 1024;
    const range = { blockIndex: 0, offset: 0, length, blockLength: length };
    const request = readOf(blockFileOf(1), range, { path: "file", fingerprint });
    const pieces: Uint8Array[] = [];
    for await (const piece of service.read(request, never)) pieces.push(piece);
    await loaded(1);
    assert.ok(Buffer.concat(pieces).equals(expected(0, 0, length)));
  });

  it("evicts cached replicas for newer ones, within the quota", async () => {
    await start([2 * MiB, 1]);
    for (let inode = 1; inode <= 5; inode++) {
      assert.ok((await read(inode, 0, 0, MiB)).equals(expected(0, 0, MiB)));
      await until(() => blockStore.report(blockFileOf(inode)) !== undefined, "it is published");
      assert.ok(blockStore.usage[0]!.usedBytes <= 2 * MiB);
    }
    assert.equal(blockStore.report(blockFileOf(1)), undefined);
    assert.equal(blockStore.space.evictions, 3);
  });

  it("does not evict a block file to make room for its own next block", async () => {
    await start([2 * MiB, 1]);
    for (const index of [0, 1, 2]) {
      assert.ok((await read(1, index, 0, MiB)).equals(expected(index, 0, MiB)));
      await until(() => blockStore.peek(blockFileOf(1))?.writers === 0, "the load has ended");
    }
    assert.deepEqual(blockStore.report(blockFileOf(1))!.blocks, [0, 1]);
    assert.equal(blockStore.usage[0]!.usedBytes, 2 * MiB);
  });

  it("moves a cached block file to a lower tier when it outgrows its own", async () => {
    await start([2 * MiB, 8 * MiB]);
    for (const index of [0, 1, 2]) {
      assert.ok((await read(1, index, 0, MiB)).equals(expected(index, 0, MiB)));
      await until(() => blockStore.peek(blockFileOf(1))?.writers === 0, "the load has ended");
    }
    storeReads = [];
    for (const index of [0, 1, 2]) {
      assert.ok((await read(1, index, 0, MiB)).equals(expected(index, 0, MiB)));
    }
    assert.equal(storeReads.length, 0);
    assert.deepEqual(
      blockStore.usage.map(({ usedBytes }) => usedBytes),
      [0, 3 * MiB],
    );
  });

  it("A14: never serves an object that was replaced by one of the same length", async () => {
    await start([16 * MiB, MiB]);
    await writeFile(join(root.path, "under", "file"), randomBytes(bytes.length));
    await assert.rejects(read(1, 0, 0, 1000), (error) => hasCode(error, "Stale"));
    assert.equal(blockStore.report(blockFileOf(1)), undefined);
    await until(() => blockStore.usage[0]!.usedBytes === 0, "its room is free again");
  });

  it("serves a reader in the middle of a block as the load progresses", async () => {
    await start([16 * MiB, MiB]);
    let go = (): void => undefined;
    gate = new Promise((resolve) => {
      go = resolve;
    });
    const following = read(1, 0, 500_000, 1000);
    await until(() => storeReads.length === 1, "the load has begun");
    go();
    assert.ok((await following).equals(expected(0, 500_000, 1000)));
    assert.equal(storeReads.length, 1);
  });

  it("falls back to the UFS partway through a corrupt replica, returning no corrupt byte", async () => {
    await start([16 * MiB, MiB]);
    await read(1, 0, 0, MiB);
    await loaded(1);
    const { path } = blockStore.peek(blockFileOf(1))!;
    const at = 700_000;
    await flipByte(path, at);
    assert.ok((await read(1, 0, 0, MiB)).equals(expected(0, 0, MiB)));
    await loaded(1);
    assert.ok((await read(1, 0, at - 5, 10)).equals(expected(0, at - 5, 10)));
  });

  it("serves all data even if every local disk write fails", async () => {
    await start([16 * MiB, MiB]);
    const { blockFilesPath } = blockStore.tiers[0]!.directories[0]!;
    await symlink("/dev/full", join(blockFilesPath, "1.100"));
    assert.ok((await read(1, 0, 5, 700_000)).equals(expected(0, 5, 700_000)));
    await until(() => blockStore.peek(blockFileOf(1)) === undefined, "the load to be given up");
    assert.equal(blockStore.usage[0]!.usedBytes, 0);
  });

  it("falls back to the UFS for an unreadable replica, and caches it again", async () => {
    await start([16 * MiB, MiB]);
    await read(1, 0, 0, MiB);
    await loaded(1);
    await failToRead(blockStore.peek(blockFileOf(1))!.path);
    assert.ok((await read(1, 0, 5, 50)).equals(expected(0, 5, 50)));
    await loaded(1);
    const before = storeReads.length;
    assert.ok((await read(1, 0, 5, 50)).equals(expected(0, 5, 50)));
    assert.equal(storeReads.length, before);
  });

  it("A15: falls back to the UFS when a replica is missing from disk", async () => {
    await start([16 * MiB, MiB]);
    await read(1, 0, 0, MiB);
    await loaded(1);
    await rm(blockStore.peek(blockFileOf(1))!.path);
    assert.ok((await read(1, 0, 5, 50)).equals(expected(0, 5, 50)));
    await loaded(1);
    assert.ok((await read(1, 0, 5, 50)).equals(expected(0, 5, 50)));
  });

  it("fails with NotFound for a block that is neither local nor in a UFS", async () => {
    await start([16 * MiB, MiB]);
    const request = readOf(blockFileOf(1), { length: 10 });
    await assert.rejects(collect(service.read(request, never)), (error) =>
      hasCode(error, "NotFound"),
    );
  });
});
