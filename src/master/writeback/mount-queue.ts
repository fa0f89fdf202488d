/**
 * The side effects that are queued for one mount, as far as a leader has them in memory, and whose turn it is. There may be
 * millions: what is done for one operation, or in one round, does not look at the others.
 *
 * Invariants
 * 1. An operation starts only when no earlier one on an equal, higher or lower path is left. One that was given up holds up
 *    others only if it moves or removes something: what it was to make is not there.
 * 2. The queue is read ahead until `lookAhead` operations are ready for a first attempt. Those that
 *    wait or have failed do not count, however many they are, and retries get at most half the slots.
 * 3. Files that are to be removed go together, many with one task, and count as much less. One that could not go with others goes by
 *    itself from then on.
 * 4. Persists of one file wait for each other as if they had one path.
 */
import { getHeapStatistics } from "node:v8";
import type { WritebackOpId } from "../../lib/ids.ts";
import { SortedIds } from "../../lib/collections/sorted-ids.ts";
import { maxExamples } from "../../rpc/protocol/problems.ts";
import type { WritebackOp } from "../state/core/model.ts";
import { PathOrder } from "./path-order.ts";

const lookAhead = 256;
const checksPerCount = 8;
/** Up to this many operations are held without a look at the heap. */
const alwaysHeld = 4096;
/** A scan of the paused operations is followed by 1 ms without one for every so many of them. */
const pausedPerRestMs = 500;
/** So many files that are removed together count as one operation. */
const filesAsOne = 8;
/** Fewer failures in a row are taken for a transient fault. */
const stuckAttempts = 3;

export interface StuckOps {
  readonly count: number;
  readonly examples: readonly { readonly op: WritebackOp; readonly error: string }[];
}

export interface PendingWriteback {
  readonly op: WritebackOp;
  /**
   * `waiting` for others or for somebody who decides, `paused`, `ready` for its turn, `inFlight`, or `done` but for the entry
   * that says so.
   */
  phase: "waiting" | "paused" | "ready" | "inFlight" | "done";
  attempts: number;
  error: string | undefined;
  /** What it is to write is nowhere any more, as the last attempt found. */
  isLost: boolean;
  /** Monotonic. */
  notBeforeMs: number;
  /** Of the latest attempt; monotonic. */
  beganMs: number;
  /** The last pause after a failure; 0 where the next is to be a short one. */
  pauseMs: number;
  /** It is a file that is removed together with others. */
  isWithOthers: boolean;
  /** Ends the attempt in flight. */
  cancel: AbortController | undefined;
}

type ReadyIds = SortedIds<WritebackOpId> | Set<WritebackOpId>;

export class MountQueue {
  /** In the order of their ids. */
  readonly #pending = new Map<WritebackOpId, PendingWriteback>();
  /** All but those that were given up and hold up nobody. */
  readonly #order = new PathOrder<WritebackOpId>();
  /** Those that are `ready`: for a first attempt, for a batched removal, and for a retry (FIFO). */
  readonly #ready = new SortedIds<WritebackOpId>();
  readonly #readyFiles = new SortedIds<WritebackOpId>();
  readonly #retries = new Set<WritebackOpId>();
  /** Those that were given up or keep failing. */
  readonly #stuck = new Set<PendingWriteback>();
  /** Attribute changes that are still ordered against operations below their path. */
  readonly #attributeChanges = new Set<PendingWriteback>();
  readonly #paused = new Set<PendingWriteback>();
  /** No pause ends earlier. */
  #pausedUntilMs = Infinity;
  readonly #started = new Set<PendingWriteback>();
  readonly #startedFiles = new Set<PendingWriteback>();
  readonly #givenUp = new Set<PendingWriteback>();
  #lastId: WritebackOpId | undefined;

  /** Of the latest operation that ever was here. */
  get lastId(): WritebackOpId | undefined {
    return this.#lastId;
  }

  /** Those in flight, and those that are done but for the entry that says so; without files that are removed together. */
  get started(): Iterable<PendingWriteback> {
    return this.#started;
  }

  /** How many more may be taken into memory at once. */
  get space(): number {
    return this.#pending.size < alwaysHeld || hasSpareHeap() ? lookAhead : 0;
  }

  /** Whether enough is in memory: of what may run, or of all. */
  get isFull(): boolean {
    return this.#running() >= lookAhead || this.space <= 0;
  }

