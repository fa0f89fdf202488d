/**
 * Paces write-back during a burst of changes, such as the extraction of an archive. Small
 * operations are held and released together, so that they form large batches. Their commands then
 * share log entries with the clients' commands. None of this is replicated.
 *
 * Invariants
 * 1. An operation is held for at most `maxHoldMs`. From the age of `maxDelayMs` it waits only
 *    in a batch with others, so a chain of dependent operations does not add up delays.
 * 2. All delays end when the burst pauses, or when somebody waits for write-back.
 */
import type { Clock } from "../../lib/clock.ts";
import type { WritebackOpId } from "../../lib/ids.ts";

/** A burst begins with this many operations, and ends with a gap of `burstGapMs`. */
const burstOps = 6;
const burstGapMs = 1000;
const minQuietMs = 250;
const maxHoldMs = 2000;
const maxDelayMs = 5000;
/** How long the commands of an older batch may wait, for each operation besides the first. */
const delayPerOpMs = 25;
/** Below `fullQueue`, so that held operations never stall a recursive removal. */
const maxHeldOps = 4096;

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
  /** A pause of this length ends the delays. It grows with the gaps of a slow client. */
  #quietMs = minQuietMs;
  #lastId = 0;
  /** Somebody waits for the operations up to this id. */
  #awaitedId = 0;
  #held: WritebackOpId[] = [];
  #cancelTimer: (() => void) | undefined;
  readonly #commits = new Set<() => void>();

  constructor(options: PacerOptions) {
    this.#options = options;
  }

  get isInBurst(): boolean {
    return this.#count >= burstOps;
  }

  /** Batches must not start operations with this id or a higher one. */
  get heldFrom(): number {
    return this.#held[0] ?? Infinity;
  }

  /** Records a newly queued operation. Ids must increase. */
  queued(id: WritebackOpId): void {
    const nowMs = this.#options.clock.monotonicMs();
    const gapMs = nowMs - this.#lastMs;
    this.#count = gapMs < burstGapMs ? this.#count + 1 : 1;
    this.#quietMs = this.isInBurst
      ? Math.min(Math.max(this.#quietMs, 2 * gapMs), burstGapMs)
      : minQuietMs;
    this.#lastMs = nowMs;
    this.#lastId = id;
    if (!this.isInBurst) return;
    this.#held.push(id);
    if (this.#held.length === 1) this.#holdUntil(nowMs + maxHoldMs);
    else if (this.#held.length >= maxHeldOps) this.#release();
  }

  /** Ends all delays of the operations queued so far. Returns those that were held. */
  hurry(): readonly WritebackOpId[] {
    const held = this.#held;
    this.#awaitedId = this.#lastId;
    if (held.length > 0) this.#release();
    this.commitNow();
    return held;
  }

  /** Lets the waiting commands proceed. Called when a client's request is about to be proposed. */
  commitNow(): void {
    for (const proceed of this.#commits) proceed();
  }

  /** Resolves when the commands of a batch should be proposed, given its oldest operation. */
  async untilCommit(id: WritebackOpId, ageMs: number, opCount = 1): Promise<void> {
    const { clock, mayDelay } = this.#options;
    const allowedMs = Math.max(maxDelayMs - ageMs, (opCount - 1) * delayPerOpMs);
    const waitMs = Math.min(this.#lastMs + this.#quietMs - clock.monotonicMs(), allowedMs);
    if (!this.isInBurst || id <= this.#awaitedId || waitMs <= 0 || !mayDelay()) return;
    await new Promise<void>((resolve) => {
      const proceed = () => {
        cancel();
        this.#commits.delete(proceed);
        resolve();
      };
      const cancel = clock.after(waitMs, proceed);
      this.#commits.add(proceed);
    });
  }

  #holdUntil(latestMs: number): void {
    const { clock, mayDelay } = this.#options;
    const waitMs = Math.min(this.#lastMs + this.#quietMs, latestMs) - clock.monotonicMs();
    if (waitMs <= 0 || !mayDelay()) this.#release();
    else this.#cancelTimer = clock.after(waitMs, () => this.#holdUntil(latestMs));
  }

  #release(): void {
    this.#cancelTimer?.();
    this.#held = [];
    this.#options.onRelease();
  }
}
