/** The tasks that load files in batches. */
import { buffer } from "node:stream/consumers";
import { setImmediate as nextTurn } from "node:timers/promises";
import pMap from "p-map";
import { LRUCache } from "lru-cache";
import { blockFileName } from "../../blocks/types.ts";
import { hasCode } from "../../lib/errors.ts";
import { bulkLoadConcurrency } from "../../rpc/protocol/bulk-reads.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import type { ReadAttributes } from "../../ufs/types.ts";
import type { UfsTimestamp } from "../../ufs/entries.ts";
import type { Others } from "../ufs-load/miss.ts";
import type { CopyOptions } from "./replicate-task.ts";
import type { CompactOptions } from "./rewrite-task.ts";
import type { Rights } from "../../rpc/inode-rules/rights.ts";

/**
 * Prefetches that start in one turn of the event loop. Their responses arrive at the same rate, so
 * turns stay short when CPU time is scarce, and a reader's miss takes several. Idle turns take no time.
 */
export const prefetchesPerTurn = 6;

type LoadTask = Extract<Task, { kind: "loadObjects" }>;

type LoadOptions = Pick<CopyOptions, "blockStore" | "loader">;

/** The state that a batch shares with the promotion of one of its objects. */
interface Load {
  attributes?: {
    readonly rights: Rights;
    readonly mtime: UfsTimestamp;
    readonly hasDefaultRights?: true;
  };
  onAttributes?: () => void;
  /** A promotion has sent the request, and the batch has yet to report the object as loaded. */
  isUnreported?: boolean;
}

/** Runs `loadObjects` tasks. An object costs one request, even if it is also promoted. */
export class ObjectLoads {
  readonly #options: LoadOptions;
  /** By block file. An entry is needed until the leader has the result of its batch. */
  readonly #recent = new LRUCache<string, Load>({ max: 4096, ttl: 60_000, ttlResolution: 0 });
  /** The latest turn in which prefetches are to start. */
  #turn = { begun: Promise.resolve(), free: 0 };

  constructor(options: LoadOptions) {
    this.#options = options;
  }

  /** An object that fails is reported as not loaded, and does not stop the others. */
  async run(task: LoadTask, signal: AbortSignal): Promise<TaskResult> {
    const objects = await pMap(
      task.objects,
      (object) => this.#load(object, task, signal).catch(() => undefined),
      { concurrency: bulkLoadConcurrency },
    );
    return { kind: "objectsLoaded", taskId: task.taskId, objects };
  }

  #takeTurn(): Promise<void> {
    if (this.#turn.free === 0)
      this.#turn = { begun: this.#turn.begun.then(() => nextTurn()), free: prefetchesPerTurn };
    this.#turn.free--;
    return this.#turn.begun;
  }

  async #load(
    { inode, size, ufs }: LoadTask["objects"][number],
    { isPrefetch, isPromotion = false }: LoadTask,
    signal: AbortSignal,
  ) {
    const isBackground = isPromotion ? false : isPrefetch === true || undefined;
    if (isBackground === true) await this.#takeTurn();
    signal.throwIfAborted();
    const { blockStore, loader } = this.#options;
    const blockFile = { inode, writeId: ufs.writeId };
    const key = blockFileName(blockFile);
    const load = this.#recent.get(key) ?? {};
    this.#recent.set(key, load, { noUpdateTTL: true });
    const onAttributes = ({ mode, uid, gid, mtime, hasDefaultRights }: ReadAttributes) => {
      load.attributes = {
        rights: { mode, uid, gid },
        mtime,
        ...(hasDefaultRights && { hasDefaultRights }),
      };
      load.isUnreported = isPromotion;
      load.onAttributes?.();
    };
    const reason = isPrefetch === true ? "prefetch" : "load";
    const cache = () =>
      loader.cacheRange(
        { blockFile, blockIndex: 0, blockLength: size, offset: 0, length: size },
        { blockOffset: 0, onAttributes, ...ufs },
        { reason, isBackground, signal },
      );
    if (isPromotion) {
      // The caller may want only the attributes, so it does not wait for the content.
      if (load.attributes === undefined)
        await Promise.race([new Promise<void>((wake) => (load.onAttributes = wake)), cache()]);
      return { attributes: load.attributes };
    }
    if ((await blockStore.lookUp(blockFile)) === undefined) await cache();
    else if (load.isUnreported !== true) return undefined;
    load.isUnreported = false;
    const isCached =
      blockStore.peek(blockFile) !== undefined || blockStore.stripes.pagesOf(blockFile, 0).isWhole;
    return isCached ? { attributes: load.attributes } : undefined;
  }
}

/**
 * Caches stripes of a new object from the parts that it was uploaded from. Stops when the cache
 * declines one, or when the parts are gone: the object is not worth a download.
 */
export async function cacheJoined(
  { taskId, layout, ufs, stripes }: Extract<Task, { kind: "cacheJoined" }>,
  { loader, readRange }: Pick<CopyOptions, "loader"> & Pick<CompactOptions, "readRange">,
  signal: AbortSignal,
): Promise<TaskResult> {
  const { status, blockSizeBytes } = layout;
  const blockFile = { inode: status.inode, writeId: ufs.writeId };
  try {
    for (const { from, to } of stripes) {
      const length = to - from;
      const bytes = await buffer(readRange(layout, { offset: from, length }, signal));
      const offset = from % blockSizeBytes;
      const blockOffset = from - offset;
      const blockLength = Math.min(blockSizeBytes, status.size - blockOffset);
      const others: Others = async function* (range) {
        yield bytes.subarray(range.offset - offset, range.offset - offset + range.length);
      };
      // Unlike a load, a prefetch ranks as used once, like other data that was written.
      await loader.cacheRange(
        { blockFile, blockIndex: blockOffset / blockSizeBytes, blockLength, offset, length },
        { ...ufs, blockOffset },
        { reason: "prefetch", others, signal },
      );
    }
  } catch (error) {
    if (!hasCode(error, "NoSpace")) throw error;
  }
  return { kind: "copied", taskId };
}

/** Ranks cached data, except second copies, as if it had just been loaded. */
export async function refreshBlockFiles(
  { taskId, blockFiles }: Extract<Task, { kind: "refreshBlockFiles" }>,
  { blockStore }: Pick<CopyOptions, "blockStore">,
): Promise<TaskResult> {
  const { uses, stripes } = blockStore;
  for (const id of blockFiles) {
    const whole = blockStore.peek(id);
    if (whole?.isSecondCopy === false) uses.reloaded(whole);
    await stripes.forEachOf(id, (stripe) => {
      if (!stripe.isSecondCopy) uses.reloaded(stripe);
    });
  }
  return { kind: "copied", taskId };
}
