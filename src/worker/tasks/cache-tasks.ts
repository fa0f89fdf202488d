/** The tasks that find and drop stored data. */
import { pageBytes, stripeBytes, stripesIn, stripeStart } from "../../blocks/pages.ts";
import { waitAtMost } from "../../lib/clock.ts";
import { sample } from "../../lib/collections/sampling.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import { addCount } from "../../lib/collections/counts.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { StoredSample } from "../../rpc/protocol/types/activity.ts";
import { maxPassthroughBytes } from "../../rpc/protocol/bulk-reads.ts";
import type { CachedData, TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import { markSecondCopy } from "../block-files/second-copies.ts";
import { type BlockFile, fillingIdOf, fillingStripe } from "../block-files/block-file.ts";
import type { BlockStore } from "../storage/block-store.ts";

/** Block files looked up per event loop iteration. */
const perTurn = 500;
/** How long a lookup waits for pages that move to a new object. The leader would load them again. */
const carryOverWaitMs = 500;

/** Answers from the index alone, so that a hung disk does not delay the leader. */
export async function findCached(
  { taskId, objects, maxSamples }: Extract<Task, { kind: "findCached" }>,
  blockStore: BlockStore,
): Promise<TaskResult> {
  const { carryOvers } = blockStore;
  if (objects.some((each) => carryOvers.isFilling(each)))
    await waitAtMost(carryOverWaitMs, carryOvers.pending!);
  const found: CachedData[] = [];
  for (const [index, { inode, writeId, from, to }] of objects.entries()) {
    if (index % perTurn === perTurn - 1) await ownLoopIteration();
    const stripes = new Map<number, CachedData["stripes"][number]>();
    await blockStore.stripes.forEachOf({ inode, writeId }, (stripe) => {
      const offset = stripe.id.stripe!;
      if (offset === fillingStripe || offset < from || offset >= to) return;
      const { bytes } = stripe.blocks;
      if (bytes > 0) stripes.set(offset, { offset, bytes, ...markOf(stripe) });
    });
    // Look at these last, because data moves from the stripes to them.
    const whole = blockStore.peek({ inode, writeId });
    const filling = blockStore.peek(fillingIdOf({ inode, writeId }));
    const ranges = whole === undefined ? [] : rangesOf(whole);
    for (const { bytes, ...range } of filling ? filledIn(filling, { from, to }, blockStore) : []) {
      const [offset, known] = [range.from, stripes.get(range.from)];
      if (bytes === range.to - range.from) extend(ranges, range);
      else if (bytes > (known?.bytes ?? 0))
        stripes.set(offset, { offset, bytes, ...markOf(filling) });
    }
    if (ranges.length + stripes.size > 0)
      found.push({ index, ranges, stripes: [...stripes.values()], ...markOf(whole ?? filling) });
  }
  if (maxSamples === undefined) return { kind: "cached", taskId, found };
  return { kind: "cached", taskId, found, samples: await sampleStored(blockStore, maxSamples) };
}

async function sampleStored({ index }: BlockStore, limit: number): Promise<StoredSample[]> {
  const sizeOf = ({ bytes }: StoredSample) => bytes;
  const thinned = (all: readonly StoredSample[]) => {
    const merged = new Map<InodeId, number>();
    for (const { inode, bytes } of all) addCount(merged, inode, bytes);
    const files = Array.from(merged, ([inode, bytes]) => ({ inode, bytes }));
    const drawn = sample(files, limit, sizeOf, Math.random());
    return drawn.map(([{ inode, bytes }, factor]) => ({ inode, bytes: bytes * factor }));
  };
  let samples: StoredSample[] = [];
  for await (const batch of index.sizes(2 * limit)) {
    samples.push(...batch);
    if (samples.length > 4 * limit) samples = thinned(samples);
  }
  return thinned(samples);
}

function markOf(blockFile: BlockFile | undefined) {
  return blockFile?.isSecondCopy === true ? { isSecondCopy: true } : {};
}

interface Range {
  from: number;
  to: number;
}

function rangesOf({ blocks, damaged, blockSizeBytes }: BlockFile): Range[] {
  const ranges: Range[] = [];
  for (const index of [...blocks.keys()].sort((a, b) => a - b)) {
    const from = index * blockSizeBytes;
    if (!damaged.has(index)) extend(ranges, { from, to: from + blocks.get(index)!.length });
  }
  return ranges;
}

function extend(ranges: Range[], range: Range): void {
  if (ranges.at(-1)?.to === range.from) ranges.at(-1)!.to = range.to;
  else ranges.push(range);
}

/** Yields the stripes that start in a range, with the bytes that a filling file has of each. */
function* filledIn(filling: BlockFile, range: Range, { blockSizeBytes }: BlockStore) {
  const all = { from: stripeStart(range.from, blockSizeBytes), to: range.to + stripeBytes };
  for (const { from, to } of stripesIn(all, blockSizeBytes)) {
    if (from >= Math.min(range.to, maxPassthroughBytes)) return;
    let bytes = 0;
    for (let at = from; at < to; at += pageBytes)
      bytes += filling.blocks.get(at / pageBytes)?.length ?? 0;
    yield { from, to, bytes };
  }
}

export async function dropBlockFiles(
  { taskId, blockFiles, includesDirty }: Extract<Task, { kind: "dropBlockFiles" }>,
  blockStore: BlockStore,
): Promise<TaskResult> {
  for (const { inode, writeId, stripes, asSecondCopy } of blockFiles) {
    const only = stripes && new Set(stripes);
    const drop = (each: BlockFile) => {
      if (asSecondCopy !== true) blockStore.drop(each);
      else if (!each.dirty) markSecondCopy(each, true);
    };
    await blockStore.stripes.forEachOf({ inode, writeId }, (stripe) => {
      if (only?.has(stripe.id.stripe!) !== false) drop(stripe);
    });
    const blockFile = only ? undefined : await blockStore.lookUp({ inode, writeId });
    if (blockFile === undefined || (blockFile.dirty && !includesDirty)) continue;
    if (!blockStore.tracked.keepIfUnclaimed(blockFile)) drop(blockFile);
  }
  return { kind: "dropped", taskId };
}
