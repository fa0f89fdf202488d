/**
 * Shares a server between users. Work is measured in units of about one small metadata request.
 *
 * A user's work starts at once while little of it is running. The rest waits in the user's queue,
 * and the queues are served in rounds of equal cost (surplus round-robin). That alone would not
 * protect a user who waits for each response before sending the next request, because every request
 * would meet a full round of other work. So, as in anticipatory disk scheduling, the server pauses
 * after a round, in proportion to the time that the round took, if such a user is active.
 *
 * The goal is that a user keeps at least a third of their throughput beside one who floods the same
 * server. `npm run bench -- fairness` measures it.
 *
 * Invariants
 * 1. The work of one user starts in the order of arrival.
 * 2. Rounds and pauses end after a limited time, whether or not running work ends. Work may
 *    therefore wait for other work, a UFS or a client without causing a deadlock.
 * 3. The queue never pauses for a user who is alone, or for users who have been silent for `quietMs`.
 */
import { type Clock, systemClock } from "./clock.ts";
import { WeirError } from "./errors.ts";

/** The cost that a user may have running without queueing: beside other users, and alone. */
export const sharedAllowance = 16;
export const loneAllowance = 2048;
/** The cost that each waiting user may start in one round. */
export const quantum = 64;
export const maxWaitingPerUser = 4096;
/** After work that exceeded its estimate by this much, its user starts one piece per round. */
const expensiveCost = 16 * quantum;
/** The time that a round gets. It is extended while the round seems to keep the server busy. */
export const roundMs = 10;
const maxRoundMs = 100;
/** The longest pause, and the longest round during congestion. */
const maxPauseMs = 1000;
/**
 * After the other users have been silent for this long, a pause ends and the allowance is one unit
 * per millisecond of silence. A user who polls then costs a heavy user little, and meets a backlog in
 * proportion to the time between polls.
 */
const quietMs = 100;
/** At this interval, idle users are forgotten and running work stops counting against its user. */
export const forgetMs = 1000;
const bytesPerUnit = 64 * 1024;

/** Returns the cost of one step of a data transfer. */
export function transferCost(bytes: number): number {
  return 1 + bytes / bytesPerUnit;
}

/** A refusal that pushes back on a client with too much work. Nothing was done; retry later. */
export class Overloaded extends WeirError {
  constructor(message: string) {
    super("Busy", message);
  }
}

/** Reports, once, that work has ended. The user is charged for any cost above the estimate. */
export type Leave = (actualCost?: number) => void;

interface Waiter {
  readonly cost: number;
  readonly start: (leave: Leave) => void;
}

interface User {
  readonly waiting: Waiter[];
  /** Replaced every `forgetMs`, so that long polls and stalled transfers do not count for long. */
  running: { count: number; cost: number };
  /** Pieces started without queueing in this event loop iteration, even if they have ended. */
  burst: number;
  /** When work last arrived or ended. */
  seenAtMs: number;
  /** The cost that the user may still start in this round. Negative after an overrun. */
  credit: number;
  isExpensive: boolean;
  /** Whether work has arrived or ended since the round began, and since users were last forgotten. */
  isActive: boolean;
  isRecent: boolean;
}

interface Round {
  readonly startMs: number;
  readonly startBusyMs: number;
  cost: number;
  /** Pieces of work that have not ended, and their cost. */
  count: number;
  leftCost: number;
  isCongested: boolean;
}

export interface FairQueueOptions {
  readonly clock?: Clock;
  /** Returns the total time for which the event loop has not been idle. */
  readonly busyMs?: () => number;
  /** The length of a pause, as a multiple of the time for which the round kept the server busy. */
  readonly pauseFactor?: number;
  /**
   * Returns whether much work is queued in a later stage that all users share, such as the Raft log.
   * That stage must make progress without further work from this queue.
   */
  readonly isCongested?: () => boolean;
}

export class FairQueue {
  readonly #clock: Clock;
  readonly #busyMs: () => number;
  readonly #isCongested: () => boolean;
  readonly #pauseFactor: number;
  readonly #users = new Map<string | number, User>();
  /** `due` means that the next event loop iteration ends the current round, or starts one. */
  #state: Round | "idle" | "due" | "paused" = "idle";
  #cancelTimer: (() => void) | undefined;
  #forgotAtMs: number;

