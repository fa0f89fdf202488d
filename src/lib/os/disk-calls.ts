/**
 * Calls of the file system about one directory. Each holds a thread of the process until the disk answers, and there are few.
 *
 * Invariants
 * 1. Every call has an end: when one takes too long the disk hangs, and all that are in flight are given up.
 * 2. What was given up may happen yet, and the memory that it was given is in use for ever. None begins before all of it has come
 *    back: so nothing of it comes behind what is done later.
 * 3. At most `maxAtOnce` are in flight, those included that were given up.
 */
import { DeadlineSweep } from "../deadline-sweep.ts";
import { WeirError } from "../errors.ts";

export interface DiskLimits {
  /** Of a call that does a bounded piece of work. */
  readonly callMs: number;
  /** The disk gets no more calls at once. */
  readonly maxAtOnce: number;
}

export const usualDiskLimits: DiskLimits = { callMs: 30_000, maxAtOnce: 3 };

/** To sync may mean to write all that the system had put off. */
const syncFactor = 10;
/** Where the process itself stood still, what came back meanwhile is heard of within this part of the limit. */
const secondLookPart = 0.1;

interface Call {
  dueMs: number;
  wasLate: boolean;
  readonly giveUp: (error: WeirError) => void;
}

interface CallOptions<T> {
  readonly syncs?: boolean;
  /** Takes what comes back of a call that was given up. */
  readonly discard?: (late: T) => void;
}

export class DiskCalls {
  readonly #path: string;
  readonly #limits: DiskLimits;
  readonly #sweep: DeadlineSweep<Call>;
  readonly #inFlight = new Set<Call>();
  readonly #waiting: { begin(): void; giveUp(error: WeirError): void }[] = [];
  /** Calls that have a thread, or are about to get it. */
  #count = 0;
  /** How many were given up and did not come back. */
  #lost = 0;
  #whenAnswering: (() => void)[] = [];

  constructor(path: string, limits: DiskLimits) {
    this.#path = path;
    this.#limits = limits;
    this.#sweep = new DeadlineSweep({
      open: () => this.#inFlight,
      deadlineMs: ({ dueMs }) => dueMs,
      onLate: (call) => this.#late(call),
    });
  }

  /** Whether a call was given up that did not come back yet. */
  get hangs(): boolean {
    return this.#lost > 0;
  }

  /** @throws WeirError `Unavailable` when the disk hangs, and what the call says */
  async run<T>(call: () => Promise<T>, options: CallOptions<T> = {}): Promise<T> {
    if (this.hangs) throw this.#refusal();
    if (this.#count >= this.#limits.maxAtOnce) {
      await new Promise<void>((begin, giveUp) => this.#waiting.push({ begin, giveUp }));
      if (this.hangs) {
        this.#count -= 1;
        throw this.#refusal();
      }
    } else this.#count += 1;
    return await this.#run(call, options);
  }

  /** Calls `action` when no call hangs any more; at once when none does. */
  whenAnswering(action: () => void): void {
    if (this.hangs) this.#whenAnswering.push(action);
    else action();
  }

  #run<T>(action: () => Promise<T>, { syncs = false, discard }: CallOptions<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      const giveUp: (error: Error) => void = reject;
      const limitMs = this.#limits.callMs * (syncs ? syncFactor : 1);
      const call = { dueMs: performance.now() + limitMs, wasLate: false, giveUp };
      this.#inFlight.add(call);
      this.#sweep.watch(call.dueMs);
      action().then(
        (value) => {
          if (this.#ended(call)) resolve(value);
          else discard?.(value);
        },
        (error: unknown) => {
          this.#ended(call);
          giveUp(error as Error);
        },
      );
    });
  }

  /** Whether somebody waits for the call. */
  #ended(call: Call): boolean {
    const isWaitedFor = this.#inFlight.delete(call);
    if (!isWaitedFor) this.#lost -= 1;
    const next = this.#waiting.shift();
    if (next === undefined) this.#count -= 1;
    else next.begin();
    if (!isWaitedFor && !this.hangs) {
      for (const action of this.#whenAnswering.splice(0)) action();
    }
    return isWaitedFor;
  }

  #late(call: Call): void {
    if (!call.wasLate) {
      call.wasLate = true;
      call.dueMs = performance.now() + this.#limits.callMs * secondLookPart;
      this.#sweep.watch(call.dueMs);
      return;
    }
    // The others are behind it, or would be soon.
    const error = this.#refusal();
    const given = [...this.#inFlight];
    this.#inFlight.clear();
    this.#lost += given.length;
    for (const each of [...given, ...this.#waiting.splice(0)]) each.giveUp(error);
  }

  #refusal(): WeirError {
    return new WeirError("Unavailable", `Cannot use "${this.#path}": its disk does not answer`);
  }
}
