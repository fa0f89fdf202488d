/**
 * A store under guard: every call ends, whatever the store does, and a store that is away costs little.
 *
 * Invariants
 * 1. Every call has an end: short ones by a deadline, reads and writes by one for each step that the store makes, removals
 *    and renames of trees (which may take hours) by asking meanwhile whether the store still answers.
 * 2. While the store is unhealthy no call reaches it but one probe at a time.
 * 3. Reads and looks that are in flight in the store are bounded, those included that were given up and still hang there:
 *    of a local store each of them holds a thread of the process.
 *
 * The store is opened with its first call, under the same guard.
 */
import type { Clock } from "../lib/clock.ts";
import { toWeirError, WeirError } from "../lib/errors.ts";
import { cancellation } from "./errors.ts";
import { cannot, cannotRename } from "./paths.ts";
import { CircuitBreaker } from "./circuit-breaker.ts";
import type {
  Conditional,
  FileEnd,
  FileToRemove,
  Going,
  LinkOptions,
  ListOptions,
  Move,
  PortableProperties,
  ReadOptions,
  Removal,
  UfsAttributes,
  UfsPage,
  UfsStat,
  UnderFileSystem,
  WriteOptions,
} from "./types.ts";

export interface GuardLimits {
  /** Of a call that is one step: a page of a listing, a stat, a directory. */
  readonly callMs: number;
  /** Of each step of a read or write. */
  readonly stepMs: number;
  /** How often a store is asked whether it answers while a tree of it is moved or removed. */
  readonly watchMs: number;
  /** Reads and looks in the store at once. */
  readonly inFlight: number;
}

export const defaultLimits: Omit<GuardLimits, "inFlight"> = {
  callMs: 10_000,
  stepMs: 30_000,
  watchMs: 30_000,
};

/** A caller that gave up waiting says something of the store if it had waited so long. */
const tellingSilenceMs = 5000;

export class GuardedUfs implements UnderFileSystem {
  readonly uri: string;
  readonly readOnly: boolean;
  readonly health: CircuitBreaker;
  readonly #open: () => Promise<UnderFileSystem>;
  readonly #clock: Clock;
  readonly #limits: GuardLimits;
  #ufs: Promise<UnderFileSystem> | undefined;
  #inFlight = 0;
  /** Calls that have not ended. */
  #calls = 0;
  #isRetired = false;
  readonly #waiting: (() => void)[] = [];

  constructor(options: {
    uri: string;
    readOnly: boolean;
    open: () => Promise<UnderFileSystem>;
    clock: Clock;
    limits: GuardLimits;
  }) {
    this.uri = options.uri;
    this.readOnly = options.readOnly;
    this.#open = options.open;
    this.#clock = options.clock;
    this.#limits = options.limits;
    this.health = new CircuitBreaker(options.clock, () => this.#probe());
  }

  list(path: string, options: ListOptions): Promise<UfsPage> {
    return this.#look(cannot(this, "list", path), options.signal, (ufs, signal, onProgress) =>
      ufs.list(path, { ...options, signal, onProgress }),
    );
  }

  stat(path: string): Promise<UfsStat | undefined> {
    return this.#look(cannot(this, "stat", path), undefined, (ufs) => ufs.stat(path));
  }

