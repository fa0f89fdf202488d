/** Shared helpers for worker tests: temporary tiers, ids, and reading whole streams. */
import { execFileSync } from "node:child_process";
import { hash } from "node:crypto";
import { mkdtemp, open, rename, rm, symlink } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { crc32 } from "node:zlib";
import type { BlockRead, BlockFileId } from "../../src/blocks/types.ts";
import { type Clock, sleep, systemClock } from "../../src/lib/clock.ts";
import { formatVersion } from "../../src/lib/codec/format-version.ts";
import type { TierConfig } from "../../src/lib/config/worker-config.ts";
import type { InodeId, MountId, WriteId } from "../../src/lib/ids.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { BlockStore } from "../../src/worker/storage/block-store.ts";
import { BlockFileWriters } from "../../src/worker/storage/sink.ts";
import type { DiskLimits } from "../../src/lib/os/disk-calls.ts";
import { openTiers } from "../../src/worker/storage/tiers.ts";

export const blockSizeBytes = 1024 * 1024;
export const never: AbortSignal = new AbortController().signal;

export function blockFileOf(inode: number, writeId = 100): BlockFileId {
  return { inode: inode as InodeId, writeId: writeId as WriteId };
}

export function readOf(
  blockFile: BlockFileId,
  range: { blockIndex?: number; offset?: number; length: number; blockLength?: number },
  ufs?: { path: string; fingerprint: string; mountId?: number },
): BlockRead {
  const { blockIndex = 0, offset = 0, length } = range;
  return {
    blockFile,
    blockIndex,
    offset,
    length,
    blockLength: range.blockLength ?? offset + length,
    cache: true,
    ufs:
      ufs === undefined
        ? undefined
        : {
            path: ufs.path,
            fingerprint: ufs.fingerprint,
            mountId: (ufs.mountId ?? 1) as MountId,
            blockOffset: blockIndex * blockSizeBytes,
          },
  };
}

/** Returns the numbers below `count` in an order that depends only on `seed`. */
export function shuffled(count: number, seed: number): number[] {
  const keys = Array.from({ length: count }, (_, i) => crc32(hash("md5", `${seed} ${i}`)));
  return [...keys.keys()].sort((a, b) => keys[a]! - keys[b]!);
}

export async function collect(source: AsyncIterable<Uint8Array>): Promise<Buffer> {
  const parts: Uint8Array[] = [];
  for await (const part of source) parts.push(part);
  return Buffer.concat(parts);
}

export async function until(
  condition: () => boolean | Promise<boolean>,
  what: string,
): Promise<void> {
  const end = performance.now() + 10_000;
  while (!(await condition())) {
    if (performance.now() > end) throw new Error(`Waited in vain: ${what}`);
    await sleep(5);
  }
}

/** Creates a temporary directory for a test. */
export async function temporaryDirectory(): Promise<{ path: string; remove(): Promise<void> }> {
  const path = await mkdtemp(join(tmpdir(), "weir-worker-"));
  return { path, remove: () => rm(path, { recursive: true, force: true }) };
}

/**
 * Configures two tiers under `root`. "mem" is declared as a disk so that its quota is not capped.
 */
export function twoTiers(root: string, quotas: readonly [number, number]): TierConfig[] {
  return [
    { medium: "SSD", directories: [join(root, "fast")], quotaBytes: quotas[0] },
    { medium: "HDD", directories: [join(root, "slow")], quotaBytes: quotas[1] },
  ];
}

export const evictionOptions = {
  protectMs: 3_600_000,
  clock: systemClock,
};

/** Opens a block store. Pass a different `bootId` to simulate a reboot. */
export async function openStore(
  tiers: readonly TierConfig[],
  bootId = 1,
  blockBytes = blockSizeBytes,
  clock: Clock = systemClock,
  limits?: DiskLimits,
  clusterVersion = formatVersion,
): Promise<{ blockStore: BlockStore; writers: BlockFileWriters }> {
  const blockStore = await BlockStore.open({
    tiers: await openTiers(tiers, bootId, limits),
    blockSizeBytes: blockBytes,
    ...evictionOptions,
    clock,
    logger: silentLogger,
  });
  blockStore.fillings.noteClusterVersion(clusterVersion);
  await blockStore.scanned;
  return { blockStore, writers: new BlockFileWriters(blockStore) };
}

/** Writes and closes a block file, leaving it dirty. */
export async function write(
  writers: BlockFileWriters,
  id: BlockFileId,
  bytes: Uint8Array,
): Promise<void> {
  const sink = await writers.open(id, { resumeAt: 0 });
  for (let at = 0; at < bytes.length; at += 100_000) {
    await sink.append(bytes.subarray(at, at + 100_000));
  }
  await sink.close({ keep: true });
}

/** Changes one byte of a file to simulate bit rot. */
export async function flipByte(path: string, position: number): Promise<void> {
  const file = await open(path, "r+");
  try {
    const byte = Buffer.alloc(1);
    await file.read(byte, 0, 1, position);
    byte[0]! ^= 1;
    await file.write(byte, 0, 1, position);
  } finally {
    await file.close();
  }
}

/** Makes every read of the file fail with EIO, as with bad sectors. Linux only. */
export async function failToRead(path: string): Promise<void> {
  await rm(path);
  // Nothing is mapped at the lowest addresses of a process.
  await symlink("/proc/self/mem", path);
}

/** Makes every open of the file hang until the returned function is called. */
export async function hang(path: string): Promise<() => Promise<void>> {
  await rename(path, `${path}.there`);
  execFileSync("mkfifo", [path]);
  return async () => {
    // Readers of a FIFO block until a writer opens it.
    const pipe = await open(path, "r+");
    await rename(`${path}.there`, path);
    await pipe.close();
  };
}
