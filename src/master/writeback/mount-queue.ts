/**
 * The in-memory part of one mount's write-back queue. It may hold millions of operations, so it files
 * them by phase (pending-op.ts), and a round asks `decideStart` only about the first `ready` ones.
 *
 * Invariants
 * 1. An operation waits for all earlier ones on the same path, an ancestor or a descendant. A
 *    permanently failed operation blocks others only if it moves, deletes, replaces or restricts
 *    an entry.
 * 2. Operations are loaded from the metastore until `lookAhead` of them can run. Blocked and failed
 *    operations do not count.
 * 3. File deletions and small operations run in batches, and count less toward `lookAhead`. An
 *    operation that could not run in a batch runs individually from then on.
 * 4. Uploads of the same file run in order, even if they use different paths.
 * 5. A commit marker also waits for the uploads and renames in its tree that have an earlier place,
 *    failed or not. If one of these waits for the marker, the marker is queued again behind it.
 * 6. An operation's blockers have its rank or a lower one, so they pass the backlog with it.
 */
import { getHeapStatistics } from "node:v8";
import type { WritebackOpId } from "../../lib/ids.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";
import { targetPathOf } from "../state/writeback/base-versions.ts";
import { minGainIds, placeOf } from "../state/writeback/places.ts";
import { PathOrder } from "./path-order.ts";
import {
  enter,
  type Lane,
  laneOf,
  type Pause,
  type PendingWriteback,
  type Phase,
} from "./pending-op.ts";
import { ReadyLane } from "./ready-lane.ts";
import { RunningPaths } from "./running-paths.ts";
import { type Start, type StartLane, isDelay, stopsLane } from "./start-decision.ts";
import { pathsOf, blocksOthers, contentPathOf, sidePathOf } from "./mount-queue/op-paths.ts";
import { type Namespace, CommitMarkers } from "./mount-queue/commit-markers.ts";
import {
  stuckAttempts,
  type StuckOps,
  summaryOf,
  firstRefusedOf,
  hasDenialBelow,
} from "./mount-queue/stuck.ts";
import { Pauses } from "./mount-queue/pauses.ts";

const lookAhead = 256;
const checksPerCount = 8;
/** Up to this many operations are kept in memory without checking heap usage. */
const alwaysLoaded = 4096;
/** When deciding whether enough work is loaded, this many batched operations count as one. */
const batchedPerOp = 8;
/** The rank of a conditional write, whose client waits. */
const firstRank = 0;

/** Asks `decideStart` about an operation, with the facts of the current round. */
export type Decide = (pending: PendingWriteback, lane: StartLane) => Start;

const unchanged: Namespace = {
  currentPathOf: targetPathOf,
  currentTargetOf: targetPathOf,
  isDeferrable: () => false,
};

