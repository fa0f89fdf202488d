/**
 * The in-memory part of one mount's write-back queue, which decides the order of execution. It may
 * hold millions of operations, so scheduling one never scans the others.
 *
 * Invariants
 * 1. An operation waits for all earlier ones on the same path, an ancestor or a descendant. A
 *    permanently failed operation blocks others only if it moves, deletes, replaces or restricts
 *    an entry.
 * 2. Operations are loaded from the metastore until `lookAhead` of them can run. Blocked and failed
 *    operations do not count. Retries may use at most half of the concurrency limit.
 * 3. File deletions and small operations run in batches, and count less toward `lookAhead`. An
 *    operation that could not run in a batch runs individually from then on.
 * 4. Uploads of the same file run in order, even if they use different paths.
 */
import { assert } from "../../lib/assert.ts";
import type { ErrorCode } from "../../lib/errors.ts";
import { getHeapStatistics } from "node:v8";
import type { WritebackOpId } from "../../lib/ids.ts";
import { SortedIds } from "../../lib/collections/sorted-ids.ts";
import { maxExamples } from "../../rpc/protocol/problems.ts";
import type { WritebackOp } from "../state/core/model.ts";
import { remainingPathsOf } from "../state/core/queries.ts";
import { PathOrder } from "./path-order.ts";
import { RunningPaths } from "./running-paths.ts";

const lookAhead = 256;
const checksPerCount = 8;
/** Up to this many operations are kept in memory without checking heap usage. */
const alwaysHeld = 4096;
/**
 * Finding the delayed operations that are due requires scanning them all. To limit that cost, the
 * pause between scans is 1 ms for every this many delayed operations.
 */
const pausedPerRestMs = 500;
/** When deciding whether enough work is loaded, this many batched operations count as one. */
const batchedPerOp = 8;
/** Consecutive failures after which an operation counts as stuck. */
export const stuckAttempts = 3;

export interface StuckOps {
  readonly count: number;
  readonly examples: readonly {
    readonly op: WritebackOp;
    readonly attempts: number;
    readonly error: string;
  }[];
}

export interface PendingWriteback {
  readonly op: WritebackOp;
  /**
   * `waiting`: blocked by an earlier operation, or failed until an operator intervenes. `paused`:
   * delayed until `notBeforeMs`. `done`: executed, but its result is not in the Raft log yet.
   */
  phase: "waiting" | "paused" | "ready" | "inFlight" | "done";
  attempts: number;
  error: string | undefined;
  /** The code of `error`, if the UFS refused the last attempt. */
  refusal?: ErrorCode | undefined;
  /** True if the last attempt found that the file's data is lost. */
  isLost: boolean;
  /** Earliest monotonic time for the next attempt. */
  notBeforeMs: number;
  /** Monotonic start time of the latest attempt. */
  beganMs: number;
  /** The failures that count toward the backoff. */
  pauses: number;
  /** True for an operation that can be batched. */
  isBatchable: boolean;
  /** True during an attempt that passes the backlog (expedited.ts). */
  isExpedited: boolean;
  /** Cancels the attempt in flight. */
  cancel: AbortController | undefined;
}

type ReadyIds = SortedIds<WritebackOpId> | Set<WritebackOpId>;

export class MountQueue {
  /** All loaded operations, in id order. */
  readonly #pending = new Map<WritebackOpId, PendingWriteback>();
  /**
   * Orders operations whose paths overlap. A permanently failed operation is left out unless it
   * still blocks later operations (see `blocksOthers`).
   */
  readonly #order = new PathOrder<WritebackOpId>();
  /**
   * Operations that can start now, in four queues: ordinary first attempts, deletions to
   * batch, small operations to batch, and retries.
   */
  readonly #ready = new SortedIds<WritebackOpId>();
  readonly #readyDeletes = new SortedIds<WritebackOpId>();
  readonly #readySmall = new SortedIds<WritebackOpId>();
  readonly #retries = new Set<WritebackOpId>();
  /** Operations that failed permanently or keep failing. */
  readonly #stuck = new Set<PendingWriteback>();
  /**
   * Attribute changes that still wait for operations below their path; see
   * `#detachAttributeChanges`.
   */
  readonly #attributeChanges = new Set<PendingWriteback>();
  readonly #paused = new Set<PendingWriteback>();
  /** No delayed operation is due before this monotonic time. */
  #pausedUntilMs = Infinity;
  readonly #started = new Set<PendingWriteback>();
  readonly #startedInBatches = new Set<PendingWriteback>();
  readonly #failed = new Set<PendingWriteback>();
  readonly #runningPaths = new RunningPaths();
  #lastId: WritebackOpId | undefined;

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
    const [oldest] = this.#readyDeletes;
    return { count: this.#readyDeletes.size, oldest };
  }

