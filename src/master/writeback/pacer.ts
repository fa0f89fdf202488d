/**
 * Delays write-back during a burst of changes, such as the extraction of an archive. There are two
 * delays. Small operations wait before they start, so that they form large batches. The Raft
 * commands of a batch then wait to share a log entry with a client's command. None of this state is
 * replicated.
 *
 * A mergeable operation also waits outside a burst, because a chmod or rename often follows. In a
 * fast burst, a mount's operations wait longer, to leave the CPUs to the program (yield-window.ts).
 *
 * Invariants
 * 1. Unless it yields, an operation's start is delayed by at most `maxWaitMs + mergeWindowMs`. Once
 *    it is older than `maxDelayMs`, its Raft commands are delayed only if it shares a batch with
 *    other operations, so delays do not accumulate along a chain of dependent operations.
 * 2. All delays end when the burst pauses, or when a caller waits for write-back.
 */
import type { Clock } from "../../lib/clock.ts";
import type { MountId, WritebackOpId } from "../../lib/ids.ts";
import { scopedWait } from "../../lib/scoped-wait.ts";
import { type Delay, maxOps, type QueuedChange, YieldWindow } from "./yield-window.ts";

/** This many operations in quick succession count as a burst. A pause of `burstGapMs` ends it. */
const burstOps = 6;
const burstGapMs = 1000;
const minQuietMs = 250;
const maxWaitMs = 2000;
/** How long a mergeable operation waits for further changes. */
const mergeWindowMs = 1000;
const deleteWindowMs = 4000;
/**
 * The delete window while a caller waits for write-back. Each delete still waits out its own pause for
 * readers, so they become ready one by one. Without any window, each would be a task of its own.
 */
const awaitedDeleteWindowMs = 500;
const maxDelayMs = 5000;
/**
 * A batch of n operations may delay its Raft commands by n - 1 times this value, even if the batch
 * is already older than `maxDelayMs`.
 */
const delayPerOpMs = 25;

export interface PacerOptions {
  readonly clock: Clock;
  /** Returns false if delays are disabled, or unpersisted data is filling the cache. */
  readonly mayDelay: () => boolean;
  readonly onRelease: () => void;
}

export class WritebackPacer {
  readonly #options: PacerOptions;
  /** Number of operations in the current burst, and the time of the last one. */
  #count = 0;
  #lastMs = -Infinity;
  /**
   * Delays end once no operation has been queued for this long. The value grows to twice the
   * longest gap in the burst, so that a slow client's operations are still batched.
   */
  #quietMs = minQuietMs;
  #lastId = 0;
  /** Operations up to this id must not be delayed, because a caller is waiting for them. */
  #awaitedId = 0;
  /** Delayed operations in id order, each with the earliest time of its start. */
  #delayed: { readonly id: WritebackOpId; readonly dueMs: number }[] = [];
  #lastDueMs = -Infinity;
  /** When the timer releases operations, unless the burst has gone on by then. */
  #delayedUntilMs = 0;
  #cancelTimer: (() => void) | undefined;
  readonly #commits = new Set<() => void>();
  readonly #windows = new Map<MountId, YieldWindow>();

  constructor(options: PacerOptions) {
    this.#options = options;
  }

  get isInBurst(): boolean {
    return this.#count >= burstOps;
  }

  /** The operations, of all mounts, that wait for further changes. `onRelease` reports the end. */
  get delay(): Delay | undefined {
    return this.#delayed[0] && { from: this.#delayed[0].id, untilMs: this.#delayedUntilMs };
  }

  /** Returns the operations of a mount that yield to a program now. No event reports the end. */
  yieldOf(mount: MountId): Delay | undefined {
    const delay = this.#windows.get(mount)?.delayAt(this.#options.clock.monotonicMs());
    return delay !== undefined && this.#options.mayDelay() ? delay : undefined;
  }

  unmounted(mount: MountId): void {
    this.#windows.delete(mount);
  }