  propertiesOf(path: string): Promise<PortableProperties | undefined> {
    return this.#look(cannot(this, "stat", path), undefined, async (ufs) =>
      ufs.propertiesOf?.(path),
    );
  }

  formerOf(path: string, fingerprint: string): Promise<readonly string[]> {
    return this.#look(
      cannot(this, "stat", path),
      undefined,
      async (ufs) => (await ufs.formerOf?.(path, fingerprint)) ?? [],
    );
  }

  async *read(path: string, options: ReadOptions): AsyncIterable<Uint8Array> {
    const operation = cannot(this, "read", path);
    const ending = new AbortController();
    const signal = joined(options.signal, ending.signal);
    let source: AsyncIterator<Uint8Array> | undefined;
    let hangs = true;
    this.#calls++;
    try {
      for (;;) {
        const next = await this.#inTurn(operation, options.signal, () =>
          this.#step(operation, this.#limits.stepMs, options.signal, async () => {
            source ??= (await this.#opened())
              .read(path, { ...options, signal })
              [Symbol.asyncIterator]();
            return source.next();
          }),
        );
        if (next.done === true) break;
        hangs = false;
        yield next.value;
        hangs = true;
      }
      hangs = false;
    } finally {
      ending.abort(new WeirError("Cancelled", `${operation}: nobody reads on`));
      const closing = source?.return?.()?.catch(() => undefined);
      // One that hangs would not come back from its end either.
      if (!hangs) await closing;
      this.#ended();
    }
  }

  async write(
    path: string,
    source: AsyncIterable<Uint8Array>,
    options: WriteOptions,
  ): Promise<string> {
    const operation = cannot(this, "write", path);
    this.health.refuseIfUnhealthy(operation);
    const ending = new AbortController();
    const signal = joined(options.signal, ending.signal);
    const watch = new StepWatch(this.#clock, this.#limits.stepMs, () => {
      ending.abort(this.#late(operation, this.#limits.stepMs));
    });
    // What it has of what all stores share is for those that answer.
    const cancelDoubt = this.health.onDoubt((error) => ending.abort(error));
    this.#calls++;
    try {
      const ufs = await raced(this.#opened(), ending.signal);
      const aside = <T>(waiting: Promise<T>) => watch.aside(waiting);
      const written = ufs.write(path, watch.over(source), { ...options, signal, aside });
      tellOfHanging(options, written, ending.signal);
      // When the caller gives up, the store cleans up before it says so.
      const fingerprint = await raced(written, ending.signal);
      this.health.answered();
      return fingerprint;
    } catch (thrown) {
      const error = toWeirError(thrown, operation);
      if (!watch.sourceFailed && options.signal?.aborted !== true) this.health.failed(error);
      throw error;
    } finally {
      watch.end();
      cancelDoubt();
      this.#ended();
    }
  }

  forgetReplaced(path: string, fingerprint: string): Promise<void> {
    return this.#change(cannot(this, "forget what was replaced at", path), {}, (ufs) =>
      ufs.forgetReplaced(path, fingerprint),
    );
  }

  delete(path: string, what: Removal & Going): Promise<FileEnd> {
    return this.#changeTree(cannot(this, "delete", path), what, (ufs, signal) =>
      ufs.delete(path, { ...what, signal }),
    );
  }

  deleteFiles(files: readonly FileToRemove[], going: Going): Promise<readonly FileEnd[]> {
    const operation = cannot(this, "delete files like", files[0]?.path ?? "");
    return this.#changeTree(operation, going, (ufs, signal) =>
      ufs.deleteFiles(files, { ...going, signal }),
    );
  }

  rename(from: string, to: string, how: Move & Going): Promise<{ aside: boolean }> {
    const operation = cannotRename(this, from, to);
    return this.#changeTree(operation, how, (ufs, signal) =>
      ufs.rename(from, to, { ...how, signal }),
    );
  }

  mkdir(path: string, attributes?: UfsAttributes, going: Going = {}): Promise<void> {
    return this.#change(cannot(this, "make directory", path), going, (ufs, signal) =>
      ufs.mkdir(path, attributes, { ...going, signal }),
    );
  }

  symlink(path: string, target: string, going: LinkOptions = {}): Promise<void> {
    return this.#change(cannot(this, "make symbolic link", path), going, (ufs, signal) =>
      ufs.symlink(path, target, { ...going, signal }),
    );
  }

  setAttributes(
    path: string,
    attributes: UfsAttributes,
    going: Conditional = {},
  ): Promise<string | undefined> {
    const operation = cannot(this, "change attributes of", path);
    const run = (ufs: UnderFileSystem, signal: AbortSignal) =>
      ufs.setAttributes(path, attributes, { ...going, signal });
    // A bucket copies the whole object for this, so no fixed timeout fits.
    return this.uri.startsWith("s3:")
      ? this.#changeTree(operation, going, run)
      : this.#change(operation, going, run);
  }

  checkWritable(): Promise<void> {
    return this.#look(`Cannot write to ${this.uri}`, undefined, async (ufs) => {
      if (!ufs.readOnly) await ufs.checkWritable?.();
    });
  }

  /** Closes the store as soon as nothing of it is in flight: who has it may finish, and begin once more. */
  retire(): void {
    this.health.close();
    this.#isRetired = true;
    this.#closeIfUnused();
  }

  #ended(): void {
    this.#calls--;
    this.#closeIfUnused();
  }

  #closeIfUnused(): void {
    if (!this.#isRetired || this.#calls > 0) return;
    void this.close().catch(() => undefined);
    this.#ufs = undefined;
  }

  /** Does not wait for a store that does not answer. */
  async close(): Promise<void> {
    this.health.close();
    const closed = this.#ufs?.then((ufs) => ufs.close());
    closed?.catch(() => undefined);
    if (this.health.unhealthy === undefined) await closed;
  }

  #late(operation: string, limitMs: number): WeirError {
    const detail = `the store did not answer within ${String(limitMs / 1000)} s`;
    return new WeirError("DeadlineExceeded", `${operation}: ${detail}`, { outcome: "unknown" });
  }

  #opened(): Promise<UnderFileSystem> {
    if (this.#ufs === undefined) {
      const opening = this.#open();
      this.#ufs = opening;
      opening.catch(() => {
        if (this.#ufs === opening) this.#ufs = undefined;
      });
    }
    return this.#ufs;
  }

  #look<T>(
    operation: string,
    signal: AbortSignal | undefined,
    run: (ufs: UnderFileSystem, signal: AbortSignal, onProgress: () => void) => Promise<T>,
  ): Promise<T> {
    return this.#inTurn(operation, signal, () =>
      this.#step(operation, this.#limits.callMs, signal, async (own, onProgress) =>
        run(await this.#opened(), own, onProgress),
      ),
    );
  }

  async #change<T>(
    operation: string,
    going: Going,
    run: (ufs: UnderFileSystem, signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    const changing = async (signal: AbortSignal) => {
      const change = run(await this.#opened(), signal);
      tellOfHanging(going, change, signal);
      return change;
    };
    return this.#step(operation, this.#limits.callMs, going.signal, changing).promise;
  }

  /** Without a deadline of its own: it goes on for as long as the store answers others. */
  async #changeTree<T>(
    operation: string,
    going: Going,
    run: (ufs: UnderFileSystem, signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    this.health.refuseIfUnhealthy(operation);
    const ending = new AbortController();
    const signal = joined(going.signal, ending.signal);
    let cancelWatch: () => void = () => undefined;
    const watch = () => {
      // It may have ended while the store was asked.
      if (ending.signal.aborted) return;
      cancelWatch = this.#clock.after(this.#limits.watchMs, () => {
        void this.#probe().then(watch, (thrown: unknown) => {
          this.health.failed(toWeirError(thrown, operation));
          ending.abort(this.#late(operation, this.#limits.callMs));
        });
      });
    };
    watch();
    this.#calls++;
    try {
      const ufs = await raced(this.#opened(), ending.signal);
      const change = run(ufs, signal);
      tellOfHanging(going, change, signal);
      const done = await raced(change, signal);
      this.health.answered();
      return done;
    } catch (thrown) {
      const error = toWeirError(thrown, operation);
      if (going.signal?.aborted !== true) this.health.failed(error);
      throw error;
    } finally {
      ending.abort();
      cancelWatch();
      this.#ended();
    }
  }

  /** Whether the store answers, asked past the refusals. */
  async #probe(): Promise<void> {
    const ending = new AbortController();
    const operation = cannot(this, "list", "");
    const cancel = this.#clock.after(this.#limits.callMs, () => {
      ending.abort(this.#late(operation, this.#limits.callMs));
    });
    try {
      const { signal } = ending;
      await raced(
        this.#opened().then((ufs) => ufs.list("", { limit: 0, signal })),
        signal,
      );
    } catch (thrown) {
      throw toWeirError(thrown, operation);
    } finally {
      cancel();
    }
  }

  /**
   * One step in the store, which has the time limit from each sign of progress on. `settled` is when it is over there as
   * well, which may be never.
   */
  #step<T>(
    operation: string,
    limitMs: number,
    signal: AbortSignal | undefined,
    run: (signal: AbortSignal, onProgress: () => void) => Promise<T>,
  ): { promise: Promise<T>; settled: Promise<unknown> } {
    this.health.refuseIfUnhealthy(operation);
    const startMs = this.#clock.monotonicMs();
    const ending = new AbortController();
    const both = joined(signal, ending.signal);
    const late = () => ending.abort(this.#late(operation, limitMs));
    let cancel = this.#clock.after(limitMs, late);
    const onProgress = () => {
      if (isOver) return;
      cancel();
      cancel = this.#clock.after(limitMs, late);
    };
    let isOver = false;
    const cancelDoubt = this.health.onDoubt((error) => ending.abort(error));
    this.#calls++;
    const running = run(both, onProgress);
    const settled = running.catch(() => undefined).then(() => this.#ended());
    const guard = async () => {
      try {
        const value = await raced(running, both);
        this.health.answered();
        return value;
      } catch (thrown) {
        if (signal?.aborted !== true) {
          const error = toWeirError(thrown, operation);
          this.health.failed(error);
          throw error;
        }
        if (this.#clock.monotonicMs() - startMs >= tellingSilenceMs) {
          this.health.failed(this.#late(operation, tellingSilenceMs));
        }
        throw cancellation(signal, operation);
      } finally {
        isOver = true;
        cancel();
        cancelDoubt();
      }
    };
    return { promise: guard(), settled };
  }

  /** Runs a step when fewer than the bound are in the store. */
  async #inTurn<T>(
    operation: string,
    signal: AbortSignal | undefined,
    step: () => { promise: Promise<T>; settled: Promise<unknown> },
  ): Promise<T> {
    this.health.refuseIfUnhealthy(operation);
    if (this.#inFlight >= this.#limits.inFlight) await this.#turn(operation, signal);
    else this.#inFlight++;
    let running: ReturnType<typeof step>;
    try {
      running = step();
    } catch (thrown) {
      this.#leave();
      throw thrown;
    }
    void running.settled.then(() => this.#leave());
    return running.promise;
  }

  #leave(): void {
    const next = this.#waiting.shift();
    if (next === undefined) this.#inFlight--;
    else next();
  }

  /** Resolves with a place that another left. */
  #turn(operation: string, signal: AbortSignal | undefined): Promise<void> {
    return new Promise((resolve, reject) => {
      const end = (settle: () => void) => {
        cancel();
        cancelDoubt();
        signal?.removeEventListener("abort", onAbort);
        const place = this.#waiting.indexOf(enter);
        if (place >= 0) this.#waiting.splice(place, 1);
        settle();
      };
      const enter = () => end(resolve);
      const onAbort = () => end(() => reject(cancellation(signal!, operation)));
      const cancel = this.#clock.after(this.#limits.callMs, () => {
        end(() => {
          const detail = `${String(this.#limits.inFlight)} others wait for the store`;
          reject(new WeirError("Busy", `${operation}: ${detail}`));
        });
      });
      const cancelDoubt = this.health.onDoubt((error) => end(() => reject(error)));
      signal?.addEventListener("abort", onAbort, { once: true });
      this.#waiting.push(enter);
    });
  }
}

