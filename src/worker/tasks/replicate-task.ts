/**
 * Replicates a block file to this worker: as a dirty replica if it is unpersisted, otherwise as
 * cache. Only missing or corrupt data is fetched.
 */
import { type Layout, readLayout } from "../../blocks/read/layout-reader.ts";
import type { BlockClient, BlockRead } from "../../blocks/types.ts";
import { sleep } from "../../lib/clock.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { BlockLoader } from "../ufs-load/block-loader.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { BlockFile } from "../storage/block-file.ts";
import type { BlockFileWriters } from "../storage/sink.ts";

export type CopyTask = Extract<Task, { kind: "copyBlockFile" }>;

export interface CopyOptions {
  readonly blockStore: BlockStore;
  readonly writers: BlockFileWriters;
  readonly loader: Pick<BlockLoader, "hold">;
  readonly client: BlockClient;
}

/**
 * Creates the replica and, if it is dirty and in a disk tier, syncs it.
 * @throws WeirError if no source has the data or no tier has space
 */
export async function copyBlockFile(
  task: CopyTask,
  options: CopyOptions,
  signal: AbortSignal,
): Promise<void> {
  // Record the pin now, so that the new replica is created in the medium it is pinned to.
  if (task.medium !== undefined) options.blockStore.space.pinned.set(task.inode, task.medium);
  if (task.ufs === undefined) await copyDirty(task, options, signal);
  else await cache(task, task.ufs, options, signal);
}

async function copyDirty(task: CopyTask, options: CopyOptions, signal: AbortSignal): Promise<void> {
  const { blockStore, writers } = options;
  const { inode, writeId, size } = task;
  const found = await blockStore.lookUp({ inode, writeId });
  // A replica that was cached from the UFS may have gaps and cannot be appended to, so delete it
  // and copy from the start.
  if (found?.loaded === true) blockStore.drop(found);
  else if (found !== undefined) await verifyAndRepair(found, task, options, signal);
  const resumeAt = blockStore.peek({ inode, writeId })?.prefixLength ?? 0;
  const sink = await writers.open({ inode, writeId }, { resumeAt });
  try {
    const rest = { offset: resumeAt, length: Math.max(0, size - resumeAt) };
    for await (const chunk of readOthers(task, rest, options, signal)) await sink.append(chunk);
    if (sink.length < size) {
      const reason = `got ${sink.length} bytes, expected ${size}`;
      throw new WeirError("Corrupt", `Cannot copy block file ${inode}.${writeId}: ${reason}`);
    }
    await sink.flush({ sync: true, toDisk: task.toDisk !== undefined });
    if (task.toDisk === "required") await writers.sync({ inode, writeId }, size, { toDisk: true });
  } catch (error) {
    await sink.close({ keep: false });
    throw error;
  }
  await sink.close({ keep: true });
}

/** Verifies the existing local replica and repairs it if needed. */
async function verifyAndRepair(
  blockFile: BlockFile,
  task: CopyTask,
  options: CopyOptions,
  signal: AbortSignal,
): Promise<void> {
  const { blockStore } = options;
  // Mark the replica as dirty before verifying it, so that corrupt blocks are kept for repair. In a
  // clean replica, the check would drop them.
  blockStore.keep(blockFile);
  await blockStore.checks.check(blockFile).catch((error: unknown) => {
    // If the file is missing, the replica is dropped and copied again.
    if (!hasCode(error, "NotFound")) throw error;
  });
  if (blockFile.dropped || blockFile.damaged.size === 0) return;
  await blockStore.repair(blockFile, (range) => readOthers(task, range, options, signal));
}

async function cache(
  task: CopyTask,
  ufs: NonNullable<CopyTask["ufs"]>,
  options: CopyOptions,
  signal: AbortSignal,
): Promise<void> {
  const { blockStore, loader } = options;
  const { inode, writeId, size } = task;
  const blockFile = { inode, writeId };
  const { blockSizeBytes } = blockStore;
  const found = await blockStore.lookUp(blockFile);
  // A replica written by a client cannot be completed from the UFS. If it is partial, drop it and
  // load it again.
  const isPart = found?.loaded === false && found.prefixLength < size;
  const mustDrop = isPart && !found.kept && found.writers === 0;
  if (mustDrop) blockStore.drop(found);
  const beganMs = performance.now();
  const { from = 0, to = Infinity } = task.blocks ?? {};
  // If the partial replica was just dropped, load from block 0 instead of `from`. The leader asked
  // only for the missing blocks, and expects the earlier blocks to be on this worker too.
  const begin = mustDrop ? 0 : from * blockSizeBytes;
  const end = Math.min(size, to * blockSizeBytes);
  for (let offset = begin; offset < end; offset += blockSizeBytes) {
    signal.throwIfAborted();
    if (task.bytesPerSecond !== undefined) {
      const dueMs = beganMs + ((offset - begin) / task.bytesPerSecond) * 1000;
      await sleep(Math.max(0, dueMs - performance.now()), signal);
    }
    const length = Math.min(blockSizeBytes, size - offset);
    const block: BlockRead = {
      ...{ blockFile, blockIndex: offset / blockSizeBytes, blockLength: length },
      ...{ offset: 0, length, cache: true },
    };
    const source = { ...ufs, blockOffset: offset };
    const others = (ending: AbortSignal) => {
      const either = AbortSignal.any([signal, ending]);
      return readOthers(task, { offset, length }, options, either);
    };
    await loader.hold(block, source, task.from.length > 0 ? others : undefined);
  }
}

/** Reads a range of the block file from the source workers. */
function readOthers(
  { inode, writeId, size, from }: CopyTask,
  range: { readonly offset: number; readonly length: number },
  { client, blockStore }: CopyOptions,
  signal: AbortSignal,
): AsyncIterable<Uint8Array> {
  const { blockSizeBytes } = blockStore;
  const segments: Layout["segments"][number][] = [];
  for (let at = 0; at < size; at += blockSizeBytes) {
    const length = Math.min(blockSizeBytes, size - at);
    const block = { writeId, blockIndex: at / blockSizeBytes, offset: 0, length };
    segments.push({ fileOffset: at, length, block, locations: from });
  }
  const layout: Layout = { status: { inode, size }, blockSizeBytes, segments };
  return readLayout(layout, range, { client, anyWorker: () => [], signal, cache: false });
}
