/**
 * Asks the workers what they cache of data that is in the UFS, which the masters do not track.
 * Concurrent lookups share one task per worker. Runs for one leader term.
 *
 * Invariants
 * 1. A lookup never rejects. It waits for a worker until that is silent, or for `timeoutMs`.
 * 2. An answer is outdated at once, because workers evict at any time. No decision that could lose
 *    dirty data may rest on it.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import { stripeStart } from "../../blocks/pages.ts";
import type { Clock } from "../../lib/clock.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { CachedData } from "../../rpc/protocol/worker/task-results.ts";
import type { PointReader } from "../metastore/types.ts";
import type { BlockFileName } from "../state/extents/block-files.ts";
import type { ByteRange } from "../state/extents/extents.ts";
import { clusterOf, workersOf } from "../state/core/queries.ts";
import type { TaskDispatcher } from "./task-dispatcher.ts";

const objectsPerTask = 1000;
const batchesAtOnce = 4;
const timeoutMs = 10_000;
const silenceCheckMs = 200;

export interface CacheLookupOptions {
  readonly reader: PointReader;
  readonly dispatcher: Pick<TaskDispatcher, "run">;
  readonly clock: Clock;
  readonly responds: (worker: WorkerId) => boolean;
}

interface Query {
  readonly object: BlockFileName & ByteRange;
  readonly among: readonly WorkerId[] | undefined;
  readonly answer: CachedObject;
  readonly resolve: (answer: CachedObject) => void;
}

export class CacheLookup {
  readonly #options: CacheLookupOptions;
  readonly #waiting: Query[] = [];
  /** When each worker last failed to answer. */
  readonly #unansweredMs = new Map<WorkerId, number>();
  #batches = 0;

  constructor(options: CacheLookupOptions) {
    this.#options = options;
  }

  /** Finds the replicas of bytes [from, to) of a block file, on all workers or `among` some. */
  find(object: BlockFileName & ByteRange, among?: readonly WorkerId[]): Promise<CachedObject> {
    const { blockSizeBytes } = clusterOf(this.#options.reader)!;
    const { inode, writeId, to } = object;
    const from = stripeStart(object.from, blockSizeBytes);
    const answer = new CachedObject(blockSizeBytes);
    return new Promise((resolve) => {
      this.#waiting.push({ object: { inode, writeId, from, to }, among, answer, resolve });
      if (this.#batches < batchesAtOnce) void this.#drain();
    });
  }

  /** Returns the workers that are silent or down, or have missed a lookup since a monotonic time. */
  unresponsiveSince(startMs: number): WorkerId[] {
    const { reader, responds } = this.#options;
    const hasMissed = (id: WorkerId) => (this.#unansweredMs.get(id) ?? -Infinity) >= startMs;
    return workersOf(reader)
      .filter(({ id, state, mayReturn }) =>
        state === "live" ? !responds(id) || hasMissed(id) : mayReturn === true,
      )
      .map(({ id }) => id);
  }

  async #drain(): Promise<void> {
    this.#batches++;
    await nextTurn();
    while (this.#waiting.length > 0) {
      const batch = this.#waiting.splice(0, objectsPerTask);
      const live = workersOf(this.#options.reader).filter(({ state }) => state === "live");
      await Promise.all(live.map(({ id }) => this.#ask(id, batch)));
      for (const { answer, resolve } of batch) resolve(answer);
    }
    this.#batches--;
  }

  async #ask(worker: WorkerId, batch: readonly Query[]): Promise<void> {
    const own = batch.filter(({ among }) => among?.includes(worker) !== false);
    const found = own.length === 0 ? [] : await this.#run(worker, own);
    for (const each of found ?? []) own[each.index]?.answer.add(worker, each);
    if (found !== undefined) return;
    this.#unansweredMs.set(worker, this.#options.clock.monotonicMs());
    for (const { answer } of own) answer.unanswered.push(worker);
  }

  async #run(worker: WorkerId, queries: readonly Query[]) {
    const { dispatcher, clock, responds } = this.#options;
    if (!responds(worker)) return undefined;
    const limit = new AbortController();
    const endMs = clock.monotonicMs() + timeoutMs;
    const check = () => {
      if (!responds(worker) || clock.monotonicMs() >= endMs) limit.abort();
      else cancel = clock.after(silenceCheckMs, check);
    };
    let cancel = clock.after(silenceCheckMs, check);
    const task = { kind: "findCached", objects: queries.map(({ object }) => object) } as const;
    const result = await dispatcher
      .run(task, { only: worker, urgent: true }, limit.signal)
      .catch(() => undefined);
    cancel();
    return result?.kind === "cached" ? result.found : undefined;
  }
}

/** The answers of the workers for one block file. */
export class CachedObject {
  /** Live workers that were to be asked, but did not answer. */
  readonly unanswered: WorkerId[] = [];
  readonly #blockSizeBytes: number;
  /** The bytes that each worker has in stripes. */
  readonly #workers = new Map<WorkerId, number>();
  /** The contents of ordinary block files. */
  readonly #files = new Map<WorkerId, readonly ByteRange[]>();
  /** For the offset of each stripe, the bytes that workers have in a file of that stripe. */
  readonly #stripes = new Map<number, [WorkerId, number][]>();
  /** Names files as `WORKER`, and stripes as `WORKER.OFFSET`. */
  readonly #secondCopies = new Set<string>();

  constructor(blockSizeBytes: number) {
    this.#blockSizeBytes = blockSizeBytes;
  }

  add(worker: WorkerId, { ranges, stripes, isSecondCopy }: CachedData): void {
    this.#workers.set(
      worker,
      stripes.reduce((sum, { bytes }) => sum + bytes, 0),
    );
    if (ranges.length > 0) this.#files.set(worker, ranges);
    if (isSecondCopy === true) this.#secondCopies.add(`${worker}`);
    for (const { offset, bytes, ...stripe } of stripes) {
      if (stripe.isSecondCopy === true) this.#secondCopies.add(`${worker}.${offset}`);
      this.#stripes.set(offset, [...(this.#stripes.get(offset) ?? []), [worker, bytes]]);
    }
  }

  /** The workers that have anything. */
  get workers(): WorkerId[] {
    return [...this.#workers.keys()].sort((a, b) => a - b);
  }

  /** Returns whether the worker has an ordinary block file, and not only stripes. */
  hasFile(worker: WorkerId): boolean {
    return this.#files.has(worker);
  }

  /** Returns the workers that seem to have all `size` bytes. With `inStripes`, not in one file. */
  withAll(size: number, { inStripes = false } = {}): WorkerId[] {
    return this.workers.filter((id) => {
      const ranges = this.#files.get(id) ?? [];
      const inFile = ranges.reduce((sum, { from, to }) => sum + to - from, 0);
      return inFile + this.#workers.get(id)! >= size && !(inStripes && inFile >= size);
    });
  }

  /**
   * Returns the bytes that workers have of a range within one stripe, the most first. If the range
   * is only part of a partly cached stripe, of `stripeLength` bytes, that is an estimate.
   */
  bytesIn({ from, to }: ByteRange, stripeLength = to - from): [WorkerId, number][] {
    const found = new Map<WorkerId, number>();
    for (const [worker, bytes] of this.#stripes.get(stripeStart(from, this.#blockSizeBytes)) ??
      []) {
      found.set(worker, Math.floor(Math.min(1, bytes / stripeLength) * (to - from)));
    }
    for (const [worker, ranges] of this.#files) {
      const overlaps = ranges.map((each) => Math.min(to, each.to) - Math.max(from, each.from));
      found.set(worker, Math.max(found.get(worker) ?? 0, ...overlaps));
    }
    return [...found].filter(([, bytes]) => bytes > 0).sort((a, b) => b[1] - a[1] || a[0] - b[0]);
  }

  /** Returns whether the copy of a stripe that the worker would serve is a second copy. */
  isSecondCopy(worker: WorkerId, { from, to }: ByteRange): boolean {
    const isInFile = this.#files.get(worker)?.some((each) => each.from <= from && to <= each.to);
    const isStripeSecond = this.#secondCopies.has(`${worker}.${from}`);
    if (isInFile !== true) return isStripeSecond;
    // An owner keeps its stripes beside a second copy of the whole file.
    const hasStripe = this.#stripes
      .get(from)
      ?.some(([id, bytes]) => id === worker && bytes === to - from);
    return this.#secondCopies.has(`${worker}`) && (hasStripe !== true || isStripeSecond);
  }

  /** Returns the workers that have all of a stripe. */
  holdersOf(stripe: ByteRange): WorkerId[] {
    const length = stripe.to - stripe.from;
    return this.bytesIn(stripe).flatMap(([worker, bytes]) => (bytes === length ? worker : []));
  }
}
