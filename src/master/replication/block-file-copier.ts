/**
 * Copies block files to additional workers, from other replicas or else from the UFS, with bounded
 * concurrency. Runs for one leader term.
 *
 * Invariants
 * 1. A worker is recorded as a holder, which must retain unpersisted data, only once its replica is
 *    complete. Until then, `isBeingCopied` keeps the leader from allowing the replica's eviction.
 * 2. Failed copies are retried with backoff.
 * 3. Every copy has a timeout, so a live worker with a hung disk cannot block other copies forever.
 */
import { linkAbort } from "../../lib/abort.ts";
import { backoffMs } from "../../lib/backoff.ts";
import { sleepOn } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { knownCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import { maxJoinedBytes, maxPassthroughBytes } from "../../rpc/protocol/bulk-reads.ts";
import { unwrap } from "../../rpc/protocol/command-result.ts";
import type { Medium, UfsObject } from "../../rpc/protocol/namespace.ts";
import type { BlockSpan, TaskResult } from "../../rpc/protocol/tasks.ts";
import { clusterOf, blockFileOf, inodeOf, workerOf, workersOf } from "../state/core/queries.ts";
import { statusForOpen } from "../state/policies/immutable.ts";
import type { Locations } from "../workers/locations.ts";
import { type BlockRange, blocksInRange, isStaying, type Part } from "./under-replicated-ranges.ts";
import type { NewTask, Placement } from "../workers/task-dispatcher.ts";
import { wholeReplicas } from "./target-replicas.ts";
import { diskNeed } from "./disk-replicas.ts";
import type { BlockFileName } from "../state/content/block-files.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import type { Repetition } from "../runtime/repetition.ts";

const maxConcurrent = 8;
const initialBackoffMs = 1000;
const maxBackoffMs = 60_000;
/** Stop trying to repair a damaged replica once the retry delay has grown to this value. */
const lastRepairPauseMs = 4 * initialBackoffMs;
/** A copy's timeout is this minimum plus its transfer time at `slowBytesPerMs`. */
const minTimeoutMs = 120_000;
const slowBytesPerMs = 1024;
/** How long a worker is excluded as a target after a copy to it timed out. */
const exclusionMs = 10 * 60_000;
/** Maximum number of block files whose copy failures are remembered. */
const maxFailures = 10_000;
const silentPollMs = 500;

/** A reachable worker that can receive replicas. */
export interface CopyTarget {
  readonly id: WorkerId;
  readonly host: string;
  /** Free space, including evictable data. */
  readonly freeBytes: number;
  /** The media of the worker's tiers. */
  readonly media: readonly Medium[];
  /** Block ranges that the worker is already fetching. */
  readonly arriving: readonly BlockSpan[];
}

export interface CopierOptions extends LeaderContext {
  readonly locations: Locations;
  /** Returns the file's UFS object. */
  readonly objectOf: (inode: InodeId) => Promise<UfsObject | undefined>;
  readonly run: (task: NewTask, placement: Placement, signal: AbortSignal) => Promise<TaskResult>;
  readonly targets: () => readonly CopyTarget[];
}

export interface SizedBlockFile extends BlockFileName {
  readonly size: number;
}

/** Options for a copy that the caller awaits. */
export interface ReplicaCopyOptions {
  /** Rate limit for reading from the UFS. */
  readonly bytesPerSecond: number | undefined;
  /** Cancels the copy. */
  readonly signal: AbortSignal;
}

const nobody: ReadonlySet<WorkerId> = new Set();

type NewCopyTask = Extract<NewTask, { kind: "copyBlockFile" }>;

interface Destination {
  readonly target: WorkerId;
  readonly medium: Medium | undefined;
  /** Restricts a copy of persisted data to these blocks. */
  readonly range?: BlockRange;
  readonly bytesPerSecond?: number | undefined;
  readonly isJoin?: boolean;
  /** Cancels the copy. */
  readonly signal?: AbortSignal;
}

interface Failure {
  readonly inode: InodeId;
  /** Failures since the copy last advanced, and the time of the first of them. */
  readonly attempts: number;
  readonly sinceMs: number;
  /** The most blocks that a target had after a failure. */
  readonly blocks: number;
  readonly reason: string;
  /** The targets of the most recent failed attempts. */
  readonly targets: readonly WorkerId[];
  readonly isUnavailable: boolean;
  readonly pauseMs: number;
  readonly untilMs: number;
}

export class BlockFileCopier {
  readonly #options: CopierOptions;
  /** Copies in flight, by block file and worker. */
  readonly #inFlight = new Map<string, Map<WorkerId, Promise<void>>>();
  readonly #failures = new Map<string, Failure>();
  /** Workers whose copy timed out, with the time at which they become eligible again. */
  readonly #excludedUntil = new Map<WorkerId, number>();
  /** Total bytes that each worker was asked to load. */
  readonly #loadedBytes = new Map<WorkerId, number>();
  /** When `joinSoon` last tried each block file, so that a full worker is not asked in a loop. */
  readonly #joinedAtMs = lru<string, number>(maxFailures);
  /** Number of background copies in flight. */
  #count = 0;

  constructor(options: CopierOptions) {
    this.#options = options;
  }

  /** Returns whether the block file is being copied to the worker, which must then not evict it. */
  isBeingCopied(worker: WorkerId, inode: InodeId, writeId: WriteId): boolean {
    return this.#inFlight.get(nameOf(inode, writeId))?.has(worker) === true;
  }

  /** Returns the background copies that have failed and are still being retried. */
  failing(): Repetition[] {
    const nowMs = this.#options.clock.monotonicMs();
    return [...this.#failures]
      .filter(([name, { untilMs }]) => this.#inFlight.has(name) || nowMs < untilMs + maxBackoffMs)
      .map(([, each]) => ({ ...each, forMs: nowMs - each.sinceMs, error: each.reason }));
  }

  /** Resolves when the copies of a block file that are now in flight have succeeded or failed. */
  async settled(inode: InodeId, writeId: WriteId): Promise<void> {
    await Promise.all(Array.from(this.#inFlight.get(nameOf(inode, writeId))?.values() ?? []));
  }

  /**
   * Starts enough background copies to reach `min` replicas, in `medium` if given. Waits if too
   * many copies are running, but does not wait for the new ones to finish. If `min` cannot be
   * reached at present, returns the reason.
   */
  async copy(
    inode: InodeId,
    part: Part,
    { min, medium }: { readonly min: number; readonly medium: Medium | undefined },
  ): Promise<string | undefined> {
    const { clock, leaderTerm } = this.#options;
    const name = nameOf(inode, part.writeId);
    const failure = this.#failures.get(name);
    if (failure !== undefined && clock.monotonicMs() < failure.untilMs) return failure.reason;
    if (!part.isStored && this.#sourcesOf(inode, part).length === 0) {
      return "no reachable worker has it";
    }
    const coming = this.#inFlight.get(name)?.size ?? 0;
    const missing = min - part.holders.length - coming;
    const targets = this.#targetsFor(inode, part, medium);
    for (const target of targets.slice(0, Math.max(0, missing))) {
      while (this.#count >= maxConcurrent) await Promise.race(this.#all());
      if (leaderTerm.signal.aborted) return undefined;
      if (!this.#isExcluded(target)) this.#start(inode, part, { target, medium });
    }
    return targets.length < missing ? "no other worker is reachable" : failure?.reason;
  }

  /**
   * Caches a range of a persisted file on one more worker and returns that worker. Prefers a worker
   * that is already fetching the range or, for a small file, one that has some of the file.
   * Otherwise spreads the load over the workers in proportion to their free space. If all suitable
   * workers are silent, waits until one responds or all are lost.
   * @throws WeirError if the copy fails or is cancelled
   */
  async load(
    inode: InodeId,
    part: Part,
    range: BlockRange,
    { bytesPerSecond, signal }: ReplicaCopyOptions,
  ): Promise<WorkerId> {
    const { reader, clock } = this.#options;
    const isEligible = ({ id }: { readonly id: WorkerId }) =>
      !this.#isExcluded(id) && !range.holders.includes(id);
    const mustWait = () =>
      !this.#options.targets().some(isEligible) &&
      workersOf(reader).some((each) => isStaying(each) && isEligible(each));
    while (!signal.aborted && mustWait()) await sleepOn(clock, silentPollMs, signal);
    signal.throwIfAborted();
    const { blockSizeBytes } = clusterOf(reader)!;
    const targets = this.#options.targets();
    const isWhole = part.size <= blocksInRange(blockSizeBytes) * blockSizeBytes;
    const begun = isWhole ? this.#begunBy(inode, part.writeId) : nobody;
    const isArriving = ({ arriving }: CopyTarget) =>
      arriving.some((each) => {
        const isOfPart = each.inode === inode && each.writeId === part.writeId;
        return isOfPart && each.from < range.to && range.from < each.to;
      });
    const share = ({ id, freeBytes }: CopyTarget) =>
      (this.#loadedBytes.get(id) ?? 0) / Math.max(1, freeBytes);
    const [target] = targets
      .filter(isEligible)
      .sort(
        (a, b) =>
          Number(isArriving(b)) - Number(isArriving(a)) ||
          Number(begun.has(b.id)) - Number(begun.has(a.id)) ||
          share(a) - share(b) ||
          a.id - b.id,
      );
    if (target === undefined) throw noTargetError(inode, part);
    const { id } = target;
    this.#loadedBytes.set(id, (this.#loadedBytes.get(id) ?? 0) + range.bytes);
    const to = { target: id, medium: undefined, bytesPerSecond, signal };
    await this.#copy(inode, part, { ...to, range });
    return id;
  }

  /**
   * Has the workers that cache all of a file in stripes turn those into one block file, which
   * FUSE passthrough needs. Never rejects, because the file stays cached either way.
   */
  async join(
    inode: InodeId,
    part: Part,
    { signal }: Pick<ReplicaCopyOptions, "signal">,
  ): Promise<void> {
    const join = (target: WorkerId) =>
      this.#copy(inode, part, { target, medium: undefined, isJoin: true, signal });
    await Promise.allSettled(this.#stripedHolders(inode, part).map(join));
  }

  /** Like `join`, but in the background, and only while few copies are running. */
  joinSoon(inode: InodeId, part: Part): void {
    const nowMs = this.#options.clock.monotonicMs();
    const name = nameOf(inode, part.writeId);
    const isDue = nowMs >= (this.#joinedAtMs.get(name) ?? -Infinity) + maxBackoffMs;
    if (!isDue || this.#inFlight.has(name) || this.#count >= maxConcurrent / 2) return;
    for (const target of this.#stripedHolders(inode, part)) {
      this.#joinedAtMs.set(name, nowMs);
      this.#start(inode, part, { target, medium: undefined, isJoin: true });
    }
  }

  #stripedHolders(inode: InodeId, { writeId, size, isStored, holders }: Part): WorkerId[] {
    const { reader, locations } = this.#options;
    const striped = holders.filter((each) => locations.hasOnlyStripes(each, { inode, writeId }));
    if (!isStored || striped.length === 0 || size > maxPassthroughBytes) return [];
    const file = inodeOf(reader, inode);
    const isImmutable = file !== undefined && statusForOpen(reader, file).isImmutable === true;
    return isImmutable || size <= maxJoinedBytes ? striped : [];
  }

  /**
   * Copies an unpersisted block file to one more worker, which must retain it. Returns that worker.
   * @throws WeirError if the copy fails or is cancelled
   */
  async addHolder(inode: InodeId, part: Part, { signal }: ReplicaCopyOptions): Promise<WorkerId> {
    signal.throwIfAborted();
    const [target] = this.#targetsFor(inode, part, undefined);
    if (target === undefined) throw noTargetError(inode, part);
    await this.#begin(inode, part, { target, medium: undefined, signal });
    return target;
  }

  /**
   * Starts refilling the missing blocks of a worker's replica from other workers. Returns false if
   * that is hopeless: the worker is unreachable or has lost every block, no other worker has the
   * data, or earlier repairs kept failing.
   */
  repair(worker: WorkerId, blockFile: SizedBlockFile): boolean {
    const { clock, targets, reader, locations } = this.#options;
    const { inode, writeId, size } = blockFile;
    if (this.isBeingCopied(worker, inode, writeId)) return true;
    const name = nameOf(inode, writeId);
    const failure = this.#failures.get(name);
    const holders = this.#holdersOf(blockFile);
    // Giving up discards the damaged replica. A source that cannot be read may be damaged too, so
    // wait until it responds or is declared lost.
    const awaitsSource =
      failure?.isUnavailable === true && wholeReplicas(reader, locations, blockFile).length > 0;
    const isHopeless =
      (failure !== undefined && failure.pauseMs >= lastRepairPauseMs && !awaitsSource) ||
      this.#isExcluded(worker) ||
      !holders.includes(worker) ||
      holders.length === 1 ||
      !targets().some(({ id }) => id === worker);
    if (isHopeless) {
      this.#failures.delete(name);
      return false;
    }
    const isBackingOff = failure !== undefined && clock.monotonicMs() < failure.untilMs;
    if (isBackingOff || this.#count >= maxConcurrent) return true;
    const part = { writeId, size, isStored: false, holders: [], leaving: [], wanted: 0 };
    this.#start(inode, part, { target: worker, medium: undefined });
    return true;
  }

  /** Returns the responding workers that have all or part of a block file, complete replicas first. */
  #holdersOf(blockFile: SizedBlockFile): WorkerId[] {
    const { reader, locations } = this.#options;
    const some = locations
      .workersOf(blockFile)
      .filter((each) => workerOf(reader, each)?.state === "live");
    const whole = wholeReplicas(reader, locations, blockFile);
    return [...new Set([...whole, ...some])].filter((each) => !workerOf(reader, each)!.isSuspect);
  }

  #all(): Promise<void>[] {
    return [...this.#inFlight.values()].flatMap((each) => [...each.values()]);
  }

  #isExcluded(worker: WorkerId): boolean {
    return this.#options.clock.monotonicMs() < (this.#excludedUntil.get(worker) ?? 0);
  }

  /**
   * Returns the workers that could receive a new replica, best first. In order of importance, it
   * prefers few recent failures, the requested medium, an existing partial replica, a host that has
   * no replica yet, and more free space.
   */
  #targetsFor(
    inode: InodeId,
    { writeId, holders, leaving }: Part,
    medium: Medium | undefined,
  ): WorkerId[] {
    const all = this.#options.targets();
    const { targets: failed = [] } = this.#failures.get(nameOf(inode, writeId)) ?? {};
    const begun = this.#begunBy(inode, writeId);
    const hosts = new Set(all.filter(({ id }) => holders.includes(id)).map(({ host }) => host));
    const rank = ({ id, host, media }: CopyTarget) =>
      10 * failed.filter((each) => each === id).length +
      (medium === undefined || media.includes(medium) ? 0 : 3) +
      (begun.has(id) ? 0 : hosts.has(host) ? 2 : 1);
    return all
      .filter(({ id }) => !holders.includes(id) && !leaving.includes(id))
      .filter(({ id }) => !this.isBeingCopied(id, inode, writeId))
      .filter(({ id }) => !this.#isExcluded(id))
      .sort((a, b) => rank(a) - rank(b) || b.freeBytes - a.freeBytes || a.id - b.id)
      .map(({ id }) => id);
  }

  /** Returns the workers that have at least part of a block file. */
  #begunBy(inode: InodeId, writeId: WriteId): ReadonlySet<WorkerId> {
    return new Set(this.#options.locations.workersOf({ inode, writeId }));
  }

  /** Starts a copy in the background. A failure is recorded, so that retries back off. */
  #start(inode: InodeId, part: Part, to: Destination): void {
    const { clock, leaderTerm, logger } = this.#options;
    const name = nameOf(inode, part.writeId);
    const { target } = to;
    this.#count++;
    this.#begin(inode, part, to)
      .finally(() => this.#count--)
      .then(() => this.#failures.delete(name))
      .catch((thrown: unknown) => {
        if (leaderTerm.signal.aborted) return;
        const { code, message: reason } = toWeirError(thrown, "Cannot copy a block file");
        logger.info({ blockFile: name, worker: target, error: reason }, "replication postponed");
        const last = this.#failures.get(name);
        const pauseMs = last ? backoffMs(1, last.pauseMs, maxBackoffMs) : initialBackoffMs;
        const targets = [...(last?.targets ?? []).slice(-7), target];
        if (this.#failures.size >= maxFailures) this.#failures.clear();
        const untilMs = clock.monotonicMs() + pauseMs;
        const blocks = this.#blocksOn(target, inode, part);
        const isRepeat = last !== undefined && blocks <= last.blocks;
        this.#failures.set(name, {
          inode,
          attempts: isRepeat ? last.attempts + 1 : 1,
          sinceMs: isRepeat ? last.sinceMs : clock.monotonicMs(),
          blocks: isRepeat ? last.blocks : blocks,
          reason,
          isUnavailable: code === "Unavailable",
          targets,
          pauseMs,
          untilMs,
        });
      });
  }

  #blocksOn(worker: WorkerId, inode: InodeId, { writeId, size }: Part): number {
    const { reader, locations } = this.#options;
    if (!this.#begunBy(inode, writeId).has(worker)) return 0;
    const blockCount = Math.ceil(size / clusterOf(reader)!.blockSizeBytes);
    let count = 0;
    for (let index = 0; index < blockCount; index++) {
      if (locations.workersWith(inode, writeId, index).includes(worker)) count++;
    }
    return count;
  }

  /** Copies a block file, and lists the copy in `#inFlight` until the new replica is recorded. */
  #begin(inode: InodeId, part: Part, to: Destination): Promise<void> {
    const name = nameOf(inode, part.writeId);
    const copying = this.#copy(inode, part, to).finally(() => {
      const others = this.#inFlight.get(name)!;
      others.delete(to.target);
      if (others.size === 0) this.#inFlight.delete(name);
    });
    const others = this.#inFlight.get(name) ?? new Map<WorkerId, Promise<void>>();
    const ended = copying.catch(() => undefined);
    this.#inFlight.set(name, others.set(to.target, ended));
    return copying;
  }

  #sourcesOf(inode: InodeId, { writeId, size }: Part): WorkerId[] {
    const { reader, locations } = this.#options;
    return wholeReplicas(reader, locations, { inode, writeId, size });
  }

  async #copy(inode: InodeId, part: Part, to: Destination): Promise<void> {
    const { target: worker, medium, bytesPerSecond, range, isJoin } = to;
    const { reader, locations, objectOf, propose, leaderTerm } = this.#options;
    const { writeId, size, isStored } = part;
    const operation = `Cannot copy block file ${nameOf(inode, writeId)} to worker ${worker}`;
    // Include partial replicas as sources: one may have the blocks that another has lost.
    const holders = range?.holders ?? this.#holdersOf({ inode, writeId, size });
    const from = holders.filter((each) => each !== worker && !workerOf(reader, each)?.isSuspect);
    const ufs = isStored ? await objectOf(inode) : undefined;
    if (isStored && ufs?.writeId !== writeId) {
      throw new WeirError("Stale", `${operation}: the UFS content has changed`);
    }
    // If the target is already recorded as storing this block file, the copy only fills in its
    // missing blocks. In that case, do not ask it to move the replica to a disk tier.
    const isRepair = blockFileOf(reader, inode, writeId)?.holders.includes(worker) === true;
    const task = {
      ...{ kind: "copyBlockFile" as const, inode, writeId, size, from, ufs, medium },
      ...{ bytesPerSecond, isJoin, blocks: range && { from: range.from, to: range.to } },
      toDisk: isStored || isRepair ? undefined : diskNeed(reader, inode, [writeId], part.holders),
    };
    const result = await this.#run(task, to, operation);
    if (result.kind !== "copied") {
      if (result.kind === "failed") {
        throw new WeirError(knownCode(result.code), `${operation}: ${result.message}`);
      }
      throw new WeirError("Unavailable", `${operation}: unexpected result "${result.kind}"`);
    }
    if (isStored) {
      // Record the replica without waiting for the worker's next block report.
      const all = { from: 0, to: Math.ceil(size / clusterOf(reader)!.blockSizeBytes) };
      if (result.striped === undefined) locations.add(worker, inode, writeId, range ?? all);
      else locations.addStriped(worker, { inode, writeId }, result.striped);
      return;
    }
    const blockFiles = [{ inode, writeId, size }];
    const [added] = await propose([{ kind: "addHolder", worker, blockFiles }], leaderTerm.signal);
    unwrap(added!, operation);
  }

  /** Runs a copy task with a size-based timeout. The worker may still finish after the timeout. */
  async #run(
    task: NewCopyTask,
    { target: worker, range, signal: callerSignal }: Destination,
    operation: string,
  ): Promise<TaskResult> {
    const { run, leaderTerm, clock } = this.#options;
    const { bytesPerSecond = Infinity } = task;
    const bytesPerMs = Math.min(slowBytesPerMs, bytesPerSecond / 2000);
    const limitMs = minTimeoutMs + Math.ceil((range?.bytes ?? task.size) / bytesPerMs);
    const limit = new AbortController();
    const cancel = clock.after(limitMs, () => {
      this.#excludedUntil.set(worker, clock.monotonicMs() + exclusionMs);
      const reason = `it took longer than ${Math.ceil(limitMs / 1000)} s`;
      limit.abort(new WeirError("DeadlineExceeded", `${operation}: ${reason}`));
    });
    const unlink = linkAbort(leaderTerm.signal, limit);
    try {
      const placement = {
        only: worker,
        urgent: false,
        ...(callerSignal && { cancel: callerSignal }),
      };
      return await run(task, placement, limit.signal);
    } finally {
      unlink();
      cancel();
    }
  }
}

function noTargetError(inode: InodeId, { writeId }: Part): WeirError {
  const operation = `Cannot copy block file ${nameOf(inode, writeId)}`;
  return new WeirError("Unavailable", `${operation}: no other worker is reachable`);
}

function nameOf(inode: InodeId, writeId: WriteId): string {
  return `${inode}.${writeId}`;
}