  constructor(options: FairQueueOptions = {}) {
    this.#clock = options.clock ?? systemClock;
    this.#busyMs = options.busyMs ?? (() => performance.eventLoopUtilization().active);
    this.#isCongested = options.isCongested ?? (() => false);
    this.#pauseFactor = options.pauseFactor ?? 2;
    this.#forgotAtMs = this.#clock.monotonicMs();
  }

  /** Whether more than one user has had work in the last second or two. */
  get isShared(): boolean {
    return this.#users.size > 1;
  }

  /**
   * Waits until the user may start work of the estimated cost. Returns no promise if that is now.
   * @throws Overloaded if too much of this user's work is waiting
   */
  enter(name: string | number, cost: number): Leave | Promise<Leave> {
    this.#forget();
    const user = this.#users.get(name) ?? newUser();
    this.#users.set(name, user);
    this.#see(user);
    if (user.waiting.length === 0 && this.#isAllowed(user, cost)) {
      if (this.#users.size > 1 && user.burst++ === 0) setImmediate(() => (user.burst = 0));
      return this.#start(user, cost);
    }
    if (user.waiting.length >= maxWaitingPerUser) {
      throw new Overloaded("Cannot accept the request: this user has too many waiting");
    }
    const started = new Promise<Leave>((start) => user.waiting.push({ cost, start }));
    const endsPause = this.#state === "paused" && user.waiting.length === 1 && !this.#anticipates();
    if (this.#state === "idle" || endsPause) this.#soon(() => this.#startRound());
    return started;
  }

  /** Runs `work` when it is the user's turn. @throws Overloaded */
  async run<T>(name: string | number, cost: number, work: () => Promise<T>): Promise<T> {
    const entered = this.enter(name, cost);
    const leave = entered instanceof Promise ? await entered : entered;
    try {
      return await work();
    } finally {
      leave();
    }
  }

  /** Returns whether work fits in its user's allowance. */
  #isAllowed(user: User, cost: number): boolean {
    if (user.isExpensive) return false;
    if (this.#users.size === 1) return user.running.cost + cost <= loneAllowance;
    const needed = Math.max(user.running.cost + cost, user.burst + 1, 1 - user.credit);
    return needed <= sharedAllowance || needed <= this.#allowanceOf(user);
  }

  #allowanceOf(user: User): number {
    if (this.#users.size === 1) return loneAllowance;
    const silentMs = this.#silentMs((other) => other !== user);
    return silentMs < quietMs ? sharedAllowance : Math.min(silentMs, loneAllowance);
  }

  /** Returns the time for which none of the selected users has had work waiting or running. */
  #silentMs(isSelected: (user: User) => boolean): number {
    let seenAtMs = -Infinity;
    for (const user of this.#users.values()) {
      if (!isSelected(user)) continue;
      if (user.waiting.length > 0 || user.running.count > 0) return 0;
      seenAtMs = Math.max(seenAtMs, user.seenAtMs);
    }
    return this.#clock.monotonicMs() - seenAtMs;
  }

  #see(user: User): void {
    user.isActive = user.isRecent = true;
    user.seenAtMs = this.#clock.monotonicMs();
  }

  #start(user: User, cost: number, round?: Round): Leave {
    const { running } = user;
    running.count++;
    running.cost += cost;
    return (actualCost = cost) => {
      const overrun = Math.max(0, actualCost - cost);
      running.count--;
      running.cost -= cost;
      // Work that delays nobody leaves no debt.
      user.credit = this.#users.size === 1 ? 0 : user.credit - overrun;
      user.isExpensive = overrun >= expensiveCost;
      this.#see(user);
      if (round === undefined) return;
      round.leftCost -= cost;
      if (--round.count === 0 && this.#state === round) this.#soon(() => this.#endRound(round));
    };
  }