  /** Records a newly queued operation. Ids must increase. */
  queued(mount: MountId, change: QueuedChange & { readonly isMergeable: boolean }): void {
    const { id, isMergeable } = change;
    const nowMs = this.#options.clock.monotonicMs();
    if (!this.#windows.has(mount)) this.#windows.set(mount, new YieldWindow());
    this.#windows.get(mount)!.queued(nowMs, change);
    const gapMs = nowMs - this.#lastMs;
    this.#count = gapMs < burstGapMs ? this.#count + 1 : 1;
    this.#quietMs = this.isInBurst
      ? Math.min(Math.max(this.#quietMs, 2 * gapMs), burstGapMs)
      : minQuietMs;
    this.#lastMs = nowMs;
    this.#lastId = id;
    if (!this.isInBurst && !isMergeable && this.#delayed.length === 0) return;
    if (isMergeable) this.#lastDueMs = nowMs + mergeWindowMs;
    this.#delayed.push({ id, dueMs: isMergeable ? this.#lastDueMs : nowMs });
    if (this.#delayed.length === 1) this.#delayUntil(nowMs + maxWaitMs);
    else if (this.#delayed.length >= maxOps) this.#release();
  }

  /** Returns how long a ready delete may wait for others to join its batch (delete-window.ts). */
  deleteWindowMs(id: WritebackOpId): number {
    if (!this.isInBurst || !this.#options.mayDelay()) return 0;
    return id > this.#awaitedId ? deleteWindowMs : awaitedDeleteWindowMs;
  }

  /** Stops delaying the operations queued so far. Returns those that were waiting to start. */
  hurry(): readonly WritebackOpId[] {
    const nowMs = this.#options.clock.monotonicMs();
    const yielding = [...this.#windows.values()].flatMap((window) => window.release(nowMs));
    const delayed = [...new Set([...yielding, ...this.#delayed.map(({ id }) => id)])];
    this.#awaitedId = this.#lastId;
    if (delayed.length > 0) this.#release();
    this.commitNow();
    return delayed;
  }

  /**
   * Resolves all pending `untilCommit` calls. Called just before a client's request is proposed, so
   * that the write-back commands can share its log entry.
   */
  commitNow(): void {
    for (const proceed of this.#commits) proceed();
  }

  /**
   * Waits until a batch's commands should be proposed to Raft. `id` and `ageMs` describe the oldest
   * operation in the batch.
   */
  async untilCommit(id: WritebackOpId, ageMs: number, opCount = 1): Promise<void> {
    const { clock, mayDelay } = this.#options;
    const allowedMs = Math.max(maxDelayMs - ageMs, (opCount - 1) * delayPerOpMs);
    const waitMs = Math.min(this.#lastMs + this.#quietMs - clock.monotonicMs(), allowedMs);
    if (!this.isInBurst || id <= this.#awaitedId || waitMs <= 0 || !mayDelay()) return;
    await scopedWait(({ resolve, onEnd }) => {
      this.#commits.add(resolve);
      onEnd(() => this.#commits.delete(resolve));
      onEnd(clock.after(waitMs, resolve));
    });
  }

  #delayUntil(latestMs: number): void {
    const { clock, mayDelay } = this.#options;
    const nowMs = clock.monotonicMs();
    const pauseMs = Math.max(this.#lastMs + this.#quietMs, this.#lastDueMs);
    this.#delayedUntilMs = Math.min(pauseMs, latestMs);
    const waitMs = this.#delayedUntilMs - nowMs;
    if (!mayDelay()) this.#release();
    else if (waitMs <= 0) this.#release(nowMs);
    else this.#cancelTimer = clock.after(waitMs, () => this.#delayUntil(latestMs));
  }

  /** Releases the operations before the first one that is not due at `nowMs`. By default, all. */
  #release(nowMs = Infinity): void {
    this.#cancelTimer?.();
    const index = this.#delayed.findIndex(({ dueMs }) => dueMs > nowMs);
    this.#delayed = index < 0 ? [] : this.#delayed.slice(index);
    if (index >= 0) this.#delayUntil(nowMs + maxWaitMs);
    this.#options.onRelease();
  }
}
