/** The tasks that find and drop stored data. */
import { waitAtMost } from "../../lib/clock.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import type { CachedData, Task, TaskResult } from "../../rpc/protocol/tasks.ts";
import { markSecondCopy } from "../eviction/second-copies.ts";
import type { BlockFile } from "../storage/block-file.ts";
import type { BlockStore } from "../storage/block-store.ts";
import { storedBytesOf } from "../storage/stripes.ts";

/** Block files looked up per event loop iteration. */
const perTurn = 500;
/** How long a lookup waits for pages that move to a new object. The leader would load them again. */
const carryOverWaitMs = 500;

/** Answers from the index alone, so that a hung disk does not delay the leader. */
export async function findCached(
  { taskId, objects }: Extract<Task, { kind: "findCached" }>,
  blockStore: BlockStore,
): Promise<TaskResult> {
  const { carryOvers } = blockStore;
  if (objects.some((each) => carryOvers.isFilling(each)))
    await waitAtMost(carryOverWaitMs, carryOvers.pending!);
  const found: CachedData[] = [];
  for (const [index, { inode, writeId, from, to }] of objects.entries()) {
    if (index % perTurn === perTurn - 1) await ownLoopIteration();
    const stripes: CachedData["stripes"][number][] = [];
    await blockStore.stripes.forEachOf({ inode, writeId }, (stripe) => {
      const [offset, bytes] = [stripe.id.stripe!, storedBytesOf(stripe)];
      if (bytes > 0 && offset >= from && offset < to)
        stripes.push({ offset, bytes, ...markOf(stripe) });
    });
    // Look here last, because a join moves data from the stripes to this file.
    const whole = blockStore.peek({ inode, writeId });
    const ranges = whole === undefined ? [] : rangesOf(whole);
    if (ranges.length + stripes.length > 0)
      found.push({ index, ranges, stripes, ...markOf(whole) });
  }
  return { kind: "cached", taskId, found };
}

function markOf(blockFile: BlockFile | undefined) {
  return blockFile?.isSecondCopy === true ? { isSecondCopy: true } : {};
}

function rangesOf({ blocks, damaged, blockSizeBytes }: BlockFile): CachedData["ranges"] {
  const ranges: { from: number; to: number }[] = [];
  for (const index of [...blocks.keys()].sort((a, b) => a - b)) {
    if (damaged.has(index)) continue;
    const from = index * blockSizeBytes;
    const to = from + blocks.get(index)!.length;
    if (ranges.at(-1)?.to === from) ranges.at(-1)!.to = to;
    else ranges.push({ from, to });
  }
  return ranges;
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
    if (!blockStore.keepIfUnclaimed(blockFile)) drop(blockFile);
  }
  return { kind: "dropped", taskId };
}
