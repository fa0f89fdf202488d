/**
 * Limits the duration and concurrency of file system calls on one directory. Each call occupies one
 * of libuv's few threads until the disk responds.
 *
 * Invariants
 * 1. When a call times out, the disk counts as hung and all calls in flight are abandoned.
 * 2. An abandoned call may still take effect and use its buffers. No new call starts until all
 *    abandoned ones have returned, so they cannot overwrite later work.
 * 3. At most `maxAtOnce` calls are in flight, including abandoned ones.
 */
import { DeadlineSweep } from "../deadline-sweep.ts";
import { WeirError } from "../errors.ts";

export interface DiskLimits {
  /** Timeout for an ordinary call, such as a read or write. Syncs get a multiple of it. */
  readonly callMs: number;
  /** Maximum number of concurrent calls. */
  readonly maxAtOnce: number;
}

export const defaultDiskLimits: DiskLimits = { callMs: 30_000, maxAtOnce: 3 };

/** Timeout multiplier for syncs, which may have to flush all dirty pages. */
const syncFactor = 10;
/**
 * A late call gets this fraction of the timeout as extra time, in case the delay was caused by this
 * process stalling rather than by the disk.
 */
const graceFraction = 0.1;

interface Call {
  dueMs: number;
  wasLate: boolean;
  readonly giveUp: (error: WeirError) => void;
}

interface CallOptions<T> {
  readonly syncs?: boolean;
  /** Cleans up a result that arrives after the call has timed out, such as an open file. */
  readonly discard?: (late: T) => void;
}

export class DiskCalls {
  readonly #path: string;
  readonly #limits: DiskLimits;
  readonly #sweep: DeadlineSweep<Call>;
  readonly #inFlight = new Set<Call>();
  readonly #waiting: { begin(): void; giveUp(error: WeirError): void }[] = [];
  /** Number of calls that occupy a thread pool thread or are about to. */
  #count = 0;
  /** Number of abandoned calls that have not returned. */
  #abandoned = 0;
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

  /** Whether the disk counts as hung, which lasts until every timed-out call has returned. */
  get hangs(): boolean {
    return this.#abandoned > 0;
  }

  /** @throws WeirError `Unavailable` if the disk hangs; otherwise the call's own error */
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

  /** Calls `action` as soon as no call hangs, which may be immediately. */
  whenResponsive(action: () => void): void {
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

  /**
   * Accounts for a finished call and starts the next queued one. Returns false if the finished call
   * had already been failed by a timeout.
   */
  #ended(call: Call): boolean {
    const isWaitedFor = this.#inFlight.delete(call);
    if (!isWaitedFor) this.#abandoned -= 1;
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
      call.dueMs = performance.now() + this.#limits.callMs * graceFraction;
      this.#sweep.watch(call.dueMs);
      return;
    }
    // Fail all running and queued calls, not just the late one, because they use the same hung
    // disk.
    const error = this.#refusal();
    const given = [...this.#inFlight];
    this.#inFlight.clear();
    this.#abandoned += given.length;
    for (const each of [...given, ...this.#waiting.splice(0)]) each.giveUp(error);
  }

  #refusal(): WeirError {
    return new WeirError("Unavailable", `Cannot use "${this.#path}": its disk does not answer`);
  }
}
