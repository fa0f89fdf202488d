/**
 * Copies block files to additional workers, from other replicas or else from the UFS, with bounded
 * concurrency. Runs for one leader term.
 *
 * Invariants
 * 1. A worker is recorded as a holder, which must retain unpersisted data, only once its replica is
 *    complete. Until then, `isBeingCopied` keeps the leader from allowing the replica's eviction.
 * 2. Failed copies are retried with backoff.
 * 3. A pin's data is requested only from a worker that reports space for it.
 */
import { lru } from "../../lib/collections/lru.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import { spread } from "../../rpc/failure-domains.ts";
import { maxJoinedBytes } from "../../rpc/protocol/bulk-reads.ts";
import type { Medium } from "../../rpc/protocol/types/workers.ts";
import { clusterOf, inodeOf, workerOf, workersOf } from "../state/core/queries.ts";
import { acceptsNewReplicas } from "../state/core/block-file-queries.ts";
import type { CachedObject, CacheLookup } from "../workers/cache-lookup.ts";
import {
  allOf,
  type CachePlan,
  type Demand,
  type Shortfall,
  type StoredObject,
} from "./cache-plan.ts";
import { type PinRoomOptions, pinRoomTest } from "./pin-room.ts";
import { type Part, wholeReplicas } from "./target-replicas.ts";
import type { BlockFileName } from "../state/extents/block-files.ts";
import type { Repetition } from "../runtime/repetition.ts";
import { waitAtMost } from "../../lib/clock.ts";
import { policies } from "../../lib/retry/policies.ts";
import { backoffMs } from "../../lib/retry/retry.ts";
import {
  type SizedBlockFile,
  type Stripes,
  type Destination,
  nameOf,
  type CopyTaskOptions,
  CopyTasks,
} from "./copy-tasks.ts";

const maxConcurrent = 8;
/** Loads that may wait for rate limits, which should keep them busy until the next pass. */
const maxThrottled = 256;
const throttleCheckMs = 1000;
/** Stop trying to repair a damaged replica after this many failures. */
const maxRepairFailures = 3;
/** Maximum number of block files whose copy failures are remembered. */
const maxFailures = 10_000;

/** The reason for missing replicas that no retry removes. */
export const tooFewWorkers = "no other worker is reachable";

/** A reachable worker that can receive replicas. */
export interface CopyTarget {
  readonly id: WorkerId;
  readonly host: string;
  readonly zone?: string | undefined;
  /** Free space, including evictable data. */
  readonly freeBytes: number;
  /** How much more pinned data the worker would load. */
  readonly pinRoomBytes?: number | undefined;
  /** The media of the worker's tiers. */
  readonly media: readonly Medium[];
}

export interface CopierOptions extends CopyTaskOptions, PinRoomOptions {
  readonly plan: () => CachePlan;
  readonly lookup: Pick<CacheLookup, "find">;
  readonly targets: () => readonly CopyTarget[];
}

/** Options for a copy that the caller awaits. */
export interface ReplicaCopyOptions {
  /** Rate limit for reading from the UFS. */
  readonly bytesPerSecond: number | undefined;
  /** Cancels the copy. */
  readonly signal: AbortSignal;
}

interface Minimum {
  readonly min: number;
  readonly medium: Medium | undefined;
}

interface Failure {
  readonly inode: InodeId;
  /** Failures since the copy last advanced, and the time of the first of them. */
  readonly attempts: number;
  readonly sinceMs: number;
  /** How far a copy had come at most when it failed. */
  readonly progress: number;
  readonly reason: string;
  /** The targets of the most recent failed attempts. */
  readonly targets: readonly WorkerId[];
  readonly isUnavailable: boolean;
  /** All failures since the last success, whatever the progress. */
  readonly count: number;
  readonly untilMs: number;
  /** No retry is planned, because the data is cached or waits for space. */
  isResting?: boolean;
}

