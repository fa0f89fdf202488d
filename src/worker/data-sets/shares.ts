/**
 * Loads, frees and pins this worker's share of data sets. It reads the index, and computes which stripes
 * it owns, so the masters send no task and get no report for any single file.
 *
 * A pin is the worker's own affair. Whenever the pinned generations or the workers change, it loads its
 * share again, and drops what is no longer part of that. It reports only its totals.
 */
import { isDeepStrictEqual } from "node:util";
import pMap from "p-map";
import { sleep } from "../../lib/clock.ts";
import { crc32 } from "../../lib/codec/crc32.ts";
import { Claims } from "../../lib/collections/claims.ts";
import { lru } from "../../lib/collections/lru.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, MountId, WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { quoted } from "../../lib/truncate-text.ts";
import type { CachedDataSet, DataSetShare } from "../../rpc/protocol/data-sets.ts";
import { maxFailures } from "../../rpc/protocol/leader-commands.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import type { WorkerList } from "../../rpc/worker-list.ts";
import { tagOfBlockFile, tagOfDataSet } from "../../security/object-ids.ts";
import type { BlockFile } from "../block-files/block-file.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { BlockLoader } from "../ufs-load/block-loader.ts";
import { NotPublic } from "../ufs-load/object-rights.ts";
import {
  type Generations,
  type OpenGeneration,
  type StoredObject,
  stripesOf,
} from "./generations.ts";
import { IndexLinks } from "./links.ts";
import { selectedObjects, type Selection } from "./selected.ts";
import { maxBulkFileBytes, maxPassthroughBytes } from "../../rpc/protocol/bulk-reads.ts";

type ShareTask = Extract<Task, { kind: "share" }>;
type Work = Omit<ShareTask, "kind" | "taskId"> &
  Selection & {
    /** Until then, a stripe that an absent neighbor may have is left for a retry. */
    readonly waitUntilMs?: number;
  };
type Stripe = ReturnType<typeof stripesOf> extends Generator<infer Each> ? Each : never;

/** Enough requests to hide a bucket's latency. The loader limits their memory. */
const loadsAtOnce = 64;
/** As many as the masters run at once. */
const maxJobs = 32;
const roundPauseMs = 500;
/** How often a worker with pins looks whether the other workers have changed. */
const listEveryMs = 5000;
/** The leader's list may be older than a new data set's first read, so one list is not enough to drop it. */
const unknownForMs = 5000;
const listDeadlineMs = 10_000;
/**
 * How long a pin waits for another worker of its host, which may have its overflow. Loading that here would
 * download it again at each restart. A neighbor that stays live but unreachable must not hold the pin forever.
 */
const neighborWaitMs = 120_000;
const absentNeighbor = "another worker of its host does not answer";

export interface SharesOptions {
  readonly blockStore: BlockStore;
  readonly loader: Pick<BlockLoader, "cacheRange" | "overflow">;
  readonly generations: Generations;
  readonly list: Pick<WorkerList, "known" | "placement" | "refresh">;
  readonly worker: () => WorkerId | undefined;
  /** Called when pinned replicas may be on the wrong medium. */
  readonly onPinned: () => void;
  readonly logger: Logger;
}

interface Pinned {
  /** The pins and the workers for which the share is being loaded. */
  readonly goal: unknown;
  readonly ending: AbortController;
  failure?: string | undefined;
}

export class Shares {
  /** Whether the pins of data sets have been applied since the start. */
  arePinsKnown = false;
  readonly #options: SharesOptions;
  #dataSets: readonly CachedDataSet[] | undefined;
  readonly #pinned = new Map<MountId, Pinned>();
  /** Since when cached objects have had a tag that no data set has. */
  #unknownSinceMs = new Map<number, number>();
  /** For each data job, the task that has reached each target of a link first. */
  readonly #claims = lru<number, Claims<number, string>>(maxJobs);
  #listedMs = Number.NEGATIVE_INFINITY;