/** Counts the time in which a writing store works, and not that in which it waits for what it is to write, or for others. */
class StepWatch {
  readonly #clock: Clock;
  readonly #limitMs: number;
  readonly #onLate: () => void;
  #cancel: () => void = () => undefined;
  #ended = false;
  sourceFailed = false;

  constructor(clock: Clock, limitMs: number, onLate: () => void) {
    this.#clock = clock;
    this.#limitMs = limitMs;
    this.#onLate = onLate;
    this.#start();
  }

  /** The source as the store is to take it. */
  async *over(source: AsyncIterable<Uint8Array>): AsyncIterable<Uint8Array> {
    this.#cancel();
    const chunks = source[Symbol.asyncIterator]();
    try {
      for (;;) {
        const next = await chunks.next().catch((thrown: unknown) => {
          this.sourceFailed = true;
          throw thrown;
        });
        if (next.done === true) return;
        this.#start();
        yield next.value;
        this.#cancel();
      }
    } finally {
      this.#start();
      await chunks.return?.();
    }
  }

  async aside<T>(waiting: Promise<T>): Promise<T> {
    this.#cancel();
    try {
      return await waiting;
    } finally {
      this.#start();
    }
  }

  end(): void {
    this.#cancel();
    this.#ended = true;
  }

  #start(): void {
    this.#cancel();
    if (!this.#ended) this.#cancel = this.#clock.after(this.#limitMs, this.#onLate);
  }
}

function joined(signal: AbortSignal | undefined, own: AbortSignal): AbortSignal {
  return signal === undefined ? own : AbortSignal.any([signal, own]);
}

/** Tells of a change that goes on in the store when its call has ended with the signal. */
function tellOfHanging({ outlives }: Going, change: Promise<unknown>, signal: AbortSignal): void {
  if (outlives === undefined) return;
  const tell = () => outlives(change);
  if (signal.aborted) tell();
  else {
    signal.addEventListener("abort", tell, { once: true });
    const forget = () => signal.removeEventListener("abort", tell);
    change.then(forget, forget);
  }
}

/** What the promise brings, or the reason of the signal, whichever is first. */
function raced<T>(promise: Promise<T>, signal: AbortSignal): Promise<T> {
  promise.catch(() => undefined);
  return new Promise((resolve, reject) => {
    const onAbort = () => reject(signal.reason as Error);
    if (signal.aborted) onAbort();
    signal.addEventListener("abort", onAbort, { once: true });
    promise
      .then(resolve, reject)
      .finally(() => signal.removeEventListener("abort", onAbort))
      .catch(() => undefined);
  });
}
