import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setMaxListeners } from "node:events";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { BlockClient, BlockFileId } from "../../../src/blocks/types.ts";
import { hasCode, WeirError } from "../../../src/lib/errors.ts";
import type { MountId, WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { BlockLoader } from "../../../src/worker/ufs-load/block-loader.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import type { BlockFileWriters } from "../../../src/worker/storage/sink.ts";
import { stripesIn } from "../../../src/blocks/pages.ts";
import { findCached } from "../../../src/worker/tasks/cache-tasks.ts";
import { copyBlockFile } from "../../../src/worker/tasks/replicate-task.ts";
import {
  blockSizeBytes,
  collect,
  blockFileOf,
  flipByte,
  never,
  openStore,
  temporaryDirectory,
  twoTiers,
  write,
} from "../tools.ts";

const MiB = 1024 * 1024;
setMaxListeners(0, never);
const [first, second] = [1 as WorkerId, 2 as WorkerId];

describe("a replication task", () => {
  const bytes = randomBytes(2 * MiB + 5000);
  const id = blockFileOf(7);
  let root: { path: string; remove(): Promise<void> };
  let ufs: UnderFileSystem;
  let blockStore: BlockStore;
  let writers: BlockFileWriters;
  let loader: BlockLoader;
  let fingerprint: string;
  /** Number of bytes of a block that each peer serves before it fails. */
  let others: Map<WorkerId, number>;
  let given: number;
  let givenShared: number;

  const client: BlockClient = {
    async *read(worker, { blockIndex, offset, length }, control) {
      const { into } = control as { into?: (offset: number) => Uint8Array };
      const end = Math.min(offset + length, others.get(worker)!);
      for (let at = offset; at < end; at += 100_000) {
        const from = blockIndex * blockSizeBytes;
        const chunk = bytes.subarray(from + at, from + Math.min(at + 100_000, end));
        given += chunk.length;
        const memory = into?.(at).subarray(0, chunk.length);
        memory?.set(chunk);
        if (memory?.buffer instanceof SharedArrayBuffer) givenShared += chunk.length;
        yield Promise.resolve(memory ?? chunk);
      }
      if (end < offset + length) throw new WeirError("Unavailable", "Cannot read: it died");
    },
    openBlockFile: () => Promise.reject(new Error("not used")),
    close: () => Promise.resolve(),
  };

  const start = async (quotas: [number, number] = [10 * MiB, 10 * MiB]) => {
    ({ blockStore, writers } = await openStore(twoTiers(root.path, quotas)));
    const mounts = { get: () => Promise.resolve(ufs) };
    loader = new BlockLoader({
      clusterId: () => "cluster",
      blockStore,
      mounts,
      logger: silentLogger,
    });
  };
  beforeEach(async () => {
    root = await temporaryDirectory();
    const under = join(root.path, "under");
    await mkdir(under);
    await writeFile(join(under, "file"), bytes);
    ufs = await openUfs({ uri: `file://${under}`, readOnly: false, options: {} });
    fingerprint = (await ufs.stat("file"))!.fingerprint;
    others = new Map([
      [first, MiB],
      [second, MiB],
    ]);
    given = givenShared = 0;
    await start();
  });
  afterEach(async () => {
    await loader.close();
    await blockStore.close();
    await ufs.close();
    await root.remove();
  });

  const copy = (
    isStored: boolean,
    from: readonly WorkerId[] = [...others.keys()],
    bytesPerSecond?: number,
    stripes?: { from: number; to: number }[],
  ) => {
    const object = { mountId: 1 as MountId, path: "file", fingerprint, writeId: id.writeId };
    const task = {
      ...({ kind: "copyBlockFile", taskId: 1, ...id, size: bytes.length, from } as const),
      ufs: isStored ? object : undefined,
      medium: undefined,
      bytesPerSecond,
      stripes,
    };
    return copyBlockFile(task, { blockStore, writers, loader, client }, never);
  };
  const content = async (blockFile: BlockFileId) => {
    const parts: Buffer[] = [];
    for (const [index, { length }] of blockStore.peek(blockFile)!.blocks) {
      parts[index] = await collect(blockStore.read(blockFile, index, { offset: 0, length }));
    }
    return Buffer.concat(parts);
  };

  it("creates a dirty replica of unpersisted data that survives restarts and peer failures", async () => {
    others.set(first, MiB / 3);
    await copy(false);
    assert.ok(bytes.equals(await content(id)));
    assert.equal(givenShared, bytes.length, "a data thread could receive all bytes");
    assert.equal(blockStore.peek(id)!.dirty, true);
    await blockStore.close();
    await start();
    assert.equal(blockStore.peek(id)?.dirty, true);
    assert.ok(bytes.equals(await content(id)));
  });

  it("reuses intact local data", async () => {
    await write(writers, id, bytes);
    await blockStore.release(id);
    await copy(false);
    assert.deepEqual([given, blockStore.peek(id)!.dirty], [0, true]);
    await flipByte(blockStore.peek(id)!.path, MiB + 77);
    await flipByte(blockStore.peek(id)!.path, bytes.length - 1);
    await copy(false);
    assert.equal(given, 64 * 1024 + 5000, "only what is damaged is fetched");
    assert.ok(bytes.equals(await content(id)));
    assert.equal(blockStore.report(id)!.length, bytes.length);
    assert.deepEqual(blockStore.diskTrouble, { damagedBlocks: 2, repairedBlocks: 2, failing: [] });
  });

  it("repairs a replica as far as peers can supply the data", async () => {
    await write(writers, id, bytes);
    await flipByte(blockStore.peek(id)!.path, 77);
    await flipByte(blockStore.peek(id)!.path, MiB - 1);
    await flipByte(blockStore.peek(id)!.path, 2 * MiB + 77);
    others = new Map([[first, MiB / 2]]);
    await assert.rejects(copy(false), (error) => hasCode(error, "Unavailable"));
    assert.deepEqual(blockStore.report(id)!.blocks, [1, 2]);
  });

  it("rejects peer data that differs from the data originally written", async () => {
    await write(writers, id, randomBytes(bytes.length));
    const { path } = blockStore.peek(id)!;
    await flipByte(path, MiB + 77);
    const before = await readFile(path);
    await assert.rejects(copy(false), (error) => hasCode(error, "Corrupt"));
    assert.ok(before.equals(await readFile(path)));
    assert.deepEqual(blockStore.report(id)!.blocks, [0, 2]);
  });

  it("leaves a corrupt replica unchanged if no source is available", async () => {
    await write(writers, id, bytes);
    await flipByte(blockStore.peek(id)!.path, MiB + 77);
    others = new Map([[first, 0]]);
    await assert.rejects(copy(false), (error) => hasCode(error, "Unavailable"));
    assert.deepEqual(blockStore.report(id)!.blocks, [0, 2]);
    const got = await collect(blockStore.read(id, 1, { offset: 100_000, length: 5 }));
    assert.ok(got.equals(bytes.subarray(MiB + 100_000, MiB + 100_005)));
  });

  it("leaves no partial replica if no source is available", async () => {
    others = new Map([[first, MiB / 2]]);
    await assert.rejects(copy(false), (error) => hasCode(error, "Unavailable"));
    assert.equal(blockStore.peek(id), undefined);
  });

  it("fetches only the requested stripes, and keeps existing ones", async () => {
    await copy(true, [], undefined, [{ from: 2 * MiB, to: bytes.length }]);
    const objects = [{ ...id, from: 0, to: bytes.length }];
    const cached = () => findCached({ kind: "findCached", taskId: 1, objects }, blockStore);
    const answer = (data: object) => ({
      kind: "cached",
      taskId: 1,
      found: [{ index: 0, ...data }],
    });
    assert.deepEqual(
      await cached(),
      answer({ ranges: [], stripes: [{ offset: 2 * MiB, bytes: 5000 }] }),
    );
    assert.equal(loader.storeBytes, 5000);
    await copy(true, [], undefined, [...stripesIn({ from: 0, to: 2 * MiB }, MiB)]);
    assert.deepEqual(
      await cached(),
      answer({ ranges: [{ from: 0, to: bytes.length }], stripes: [] }),
    );
    assert.equal(loader.storeBytes, bytes.length);
    // The stripes of the complete object have become one file.
    assert.deepEqual([blockStore.count, blockStore.usage[0]!.usedBytes], [1, bytes.length]);
    assert.ok(bytes.equals(await content(id)));
  });

  it("joins the stripes in a tier that has no room for a second copy", async () => {
    await blockStore.close();
    await start([3.5 * MiB, 1]);
    await copy(true, []);
    assert.deepEqual([blockStore.count, blockStore.usage[0]!.usedBytes], [1, bytes.length]);
    assert.ok(bytes.equals(await content(id)));
  });

  it("reads from the UFS block by block, within the rate limit", async () => {
    const beganMs = performance.now();
    await copy(true, [], 10 * MiB);
    assert.ok(performance.now() - beganMs >= 199);
    assert.ok(bytes.equals(await content(id)));
  });

  it("caches persisted data, and reads the UFS only for data that peers cannot supply", async () => {
    await copy(true);
    assert.ok(bytes.equals(await content(id)));
    assert.deepEqual([loader.storeBytes, blockStore.peek(id)!.dirty], [0, false]);
    blockStore.drop(blockStore.peek(id)!);
    others = new Map([[first, MiB / 2]]);
    given = 0;
    await copy(true);
    assert.ok(bytes.equals(await content(id)));
    assert.equal(loader.storeBytes, bytes.length - given);
    blockStore.drop(blockStore.peek(id)!);
    await copy(true, []);
    assert.ok(bytes.equals(await content(id)));
  });

  it("fails if the tiers are full of dirty data", async () => {
    await blockStore.close();
    await start([3 * MiB, 1]);
    await write(writers, blockFileOf(8), bytes);
    await assert.rejects(copy(true), (error) => hasCode(error, "NoSpace"));
    await assert.rejects(copy(false), (error) => hasCode(error, "NoSpace"));
    assert.equal(blockStore.peek(id), undefined);
  });
});