export class MountQueue {
  /** All loaded operations, in id order. */
  readonly #pending = new Map<WritebackOpId, PendingWriteback>();
  /**
   * Orders operations whose paths overlap. A permanently failed operation has no paths here unless
   * it still blocks later operations (see `blocksOthers`).
   */
  readonly #order = new PathOrder<WritebackOpId>((id, blocker) => {
    const { rank } = this.#pending.get(id)!;
    if (rank < id) this.#promote(blocker, rank, { runsAlone: true });
  });
  /** The `ready` operations. Retries take turns; the other lanes are in rank order. */
  readonly #lanes = {
    single: new ReadyLane(),
    retry: new Set<PendingWriteback>(),
    small: new ReadyLane(),
    deletes: new ReadyLane(),
  };
  /** The number of batches in flight. The scheduler keeps it, because it forms the tasks. */
  readonly batches = { small: 0, deletes: 0 };
  /** Operations that failed permanently or keep failing. */
  readonly #stuck = new Set<PendingWriteback>();
  /**
   * Attribute changes that still wait for operations below their path; see
   * `#detachAttributeChanges`.
   */
  readonly #attributeChanges = new Set<PendingWriteback>();
  readonly #pauses = new Pauses();
  readonly #started = new Set<PendingWriteback>();
  readonly #startedInBatches = new Set<PendingWriteback>();
  /** The `failed` operations that block no others. */
  readonly #failed = new Set<PendingWriteback>();
  readonly #runningPaths = new RunningPaths();
  /** The operations that have inherited a place, with that place. */
  readonly #places = new Map<WritebackOpId, WritebackOpId>();
  /** The file deletes that have not run ahead of their turn (early-deletes.ts). */
  readonly untriedDeletes = new Set<PendingWriteback>();
  readonly markers: CommitMarkers;
  readonly #currentPathOf: Namespace["currentPathOf"];
  readonly #hasFreeMemory: typeof hasFreeHeap;
  #lastId: WritebackOpId | undefined;

  constructor(namespace = unchanged, hasFreeMemory = hasFreeHeap) {
    this.#hasFreeMemory = hasFreeMemory;
    this.markers = new CommitMarkers(namespace, {
      pending: this.#pending,
      order: this.#order,
      failed: this.#failed,
      places: this.#places,
    });
    this.#currentPathOf = namespace.currentPathOf;
  }

  /** The highest operation id ever loaded. */
  get lastId(): WritebackOpId | undefined {
    return this.#lastId;
  }

  /** Operations in flight or awaiting their commit, excluding batched ones. */
  get started(): Iterable<PendingWriteback> {
    return this.#started;
  }

  get startedInBatches(): Iterable<PendingWriteback> {
    return this.#startedInBatches;
  }

  /** The number of deletions that are ready for a batch, and the oldest one. */
  get readyDeletes(): { readonly count: number; readonly oldest: WritebackOpId | undefined } {
    const [oldest] = this.#lanes.deletes;
    return { count: this.#lanes.deletes.size, oldest: oldest?.op.id };
  }

  /** Number of operations that may be loaded from the metastore next. Zero if memory is low. */
  get space(): number {
    return this.#hasFreeMemory(this.#pending.size) ? lookAhead : 0;
  }

  /** True if enough runnable operations are loaded, or memory is low. */
  get isFull(): boolean {
    return this.#runnableCount() >= lookAhead || this.space <= 0;
  }

  /** True if more operations should be loaded from the metastore. */
  get isLow(): boolean {
    return this.#runnableCount() <= lookAhead / 2 && this.space > 0;
  }

  get(id: WritebackOpId): PendingWriteback | undefined {
    return this.#pending.get(id);
  }

  /** Returns the newest loaded operation on exactly this path. */
  latestAt(path: string): WritebackOp | undefined {
    const id = this.#order.latestAt(path);
    return id && this.#pending.get(id)?.op;
  }

  /** Returns the first loaded operation after `id` on this path or one of its ancestors. */
  nextAt(path: string, id: WritebackOpId): WritebackOp | undefined {
    const ids = this.#idsAbove(path).map((each) => each.after(id) ?? Infinity);
    return this.#pending.get(Math.min(...ids) as WritebackOpId)?.op;
  }

  /** Returns the last loaded operation before `id` on this path or one of its ancestors. */
  blockerAt(path: string, id: WritebackOpId): WritebackOp | undefined {
    const ids = this.#idsAbove(path).map((each) => each.before(id) ?? 0);
    return this.#pending.get(Math.max(...ids) as WritebackOpId)?.op;
  }

  #idsAbove(path: string) {
    const names = path.split("/");
    const above = names.map((_, depth) => names.slice(0, depth).join("/"));
    return [path, ...above, ...above.map(sidePathOf)].flatMap((each) => this.#order.at(each) ?? []);
  }

  /** Yields the loaded operations below a directory that are older than `id`, newest first. */
  *below(directory: string, id: WritebackOpId): Generator<WritebackOp> {
    for (const each of this.#order.below(directory, id)) yield this.#pending.get(each)!.op;
  }

  countBelow(directory: string): number {
    return this.#order.countBelow(directory);
  }

  /** Like `headOf`, but changes nothing, and stops at a commit marker. */
  firstStepTo(op: WritebackOp): PendingWriteback | undefined {
    const id = this.#order.headOf(op.id);
    return id && this.#pending.get(id);
  }

  /** Gives `op` and its blockers the rank of `earlier`. */
  follow(op: WritebackOp, earlier: WritebackOp): void {
    this.#promote(op.id, this.#pending.get(earlier.id)!.rank, { runsAlone: true });
  }

  /** Returns the loaded operations in id order. */
  all(): Iterable<PendingWriteback> {
    return this.#pending.values();
  }

  /** Counts the operations that failed permanently or keep failing. */
  stuck(): StuckOps {
    return summaryOf(this.#stuck);
  }

  /** Returns an operation that the UFS keeps refusing or throttling. Checks only a sample. */
  firstRefused(): PendingWriteback | undefined {
    return firstRefusedOf(this.#stuck, this.#pending.values());
  }

  /** Returns whether the UFS keeps denying an operation below `directory`. Checks only a sample. */
  isDeniedBelow(directory: string): boolean {
    return hasDenialBelow(this.#stuck, directory);
  }

  /** Whether another scheduling round may find more ready operations. */
  get hasUnchecked(): boolean {
    return this.#order.hasUnchecked || (this.#isBlocked && this.#attributeChanges.size > 0);
  }

  /** Whether any stuck operation can hold up others. */
  get #isBlocked(): boolean {
    return this.#stuck.size > (this.markers.size > 0 ? 0 : this.#failed.size);
  }

  get hasStuck(): boolean {
    return this.#stuck.size > 0;
  }

  /**
   * Returns up to `max` failing operations, so that the caller can check whether later changes have
   * made them obsolete. Successive calls rotate through all of them. Only operations that await a
   * retry, or that failed permanently and are no rename or deletion, are returned.
   */
  nextStuck(max: number): PendingWriteback[] {
    return rotate(this.#stuck, max).filter(
      (pending) =>
        pending.phase === "paused" ||
        this.#failed.has(pending) ||
        (pending.phase === "failed" && pending.op.failed?.keepsPlace === true),
    );
  }

  /** Returns the blocked ones among `max` of the `untriedDeletes`. Successive calls rotate. */
  nextBlockedDeletes(max: number): PendingWriteback[] {
    return rotate(this.untriedDeletes, max).filter(({ phase }) => phase === "blocked");
  }

  /** Appends a new operation, or replaces a changed one without altering its position. */
  put(op: WritebackOp, pause?: Pause, isSmall = false): void {
    const former = this.#pending.get(op.id);
    if (former !== undefined) this.#discard(former);
    const pending: PendingWriteback = {
      op,
      phase: op.failed === undefined ? "blocked" : "failed",
      rank: former?.rank ?? op.id,
      attempts: 0,
      error: undefined,
      isLost: false,
      pause,
      beganMs: 0,
      backoffs: 0,
      // The delete of a hard link has `formerPaths`, and a result that a batch cannot carry.
      isBatchable: isSmall || (isFileDelete(op) && !op.isConditional && !op.formerPaths),
      isExpedited: false,
      cancel: undefined,
    };
    this.#pending.set(op.id, pending);
    this.#lastId = Math.max(op.id, this.#lastId ?? op.id) as WritebackOpId;
    if (op.failed !== undefined) this.#stuck.add(pending);
    else if (op.action.kind === "setAttributes") this.#attributeChanges.add(pending);
    if (op.failed === undefined || blocksOthers(op)) {
      this.#order.put(op.id, [...pathsOf(op), ...contentPathOf(op)]);
    } else {
      this.#order.put(op.id, []);
      this.#failed.add(pending);
    }
    if (isFileDelete(op) && op.isConditional !== true) this.untriedDeletes.add(pending);
    this.inheritPlace(op);
    if (op.markerDepth === undefined) return;
    this.markers.add(pending);
    if (op.isConditional !== true) return;
    for (const id of [op.id, ...this.markers.predecessorsOf(op)]) this.#promote(id, firstRank);
  }

  /** Gives a loaded operation the place that `op`, its current row, has. */
  inheritPlace(op: WritebackOp, { runsAlone = false } = {}): void {
    const place = placeOf(op);
    if (place === op.id || !this.#pending.has(op.id)) return;
    this.#places.set(op.id, place);
    if (op.id - place > minGainIds) this.#promote(op.id, place, { runsAlone });
  }

  farAhead(max: number): WritebackOp[] {
    const far = [...this.#places].filter(([id, place]) => id - place > minGainIds);
    const first = far.sort(([, a], [, b]) => a - b).slice(0, max);
    return first.map(([id]) => this.#pending.get(id)!.op);
  }

  /**
   * Lowers the rank of an operation and of its blockers. Those leave their batches: a busy file has a
   * chain of superseded uploads, and if each took the time of a batch, the chain would only grow.
   */
  #promote(first: WritebackOpId, rank: number, { runsAlone = false } = {}): void {
    const ids = [first];
    for (const id of ids) {
      const pending = this.#pending.get(id)!;
      const { phase, op } = pending;
      if (pending.rank <= rank || phase === "inFlight" || phase === "committing") continue;
      if (phase === "ready") this.#lanes[laneOf(pending)].delete(pending);
      pending.rank = rank;
      // The mkdir of a directory that stays is no part of such a chain, unless it follows an rmdir.
      const stays =
        op.action.kind === "mkdir" &&
        this.#currentPathOf(op) === op.action.path &&
        this.#order.at(op.action.path)?.before(id) === undefined;
      if ((runsAlone || id !== first) && !stays) pending.isBatchable = false;
      if (phase === "ready") this.#lanes[laneOf(pending)].add(pending);
      // In `rm -r ck; mv t ck`, the steps in `t` would otherwise start in a batch, behind all uploads.
      ids.push(...this.#order.blockersOf(id));
    }
  }

  /** Decides again about a waiting commit marker, which a later operation may have superseded. */
  recheck(id: WritebackOpId): void {
    if (this.#pending.get(id)?.phase === "blocked") this.#order.recheck(id);
  }

  delete(id: WritebackOpId): void {
    const pending = this.#pending.get(id);
    if (pending === undefined) return;
    this.#discard(pending);
    this.#pending.delete(id);
    this.#places.delete(id);
    this.#order.delete(id);
  }

  /** Starts the operations that run alone, as far as `decide` allows. Retries go first. */
  startReady(now: number, decide: Decide): PendingWriteback[] {
    this.#pauses.probe(now);
    if (this.#isBlocked) this.#detachAttributeChanges();
    return [...this.startLane("retry", now, decide), ...this.startLane("single", now, decide)];
  }

  /** Starts up to `max` operations of a lane, as far as `decide` allows. */
  startLane(lane: Lane, now: number, decide: Decide, max = Infinity): PendingWriteback[] {
    this.#takeFree();
    this.#pauses.takeDue(now, (pending) => this.#moveTo(pending, "ready"));
    const started: PendingWriteback[] = [];
    // A delay covers all mergeable operations from some id on. A round follows every log entry, and must
    // not decide again on each of the files that a busy program has just written.
    let delayedFrom = Infinity;
    for (const pending of this.#lanes[lane]) {
      if (pending.op.id >= delayedFrom && pending.op.mergeable !== undefined) continue;
      const start = this.offer(pending, lane, decide);
      if (start !== "now" && isDelay(start)) delayedFrom = Math.min(delayedFrom, pending.op.id);
      const isAhead = pending.rank < pending.op.id;
      if (start === "now" ? started.push(pending) === max : stopsLane(start, lane, isAhead)) break;
    }
    return started;
  }

  /**
   * Asks whether a `ready` or `failed` operation may start, and moves it to the phase that follows
   * from the result. After "now", the caller must execute it.
   */
  offer(pending: PendingWriteback, lane: StartLane, decide: Decide): Start {
    const start = decide(pending, lane);
    if (start === "now") {
      this.#start(pending, lane === "expedited");
    } else if (start.reason === "earlierOp") {
      // Since it became ready, a conflict has changed an earlier operation's paths to overlap its own.
      this.#moveTo(pending, "blocked");
      this.#order.checkFree(pending.op.id);
    } else if (start.reason === "markerAfterData" && start.untilMs < Infinity) {
      this.recheck(start.op);
    } else if (start.reason === "markerAfterData" || start.reason === "markerHeld") {
      this.#moveTo(pending, "blocked");
      this.#order.waitFor(pending.op.id, start.op);
    } else if (start.reason === "coalescing" || start.reason === "jobInput") {
      pending.pause = start;
      this.#moveTo(pending, "paused");
      pending.isBatchable = false;
    } else if (start.reason === "nextSave") {
      pending.pause = start;
      this.#moveTo(pending, "paused");
    }
    return start;
  }

  #start(pending: PendingWriteback, isExpedited: boolean): void {
    // A failed operation starts only to be dropped, which needs no order.
    if (pending.op.failed === undefined) this.#runningPaths.add(pending.op, pathsOf(pending.op));
    this.#moveTo(pending, "inFlight");
    pending.isExpedited = isExpedited;
    pending.isBatchable &&= !isExpedited;
    (pending.isBatchable ? this.#startedInBatches : this.#started).add(pending);
  }

  /** No delayed operation is due before this monotonic time. */
  get pausedUntilMs(): number {
    return this.#pauses.untilMs;
  }

  /** Returns up to `max` of the operations that wait for their turn to their own backoff. */
  releaseRefused(max = Infinity): void {
    this.#pauses.releaseRefused(max);
  }

  /** See `StartFacts.inFlight`. */
  inFlight(lane: Lane): number {
    if (lane === "retry") return [...this.#started].filter(({ attempts }) => attempts > 0).length;
    return lane === "single" ? this.#started.size : this.batches[lane];
  }

  blockerOf(id: WritebackOpId): WritebackOpId | undefined {
    return this.#order.blockerOf(id);
  }

  /** Returns the operation that must run next for `id` to get its turn, which may be `id` itself. */
  headOf(id: WritebackOpId): PendingWriteback | undefined {
    this.#takeFree();
    const headId = this.#order.headOf(id);
    const head = headId && this.#pending.get(headId);
    if (head?.op.markerDepth === undefined) return head;
    const predecessor = this.markers.predecessorOf(head.op)?.op.id;
    const next = predecessor && this.#order.headOf(predecessor);
    return next === undefined ? head : this.#pending.get(next);
  }

  /** Returns false if the operation has ended or changed since `pending` was made for it. */
  isCurrent(pending: PendingWriteback): boolean {
    return this.#pending.get(pending.op.id) === pending;
  }

  /** Takes an operation out of its batch and requeues it to run individually. */
  separate(pending: PendingWriteback): void {
    pending.isBatchable = false;
    if (this.isCurrent(pending)) this.#moveTo(pending, "ready");
  }

  /** Records that an attempt's result is being committed. The operation keeps its slot meanwhile. */
  commit(pending: PendingWriteback): void {
    if (this.isCurrent(pending)) enter(pending, "committing");
  }

  /** Ends an attempt. The next one follows after the operation's `pause`. */
  stop(pending: PendingWriteback): void {
    if (!this.isCurrent(pending)) return;
    if (pending.attempts >= stuckAttempts) this.#stuck.add(pending);
    this.#moveTo(pending, pending.op.failed === undefined ? "paused" : "failed");
  }

  /** Makes a delayed operation due immediately. */
  wake(id: WritebackOpId): void {
    const pending = this.#pending.get(id);
    if (pending?.phase !== "paused") return;
    pending.pause = undefined;
    this.#pauses.rescan();
  }

  /** Retries the failing operations immediately and resets their backoff. */
  resetBackoff(batch: Iterable<PendingWriteback> = this.#pending.values()): void {
    for (const pending of batch) {
      if (pending.error === undefined) continue;
      pending.pause = undefined;
      pending.backoffs = 0;
    }
    this.#pauses.rescan();
  }

  /** Counts the operations that are in flight or ready. */
  #runnableCount(): number {
    // Check only a few waiting operations, because this method is called on every enqueue.
    this.#takeFree(checksPerCount);
    const { single, small, deletes } = this.#lanes;
    const batched = this.#startedInBatches.size + deletes.size + small.size;
    return this.#started.size + single.size + Math.ceil(batched / batchedPerOp);
  }

  #takeFree(maxChecks?: number): void {
    for (const id of this.#order.takeFree(maxChecks)) {
      const pending = this.#pending.get(id);
      if (pending?.phase === "blocked") this.#moveTo(pending, pending.pause ? "paused" : "ready");
    }
  }

  /**
   * Orders a directory's chmod or touch with the operations inside it only as far as rights require.
   * Normally the attribute change waits, so that those operations do not overwrite the mtime that
   * it sets. But an operation that keeps failing would then block the attribute change, and with it
   * every later operation in the directory.
   */
  #detachAttributeChanges(): void {
    let left = lookAhead;
    for (const pending of this.#attributeChanges) {
      if (left-- === 0) break;
      this.#attributeChanges.delete(pending);
      const { id, action, grants, revokes } = pending.op;
      if (action.kind !== "setAttributes" || (grants && revokes)) continue;
      const sides = pathsOf(pending.op).map(sidePathOf);
      // Later operations may rely on a revocation, and a grant on what earlier ones remove or hide.
      this.#order.put(id, revokes ? [action.path, ...sides] : sides, grants ? "beside" : "none");
    }
  }

  /** Changes an operation's phase, and files it accordingly. `#start` files one that is in flight. */
  #moveTo(pending: PendingWriteback, phase: Phase): void {
    const from = pending.phase;
    enter(pending, phase);
    this.#unfile(pending, from);
    if (phase === "ready") this.#lanes[laneOf(pending)].add(pending);
    if (phase === "failed" && !blocksOthers(pending.op)) this.#failed.add(pending);
    if (phase === "paused") this.#pauses.add(pending);
  }

  /** Removes an operation from every collection except `#pending` and `#order`. */
  #discard(pending: PendingWriteback): void {
    this.#unfile(pending);
    this.#stuck.delete(pending);
    this.#attributeChanges.delete(pending);
    this.markers.delete(pending);
    this.untriedDeletes.delete(pending);
  }

  /** Removes an operation from the collections of the phase that it leaves. */
  #unfile(pending: PendingWriteback, phase = pending.phase): void {
    if (phase === "ready") this.#lanes[laneOf(pending)].delete(pending);
    if (this.#started.delete(pending) || this.#startedInBatches.delete(pending))
      this.#runningPaths.delete(pending.op);
    this.#pauses.delete(pending);
    this.#failed.delete(pending);
    pending.isExpedited = false;
  }
}

/** Moves the first `max` elements of a set to its end, and returns them. */
function rotate<T>(set: Set<T>, max: number): T[] {
  const first: T[] = [];
  for (const each of set) if (first.push(each) === max) break;
  for (const each of first) {
    set.delete(each);
    set.add(each);
  }
  return first;
}

/** Returns whether there is memory to load more operations, which take about 1.2 kB each. */
function hasFreeHeap(loadedOps: number): boolean {
  if (loadedOps < alwaysLoaded) return true;
  const { used_heap_size: usedBytes, heap_size_limit: limitBytes } = getHeapStatistics();
  return usedBytes < 0.75 * limitBytes;
}

export function isFileDelete({ action }: WritebackOp): boolean {
  return action.kind === "delete" && action.of === "file";
}