  #startRound(): void {
    this.#forget();
    const startMs = this.#clock.monotonicMs();
    const startBusyMs = this.#busyMs();
    const round = { startMs, startBusyMs, cost: 0, count: 0, leftCost: 0, isCongested: false };
    const users = [...this.#users.values()].filter(({ waiting }) => waiting.length > 0);
    if (users.length === 0) {
      this.#state = "idle";
      return;
    }
    // A round in which everybody only pays off debt is worth waiting for if others can use it.
    const skipsEmpty = !this.#anticipates();
    for (const user of this.#users.values()) user.isActive = false;
    do {
      for (const user of users) this.#serve(user, round);
    } while (round.count === 0 && skipsEmpty);
    round.leftCost = round.cost;
    this.#state = round;
    this.#watch(round);
  }

  #serve(user: User, round: Round): void {
    user.credit = Math.min(user.credit, 0) + quantum;
    const isShared = this.#allowanceOf(user) === sharedAllowance;
    for (let next = user.waiting[0]; next !== undefined; next = user.waiting[0]) {
      const { cost, start } = next;
      if (user.credit > 0) user.credit -= cost;
      else if (isShared || !this.#isAllowed(user, cost)) break;
      user.waiting.shift();
      round.cost += cost;
      round.count++;
      start(this.#start(user, cost, round));
      if (user.isExpensive) break;
    }
    user.credit = Math.min(user.credit, 0);
  }

  /** Ends a round whose remaining work seems to wait for something that other users do not need. */
  #watch(round: Round): void {
    this.#cancelTimer = this.#clock.after(roundMs, () => {
      const elapsedMs = this.#clock.monotonicMs() - round.startMs;
      const isBusy = this.#busyMs() - round.startBusyMs > elapsedMs / 2;
      const isCongested = this.#isCongested();
      round.isCongested ||= isCongested;
      const goesOn = isCongested ? elapsedMs < maxPauseMs : isBusy && elapsedMs < maxRoundMs;
      if (goesOn && round.leftCost > round.cost / 2) this.#watch(round);
      else this.#endRound(round);
    });
  }

  #endRound(round: Round): void {
    if (round.cost === 0 || !this.#anticipates()) {
      this.#startRound();
      return;
    }
    this.#state = "paused";
    const tookMs = round.isCongested
      ? this.#clock.monotonicMs() - round.startMs
      : this.#busyMs() - round.startBusyMs;
    this.#pause(Math.min(this.#pauseFactor * tookMs, maxPauseMs));
  }

  #pause(leftMs: number): void {
    const untilQuietMs = quietMs - this.#silentMs(({ waiting }) => waiting.length === 0);
    const endMs = this.#clock.monotonicMs() + leftMs;
    if (untilQuietMs <= 0) this.#startRound();
    else if (leftMs <= untilQuietMs) {
      this.#cancelTimer = this.#clock.after(Math.max(0, leftMs), () => this.#startRound());
    } else {
      const goOn = () => this.#pause(endMs - this.#clock.monotonicMs());
      this.#cancelTimer = this.#clock.after(untilQuietMs, goOn);
    }
  }

  /** Returns whether a user would gain from a pause: one who is active but has no work waiting. */
  #anticipates(): boolean {
    if (this.#users.size === 1) return false;
    for (const { isActive, waiting } of this.#users.values()) {
      if (isActive && waiting.length === 0) return true;
    }
    return false;
  }

  /** Runs the next step after pending input, which may come from other users, has been read. */
  #soon(step: () => void): void {
    this.#cancelTimer?.();
    this.#state = "due";
    setImmediate(step);
  }

  #forget(): void {
    const sinceMs = this.#clock.monotonicMs() - this.#forgotAtMs;
    if (sinceMs < forgetMs) return;
    this.#forgotAtMs += sinceMs;
    for (const [name, user] of this.#users) {
      if (!user.isRecent && user.waiting.length === 0) this.#users.delete(name);
      user.isRecent = false;
      user.running = { count: 0, cost: 0 };
    }
  }
}

function newUser(): User {
  const flags = { isExpensive: false, isActive: false, isRecent: false };
  const running = { count: 0, cost: 0 };
  return { waiting: [], running, burst: 0, seenAtMs: 0, credit: 0, ...flags };
}