  /** Whether it is time to read more from the state. */
  get isLow(): boolean {
    return this.#running() <= lookAhead / 2 && this.space > 0;
  }

  get(id: WritebackOpId): PendingWriteback | undefined {
    return this.#pending.get(id);
  }

  /** In the order of their ids. */
  all(): Iterable<PendingWriteback> {
    return this.#pending.values();
  }

  /** Counts the operations that were given up or keep failing. */
  stuck(): StuckOps {
    const examples: { op: WritebackOp; error: string }[] = [];
    for (const { op, error = "" } of this.#stuck) {
      if (examples.push({ op, error: op.failed?.error ?? error }) === maxExamples) break;
    }
    return { count: this.#stuck.size, examples };
  }

  /** Whether operations may have become ready that the next round will find. */
  get hasUnchecked(): boolean {
    return this.#order.hasUnchecked || (this.#isBlocked && this.#attributeChanges.size > 0);
  }

  /** Whether any stuck operation can hold up others. */
  get #isBlocked(): boolean {
    return this.#stuck.size > this.#givenUp.size;
  }

  get hasStuck(): boolean {
    return this.#stuck.size > 0;
  }

  /**
   * Visits up to `max` stuck operations, round robin. Returns those that could leave the queue
   * now if they were superseded.
   */
  nextStuck(max: number): PendingWriteback[] {
    const some: PendingWriteback[] = [];
    for (const pending of this.#stuck) if (some.push(pending) === max) break;
    for (const pending of some) {
      this.#stuck.delete(pending);
      this.#stuck.add(pending);
    }
    return some.filter((pending) => pending.phase === "paused" || this.#givenUp.has(pending));
  }

  /** Takes the latest operation, or one as it is now: at the place where it is. */
  put(op: WritebackOp, notBeforeMs: number): void {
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
      pauseMs: 0,
      isWithOthers: op.action.kind === "delete" && op.action.of === "file",
      cancel: undefined,
    };
    this.#pending.set(op.id, pending);
    this.#lastId = Math.max(op.id, this.#lastId ?? op.id) as WritebackOpId;
    if (op.failed !== undefined) this.#stuck.add(pending);
    else if (op.action.kind === "setAttributes") this.#attributeChanges.add(pending);
    if (op.failed === undefined || holdsUpOthers(op)) {
      this.#order.put(op.id, [...pathsOf(op), ...contentPathOf(op)]);
    } else {
      this.#order.delete(op.id);
      this.#givenUp.add(pending);
    }
  }

  delete(id: WritebackOpId): void {
    const pending = this.#pending.get(id);
    if (pending === undefined) return;
    this.#discard(pending);
    this.#pending.delete(id);
    this.#order.delete(id);
  }

  /** Starts those that may, the oldest first, until `max` are in flight; leaves alone those that are `barred`. */
  startReady(now: number, max: number, barred: ReadonlySet<WritebackOpId>): PendingWriteback[] {
    if (this.#isBlocked) this.#detachAttributeChanges();
    let retrySlots = Math.ceil(max / 2);
    for (const { attempts } of this.#started) if (attempts > 0) retrySlots--;
    retrySlots = Math.min(retrySlots, max - this.#started.size);
    const retries = this.#startFrom(this.#retries, now, retrySlots, barred);
    return [...retries, ...this.#startFrom(this.#ready, now, max - this.#started.size, barred)];
  }

  /** As `startReady`, up to `max` of the files that are removed together. */
  startFiles(now: number, max: number, barred: ReadonlySet<WritebackOpId>): PendingWriteback[] {
    return this.#startFrom(this.#readyFiles, now, max, barred);
  }

  #startFrom(
    ready: ReadyIds,
    now: number,
    max: number,
    barred: ReadonlySet<WritebackOpId>,
  ): PendingWriteback[] {
    this.#takeFree();
    this.#endPauses(now);
    const started: PendingWriteback[] = [];
    for (const id of ready) {
      if (started.length >= max) break;
      if (barred.has(id)) continue;
      ready.delete(id);
      const pending = this.#pending.get(id)!;
      // An earlier one may have come to its path.
      if (!this.#order.isFree(id)) {
        pending.phase = "waiting";
        continue;
      }
      this.start(pending);
      started.push(pending);
    }
    return started;
  }

  /** When the next pause ends; no later than that. */
  get pausedUntilMs(): number {
    return this.#pausedUntilMs;
  }

  start(pending: PendingWriteback): void {
    this.#givenUp.delete(pending);
    (pending.isWithOthers ? this.#startedFiles : this.#started).add(pending);
    pending.phase = "inFlight";
  }

  /** A file that was started with others is to go by itself, in its turn. */
  separate(pending: PendingWriteback): void {
    this.#forget(pending);
    pending.isWithOthers = false;
    this.#makeReady(pending);
  }

  /** An attempt ended, and another one is to come at `notBeforeMs`. */
  stop(pending: PendingWriteback): void {
    // It may have changed since.
    if (this.#pending.get(pending.op.id) !== pending) return;
    this.#forget(pending);
    if (pending.attempts >= stuckAttempts) this.#stuck.add(pending);
    if (pending.op.failed === undefined) this.#pause(pending);
    else this.#givenUp.add(pending);
  }

  /** Ends the pause of one operation. */
  wake(id: WritebackOpId): void {
    const pending = this.#pending.get(id);
    if (pending?.phase !== "paused") return;
    pending.notBeforeMs = 0;
    this.#pausedUntilMs = 0;
  }

  /** Has what failed of these be tried at once, and with short pauses again. */
  tryAgain(some: Iterable<PendingWriteback> = this.#pending.values()): void {
    for (const pending of some) {
      if (pending.error === undefined) continue;
      pending.notBeforeMs = 0;
      pending.pauseMs = 0;
    }
    this.#pausedUntilMs = 0;
  }

  /** How many are in flight or may be. */
  #running(): number {
    // This is asked for each queued operation: a long series of checks is left to the rounds.
    this.#takeFree(checksPerCount);
    const files = this.#startedFiles.size + this.#readyFiles.size;
    return this.#started.size + this.#ready.size + Math.ceil(files / filesAsOne);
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

  #readyOf({ isWithOthers, attempts }: PendingWriteback): ReadyIds {
    if (isWithOthers) return this.#readyFiles;
    return attempts > 0 ? this.#retries : this.#ready;
  }

  /**
   * A chmod or touch of a directory waits for everything below it, so that the time it sets lasts.
   * That would chain all later operations in the directory to one stuck file. So while anything is
   * stuck, attribute changes are ordered like a child that no other operation names.
   */
  #detachAttributeChanges(): void {
    let left = lookAhead;
    for (const pending of this.#attributeChanges) {
      if (left-- === 0) break;
      this.#attributeChanges.delete(pending);
      const { op } = pending;
      this.#order.put(op.id, [`${pathsOf(op)[0]!}/\0`, ...contentPathOf(op)]);
    }
  }

  /** Takes it out of everything but `#pending` and `#order`. */
  #discard(pending: PendingWriteback): void {
    this.#forget(pending);
    this.#stuck.delete(pending);
    this.#attributeChanges.delete(pending);
  }

  /** Takes it from where its phase has it. */
  #forget(pending: PendingWriteback): void {
    if (pending.phase === "ready") this.#readyOf(pending).delete(pending.op.id);
    this.#paused.delete(pending);
    this.#started.delete(pending);
    this.#startedFiles.delete(pending);
    this.#givenUp.delete(pending);
    pending.phase = "waiting";
  }
}

/** A waiting operation takes about 1.2 kB. Reading ahead must not run the leader out of memory. */
function hasSpareHeap(): boolean {
  const { used_heap_size: usedBytes, heap_size_limit: limitBytes } = getHeapStatistics();
  return usedBytes < 0.75 * limitBytes;
}

/** Whether what was queued later for its paths must wait for an operation that was given up. */
function holdsUpOthers({ action }: WritebackOp): boolean {
  return action.kind === "delete" || action.kind === "rename";
}

/** A path that no store has, for what reads or changes which object a file is known by: that keeps its order under whatever names. */
function contentPathOf({ action }: WritebackOp): readonly string[] {
  return action.kind === "persist" ? [`\0${String(action.inode)}`] : [];
}

export function pathsOf({ action }: WritebackOp): readonly string[] {
  if (action.kind === "persist" && action.reads !== undefined) return [action.path, action.reads];
  if (action.kind !== "rename") return [action.path];
  const { from, to } = action;
  return [from, to];
}
