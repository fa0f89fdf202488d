/**
 * A worker's tokens for one rate limit. It draws them from the leader as its calls need them.
 *
 * Invariants
 * 1. A call starts only once it has all its tokens, so more workers do not make a larger burst.
 * 2. Each priority has its own tokens and at most one draw in flight. The leader orders those.
 * 3. Only the leader's response lifts the limit. The settings in a task may be outdated.
 * 4. A wait fails only if it is cancelled or the worker stops. Without a leader, it goes on.
 */
import { linkAbort } from "../../lib/abort.ts";
import type { Clock } from "../../lib/clock.ts";
import { priorities, type Priority } from "../../lib/ufs-rate-limits.ts";
import { cancellation } from "../errors.ts";
import { WeirError } from "../../lib/errors.ts";

/** Interval for repeating failed draws, reporting debt and noticing changed priorities. */
const tickMs = 100;
const operation = "Cannot wait for the mount's rate limit";
const stopped = () => new WeirError("Unavailable", `${operation}: the worker is stopping`);

/** Asks the leader for tokens; see `takeUfsTokens`. */
export type Draw = (request: {
  readonly priority: Priority;
  readonly wanted: number;
  readonly owed: number;
}) => Promise<{ readonly granted: number | undefined; readonly reserve: number }>;

interface Waiter {
  missing: number;
  readonly priority: () => Priority;
  readonly start: () => void;
  readonly reject: (error: WeirError) => void;
}

interface AllowanceOptions {
  readonly clock: Clock;
  readonly draw: Draw;
  readonly onWaited?: (priority: Priority, durationMs: number) => void;
}

export class Allowance {
  readonly #options: AllowanceOptions;
  /** Oldest first. */
  readonly #waiters = new Set<Waiter>();
  readonly #drawing = new Set<Priority>();
  #perSecond: number | undefined;
  #unused = { demand: 0, load: 0, writeback: 0 };
  /** The most that each priority may keep in `#unused`. */
  #reserve = 0;
  #owed = 0;
  #cancelTick: (() => void) | undefined;
  #isClosed = false;

  constructor(options: AllowanceOptions) {
    this.#options = options;
  }

  get isLimited(): boolean {
    return this.#perSecond !== undefined;
  }

  get waitingCount(): number {
    return this.#waiters.size;
  }

  limitTo(perSecond: number): void {
    if (perSecond === this.#perSecond) return;
    this.#perSecond = perSecond;
    this.#unused = { demand: 0, load: 0, writeback: 0 };
    this.#reserve = 0;
  }

  /** Takes tokens if that needs no wait. */
  tryTake(tokens: number, priority: Priority): boolean {
    if (!this.isLimited) return true;
    if (this.#unused[priority] < tokens) return false;
    this.#unused[priority] -= tokens;
    return true;
  }

  /** Waits for tokens. The priority may change meanwhile. @throws WeirError if `signal` aborts */
  async take(tokens: number, priority: () => Priority, signal?: AbortSignal): Promise<void> {
    const first = priority();
    if (this.tryTake(tokens, first)) return;
    if (this.#isClosed) throw stopped();
    const { clock, onWaited } = this.#options;
    const startMs = clock.monotonicMs();
    let unlink: (() => void) | undefined;
    await new Promise<void>((start, reject) => {
      const waiter = { missing: tokens - this.#unused[first], priority, start, reject };
      this.#unused[first] = 0;
      this.#waiters.add(waiter);
      const abort = () => {
        this.#waiters.delete(waiter);
        reject(cancellation(signal!, operation));
      };
      unlink = linkAbort(signal, { abort });
      this.#drawFor(first);
      this.#planTick();
    }).finally(() => unlink?.());
    onWaited?.(priority(), clock.monotonicMs() - startMs);
  }

  /** Records tokens that were used without waiting. They delay later calls, on any worker. */
  charge(tokens: number): void {
    this.#owed += tokens;
    this.#planTick();
  }

  /** Hands granted or unused tokens to the waiting calls, and keeps a reserve of the rest. */
  give(tokens: number, priority: Priority): void {
    const waiters = this.#waitersOf(priority);
    // Half goes to the smallest calls, so that a short read does not wait for a scan's read-ahead.
    const half = Math.floor(tokens / 2);
    const smallest = waiters.toSorted((a, b) => a.missing - b.missing);
    const left = this.#pay(waiters, tokens - half + this.#pay(smallest, half));
    this.#unused[priority] = Math.min(this.#reserve, this.#unused[priority] + left);
  }

  close(): void {
    this.#isClosed = true;
    this.#cancelTick?.();
    for (const { reject } of this.#waiters) reject(stopped());
    this.#waiters.clear();
  }

  /** Returns the tokens that are left. */
  #pay(waiters: readonly Waiter[], tokens: number): number {
    let left = tokens;
    for (const waiter of waiters) {
      const paid = Math.min(left, waiter.missing);
      left -= paid;
      waiter.missing -= paid;
      if (waiter.missing > 0) break;
      this.#waiters.delete(waiter);
      waiter.start();
    }
    return left;
  }

  #waitersOf(priority: Priority): Waiter[] {
    return [...this.#waiters].filter((each) => each.priority() === priority);
  }

  #drawFor(priority: Priority): void {
    if (this.#drawing.has(priority) || this.#isClosed) return;
    const wanted = this.#waitersOf(priority).reduce((sum, { missing }) => sum + missing, 0);
    if (wanted === 0) return;
    this.#drawing.add(priority);
    void this.#draw(priority, wanted).then((hasSucceeded) => {
      this.#drawing.delete(priority);
      if (hasSucceeded) this.#drawFor(priority);
    });
  }

  /** Returns whether the leader has responded. A failed draw may lose the debt that it reports. */
  async #draw(priority: Priority, wanted: number): Promise<boolean> {
    const owed = this.#owed;
    this.#owed = 0;
    const response = await this.#options.draw({ priority, wanted, owed }).catch(() => undefined);
    if (response === undefined) return false;
    this.#reserve = response.reserve;
    if (response.granted === undefined) {
      this.#perSecond = undefined;
      this.#pay([...this.#waiters], Infinity);
    } else this.give(response.granted, priority);
    return true;
  }

  #planTick(): void {
    if (this.#isClosed) return;
    this.#cancelTick ??= this.#options.clock.after(tickMs, () => {
      this.#cancelTick = undefined;
      for (const priority of priorities) this.#drawFor(priority);
      if (this.#owed > 0) void this.#draw("writeback", 0);
      if (this.#waiters.size > 0) this.#planTick();
    });
  }
}
