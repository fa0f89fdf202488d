/**
 * Maintains the replica counts that policies and writers request, adding and dropping replicas as
 * needed. Runs for one leader term and keeps no state that the next leader needs.
 *
 * A *round* scans every subtree with a pin or a replication policy. It runs at the start of the term,
 * when the workers change, and when a full worker has space again. Between rounds, only changed files
 * are checked: log entries and the workers (worker/maintenance/pins.ts) say which. Under-replicated
 * dirty files have an index, which is scanned periodically.
 *
 * Invariants
 * 1. Only cached replicas are dropped, never dirty ones.
 * 2. Directories are loaded from the UFS only if they are pinned. A minimum replica count applies
 *    only to files whose metadata is already loaded.
 * 3. The scans for dirty data make no `CacheLookup`.
 * 4. A file that lacks replicas is checked again in the next step, unless it waits for space or for
 *    another worker. It then rests until a round or a change.
 */
import pMap from "p-map";
import { linkAbort } from "../../lib/abort.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import { sleepOn } from "../../lib/clock.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { Timestamp } from "../../rpc/protocol/namespace.ts";
import type { Changes, StateEvent } from "../state/context/context.ts";
import { isInodeUnused } from "../state/extents/block-files.ts";
import { inodeOf, primaryLinkOf, workerOf, workersOf } from "../state/core/queries.ts";
import { acceptsNewReplicas } from "../state/core/block-file-queries.ts";
import { maxBulkFileBytes } from "../../rpc/protocol/bulk-reads.ts";
import { allOf, type CachedReplica, type Lack, storedObjectOf } from "./cache-plan.ts";
import { BlockFileCopier, type CopierOptions, tooFewWorkers } from "./block-file-copier.ts";
import { changesHomes } from "./pin-changes.ts";
import { pinRoomTest } from "./pin-room.ts";
import type { ShareId } from "../../rpc/protocol/types/cache-shares.ts";
import { crossesShares, isLimited } from "../state/core/path-policies.ts";
import { type ChangeCounter, repeatWhileLeading } from "../runtime/leader-loop.ts";
import { runRateLimitedDrains } from "./rate-limited-drains.ts";
import {
  minOf,
  type Part,
  partsOf,
  replicaPolicyOf,
  type TargetReplicas,
  targetReplicas,
  wholeReplicas,
} from "./target-replicas.ts";
import { diskNeed } from "./disk-replicas.ts";
import { runZoneRepair } from "./zone-repair.ts";
import { isPersisted, sourceOf } from "../state/core/file-states.ts";
import {
  namesPerPage,
  pagePauseMs,
  type Policies,
  type Files,
  type ScannedFile,
  coversReplicas,
  type ScanOptions,
  ReplicaScans,
} from "./replica-scans.ts";

/**
 * After each step, the replicator pauses for as long as the step took, within these bounds.
 */
const shortestRestMs = 2000;
const longestRestMs = 60_000;
/** How far beyond its homes a small file is looked for, to find stand-ins and previous owners. */
const strayRanks = 2;
/** Maximum number of under-replicated files remembered for reporting. */
const maxShort = 10_000;
/** More changed files than this cause a round instead. */
const maxChanged = 100_000;
const awaitedConcurrency = 8;

export interface ReplicatorOptions extends CopierOptions, ScanOptions, ChangeCounter {
  /** Asks workers to drop replicas. */
  readonly drop: (replicas: readonly CachedReplica[], signal: AbortSignal) => Promise<number>;
  readonly wallTime: () => Timestamp;
  /**
   * Whether all reachable workers have sent their block reports. Until they have, the leader
   * undercounts replicas.
   */
  readonly isInformed: () => boolean;
}

/** An under-replicated file. */
export interface UnderReplicatedFile {
  readonly inode: InodeId;
  readonly reason: string;
  /** Set if workers have no space for the replicas that the policy of inode `setOn` requires. */
  readonly waiting?: {
    readonly policy: "pin" | "replication";
    readonly setOn: InodeId;
    readonly lacks: readonly Lack[];
  };
}

