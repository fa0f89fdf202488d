/** Tests short-circuit reads of blocks that are still loading, with real client and worker code. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { BlockRead } from "../../../src/blocks/types.ts";
import type { FileReader } from "../../../src/client/read/file-reader.ts";
import { LocalStorage } from "../../../src/client/short-circuit/local-storage.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { MountId, WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import type { WorkerInfo } from "../../../src/rpc/protocol/namespace.ts";
import { RpcServer } from "../../../src/rpc/tcp/server.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { BlockLoader } from "../../../src/worker/ufs-load/block-loader.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import { serveControl } from "../../../src/worker/control-server.ts";
import { BlockLeases } from "../../../src/worker/short-circuit/leases.ts";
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
  const others = {
    read: async function* (from: WorkerId, { blockIndex, offset, length }: BlockRead) {
      assert.equal(from, other);
      const at = blockIndex * blockBytes + offset;
      copiedBytes += length;
      yield bytes.subarray(at, at + length);
    },
  };

  /**
   * If `size` differs from the full content size, the second worker also serves streaming reads.
   */
  const start = async (
    quotas: [number, number],
    locations: readonly WorkerId[] = [],
    size = bytes.length,
  ) => {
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
      logger: silentLogger,
    });
    leases = new BlockLeases({ blockStore, clock: systemClock, leaseMs: 30_000 });
    server = await RpcServer.listen({ host: "127.0.0.1", port: 0, logger: silentLogger });
    const shown = { uuid: "u", worker: () => worker, counters: () => [] };
    serveControl(server, {
      ...opened,
      loader,
      leases,
      client: others,
      logger: silentLogger,
      ...shown,
    });
    client = new RpcClient({ host: "127.0.0.1", port: server.port, logger: silentLogger });
    const info = { id: worker, address: client.address } as WorkerInfo;
    local = new LocalStorage({
      workers: { get: () => info, refresh: async () => undefined, connection: () => client },
      clock: systemClock,
      logger: silentLogger,
      ...{ enabled: true, diskTimeoutMs: 30_000 },
    });
    const { fingerprint } = (await ufs.stat("file"))!;
    const layout = layoutInStore({
      ...{ size, blockSizeBytes: blockBytes, fingerprint, locations },
    });
    const blocks = {
      read: (from: WorkerId, request: BlockRead) => {
        streamed += 1;
        if (size < bytes.length) return others.read(from, request);
        throw new WeirError("NotSupported", "Nothing is streamed here");
      },
    };
    reader = readerOf(layout, blocks, [worker], local);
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

  const blockOf = async (inode: number, blockIndex = 0) => {
    const { fingerprint } = (await ufs.stat("file"))!;
    const blockOffset = blockIndex * blockBytes;
    return {
      ...{ blockFile: blockFileOf(inode, writeId), blockIndex, blockLength: blockBytes },
      ...{ ufs: { mountId: 1 as MountId, path: "file", fingerprint, blockOffset }, locations: [] },
    };
  };

  it("is packed if it is small, and leased at its offset in the pack", async () => {
    await start([64 * MiB, 64 * MiB]);
    const { fingerprint } = (await ufs.stat("file"))!;
    const blockLength = 200 * KiB;
    for (const inode of [7, 8]) {
      const blockFile = blockFileOf(inode);
      const source = { mountId: 1 as MountId, path: "file", fingerprint, blockOffset: inode };
      const block = { blockFile, blockIndex: 0, blockLength, ufs: source, locations: [] };
      const loaded = await local.openBlock(block, worker, blockLength);
      for (const opened of [loaded, await local.open(blockFile, [worker], blockLength)]) {
        const target = Buffer.alloc(blockLength);
        assert.ok(await opened!.read(target, 0));
        assert.ok(target.equals(bytes.subarray(inode, inode + blockLength)));
      }
      assert.equal(await local.hold(blockFile, [worker], blockLength), undefined);
    }
    assert.equal(blockStore.peek(blockFileOf(7))!.path, blockStore.peek(blockFileOf(8))!.path);
  });

  it("is read sequentially without streaming, and fetched from the UFS once", async () => {
    await start([64 * MiB, MiB]);
    for (let at = 0; at < bytes.length; at += 128 * KiB) await read(at, 128 * KiB);
    assert.equal(streamed, 0);
    assert.equal(loader.storeBytes, bytes.length);
    await until(
      () => blockStore.report(blockFileOf(1, writeId))?.blocks.length === 4,
      "all to be here",
    );
  });

  it("is copied once from another worker instead of from the UFS", async () => {
    await start([64 * MiB, MiB], [other]);
    for (let at = 0; at < bytes.length; at += 128 * KiB) await read(at, 128 * KiB);
    assert.deepEqual([streamed, loader.storeBytes, copiedBytes], [0, 0, bytes.length]);
  });

  it("is copied from another host after a full read if it is small, without UFS access", async () => {
    const size = 10 * KiB;
    await start([64 * MiB, MiB], [other], size);
    await read(4 * KiB, 6 * KiB);
    await read(0, 4 * KiB);
    assert.equal(copiedBytes, size, "some of it was not read in a row");
    await read(4 * KiB, 6 * KiB);
    const isHere = () => blockStore.report(blockFileOf(1, writeId))?.blocks.length === 1;
    await until(isHere, "it to be here");
    assert.equal(loader.storeBytes, 0);
    const before = streamed;
    await read(0, size);
    assert.equal(streamed, before, "it is read here now");
  });

  it("is served to concurrent readers while it is still loading", async () => {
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

  it("is verified while it is still loading, both directly and in a stream", async () => {
    await start([64 * MiB, MiB]);
    tide = 2 * MiB;
    const block = await blockOf(1);
    const loading = await local.openBlock(block, worker, MiB);
    await flipByte(blockStore.peek(block.blockFile)!.path, 100 * KiB);
    const request = { ...block, offset: 0, length: MiB, cache: true };
    const pieces: Uint8Array[] = [];
    for await (const piece of loader.read(request, new AbortController().signal))
      pieces.push(piece);
    assert.ok(Buffer.concat(pieces).equals(bytes.subarray(0, MiB)));
    assert.equal(await loading!.read(Buffer.alloc(KiB), 100 * KiB), false);
  });

  it("loads more blocks concurrently as a sequential read gets longer", async () => {
    await start([64 * MiB, MiB]);
    tide = blockBytes;
    let at = 0;
    for (const [upTo, blocks] of [
      [MiB, 1],
      [2 * MiB, 2],
      [4 * MiB, 3],
    ] as const) {
      for (; at < upTo; at += 256 * KiB) await read(at, 256 * KiB);
      await until(() => asked.length >= blocks, "the store to be asked");
      assert.equal(asked.length, blocks, `after ${upTo} bytes`);
    }
    tide = Infinity;
    await until(
      () => blockStore.report(blockFileOf(1, writeId))?.blocks.length === 3,
      "all of them",
    );
    assert.equal(loader.storeBytes, 3 * blockBytes);
  });

  it("is prefetched ahead of a reader of cached blocks, without requesting those again", async () => {
    await start([64 * MiB, MiB]);
    for (const blockIndex of [0, 1]) {
      const { ufs: source, ...block } = await blockOf(1, blockIndex);
      await loader.hold({ ...block, offset: 0, length: blockBytes }, source, {
        reason: "load",
        signal: new AbortController().signal,
      });
    }
    for (let at = 0; at < blockBytes; at += 256 * KiB) await read(at, 256 * KiB);
    await until(() => asked.length === 3, "the third one to be asked for");
    assert.equal(local.openedBlock(await blockOf(1, 1)), undefined);
  });

  it("is loaded only on demand if the worker is busy with many loads", async () => {
    await start([64 * MiB, MiB]);
    tide = 0;
    for (let inode = 1; inode <= 8; inode++) {
      await local.openBlock(await blockOf(inode), worker, 0);
    }
    assert.equal(await local.openBlock(await blockOf(9), worker, 0), undefined);
    tide = MiB;
    await local.openBlock(await blockOf(9), worker, KiB);
    await until(() => asked.length === 9, "the store to be asked for it");
  });

  it("is not loaded for random reads", async () => {
    await start([64 * MiB, MiB]);
    for (const at of [9 * MiB, 5 * MiB, 11 * MiB]) await assert.rejects(read(at, 4 * KiB));
    assert.equal(streamed > 0, true);
    assert.equal(loader.storeBytes, 0);
  });

  it("is streamed if the tiers have no space for it", async () => {
    await start([MiB, MiB]);
    await assert.rejects(read(0, 128 * KiB), /Nothing is streamed here/);
  });

  it("stays readable after an interrupted load", async () => {
    await start([64 * MiB, MiB]);
    tide = MiB;
    await read(0, 128 * KiB);
    blockStore.drop(blockStore.peek(blockFileOf(1, writeId))!);
    tide = Infinity;
    let whole = 0;
    for (let at = 128 * KiB; at < bytes.length; at += 128 * KiB) {
      await read(at, 128 * KiB).then(
        () => (whole += 1),
        // The reader falls back to streaming once in between.
        (error: unknown) => assert.match(String(error), /Nothing is streamed here/),
      );
    }
    assert.ok(whole > 80, `${whole} reads`);
  });
});
