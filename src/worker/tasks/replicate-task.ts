/**
 * Has a block file here that other workers or the store have: as this worker's duty where no store has it, else as a cached
 * copy, or a range of its blocks. What is here already is as good as its sums say, and only the rest is fetched, and what is damaged.
 */
import { type Layout, readLayout } from "../../blocks/layout-reader.ts";
import type { BlockClient, BlockRead } from "../../blocks/types.ts";
import { sleep } from "../../lib/clock.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { BlockLoader } from "../read/block-loader.ts";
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
 * Resolves when the bytes are here, on disk where the tier is one and they are to be kept.
 * @throws WeirError when nobody gives them, or no tier has the room
 */
export async function copyBlockFile(
  task: CopyTask,
  options: CopyOptions,
  signal: AbortSignal,
): Promise<void> {
  // The masters are asked for pins now and then: what is copied for one lies there from the first.
  if (task.medium !== undefined) options.blockStore.space.pinned.set(task.inode, task.medium);
  if (task.ufs === undefined) await keep(task, options, signal);
  else await cache(task, task.ufs, options, signal);
}

async function keep(task: CopyTask, options: CopyOptions, signal: AbortSignal): Promise<void> {
  const { blockStore, writers } = options;
  const { inode, writeId, size } = task;
  const found = await blockStore.lookUp({ inode, writeId });
  // It may have gaps, and nobody can write on there.
  if (found?.loaded === true) blockStore.drop(found);
  else if (found !== undefined) await makeSound(found, task, options, signal);
  const resumeAt = blockStore.peek({ inode, writeId })?.prefixLength ?? 0;
  const sink = await writers.open({ inode, writeId }, { resumeAt });
  try {
    const rest = { offset: resumeAt, length: Math.max(0, size - resumeAt) };
    for await (const chunk of readOthers(task, rest, options, signal)) await sink.append(chunk);
    if (sink.length < size) {
      const is = `got ${sink.length} bytes, wanted ${size}`;
      throw new WeirError("Corrupt", `Cannot copy block file ${inode}.${writeId}: ${is}`);
    }
    await sink.flush({ sync: true, toDisk: task.toDisk !== undefined });
    if (task.toDisk === "required") await writers.sync({ inode, writeId }, size, { toDisk: true });
  } catch (error) {
    await sink.close({ keep: false });
    throw error;
  }
  await sink.close({ keep: true });
}

/** Has the bytes that are here be those that were written. */
async function makeSound(
  blockFile: BlockFile,
  task: CopyTask,
  options: CopyOptions,
  signal: AbortSignal,
): Promise<void> {
  const { blockStore } = options;
  // Of a copy that is to be kept nothing goes, whatever of it is damaged.
  blockStore.keep(blockFile);
  await blockStore.checks.check(blockFile).catch((error: unknown) => {
    // It is dropped then, and made anew.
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
  // The beginning of what was written: loaded blocks do not go together with it.
  const isPart = found?.loaded === false && found.prefixLength < size;
  const isToGo = isPart && !found.kept && found.writers === 0;
  if (isToGo) blockStore.drop(found);
  const beganMs = performance.now();
  const { from = 0, to = Infinity } = task.blocks ?? {};
  // Who asks for a range counts on what is dropped.
  const begin = isToGo ? 0 : from * blockSizeBytes;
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

/** Bytes of the block file from the workers that have it. */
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