export class BlockFileCopier {
  readonly #options: CopierOptions;
  readonly #tasks: CopyTasks;
  /** Copies in flight, by block file and worker. */
  readonly #inFlight = new Map<string, Map<WorkerId, Promise<void>>>();
  /** The number of running calls of `load`, by block file. */
  readonly #loading = new Map<string, number>();
  readonly #failures = new Map<string, Failure>();
  /** When `joinSoon` last tried each block file, so that a full worker is not asked in a loop. */
  readonly #joinedAtMs = lru<string, number>(maxFailures);
  /** Number of background copies in flight. */
  #count = 0;
  /** Loads from mounts with rate limits are counted apart, so that they delay no other copy. */
  #limitedCount = 0;

  constructor(options: CopierOptions) {
    this.#options = options;
    this.#tasks = new CopyTasks(options);
  }

  /** Returns whether the block file is being copied to the worker, which must then not evict it. */
  isBeingCopied(worker: WorkerId, inode: InodeId, writeId: WriteId): boolean {
    return this.#inFlight.get(nameOf(inode, writeId))?.has(worker) === true;
  }

  isInFlight(inode: InodeId, writeId: WriteId): boolean {
    return this.#inFlight.has(nameOf(inode, writeId));
  }

  /** Returns the background copies that have failed and are still being retried. */
  failing(): Repetition[] {
    const nowMs = this.#options.clock.monotonicMs();
    return [...this.#failures]
      .filter(
        ([name, { untilMs, isResting }]) =>
          isResting !== true &&
          (this.#inFlight.has(name) || nowMs < untilMs + policies.background.maxMs),
      )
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
  async copy(inode: InodeId, part: Part, { min, medium }: Minimum): Promise<string | undefined> {
    const { clock, leaderTerm, reader, locations } = this.#options;
    const name = nameOf(inode, part.writeId);
    const failure = this.#failures.get(name);
    if (failure !== undefined && clock.monotonicMs() < failure.untilMs) return failure.reason;
    const { writeId, size } = part;
    if (wholeReplicas(reader, locations, { inode, writeId, size }).length === 0)
      return "no reachable worker has it";
    const coming = this.#inFlight.get(name)?.size ?? 0;
    const missing = min - part.holders.length - coming;
    const targets = this.#targetsFor(inode, part, { count: missing, medium });
    for (const target of targets) {
      while (this.#count >= maxConcurrent) await Promise.race(this.#all());
      if (leaderTerm.signal.aborted) return undefined;
      if (this.#tasks.isExcluded(target) || this.isBeingCopied(target, inode, part.writeId))
        continue;
      this.#startDirty(inode, part, { target, medium });
    }
    return targets.length < missing ? tooFewWorkers : failure?.reason;
  }

  /** Returns the copies that a policy needs. */
  shortfallOf(object: StoredObject, cached: CachedObject, wanted: Minimum) {
    return this.#options.plan().missing(object, cached, this.#demandOf(cached, wanted));
  }

  /** Returns the replicas that a policy no longer needs; see `CachePlan.strays`. */
  straysOf(object: StoredObject, cached: CachedObject, wanted: Minimum) {
    return this.#options.plan().strays(object, cached, this.#demandOf(cached, wanted));
  }

  /** A worker that has only stalled keeps its stripes. */
  #demandOf(cached: CachedObject, { min, medium }: Minimum): Demand {
    const { reader, targets } = this.#options;
    const suitable = medium && targets().filter(({ media }) => media.includes(medium));
    return {
      replicas: min,
      available: this.available(),
      presumed: cached.unanswered.filter((id) => acceptsNewReplicas(reader, id)),
      preferred: suitable && new Set(suitable.map(({ id }) => id)),
    };
  }

  /**
   * Like `copy`, for a UFS object. Returns the data that fits nowhere as `lacks`, and for each worker
   * that was too full the least space with which it could have taken some, as `neededBytes`.
   */
  async cache(object: StoredObject, cached: CachedObject, wanted: Minimum) {
    const { plan, lookup, shares } = this.#options;
    const neededBytes = new Map<WorkerId, number>();
    const [hasPinRoom, share] = [pinRoomTest(this.#options), shares?.of(object.inode)];
    const admits = (worker: WorkerId, bytes: number) => {
      if (hasPinRoom(worker, bytes, share)) return true;
      neededBytes.set(worker, Math.min(bytes, neededBytes.get(worker) ?? Infinity));
      return false;
    };
    const planFor = (found: CachedObject) =>
      plan().missing(object, found, { ...this.#demandOf(found, wanted), admits });
    let shortfall = await planFor(cached);
    // A home may be full because of this very object, whose copy is running or has ended since the
    // lookup. An overflow would then download and pin the object a second time.
    const mustWait = shortfall.overflows && this.#isArriving(object);
    if (shortfall.overflows && !mustWait)
      shortfall = await planFor(await lookup.find(allOf(object)));
    const targets = [...new Set(shortfall.pieces.flatMap((piece) => piece.targets))];
    const hasTried = targets.length > 0;
    const last = this.#failures.get(nameOf(object.inode, object.writeId));
    if (last !== undefined) last.isResting = !hasTried;
    const failure =
      hasTried && !mustWait ? await this.#cacheOn(targets, object, shortfall, wanted) : undefined;
    return { failure, lacks: shortfall.lacks, neededBytes, isShort: shortfall.isShort, hasTried };
  }

  #isArriving({ inode, writeId }: StoredObject): boolean {
    return this.isInFlight(inode, writeId) || this.#loading.has(nameOf(inode, writeId));
  }

  /** Starts the copies to these workers. Returns why they must be tried again, if that is known. */
  async #cacheOn(
    targets: readonly WorkerId[],
    object: StoredObject,
    shortfall: Shortfall,
    { medium }: Minimum,
  ): Promise<string | undefined> {
    const { clock, leaderTerm } = this.#options;
    const { inode, writeId } = object;
    const failure = this.#failures.get(nameOf(inode, writeId));
    if (failure !== undefined && clock.monotonicMs() < failure.untilMs) return failure.reason;
    await this.#recordHolders(object, shortfall);
    const mount = inodeOf(this.#options.reader, inode)?.mountId;
    const isLimited = mount !== undefined && this.#options.rateLimits?.isLimited(mount) === true;
    for (const target of targets) {
      if (isLimited) {
        if (!(await this.#hasRoomUnderLimit())) return "it waits for a mount's rate limit";
      } else while (this.#count >= maxConcurrent) await Promise.race(this.#all());
      if (leaderTerm.signal.aborted) return undefined;
      if (this.#tasks.isExcluded(target) || this.isBeingCopied(target, inode, writeId)) continue;
      const pieces = shortfall.pieces.filter((piece) => piece.targets.includes(target));
      let leftBytes = pieces.reduce((sum, { bytes }) => sum + bytes, 0);
      const work = async () => {
        for (const piece of pieces) {
          await this.#tasks.cache(object, piece, { target, medium, isPinned: true });
          leftBytes -= piece.bytes;
        }
      };
      this.#start(object, target, work, () => -leftBytes, isLimited);
    }
    return failure?.reason;
  }

  /** Waits for running loads, but not for a rate limit, which would hold up the caller's other files. */
  async #hasRoomUnderLimit(): Promise<boolean> {
    while (this.#limitedCount >= maxConcurrent) {
      if (this.#options.rateLimits!.isThrottled("any")) return this.#limitedCount < maxThrottled;
      await waitAtMost(throttleCheckMs, Promise.race(this.#all()), this.#options.clock);
    }
    return true;
  }

  /**
   * Returns the copies that a load needs, or undefined if it must wait for a silent worker. It does
   * so for an owner until that is suspect, and for any worker if too few others respond.
   * Without `admits`, the workers' room for pins is the limit, and a running copy is awaited before
   * its worker counts as full.
   */
  async planLoad(
    object: StoredObject,
    cached: CachedObject,
    { replicas, admits }: Pick<Demand, "replicas" | "admits">,
  ) {
    const { reader, plan, shares } = this.#options;
    const responding = [...this.available()].filter((id) => !cached.unanswered.includes(id));
    const expected = workersOf(reader).filter(
      ({ id, state, draining }) => state === "live" && !draining && !this.#tasks.isExcluded(id),
    );
    if (responding.length < Math.min(replicas, expected.length)) return undefined;
    const available = new Set(expected.flatMap(({ id, isSuspect }) => (isSuspect ? [] : id)));
    for (const id of responding) available.add(id);
    const [hasPinRoom, share] = [pinRoomTest(this.#options), shares?.of(object.inode)];
    const mayPin = (id: WorkerId, bytes: number) =>
      hasPinRoom(id, bytes, share) || !responding.includes(id);
    const demand = { replicas, available, admits: admits ?? mayPin };
    const shortfall = await plan().missing(object, cached, demand);
    const isTight = shortfall.overflows || shortfall.lacks.length > 0;
    if (isTight && admits === undefined && this.#isArriving(object)) return undefined;
    const targets = shortfall.pieces.flatMap((piece) => piece.targets);
    if (!targets.every((id) => responding.includes(id))) return undefined;
    await this.#recordHolders(object, shortfall);
    return shortfall;
  }

  /** Caches stripes on a worker. @throws WeirError if the copy fails or is cancelled */
  async load(object: StoredObject, piece: Stripes, target: WorkerId, limits: ReplicaCopyOptions) {
    const name = nameOf(object.inode, object.writeId);
    this.#loading.set(name, (this.#loading.get(name) ?? 0) + 1);
    try {
      await this.#tasks.cache(object, piece, { target, medium: undefined, ...limits });
    } finally {
      const left = this.#loading.get(name)! - 1;
      if (left === 0) this.#loading.delete(name);
      else this.#loading.set(name, left);
    }
  }

  /** Returns the workers that can take replicas. */
  available(): Set<WorkerId> {
    return new Set(
      this.#options.targets().flatMap(({ id }) => (this.#tasks.isExcluded(id) ? [] : id)),
    );
  }

  async #recordHolders({ inode, writeId }: StoredObject, shortfall: Shortfall) {
    const { propose, leaderTerm } = this.#options;
    const { newHolders: holders, overflows } = shortfall;
    // If the object has changed, the command is refused and so is the copy.
    if (holders)
      await propose(
        [{ kind: "setLastHolders", inode, writeId, holders, overflows }],
        leaderTerm.signal,
      );
  }

  /**
   * Has the workers that cache all of a file make it one verified block file, which FUSE
   * passthrough needs. Never rejects, because the file stays cached either way.
   */
  async join(
    object: StoredObject,
    cached: CachedObject,
    { signal }: Pick<ReplicaCopyOptions, "signal">,
  ): Promise<void> {
    const join = (target: WorkerId) =>
      this.#tasks.cache(object, "join", { target, medium: undefined, signal });
    // A smaller file can be verified when it is opened.
    const holders = this.#wholeHolders(object, cached, object.size <= maxJoinedBytes);
    await Promise.allSettled(holders.map(join));
  }

  /** Like `join`, but in the background, unless many copies are running. Then returns false. */
  joinSoon(object: StoredObject, cached: CachedObject): boolean {
    const nowMs = this.#options.clock.monotonicMs();
    const name = nameOf(object.inode, object.writeId);
    const isDue = nowMs >= (this.#joinedAtMs.get(name) ?? -Infinity) + policies.background.maxMs;
    const holders = isDue ? this.#wholeHolders(object, cached, true) : [];
    if (holders.length === 0) return true;
    if (this.#inFlight.has(name) || this.#count >= maxConcurrent / 2) return false;
    for (const target of holders) {
      this.#joinedAtMs.set(name, nowMs);
      const work = () => this.#tasks.cache(object, "join", { target, medium: undefined });
      this.#start(object, target, work, () => 0);
    }
    return true;
  }

  #wholeHolders(object: StoredObject, cached: CachedObject, inStripes: boolean): WorkerId[] {
    const { reader, plan } = this.#options;
    const all = cached.withAll(object.size, { inStripes });
    const able = all.filter((id) => acceptsNewReplicas(reader, id));
    return able.length > 0 && plan().suitsPassthrough(object) ? able : [];
  }

  /**
   * Copies an unpersisted block file to one more worker, which must retain it. Returns that worker.
   * @throws WeirError if the copy fails or is cancelled
   */
  async addHolder(inode: InodeId, part: Part, { signal }: ReplicaCopyOptions): Promise<WorkerId> {
    signal.throwIfAborted();
    const [target] = this.#targetsFor(inode, part, { count: 1, medium: undefined });
    if (target === undefined) throw noTargetError({ inode, ...part });
    const to = { target, medium: undefined, signal };
    await this.#begin({ inode, ...part }, target, () => this.#tasks.copy(inode, part, to));
    return target;
  }

  /**
   * Like `addHolder`, but waits for a running copy instead if there is one. Returns false if no
   * other worker has room for the block file.
   */
  async addHolderIfRoom(inode: InodeId, part: Part): Promise<boolean> {
    const { reader, targets } = this.#options;
    const full = targets().flatMap(({ id, freeBytes }) => (freeBytes < part.size ? id : []));
    while (!this.#inFlight.has(nameOf(inode, part.writeId))) {
      const avoiding = { ...part, leaving: [...part.leaving, ...full] };
      const [target] = this.#targetsFor(inode, avoiding, { count: 1, medium: undefined });
      if (target === undefined) {
        // A worker that has not been heard from will soon either respond or become suspect.
        const known = new Set([...part.holders, ...targets().map(({ id }) => id)]);
        if (workersOf(reader).some(({ id }) => !known.has(id) && acceptsNewReplicas(reader, id)))
          throw noTargetError({ inode, ...part });
        return false;
      }
      try {
        await this.addHolderAt(target, inode, part, part.holders);
        return true;
      } catch (thrown) {
        if (!hasCode(thrown, "NoSpace")) throw thrown;
        full.push(target);
      }
    }
    await this.settled(inode, part.writeId);
    return true;
  }

  /**
   * Like `addHolder`, for a given worker. If any replica may be on disk, the new one must be too,
   * unless `remaining` has a worker with a disk tier.
   */
  addHolderAt(
    target: WorkerId,
    inode: InodeId,
    part: Part,
    remaining: readonly WorkerId[],
  ): Promise<void> {
    const to = { target, medium: undefined };
    const work = () => this.#tasks.copy(inode, { ...part, holders: remaining }, to);
    return this.#begin({ inode, ...part }, target, work);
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
    const holders = this.#tasks.holdersOf(blockFile);
    // Giving up discards the damaged replica. A source that cannot be read may be damaged too, so
    // wait until it responds or is declared lost.
    const awaitsSource =
      failure?.isUnavailable === true && wholeReplicas(reader, locations, blockFile).length > 0;
    const isHopeless =
      (failure !== undefined && failure.count >= maxRepairFailures && !awaitsSource) ||
      this.#tasks.isExcluded(worker) ||
      !holders.includes(worker) ||
      holders.length === 1 ||
      !targets().some(({ id }) => id === worker);
    if (isHopeless) {
      this.#failures.delete(name);
      return false;
    }
    const isBackingOff = failure !== undefined && clock.monotonicMs() < failure.untilMs;
    if (isBackingOff || this.#count >= maxConcurrent) return true;
    const part = { writeId, size, holders: [], leaving: [], wanted: 0 };
    this.#startDirty(inode, part, { target: worker, medium: undefined });
    return true;
  }

  #all(): Promise<void>[] {
    return [...this.#inFlight.values()].flatMap((each) => [...each.values()]);
  }

  /**
   * Picks up to `count` workers for new replicas. In order of importance, it prefers few recent
   * failures, the requested medium, a zone that has no replica yet, an existing partial replica, a
   * host that has no replica yet, and more free space.
   */
  #targetsFor(
    inode: InodeId,
    { writeId, holders, leaving }: Part,
    { count, medium }: { readonly count: number; readonly medium: Medium | undefined },
  ): WorkerId[] {
    const { reader, targets } = this.#options;
    const name = nameOf(inode, writeId);
    const { targets: failed = [] } = this.#failures.get(name) ?? {};
    const taken = [...holders, ...(this.#inFlight.get(name)?.keys() ?? [])];
    const candidates = targets()
      .filter(
        ({ id }) => !taken.includes(id) && !leaving.includes(id) && !this.#tasks.isExcluded(id),
      )
      .sort((a, b) => b.freeBytes - a.freeBytes || a.id - b.id);
    const handicap = ({ id, media }: CopyTarget) =>
      2 * failed.filter((each) => each === id).length +
      (medium === undefined || media.includes(medium) ? 0 : 1);
    const begun = this.#begunBy(inode, writeId);
    const rank = ({ id }: CopyTarget) => (begun.has(id) ? 0 : 1);
    const chosen: WorkerId[] = [];
    for (const level of [...new Set(candidates.map(handicap))].sort((a, b) => a - b)) {
      const equals = candidates.filter((each) => handicap(each) === level);
      const others = [...taken, ...chosen].flatMap((id) => workerOf(reader, id) ?? []);
      const more = spread(equals, count - chosen.length, { holders: others, rank });
      chosen.push(...more.map(({ id }) => id));
    }
    return chosen;
  }

  /** Returns the workers that have at least part of a block file. */
  #begunBy(inode: InodeId, writeId: WriteId): ReadonlySet<WorkerId> {
    return new Set(this.#options.locations.workersOf({ inode, writeId }));
  }

  #startDirty(inode: InodeId, part: Part, to: Destination): void {
    const progress = () => this.#blocksOn(to.target, inode, part);
    this.#start({ inode, ...part }, to.target, () => this.#tasks.copy(inode, part, to), progress);
  }

  /** Starts a copy in the background. A failure is recorded, so that retries back off. */
  #start(
    id: BlockFileName,
    target: WorkerId,
    work: () => Promise<void>,
    measure: () => number,
    isLimited = false,
  ) {
    const { clock, leaderTerm, logger } = this.#options;
    const { inode } = id;
    const name = nameOf(inode, id.writeId);
    if (isLimited) this.#limitedCount++;
    else this.#count++;
    this.#begin(id, target, work)
      .finally(() => (isLimited ? this.#limitedCount-- : this.#count--))
      .then(() => this.#failures.delete(name))
      .catch((thrown: unknown) => {
        if (leaderTerm.signal.aborted) return;
        const { code, message: reason } = toWeirError(thrown, "Cannot copy a block file");
        logger.info({ blockFile: name, worker: target, error: reason }, "replication postponed");
        const last = this.#failures.get(name);
        const count = (last?.count ?? 0) + 1;
        const targets = [...(last?.targets ?? []).slice(-7), target];
        if (this.#failures.size >= maxFailures) this.#failures.clear();
        const untilMs = clock.monotonicMs() + backoffMs(policies.background, count - 1);
        const progress = measure();
        const isRepeat = last !== undefined && progress <= last.progress;
        this.#failures.set(name, {
          inode,
          attempts: isRepeat ? last.attempts + 1 : 1,
          sinceMs: isRepeat ? last.sinceMs : clock.monotonicMs(),
          progress: isRepeat ? last.progress : progress,
          reason,
          isUnavailable: code === "Unavailable",
          targets,
          count,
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
  #begin(id: BlockFileName, target: WorkerId, work: () => Promise<void>): Promise<void> {
    const name = nameOf(id.inode, id.writeId);
    const running = work().finally(() => {
      const others = this.#inFlight.get(name)!;
      others.delete(target);
      if (others.size === 0) this.#inFlight.delete(name);
    });
    const others = this.#inFlight.get(name) ?? new Map<WorkerId, Promise<void>>();
    const ended = running.catch(() => undefined);
    this.#inFlight.set(name, others.set(target, ended));
    return running;
  }
}

export function noTargetError({ inode, writeId }: BlockFileName): WeirError {
  const operation = `Cannot copy block file ${nameOf(inode, writeId)}`;
  return new WeirError("Unavailable", `${operation}: ${tooFewWorkers}`);
}