  constructor(options: SharesOptions) {
    this.#options = options;
  }

  /** Handles the leader's list. */
  take(dataSets: readonly CachedDataSet[]): void {
    this.#dataSets = dataSets;
  }

  get reports(): DataSetShare[] {
    const { bytesByTag } = this.#options.blockStore.index;
    return (this.#dataSets ?? []).flatMap(({ id }) => {
      const [bytes = 0, failure] = [
        bytesByTag.get(tagOfDataSet(id)),
        this.#pinned.get(id)?.failure,
      ];
      return bytes > 0 || failure !== undefined ? { id, bytes, failure } : [];
    });
  }

  /** Runs a `share` task. */
  async run(task: ShareTask, signal: AbortSignal): Promise<TaskResult> {
    await this.#options.list.refresh({ deadlineMs: listDeadlineMs, signal });
    const failed: number[] = [];
    const done = await this.#options.generations.with(task.range.from, signal, async (open) => {
      const work = { ...task, follower: this.#followerOf(open, task) };
      const totals = await this.#process(open, work, signal, ({ blockFile }) =>
        failed.push(blockFile.writeId),
      );
      return { ...totals, links: work.follower?.outcome };
    });
    return { kind: "shareDone", taskId: task.taskId, ...done, failed };
  }

  /** Follows the pins, and drops the objects of data sets that are gone. Never rejects. */
  async watch(signal: AbortSignal): Promise<void> {
    await this.#options.blockStore.scanned;
    while (!signal.aborted) {
      await this.#round(signal).catch((err: unknown) =>
        this.#options.logger.debug({ err }, "failed to follow the data sets"),
      );
      await sleep(roundPauseMs, signal).catch(() => undefined);
    }
    for (const { ending } of this.#pinned.values()) ending.abort();
  }

  #followerOf(open: OpenGeneration, { job = 0, range, links, pattern }: ShareTask) {
    if (links === undefined) return undefined;
    const claims = this.#claims.get(job) ?? new Claims();
    this.#claims.set(job, claims);
    const claim = claims.begin(`${range.from} ${links.targets[0]?.path}`);
    return new IndexLinks(open, { links, pattern }, claim);
  }

  async #round(signal: AbortSignal): Promise<void> {
    const { blockStore, list } = this.#options;
    const [all, nowMs] = [this.#dataSets, performance.now()];
    if (all === undefined) return;
    const wanted = all.filter(({ pins }) => pins.length > 0);
    if (wanted.length > 0 && nowMs - this.#listedMs >= listEveryMs) {
      await list.refresh({ deadlineMs: listDeadlineMs, signal });
      this.#listedMs = nowMs;
    }
    for (const [id, { ending }] of this.#pinned) {
      if (wanted.some((each) => each.id === id)) continue;
      ending.abort();
      this.#pinned.delete(id);
      blockStore.space.pinned.byTag.delete(tagOfDataSet(id));
      await this.#markPinned(id);
    }
    for (const dataSet of wanted) {
      const { id, pins } = dataSet;
      const [goal, known] = [[dataSet, this.#view().placement], this.#pinned.get(id)];
      if (isDeepStrictEqual(goal, known?.goal)) continue;
      known?.ending.abort();
      const pinned = { goal, ending: new AbortController() };
      this.#pinned.set(id, pinned);
      blockStore.space.pinned.byTag.set(tagOfDataSet(id), pins[0]!.medium);
      void this.#keep(dataSet, pinned);
    }
    this.arePinsKnown = true;
    const tags = new Set(all.map(({ id }) => tagOfDataSet(id)));
    const unknown = [...blockStore.index.bytesByTag.keys()].filter((tag) => !tags.has(tag));
    this.#unknownSinceMs = new Map(
      unknown.map((tag) => [tag, this.#unknownSinceMs.get(tag) ?? nowMs]),
    );
    const gone = new Set(
      unknown.filter((tag) => nowMs - this.#unknownSinceMs.get(tag)! >= unknownForMs),
    );
    if (gone.size > 0) await blockStore.dropCache(({ id }) => gone.has(tagOfBlockFile(id.inode)));
  }

  async #markPinned(dataSet: MountId): Promise<void> {
    const { index, space } = this.#options.blockStore;
    const tag = tagOfDataSet(dataSet);
    for await (const { id } of index.summaries())
      if (tagOfBlockFile(id.inode) === tag) index.setPinned(id, space.pinned.has(id.inode));
  }

  /** Loads the share of the pinned generations, and repeats that after an outage. Never rejects. */
  async #keep({ id, pins, hasPublicCopies }: CachedDataSet, pinned: Pinned): Promise<void> {
    const { generations, blockStore, loader, onPinned } = this.#options;
    const { signal } = pinned.ending;
    const waitUntilMs = performance.now() + neighborWaitMs;
    const eachPin = async <T>(use: (open: OpenGeneration, work: Work) => Promise<T>) => {
      const results: T[] = [];
      for (const { first, replicas } of pins) {
        const result = await generations.with(first, signal, (open) => {
          const { rows, bytes } = open.index.totals;
          const range = { from: first, to: (first + rows) as InodeId, baseLength: 0, bytes };
          const all = {
            above: "",
            pattern: undefined,
            bytesPerSecond: undefined,
            roomBytes: Infinity,
          };
          return use(open, { range, replicas, waitUntilMs, ...all });
        });
        results.push(result);
      }
      return results;
    };
    /** Returns false if some objects stay because their owner could not be asked. */
    const dropOthers = async () => {
      const needed = new IdSet();
      let hasAskedAll = true;
      await eachPin(async (open, work) => {
        const owns = this.#ownership(work);
        const note = async (object: StoredObject) => {
          const cached = [object, object.plain].find((each) => each && isCached(blockStore, each));
          if (cached === undefined) return;
          const stripes = [...stripesOf(cached, blockStore.blockSizeBytes)];
          const end = stripes.some(owns) ? "own" : await loader.overflow.giveBack(stripes, signal);
          if (end !== "done") needed.add(cached.blockFile.writeId);
          hasAskedAll &&= end !== "absent";
        };
        for await (const objects of this.#selected(open, work, { matched: 0, matchedBytes: 0 }))
          await pMap(objects, note, { concurrency: loadsAtOnce });
      });
      const tag = tagOfDataSet(id);
      await blockStore.dropCache(
        (each) =>
          !signal.aborted && tagOfBlockFile(each.id.inode) === tag && !needed.has(each.id.writeId),
      );
      return hasAskedAll;
    };
    for (const retry = new Retry(policies.background, { signal }); !signal.aborted;) {
      try {
        await this.#markPinned(id);
        // Replaced objects go first, or they would take the space of their successors.
        const hasAskedAll = await dropOthers();
        const failures = (await eachPin((open, work) => this.#process(open, work, signal))).flatMap(
          (each) => each.failures,
        );
        if (!hasAskedAll) failures.push({ code: "Unavailable", detail: absentNeighbor });
        // A whole file outlives the public copies that were made of it.
        if (hasPublicCopies === true) await dropOthers();
        onPinned();
        pinned.failure = failures[0]?.detail;
        // A replaced object stays replaced, so asking for it again would only cost requests.
        if (failures.every(({ code }) => code === "Stale" || code === "NotFound")) return;
      } catch (thrown) {
        pinned.failure = toWeirError(thrown, "Cannot load a pinned data set").message;
      }
      await retry.pause();
    }
  }

  /** Returns the placement, and a number that is equal on the workers that agree on it. */
  #view() {
    const { placement, known } = this.#options.list;
    const live = [...known.keys()].filter((id) => placement.isLive(id)).sort((a, b) => a - b);
    return {
      placement: crc32(Buffer.from(`${placement.signature} ${live.join()}`)),
      workers: live.length,
    };
  }

  /** Yields the selected files, and counts them. */
  async *#selected(open: OpenGeneration, work: Work, totals: Matched) {
    for await (const objects of selectedObjects(open, work)) {
      totals.matched += objects.length;
      totals.matchedBytes += objects.reduce((sum, { size }) => sum + size, 0);
      yield objects;
    }
  }

  /** Returns a test whether this worker is one of the first owners of a stripe. */
  #ownership(work: Work) {
    const { list, worker, blockStore } = this.#options;
    const [{ placement }, own, { blockSizeBytes }] = [list, worker()!, blockStore];
    const zone = list.known.get(own)?.cacheZone;
    return ({ blockFile: { inode }, ufs, offset }: Stripe) => {
      const { blockOffset, wholeBytes } = ufs;
      const at = { inode, offset: blockOffset + offset, blockSizeBytes, wholeBytes };
      const first = work.replicas === 1 ? placement.owner(at, zone) : undefined;
      if (first !== undefined && placement.isLive(first)) return first === own;
      return placement.rankLive(at, zone).slice(0, work.replicas).includes(own);
    };
  }

  async *#ownStripes(open: OpenGeneration, work: Work, totals: Matched) {
    const [owns, { blockSizeBytes }] = [this.#ownership(work), this.#options.blockStore];
    for await (const objects of this.#selected(open, work, totals)) {
      for (const object of objects) {
        const { size } = object;
        const mayBeWhole = size > maxBulkFileBytes && size <= maxPassthroughBytes;
        const isWhole = mayBeWhole && stripesOf(object, blockSizeBytes).every(owns);
        for (const stripe of stripesOf(object, blockSizeBytes))
          if (isWhole || owns(stripe)) yield { object, stripe, isWhole };
      }
    }
  }

  async #process(
    open: OpenGeneration,
    work: Work,
    signal: AbortSignal,
    onFailed?: (object: StoredObject) => void,
  ) {
    const { blockStore, loader } = this.#options;
    const failures: { code: string; detail: string }[] = [];
    const done = {
      ...this.#view(),
      matched: 0,
      matchedBytes: 0,
      ownBytes: 0,
      movedBytes: 0,
      failures,
    };
    if (work.replicas === 0) {
      for await (const objects of this.#selected(open, work, done))
        for (const object of objects.flatMap((each) => (each.plain ? [each, each.plain] : each)))
          done.movedBytes += await free(blockStore, object);
      await blockStore.settle();
      return done;
    }
    const beganMs = performance.now();
    const failed = new WeakSet<StoredObject>();
    const heldBytes = new WeakMap<StoredObject, number>();
    let askedBytes = 0;
    const [{ overflow }, loadId] = [loader, `${open.first} ${work.job}`];
    overflow.loads.limit(loadId, () => work.roomBytes - done.ownBytes);
    /** With more replicas, a neighbor could be given a stripe that it counts as its own. */
    const overflows = async (stripe: Stripe) => {
      const isTaken = work.replicas === 1 && (await overflow.offer({ ...stripe, loadId }, signal));
      if (isTaken) done.movedBytes += stripe.length;
      return isTaken;
    };
    const load = async (each: OwnStripe): Promise<void> => {
      const { object, stripe, isWhole } = each;
      const { offset, length, ufs } = stripe;
      const cached = blockStore.stripes.find(stripe, offset, offset + length);
      const isThere = cached?.end === offset + length;
      try {
        if (!isThere && work.bytesPerSecond !== undefined) {
          askedBytes += length;
          await sleep(
            Math.max(0, beganMs + (1000 * askedBytes) / work.bytesPerSecond - performance.now()),
            signal,
          );
        }
        if (!isThere && (await overflows(stripe))) return;
        const mayWait =
          !isThere && work.replicas === 1 && performance.now() < (work.waitUntilMs ?? 0);
        if (mayWait && overflow.mayBeAtAbsentNeighbor(stripe))
          throw new WeirError("Unavailable", absentNeighbor);
        // A load that exceeds the cache would evict its own first files, and report success.
        const takesRoom = !blockStore.space.pinned.has(stripe.blockFile.inode);
        const roomBytes = takesRoom ? overflow.loads.roomFor(loadId) : Infinity;
        if (!isThere && length > roomBytes)
          throw new WeirError(
            "NoSpace",
            "the job exceeds what its worker can cache beside pinned and dirty data",
          );
        if (takesRoom) done.ownBytes += length;
        if (isThere) blockStore.uses.reloaded(cached.blockFile);
        const whole = { id: object.blockFile, size: object.size, isLoad: true };
        const cache = () => loader.cacheRange(stripe, ufs, { reason: "load", signal });
        // Otherwise the part that fits could evict earlier files of the load from its one tier.
        const restFits = object.size - ufs.blockOffset - offset <= roomBytes;
        if (!isThere || cached.blockFile.isSecondCopy)
          await (isWhole && restFits ? blockStore.fillings.during(whole, cache) : cache());
        if (!isThere) done.movedBytes += length;
        if (!isWhole || length === whole.size) return;
        heldBytes.set(object, (heldBytes.get(object) ?? 0) + length);
        if (heldBytes.get(object) === whole.size) await blockStore.whole.prepare(whole).done;
      } catch (thrown) {
        signal.throwIfAborted();
        if (thrown instanceof NotPublic) {
          const plain = object.plain!;
          const from = ufs.blockOffset + offset;
          const [same] = stripesOf(plain, blockStore.blockSizeBytes, { from, to: from + length });
          if (!blockStore.space.pinned.has(stripe.blockFile.inode)) done.ownBytes -= length;
          return load({ object: plain, stripe: same!, isWhole });
        }
        if (hasCode(thrown, "NoSpace") && (await overflows(stripe))) return;
        askedBytes -= length;
        if (failed.has(object)) return;
        failed.add(object);
        onFailed?.(object);
        const { code, message } = toWeirError(thrown, "Cannot load it");
        const reason = hasCode(thrown, "Stale", "NotFound")
          ? "it has changed since the data set was indexed"
          : message;
        // Keep one of each kind, because the kinds decide whether a pin is retried.
        if (failures.length < maxFailures || !failures.some((each) => each.code === code))
          failures.push({ code, detail: `${quoted(object.path)}: ${reason}` });
      }
    };
    await pMap(this.#ownStripes(open, work, done), load, { concurrency: loadsAtOnce });
    return done;
  }
}

interface OwnStripe {
  readonly object: StoredObject;
  readonly stripe: Stripe;
  /** Whether this worker gets all stripes of the object. */
  readonly isWhole: boolean;
}

interface Matched {
  matched: number;
  matchedBytes: number;
}

function isCached(blockStore: BlockStore, { blockFile }: StoredObject): boolean {
  return blockStore.index.has(blockFile) || blockStore.stripes.bytesOf(blockFile) > 0;
}

/** Drops an object unless it is pinned. Returns the bytes that were cached. */
async function free(blockStore: BlockStore, object: StoredObject): Promise<number> {
  if (!isCached(blockStore, object)) return 0;
  let bytes = 0;
  const drop = (each: BlockFile | undefined) => {
    if (each === undefined || blockStore.space.isPinned(each)) return;
    bytes += each.bytes;
    blockStore.dropClean(each);
  };
  drop(blockStore.peek(object.blockFile));
  await blockStore.stripes.forEachOf(object.blockFile, drop);
  return bytes;
}

/** A `Set` holds only 16 million numbers, and a worker may cache more objects. */
class IdSet {
  readonly #shards = Array.from({ length: 64 }, () => new Set<number>());

  add(id: number): void {
    this.#shards[id % 64]!.add(id);
  }

  has(id: number): boolean {
    return this.#shards[id % 64]!.has(id);
  }
}