  /** Number of operations that may be loaded from the metastore next. Zero if memory is low. */
  get space(): number {
    return this.#pending.size < alwaysHeld || hasSpareHeap() ? lookAhead : 0;
  }

  /** True if enough runnable operations are loaded, or memory is low. */
  get isFull(): boolean {
    return this.#running() >= lookAhead || this.space <= 0;
  }

  /** True if more operations should be loaded from the metastore. */
  get isLow(): boolean {
    return this.#running() <= lookAhead / 2 && this.space > 0;
  }

  get(id: WritebackOpId): PendingWriteback | undefined {
    return this.#pending.get(id);
  }

  /** Returns the newest loaded operation on exactly this path. */
  latestAt(path: string): WritebackOp | undefined {
    const id = this.#order.latestAt(path);
    return id && this.#pending.get(id)?.op;
  }

  /** Returns the loaded operations in id order. */
  all(): Iterable<PendingWriteback> {
    return this.#pending.values();
  }

  /** Counts the operations that failed permanently or keep failing. */
  stuck(): StuckOps {
    const examples: StuckOps["examples"][number][] = [];
    for (const pending of this.#stuck) {
      const { attempts, error = "" } = pending.op.failed ?? pending;
      if (examples.push({ op: pending.op, attempts, error }) === maxExamples) break;
    }
    return { count: this.#stuck.size, examples };
  }

  /** Returns whether the UFS keeps denying an operation below `directory`. Checks only a sample. */
  isDeniedBelow(directory: string): boolean {
    let left = alwaysHeld;
    for (const { op, refusal } of this.#stuck) {
      if (left-- === 0) break;
      const isBelow = pathsOf(op).some((path) => path.startsWith(`${directory}/`));
      if (isBelow && refusal === "PermissionDenied") return true;
    }
    return false;
  }

  /** Whether another scheduling round may find more ready operations. */
  get hasUnchecked(): boolean {
    return this.#order.hasUnchecked || (this.#isBlocked && this.#attributeChanges.size > 0);
  }

  /** Whether any stuck operation can hold up others. */
  get #isBlocked(): boolean {
    return this.#stuck.size > this.#failed.size;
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
    const batch: PendingWriteback[] = [];
    for (const pending of this.#stuck) if (batch.push(pending) === max) break;
    for (const pending of batch) {
      this.#stuck.delete(pending);
      this.#stuck.add(pending);
    }
    return batch.filter(
      (pending) =>
        pending.phase === "paused" ||
        this.#failed.has(pending) ||
        (pending.phase === "waiting" && pending.op.failed?.keepsPlace === true),
    );
  }

  /** Appends a new operation, or replaces a changed one without altering its position. */
  put(op: WritebackOp, notBeforeMs: number, isSmall = false): void {
    const former = this.#pending.get(op.id);
    if (former !== undefined) this.#discard(former);
    const pending: PendingWriteback = {
      op,
      phase: "waiting",
      attempts: 0,
      error: undefined,
      isLost: false,
      notBeforeMs,
      beganMs: 0,
      pauses: 0,
      isBatchable: isSmall || (isFileDelete(op) && op.isConditional !== true),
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
      this.#order.delete(op.id);
      this.#failed.add(pending);
    }
  }

  delete(id: WritebackOpId): void {
    const pending = this.#pending.get(id);
    if (pending === undefined) return;
    this.#discard(pending);
    this.#pending.delete(id);
    this.#order.delete(id);
  }

  /**
   * Starts ready operations, oldest first, until `max` are in flight. Skips the operations in
   * `barred`, and mergeable ones with an id of `heldFrom` or higher.
   */
  startReady(
    now: number,
    max: number,
    barred: ReadonlySet<WritebackOpId>,
    heldFrom = Infinity,
  ): PendingWriteback[] {
    if (this.#isBlocked) this.#detachAttributeChanges();
    let retrySlots = Math.ceil(max / 2);
    for (const { attempts } of this.#started) if (attempts > 0) retrySlots--;
    retrySlots = Math.min(retrySlots, max - this.#started.size);
    const retries = this.#startFrom(this.#retries, now, retrySlots, barred);
    const has = (id: WritebackOpId) =>
      barred.has(id) || (id >= heldFrom && this.#pending.get(id)!.op.mergeable !== undefined);
    return [...retries, ...this.#startFrom(this.#ready, now, max - this.#started.size, { has })];
  }

  /**
   * Starts a batch of up to `max` ready deletions. Skips those in `barred`, and those with an
   * id of `heldFrom` or higher, which are being postponed.
   */
  startDeletes(
    now: number,
    max: number,
    barred: ReadonlySet<WritebackOpId>,
    heldFrom = Infinity,
  ): PendingWriteback[] {
    return this.#startFrom(this.#readyDeletes, now, max, barred, heldFrom);
  }

  /** Like `startDeletes`, but starts a batch of small operations, such as uploads of small files. */
  startSmall(
    now: number,
    max: number,
    barred: ReadonlySet<WritebackOpId>,
    heldFrom: number,
  ): PendingWriteback[] {
    return this.#startFrom(this.#readySmall, now, max, barred, heldFrom);
  }

  #startFrom(
    ready: ReadyIds,
    now: number,
    max: number,
    barred: Pick<ReadonlySet<WritebackOpId>, "has">,
    heldFrom = Infinity,
  ): PendingWriteback[] {
    this.#takeFree();
    this.#endPauses(now);
    const started: PendingWriteback[] = [];
    for (const id of ready) {
      if (started.length >= max || id >= heldFrom) break;
      if (barred.has(id)) continue;
      ready.delete(id);
      const pending = this.#pending.get(id)!;
      // Check for blockers again. After this operation became ready, an earlier operation's paths
      // may have changed so that the two now overlap.
      if (!this.#order.isFree(id)) {
        pending.phase = "waiting";
        continue;
      }
      this.start(pending);
      started.push(pending);
    }
    return started;
  }

  /** No delayed operation is due before this monotonic time. */
  get pausedUntilMs(): number {
    return this.#pausedUntilMs;
  }

  start(pending: PendingWriteback): void {
    const isRunning = this.#started.has(pending) || this.#startedInBatches.has(pending);
    assert(!isRunning, "a write-back operation has two attempts at once");
    // A failed operation starts only to be dropped, which needs no order.
    if (pending.op.failed === undefined) this.#runningPaths.add(pending.op, pathsOf(pending.op));
    this.#failed.delete(pending);
    (pending.isBatchable ? this.#startedInBatches : this.#started).add(pending);
    pending.phase = "inFlight";
  }

  /** Returns the operation that must run next for `id` to get its turn, which may be `id` itself. */
  headOf(id: WritebackOpId): PendingWriteback | undefined {
    this.#takeFree();
    const head = this.#order.headOf(id);
    return head && this.#pending.get(head);
  }

  /** Starts a ready operation on its own, ahead of older ones. */
  expedite(pending: PendingWriteback): void {
    this.#forget(pending);
    pending.isBatchable = false;
    pending.isExpedited = true;
    this.start(pending);
  }

  /** Takes an operation out of its batch and requeues it to run individually. */
  separate(pending: PendingWriteback): void {
    if (this.#pending.get(pending.op.id) !== pending) return;
    this.#forget(pending);
    pending.isBatchable = false;
    this.#makeReady(pending);
  }

  /** Ends an attempt and schedules the next one for `notBeforeMs`. */
  stop(pending: PendingWriteback): void {
    // The operation may have been replaced or removed during the attempt.
    if (this.#pending.get(pending.op.id) !== pending) return;
    this.#forget(pending);
    if (pending.attempts >= stuckAttempts) this.#stuck.add(pending);
    if (pending.op.failed === undefined) this.#pause(pending);
    else if (!blocksOthers(pending.op)) this.#failed.add(pending);
  }

  /** Makes a delayed operation due immediately. */
  wake(id: WritebackOpId): void {
    const pending = this.#pending.get(id);
    if (pending?.phase !== "paused") return;
    pending.notBeforeMs = 0;
    this.#pausedUntilMs = 0;
  }

  /** Retries the failing operations immediately and resets their backoff. */
  tryAgain(batch: Iterable<PendingWriteback> = this.#pending.values()): void {
    for (const pending of batch) {
      if (pending.error === undefined) continue;
      pending.notBeforeMs = 0;
      pending.pauses = 0;
    }
    this.#pausedUntilMs = 0;
  }

  /** Counts the operations that are in flight or ready. */
  #running(): number {
    // Check only a few waiting operations, because this method is called on every enqueue.
    this.#takeFree(checksPerCount);
    const files = this.#startedInBatches.size + this.#readyDeletes.size + this.#readySmall.size;
    return this.#started.size + this.#ready.size + Math.ceil(files / batchedPerOp);
  }

  #takeFree(maxChecks?: number): void {
    for (const id of this.#order.takeFree(maxChecks)) {
      const pending = this.#pending.get(id);
      if (pending?.phase !== "waiting" || pending.op.failed !== undefined) continue;
      if (pending.notBeforeMs > 0) this.#pause(pending);
      else this.#makeReady(pending);
    }
  }

  #pause(pending: PendingWriteback): void {
    pending.phase = "paused";
    this.#paused.add(pending);
    this.#pausedUntilMs = Math.min(this.#pausedUntilMs, pending.notBeforeMs);
  }

  #endPauses(now: number): void {
    if (now < this.#pausedUntilMs) return;
    this.#pausedUntilMs = Infinity;
    for (const pending of this.#paused) {
      if (pending.notBeforeMs > now) {
        this.#pausedUntilMs = Math.min(this.#pausedUntilMs, pending.notBeforeMs);
        continue;
      }
      this.#paused.delete(pending);
      this.#makeReady(pending);
    }
    const restMs = Math.floor(this.#paused.size / pausedPerRestMs);
    this.#pausedUntilMs = Math.max(this.#pausedUntilMs, now + restMs);
  }

  #makeReady(pending: PendingWriteback): void {
    pending.phase = "ready";
    this.#readyOf(pending).add(pending.op.id);
  }

  #readyOf({ op, isBatchable, attempts }: PendingWriteback): ReadyIds {
    if (isBatchable) return op.action.kind === "delete" ? this.#readyDeletes : this.#readySmall;
    return attempts > 0 ? this.#retries : this.#ready;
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
      const side = sidePathOf(action.path);
      // Later operations may rely on a revocation, and a grant on what earlier ones remove or hide.
      this.#order.put(id, revokes ? [action.path, side] : [side], grants ? "beside" : "none");
    }
  }

  /** Removes an operation from every collection except `#pending` and `#order`. */
  #discard(pending: PendingWriteback): void {
    this.#forget(pending);
    this.#stuck.delete(pending);
    this.#attributeChanges.delete(pending);
  }

  /**
   * Removes an operation from the ready, delayed, running and failed sets, and marks it as waiting.
   */
  #forget(pending: PendingWriteback): void {
    if (pending.phase === "ready") this.#readyOf(pending).delete(pending.op.id);
    this.#paused.delete(pending);
    this.#runningPaths.delete(pending.op);
    this.#started.delete(pending);
    this.#startedInBatches.delete(pending);
    this.#failed.delete(pending);
    pending.isExpedited = false;
    pending.phase = "waiting";
  }
}

/** Returns whether there is memory to load more operations, which take about 1.2 kB each. */
function hasSpareHeap(): boolean {
  const { used_heap_size: usedBytes, heap_size_limit: limitBytes } = getHeapStatistics();
  return usedBytes < 0.75 * limitBytes;
}

export function isFileDelete({ action }: WritebackOp): boolean {
  return action.kind === "delete" && action.of === "file";
}

/** Whether a permanently failed operation still blocks later ones on its paths. */
function blocksOthers({ action, failed }: WritebackOp): boolean {
  return action.kind === "delete" || action.kind === "rename" || failed?.keepsPlace === true;
}

/**
 * Returns a synthetic path derived from the inode id. Operations on the same path run in order, so
 * this serializes the uploads of one file even if they use different names.
 */
function contentPathOf({ action }: WritebackOp): readonly string[] {
  return action.kind === "persist" ? [`\0${action.inode}`] : [];
}

/** Returns a synthetic path inside a directory, which overlaps none of its entries. */
function sidePathOf(path: string): string {
  return `${path}/\0`;
}

export function pathsOf(op: WritebackOp): readonly string[] {
  const { action } = op;
  const reads = action.kind === "persist" && action.reads !== undefined ? [action.reads] : [];
  if (action.kind !== "rename") return [action.path, ...reads, ...(op.formerPaths ?? [])];
  return [action.from, ...(remainingPathsOf(op) ?? [action.to])];
}