export class Replicator {
  readonly #options: ReplicatorOptions;
  readonly #scans: ReplicaScans;
  readonly #copyFailures: FailureLog;
  readonly copier: BlockFileCopier;
  /** Scans that take priority over rounds and changed files. */
  readonly #urgent: (() => Files)[] = [];
  /** Time of the next scan for under-replicated dirty data. */
  #holdersAtMs = 0;
  readonly #short = new Map<InodeId, UnderReplicatedFile>();
  #isListIncomplete = false;
  #isRoundDue = true;
  /** The workers that could take replicas at the last step. */
  #available = "";
  /** The inodes to check in the next step. The value is true if that includes their subtree. */
  #changed = new Map<InodeId, boolean>();
  /** For each share and each full worker, the least space with which a waiting copy could advance. */
  readonly #neededBytes = new Map<ShareId | undefined, Map<WorkerId, number>>();
  #resting = new AbortController();
  /** The most recently queued copies of `replicateNow`, by source. */
  readonly #awaited = new Map<WorkerId | undefined, Promise<void>[]>();

  constructor(options: ReplicatorOptions) {
    this.#options = options;
    this.#copyFailures = new FailureLog("the replication of job outputs", options, {
      hint: "Run weir status to find workers that are down or full",
    });
    this.#scans = new ReplicaScans(options, (inode) => this.recheck(inode));
    this.copier = new BlockFileCopier(options);
    void runRateLimitedDrains({
      ...options,
      filesOf: (worker) => this.#scans.heldBy(worker),
      take: (inode) => this.#takeOver(inode),
    });
    void runZoneRepair({ ...options, copier: this.copier });
    const { clock } = options;
    void repeatWhileLeading(options, {
      operation: "Cannot maintain replicas",
      pauseMs: 0,
      step: async () => {
        const beginMs = clock.monotonicMs();
        await this.#step().catch((thrown: unknown) => {
          this.#isRoundDue = true;
          throw thrown;
        });
        await this.#rest(clock.monotonicMs() - beginMs);
      },
    });
  }

  get underReplicated(): readonly UnderReplicatedFile[] {
    return [...this.#short.values()];
  }

  /** Whether more files are under-replicated than `underReplicated` lists. */
  get isListIncomplete(): boolean {
    return this.#isListIncomplete;
  }

  /** Handles an applied log entry. */
  applied(events: readonly StateEvent[], changes: Pick<Changes, "inodes" | "links">): void {
    const { reader } = this.#options;
    const followsFiles = this.#short.size > 0 || this.#scans.hasPolicies();
    if (followsFiles) {
      for (const inode of changes.inodes) this.recheck(inode);
      for (const [, child] of changes.links) this.recheck(child, true);
    }
    for (const event of events) {
      if (followsFiles && (event.kind === "holdersReleased" || event.kind === "objectDropped"))
        this.recheck(event.inode);
      this.#isRoundDue ||= changesHomes.has(event.kind);
      // Owners' pins somewhere below a directory take effect when that moves into a share.
      if (followsFiles && event.kind === "parentChanged" && crossesShares(reader, event))
        this.#isRoundDue ||=
          inodeOf(reader, event.inode)?.kind === "directory" && isLimited(reader, event.inode);
      if (event.kind === "policyChanged")
        this.#urgent.push(() => this.#lookedUp(this.#scans.below(event.inode)));
      else if (
        event.kind === "workerLost" ||
        event.kind === "workerSuspect" ||
        event.kind === "workerDrained"
      ) {
        this.#urgent.push(() => this.#scans.heldBy(event.worker));
      } else if (event.kind === "holderGone") this.#holdersAtMs = 0;
      else if (event.kind !== "workerRegistered") continue;
      this.#resting.abort();
    }
  }

  /** Has the next step check a file, or with `isTree` all files below a directory. */
  recheck(inode: InodeId, isTree = false): void {
    if (this.#changed.size >= maxChanged) this.#isRoundDue = true;
    else if (isTree || !this.#changed.has(inode)) this.#changed.set(inode, isTree);
  }

  /**
   * Gives the files' dirty data its minimum number of replicas, as far as workers have room for them.
   * Returns false at the first copy that fails for another reason.
   * @throws WeirError `NotLeader`
   */
  async replicateNow(inodes: AsyncIterable<InodeId> | Iterable<InodeId>): Promise<boolean> {
    const { reader, locations, wallTime, leaderTerm } = this.#options;
    const { signal } = leaderTerm;
    const replicate = async ({ node, policies }: ScannedFile) => {
      const target = targetReplicas(policies, node, wallTime());
      const isShort = (part: Part) => part.holders.length < minOf(part, target);
      const shortPart = async () => (await partsOf(reader, locations, node.id)).find(isShort);
      const first = await shortPart();
      if (first === undefined) return;
      await this.#queueCopy(first.holders[0], async () => {
        for (let part = await shortPart(); part !== undefined; part = await shortPart()) {
          signal.throwIfAborted();
          if (!(await this.copier.addHolderIfRoom(node.id, part))) return;
        }
      });
    };
    let failed: InodeId | undefined;
    const tracked = (file: ScannedFile) =>
      replicate(file).then(
        () => this.#copyFailures.succeeded(file.node.id),
        (thrown: unknown) => {
          failed ??= file.node.id;
          throw thrown;
        },
      );
    try {
      await pMap(this.#scans.throttled(inodes), tracked, {
        concurrency: awaitedConcurrency,
        signal,
      });
      return true;
    } catch (thrown) {
      signal.throwIfAborted();
      this.#copyFailures.failed(thrown, { inode: failed }, failed);
      return false;
    }
  }

  /** Limits the awaited copies from a worker, because a copy's timeout also runs while it is queued. */
  #queueCopy(source: WorkerId | undefined, copy: () => Promise<void>): Promise<void> {
    const latest = this.#awaited.get(source) ?? [];
    const earlier = latest.length < awaitedConcurrency ? undefined : latest.shift();
    const copied = earlier?.then(copy, copy) ?? copy();
    this.#awaited.set(source, [...latest, copied]);
    return copied;
  }

  /** Sleeps between rounds, waking early if an event requires a scan. */
  async #rest(tookMs: number): Promise<void> {
    const { clock, leaderTerm } = this.#options;
    const unlink = linkAbort(leaderTerm.signal, this.#resting);
    await sleepOn(clock, restAfter(tookMs), this.#resting.signal);
    unlink();
    this.#resting = new AbortController();
  }

  async #step(): Promise<void> {
    const changed = this.#changed;
    this.#changed = new Map();
    this.#holdersAtMs = 0;
    await this.#runUrgent();
    const isRound = this.#startsRound();
    // A round leaves out the files that no policy covers.
    if (isRound) for (const inode of this.#short.keys()) this.recheck(inode);
    for await (const file of this.#lookedUp(isRound ? this.#scans.all() : this.#among(changed))) {
      await this.#reconcile(file);
      await this.#runUrgent();
    }
  }

  #startsRound(): boolean {
    const available = [...this.copier.available()].join();
    const hasPinRoom = pinRoomTest(this.#options);
    this.#isRoundDue ||=
      available !== this.#available ||
      [...this.#neededBytes].some(([share, needs]) =>
        needs.entries().some(([worker, bytes]) => hasPinRoom(worker, bytes, share)),
      ) ||
      (this.#isListIncomplete && this.#short.size < maxShort / 2);
    this.#available = available;
    if (!this.#isRoundDue || !this.#options.isInformed()) return false;
    this.#isRoundDue = this.#isListIncomplete = false;
    this.#neededBytes.clear();
    return true;
  }

  /** Yields the changed files that a policy covers, or that were under-replicated. */
  async *#among(changed: ReadonlyMap<InodeId, boolean>): Files {
    const { reader } = this.#options;
    const parentOf = (inode: InodeId) => primaryLinkOf(reader, inode)?.parent;
    let mayHaveLeft = false;
    for (const inode of changed.keys())
      if (this.#short.has(inode) && !inodeOf(reader, inode)) this.#short.delete(inode);
    for await (const file of this.#scans.throttled(changed.keys())) {
      const { node, policies } = file;
      const isCovered = coversReplicas(policies);
      let above = isCovered ? parentOf(node.id) : undefined;
      while (above !== undefined && changed.get(above) !== true) above = parentOf(above);
      // The walk of that directory includes this inode.
      if (above !== undefined && coversReplicas(replicaPolicyOf(reader, above))) continue;
      if (node.kind !== "directory") {
        if (isCovered || this.#short.has(node.id)) yield file;
      } else if (changed.get(node.id) !== true) await this.#scans.loadPinned(node);
      else if (isCovered) yield* this.#scans.below(node.id);
      else mayHaveLeft ||= node.childCount > 0;
    }
    // A directory may have left a policy, with files that were under-replicated.
    for (const inode of mayHaveLeft ? this.#short.keys() : [])
      if (!coversReplicas(replicaPolicyOf(reader, inode))) this.recheck(inode);
  }

  async #runUrgent(): Promise<void> {
    const { clock } = this.#options;
    const beginMs = clock.monotonicMs();
    if (beginMs >= this.#holdersAtMs) {
      for await (const file of this.#scans.underReplicated()) await this.#reconcile(file);
      const endMs = clock.monotonicMs();
      this.#holdersAtMs = endMs + restAfter(endMs - beginMs);
    }
    for (let next = this.#urgent.shift(); next !== undefined; next = this.#urgent.shift()) {
      for await (const file of next()) await this.#reconcile(file);
    }
  }

  /** Adds what the workers cache of each file, a page at a time. */
  async *#lookedUp(files: Files): Files {
    const page: ScannedFile[] = [];
    const flush = () =>
      Promise.all(page.splice(0).map((file) => this.#lookUp({ ...file, isLookedUp: true })));
    let dueMs = 0;
    for await (const file of files) {
      // Loading directories can make a page slow, and urgent scans run only between files.
      const nowMs = this.#options.clock.monotonicMs();
      if (page.push(file) === 1) dueMs = nowMs + pagePauseMs;
      if (page.length === namesPerPage || nowMs >= dueMs) yield* await flush();
    }
    yield* await flush();
  }

  async #lookUp(file: ScannedFile): Promise<ScannedFile> {
    const { lookup, plan, wallTime, isInformed } = this.#options;
    const object = storedObjectOf(file.node);
    const { stored: min, max, medium } = targetReplicas(file.policies, file.node, wallTime());
    if (object === undefined || (min === 0 && max === undefined)) return file;
    // A worker that is still scanning its tiers does not know what it has.
    if (!isInformed()) {
      this.#isRoundDue = true;
      return { ...file, isLookedUp: false };
    }
    // There can be very many small files, so ask all workers only if one is missing in its homes.
    if (max === undefined && object.size <= maxBulkFileBytes) {
      const homes = new Set([...object.lastHolders, ...plan().homesOf(object, min + strayRanks)]);
      const cached = await lookup.find(allOf(object), [...homes]);
      const { pieces } = await this.copier.shortfallOf(object, cached, { min, medium });
      if (pieces.length === 0) return { ...file, stored: { object, cached } };
    }
    return { ...file, stored: { object, cached: await lookup.find(allOf(object)) } };
  }

  /**
   * Starts copying a file's unpersisted data off a draining worker. Returns the number of bytes to
   * be copied, so that the caller can enforce the drain's rate limit.
   */
  async #takeOver(inode: InodeId): Promise<number> {
    const { reader, locations, wallTime, isInformed } = this.#options;
    const parts = await partsOf(reader, locations, inode);
    const node = inodeOf(reader, inode);
    if (node === undefined || isInodeUnused(node) || !isInformed()) return 0;
    const target = targetReplicas(replicaPolicyOf(reader, inode), node, wallTime());
    let bytes = 0;
    for (const part of parts.filter(({ leaving }) => leaving.length > 0)) {
      const min = minOf(part, target);
      if (part.holders.length >= min) continue;
      const reason = await this.copier.copy(inode, part, { min, medium: target.medium });
      if (reason === undefined) bytes += part.size * (min - part.holders.length);
    }
    return bytes;
  }

  /**
   * Counts the replicas that a rate-limited drain will move later. Excludes those on failing disks,
   * which must be copied immediately.
   */
  #countRateLimited(inode: InodeId, { writeId, leaving }: Part): number {
    const { reader, locations } = this.#options;
    return leaving.filter((id) => {
      const isEndangered = locations.isEndangered(id, { inode, writeId });
      return !isEndangered && workerOf(reader, id)?.drainBytesPerSecond !== undefined;
    }).length;
  }

  async #reconcile({ node: { id }, policies, stored, isLookedUp }: ScannedFile): Promise<void> {
    const { reader, locations, drop, plan, leaderTerm, wallTime, isInformed } = this.#options;
    const parts = await partsOf(reader, locations, id);
    const inode = inodeOf(reader, id);
    if (inode === undefined || isInodeUnused(inode)) {
      this.#short.delete(id);
      return;
    }
    const target = targetReplicas(policies, inode, wallTime());
    let reason: string | undefined;
    let lacks: readonly Lack[] = [];
    let isSettled = true;
    for (const part of parts) {
      const min = minOf(part, target) - this.#countRateLimited(id, part);
      if (part.holders.length >= min) continue;
      const reasonNow = isInformed()
        ? await this.copier.copy(id, part, { min, medium: target.medium })
        : undefined;
      reason ??= reasonNow;
      isSettled &&= reasonNow === tooFewWorkers && !this.copier.isInFlight(id, part.writeId);
    }
    await this.#releaseLeaving(id, parts, target);
    const isCurrent = stored !== undefined && stored.object.writeId === sourceOf(inode)?.writeId;
    if (isCurrent) {
      const { object, cached } = stored;
      isSettled &&= !cached.unanswered.some((worker) => acceptsNewReplicas(reader, worker));
      if (target.stored > 0) {
        const wanted = { min: target.stored, medium: target.medium };
        // This comes first, because it can name all of a worker's data, and so the new copies too.
        const strays = await this.copier.straysOf(object, cached, wanted);
        if (strays.length > 0) await drop(strays, leaderTerm.signal);
        const result = await this.copier.cache(object, cached, wanted);
        reason ??= result.failure ?? (result.isShort ? tooFewWorkers : undefined);
        lacks = result.lacks;
        if (lacks.length > 0) this.#noteNeeds(id, result.neededBytes);
        const isJoined = !policies.has("pin") || this.copier.joinSoon(object, cached);
        isSettled &&= isJoined && !result.hasTried;
      }
    }
    // A file can leave the scans for dirty data without a change, and must then leave the list too.
    if (!isSettled || (!isLookedUp && (reason !== undefined || this.#short.has(id))))
      this.recheck(id);
    if (lacks.length > 0) this.#noteShort(waitingFile(id, policies, lacks));
    else if (reason !== undefined) this.#noteShort({ inode: id, reason });
    else if (isLookedUp === true) this.#short.delete(id);
    if (!isCurrent || target.max === undefined || !isPersisted(inode)) return;
    const keep = Math.max(target.max, target.stored);
    const surplus = await plan().surplus(stored.object, stored.cached, keep);
    if (surplus.length > 0) await drop(surplus, leaderTerm.signal);
  }

  #noteNeeds(inode: InodeId, needs: ReadonlyMap<WorkerId, number>): void {
    const known = this.#neededBytes.getOrInsert(this.#options.shares?.of(inode), new Map());
    for (const [worker, bytes] of needs)
      known.set(worker, Math.min(bytes, known.get(worker) ?? Infinity));
  }

  #noteShort(file: UnderReplicatedFile): void {
    if (this.#short.size < maxShort || this.#short.has(file.inode))
      this.#short.set(file.inode, file);
    else this.#isListIncomplete = true;
  }

  /**
   * Releases the replicas on draining workers and failing disks once enough other workers have the
   * data. The required replica count is capped at the number of workers that remain in service.
   */
  async #releaseLeaving(
    inode: InodeId,
    parts: readonly Part[],
    target: TargetReplicas,
  ): Promise<void> {
    const { reader, locations, propose, leaderTerm } = this.#options;
    for (const part of parts.filter(({ leaving }) => leaving.length > 0)) {
      const { writeId, size, holders, leaving } = part;
      const whole = wholeReplicas(reader, locations, { inode, writeId, size });
      const staying = workersOf(reader).filter(({ id }) => acceptsNewReplicas(reader, id)).length;
      const min = Math.max(1, Math.min(minOf(part, target), staying));
      // A holder that has just fallen silent may never return.
      const responding = new Set(this.#options.targets().map(({ id }) => id));
      if (holders.filter((each) => whole.includes(each) && responding.has(each)).length < min)
        continue;
      if (diskNeed(reader, inode, [writeId], holders) === "required") continue;
      const blockFiles = [{ inode, writeId }];
      // A suspect worker may return. `addHolder` releases it if its replica is really replaced.
      const released = leaving.filter((id) => workerOf(reader, id)?.isSuspect !== true);
      if (released.length === 0) continue;
      const commands = released.map((worker) => ({
        kind: "holderGone" as const,
        worker,
        blockFiles,
      }));
      await propose(commands, leaderTerm.signal);
    }
  }
}

function restAfter(tookMs: number): number {
  return Math.min(Math.max(tookMs, shortestRestMs), longestRestMs);
}

/** Describes a file that waits for space. */
function waitingFile(
  inode: InodeId,
  policies: Policies,
  lacks: readonly Lack[],
): UnderReplicatedFile {
  const policy = policies.has("pin") ? "pin" : "replication";
  const waiting = { policy, setOn: policies.get(policy)!.inode, lacks } as const;
  return { inode, reason: `worker ${lacks[0]!.worker} has no space for it`, waiting };
}
