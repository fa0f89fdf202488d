/**
 * Replicates a block file to this worker: as a dirty replica if it is unpersisted, otherwise as
 * cache. Only missing or corrupt data is fetched.
 */
import pMap from "p-map";
import { stripesIn } from "../../blocks/pages.ts";
import { type Layout, readLayout } from "../../blocks/read/layout-reader.ts";
import { type BlockClient, type BlockFileSink, minThreadBytes } from "../../blocks/types.ts";
import { sleep } from "../../lib/clock.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { recycle, sharedBuffer } from "../../lib/memory/buffer-pool.ts";
import { maxJoinedBytes } from "../../rpc/protocol/bulk-reads.ts";
import { syncedToDiskBytes } from "../../rpc/protocol/durability.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { BlockLoader } from "../ufs-load/block-loader.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { BlockFile } from "../block-files/block-file.ts";
import type { BlockFileWriters } from "../storage/sink.ts";
import type { Others, Receiver } from "../ufs-load/miss.ts";

export type CopyTask = Extract<Task, { kind: "copyBlockFile" }>;

/** Stripes that one task loads at a time. */
const stripesAtOnce = 8;
/** A data thread receives this much of a dirty replica at a time. */
const batchBytes = 2 * 1024 * 1024;

export interface CopyOptions {
  readonly blockStore: BlockStore;
  readonly writers: BlockFileWriters;
  readonly loader: Pick<BlockLoader, "cacheRange">;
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
  // Record the pin now, so that the new replica is created in the medium it is pinned to, and the
  // next load does not evict it.
  if (task.isPinned === true || task.medium !== undefined)
    options.blockStore.space.pinned.set(task.inode, task.medium);
  if (task.ufs !== undefined) await cache(task, task.ufs, options, signal);
  else await copyDirty(task, options, signal);
}

async function copyDirty(task: CopyTask, options: CopyOptions, signal: AbortSignal): Promise<void> {
  const { blockStore, writers } = options;
  const { inode, writeId, size } = task;
  const found = await blockStore.lookUp({ inode, writeId });
  // A replica that was cached from the UFS may have gaps and cannot be appended to, so delete it
  // and copy from the start.
  if (found?.loaded === true) blockStore.dropClean(found);
  else if (found !== undefined) await verifyAndRepair(found, task, options, signal);
  const resumeAt = blockStore.peek({ inode, writeId })?.prefixLength ?? 0;
  const sink = await writers.open({ inode, writeId }, { resumeAt });
  try {
    if (task.toDisk !== undefined && size >= syncedToDiskBytes) await sink.preferDisk?.();
    await appendRest(sink, task, options, signal);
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

/** Appends the missing bytes. A data thread receives and checksums them, if there are enough. */
async function appendRest(
  sink: BlockFileSink,
  task: CopyTask,
  options: CopyOptions,
  signal: AbortSignal,
): Promise<void> {
  const rest = { offset: sink.length, length: Math.max(0, task.size - sink.length) };
  let buffer: Uint8Array = new Uint8Array();
  // A failed source or a hung disk may still use the previous buffer, which the pool then keeps back.
  const into = () => {
    recycle(buffer);
    return (buffer = sharedBuffer(batchBytes));
  };
  const control = { signal, into: rest.length < minThreadBytes ? undefined : into };
  try {
    for await (const chunk of readOthers(task, rest, options, control)) await sink.append(chunk);
  } finally {
    recycle(buffer);
  }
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
  blockStore.markDirty(blockFile);
  await blockStore.checks.check(blockFile).catch((error: unknown) => {
    // If the file is missing, the replica is dropped and copied again.
    if (!hasCode(error, "NotFound")) throw error;
  });
  if (blockFile.dropped || blockFile.damaged.size === 0) return;
  await blockStore.repair(blockFile, (range) => readOthers(task, range, options, { signal }));
}

async function cache(
  task: CopyTask,
  ufs: NonNullable<CopyTask["ufs"]>,
  options: CopyOptions,
  signal: AbortSignal,
): Promise<void> {
  const { blockStore, loader } = options;
  const { inode, writeId, size, bytesPerSecond, isJoin = false } = task;
  const blockFile = { inode, writeId };
  const { blockSizeBytes } = blockStore;
  const object = { id: blockFile, size };
  if (isJoin) {
    await blockStore.whole.prepare({ ...object, isLoad: true }).done;
    return;
  }
  const wanted = task.stripes ?? stripesIn({ from: 0, to: size }, blockSizeBytes);
  let dueMs = performance.now();
  const loadStripe = async ({ from, to }: { from: number; to: number }) => {
    const blockIndex = Math.floor(from / blockSizeBytes);
    const blockLength = Math.min(blockSizeBytes, size - blockIndex * blockSizeBytes);
    const [offset, length] = [from % blockSizeBytes, to - from];
    const range = { blockFile, blockIndex, blockLength, offset, length };
    if (bytesPerSecond !== undefined) {
      const waitMs = dueMs - performance.now();
      dueMs += (range.length / bytesPerSecond) * 1000;
      await sleep(Math.max(0, waitMs), signal);
    }
    signal.throwIfAborted();
    const source = { ...ufs, blockOffset: range.blockIndex * blockSizeBytes };
    const fromHolders: Others = (part, ended, { into } = {}) => {
      const inFile = { offset: source.blockOffset + part.offset, length: part.length };
      return readOthers(task, inFile, options, { signal: ended, into });
    };
    const others = task.from.length > 0 ? fromHolders : undefined;
    await loader.cacheRange(range, source, { reason: "load", others, signal });
  };
  const load = () => pMap(wanted, loadStripe, { concurrency: stripesAtOnce });
  const isWhole = task.isWhole === true || (task.stripes === undefined && size <= maxJoinedBytes);
  await (isWhole ? blockStore.fillings.during(object, load) : load());
  // Long work could outlast this task's timeout. The leader waits for it with a task of its own.
  if (isWhole || size <= maxJoinedBytes)
    await blockStore.whole.prepare({ ...object, isLoad: true }).brief;
}

/** Reads a range of the block file from the source workers. */
function readOthers(
  { inode, writeId, size, from }: CopyTask,
  range: { readonly offset: number; readonly length: number },
  { client, blockStore }: CopyOptions,
  { signal, into }: Pick<Receiver, "into"> & { readonly signal: AbortSignal },
): AsyncIterable<Uint8Array> {
  const { blockSizeBytes } = blockStore;
  const segments: Layout["segments"][number][] = [];
  const end = Math.min(size, range.offset + range.length);
  for (let at = range.offset - (range.offset % blockSizeBytes); at < end; at += blockSizeBytes) {
    const length = Math.min(blockSizeBytes, size - at);
    const block = { writeId, blockIndex: at / blockSizeBytes, offset: 0, length };
    segments.push({ fileOffset: at, length, block, locations: from });
  }
  const layout: Layout = { status: { inode, size }, blockSizeBytes, segments };
  const read: BlockClient["read"] = (worker, request, control) =>
    client.read(worker, request, { ...control, into });
  return readLayout(layout, range, { client: { read }, signal, cache: false });
}
