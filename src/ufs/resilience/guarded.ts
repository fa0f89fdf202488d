/**
 * Wraps a UFS with timeouts, a circuit breaker and a concurrency limit. Opens it on first use.
 *
 * Invariants
 * 1. Every call terminates. Short calls have a timeout, which each page of a listing restarts. Reads
 *    and writes have one per chunk.
 *    Deletes and renames may take hours, so they run as long as the UFS responds to probes.
 * 2. While the UFS is unhealthy, it receives only probes, one at a time.
 * 3. The number of reads and lookups in flight is bounded. Cancelled calls that still hang count
 *    too, because on a local UFS each of them blocks a thread.
 * 4. Throttling lowers that bound, and each success raises it again (AIMD). Throttled reads and
 *    lookups are repeated here, because a program waits for them. Write-back repeats changes.
 */
import { joinSignals, linkAbort, raced, withTimeout } from "../../lib/abort.ts";
import type { Clock } from "../../lib/clock.ts";
import { rethrowAs, toWeirError, WeirError } from "../../lib/errors.ts";
import { cancellation } from "../errors.ts";
import { cannot } from "../paths.ts";
import { CircuitBreaker } from "./circuit-breaker.ts";
import { withProgress } from "./progress.ts";
import { type CompleteUfs, intercept, type UfsCall } from "../interceptor.ts";
import type {
  CreateOptions,
  NewFile,
  OperationControl,
  ReadOptions,
  UnderFileSystem,
  WriteOptions,
} from "../types.ts";
import { durationText } from "../../lib/units.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { WriteTimeout } from "./write-timeout.ts";
import { throttledLimitMs, ConcurrencyLimit } from "./concurrency-limit.ts";

export interface GuardLimits {
  /** Timeout for a short call, such as a stat, a mkdir or one page of a listing. */
  readonly callMs: number;
  /** Timeout for each chunk of a read or write. */
  readonly stepMs: number;
  /** Interval between health probes during a rename or delete. */
  readonly watchMs: number;
  /** Maximum number of concurrent reads and lookups. */
  readonly inFlight: number;
}

export const defaultLimits: Omit<GuardLimits, "inFlight"> = {
  callMs: 10_000,
  stepMs: 30_000,
  watchMs: 30_000,
};

/** A call that is cancelled after waiting this long counts as a UFS failure. */
const slowCancelMs = 5000;
/**
 * Replaces `throttledLimitMs` for a read, if the UFS has said when its limit ends.
 * The Hugging Face Hub's lasts 5 minutes.
 */
const announcedLimitMs = 11 * 60_000;

/** Aborts a call. Creating a signal is costly, so it exists only once it has been accessed. */
type LazySignal = Pick<AbortController, "signal">;

/** Stops a call's timeout during a wait for the rate limit, and then restarts it. */
type Untimed = (waiting: Promise<void> | undefined) => Promise<void> | undefined;

interface GuardOptions {
  readonly uri: string;
  readonly readOnly: boolean;
  readonly open: () => Promise<UnderFileSystem>;
  readonly clock: Clock;
  readonly limits: GuardLimits;
  /** Called for each chunk that a write passes to the UFS. */
  readonly onWritten?: (bytes: number) => void;
}

export type GuardedUfs = CompleteUfs & Pick<Guard, "health" | "retire">;

export function guardUfs(options: GuardOptions): GuardedUfs {
  const guard = new Guard(options);
  const calls = intercept(options, (call) => guard.run(call));
  return {
    ...calls,
    // A call that never reaches the server must not count as its response.
    newDisks: capabilitiesOf(options).isHostDirectory ? calls.newDisks : () => Promise.resolve([]),
    read: (...args) => guard.read(...args),
    write: (...args) => guard.write(...args),
    createFiles: (...args) => guard.createFiles(...args),
    close: () => guard.close(),
    retire: () => guard.retire(),
    health: guard.health,
  };
}

class Guard {
  readonly uri: string;
  readonly health: CircuitBreaker;
  readonly #open: () => Promise<UnderFileSystem>;
  readonly #clock: Clock;
  readonly #limits: GuardLimits;
  readonly #onWritten: ((bytes: number) => void) | undefined;
  #ufs: Promise<UnderFileSystem> | undefined;
  readonly #slots: ConcurrencyLimit;
  /** Number of unfinished calls. */
  #calls = 0;
  #isRetired = false;

  constructor(options: GuardOptions) {
    this.uri = options.uri;
    this.#open = options.open;
    this.#clock = options.clock;
    this.#limits = options.limits;
    this.#onWritten = options.onWritten;
    this.health = new CircuitBreaker(options.clock, () => this.#probe());
    this.#slots = new ConcurrencyLimit(options.clock, options.limits, this.health);
  }

  /** Runs any call but a read or an upload, whose timeouts follow the content. */
  run(call: UfsCall): Promise<unknown> {
    const { kind } = call.traits;
    if (kind === "lookup") return this.#lookup(call);
    // In S3, copying an object or waiting for its name can outlast any fixed timeout.
    const isLong = kind === "longChange" || (kind === "objectChange" && this.uri.startsWith("s3:"));
    return isLong ? this.#longChange(call) : this.#change(call);
  }

  async *read(path: string, options: ReadOptions): AsyncIterable<Uint8Array> {
    const operation = cannot(this, "read", path);
    if (options.buffered === true) {
      yield* await this.#readBuffered(operation, path, options);
      return;
    }
    const controller = new AbortController();
    const { signal } = controller;
    const unlink = linkAbort(options.signal, controller);
    let source: AsyncIterator<Uint8Array> | undefined;
    let state: "reading" | "yielding" | "done" = "reading";
    const step = (run: () => Promise<IteratorResult<Uint8Array>>) =>
      this.#step(operation, this.#limits.stepMs, options.signal, run);
    this.#calls++;
    try {
      // Only the first step can be repeated, because an iterator that has thrown is finished.
      let next = await this.#slots.whileThrottled(operation, options.signal, announcedLimitMs, () =>
        step(async () => {
          source = (await this.#opened())
            .read(path, { ...options, signal })
            [Symbol.asyncIterator]();
          return source.next();
        }),
      );
      while (next.done !== true) {
        state = "yielding";
        yield next.value;
        state = "reading";
        next = await this.#slots.withSlot(operation, options.signal, () =>
          step(() => source!.next()),
        );
      }
      state = "done";
    } finally {
      unlink();
      if (state !== "done") {
        controller.abort(new WeirError("Cancelled", `${operation}: the reader was closed`));
        const closing = source?.return?.()?.catch(() => undefined);
        // A read may still be hanging, and the close would then hang too.
        if (state === "yielding") await closing;
      }
      this.#ended();
    }
  }

  #readBuffered(operation: string, path: string, options: ReadOptions): Promise<Uint8Array[]> {
    return this.#slots.whileThrottled(operation, options.signal, announcedLimitMs, () =>
      this.#step(operation, this.#limits.stepMs, options.signal, async ({ signal }) => {
        const ufs = await this.#opened();
        const chunks: Uint8Array[] = [];
        for await (const chunk of ufs.read(path, { ...options, signal })) chunks.push(chunk);
        return chunks;
      }),
    );
  }

  async write(
    path: string,
    source: AsyncIterable<Uint8Array>,
    options: WriteOptions,
  ): Promise<string> {
    const operation = cannot(this, "write", path);
    this.health.refuseIfUnhealthy(operation);
    const controller = new AbortController();
    const { signal, unlink } = joinSignals(options.signal, controller.signal);
    const watch = new WriteTimeout(this.#clock, this.#limits.stepMs, () => {
      controller.abort(this.#timeoutError(operation, this.#limits.stepMs));
    });
    // Abort if the UFS becomes unhealthy, to release the shared upload memory for other mounts.
    const unsubscribe = this.health.onUnhealthy((error) => controller.abort(error));
    this.#calls++;
    try {
      const ufs = await raced(this.#opened(), controller.signal);
      const untimed = <T>(waiting: Promise<T>) => watch.untimed(waiting);
      const chunks = watch.over(source, this.#onWritten);
      const written = withProgress({ onPage: () => watch.extend() }, () =>
        ufs.write(path, chunks, { ...options, signal, untimed }),
      );
      reportIfStillRunning(options, written, controller.signal);
      // If the caller cancels, still wait for the write, so that it can clean up before we reject.
      const fingerprint = await raced(written, controller.signal);
      this.health.recordResponse();
      return fingerprint;
    } catch (thrown) {
      const error = toWeirError(thrown, operation);
      if (!watch.sourceFailed && options.signal?.aborted !== true) this.health.recordFailure(error);
      throw error;
    } finally {
      watch.end();
      unlink();
      unsubscribe();
      this.#ended();
    }
  }

  async createFiles(
    files: readonly NewFile[],
    options: CreateOptions,
  ): Promise<(string | undefined)[]> {
    const operation = cannot(this, "write the batch starting with", files[0]?.path ?? "");
    const create = async ({ signal }: LazySignal, onProgress: () => void) => {
      const change = (await this.#opened()).createFiles?.(files, {
        ...options,
        signal,
        onProgress,
      });
      if (change === undefined) return [];
      reportIfStillRunning(options, change, signal);
      return change;
    };
    const created = await this.#step(operation, this.#limits.stepMs, options.signal, create)
      .promise;
    for (const [i, { bytes }] of files.entries()) {
      if (created[i] !== undefined) this.#onWritten?.(bytes.length);
    }
    return created;
  }

  /** Closes the UFS once it is idle. Existing users may finish their calls and start new ones. */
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

  /** Closes the UFS, without waiting if it is unhealthy. */
  async close(): Promise<void> {
    this.health.close();
    const closed = this.#ufs?.then((ufs) => ufs.close());
    closed?.catch(() => undefined);
    if (this.health.unhealthy === undefined) await closed;
  }

  #timeoutError(operation: string, limitMs: number): WeirError {
    const detail = `the UFS did not respond within ${durationText(limitMs)}`;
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

  #lookup(call: UfsCall): Promise<unknown> {
    const operation = call.operation();
    const { signal, pace } = call.control;
    const lookUp = async (own: LazySignal, onProgress: () => void, untimed: Untimed) => {
      const paced = call.traits.isPaced && { signal: own.signal, pace: () => untimed(pace?.()) };
      const ufs = await this.#opened();
      const listener = { onPage: onProgress, onRequest: onProgress };
      return withProgress(listener, () => call.run(ufs, { onProgress, ...paced }));
    };
    return this.#slots.whileThrottled(operation, signal, throttledLimitMs, () =>
      this.#step(operation, this.#limits.callMs, signal, lookUp),
    );
  }

  async #change(call: UfsCall): Promise<unknown> {
    const { control } = call;
    const changing = async ({ signal }: LazySignal, onPage: () => void) => {
      const ufs = await this.#opened();
      const change = withProgress({ onPage }, () => call.run(ufs, { signal }));
      reportIfStillRunning(control, change, signal);
      return change;
    };
    return this.#step(call.operation(), this.#limits.callMs, control.signal, changing).promise;
  }

  /**
   * Runs a UFS modification that may take arbitrarily long. Instead of applying a timeout, it
   * probes the UFS periodically and aborts if a probe fails.
   */
  async #longChange(call: UfsCall): Promise<unknown> {
    const [operation, control] = [call.operation(), call.control];
    this.health.refuseIfUnhealthy(operation);
    const controller = new AbortController();
    const { signal, unlink } = joinSignals(control.signal, controller.signal);
    let cancelWatch: () => void = () => undefined;
    const watch = () => {
      // Schedule no further probe if the change finished during the last one.
      if (controller.signal.aborted) return;
      cancelWatch = this.#clock.after(this.#limits.watchMs, () => {
        void this.#probe().then(watch, (thrown: unknown) => {
          this.health.recordFailure(toWeirError(thrown, operation));
          controller.abort(this.#timeoutError(operation, this.#limits.callMs));
        });
      });
    };
    watch();
    this.#calls++;
    try {
      const ufs = await raced(this.#opened(), controller.signal);
      const change = call.run(ufs, { signal });
      reportIfStillRunning(control, change, signal);
      const done = await raced(change, signal);
      this.health.recordResponse();
      return done;
    } catch (thrown) {
      const error = toWeirError(thrown, operation);
      if (control.signal?.aborted !== true) this.health.recordFailure(error);
      throw error;
    } finally {
      controller.abort();
      unlink();
      cancelWatch();
      this.#ended();
    }
  }

  /** Checks that the UFS responds, bypassing the circuit breaker. */
  async #probe(): Promise<void> {
    const operation = cannot(this, "list", "");
    const { callMs } = this.#limits;
    const list = async (signal: AbortSignal) =>
      (await this.#opened()).list("", { limit: 0, signal });
    await withTimeout(callMs, undefined, (signal) => raced(list(signal), signal), this.#clock, {
      errorOf: () => this.#timeoutError(operation, callMs),
    }).catch(rethrowAs(operation));
  }

  /**
   * Runs one UFS call with a timeout that restarts on each progress report. `settled` resolves when
   * the underlying call ends, which may be never.
   */
  #step<T>(
    operation: string,
    limitMs: number,
    signal: AbortSignal | undefined,
    run: (own: LazySignal, onProgress: () => void, untimed: Untimed) => Promise<T>,
  ): { promise: Promise<T>; settled: Promise<unknown> } {
    this.health.refuseIfUnhealthy(operation);
    let startMs = this.#clock.monotonicMs();
    const controller = new AbortController();
    let interrupt: ((reason: unknown) => void) | undefined;
    const abort = (reason: unknown) => {
      controller.abort(reason);
      interrupt?.(reason);
    };
    const unlink = linkAbort(signal, { abort });
    const late = () => abort(this.#timeoutError(operation, limitMs));
    let cancel = this.#clock.after(limitMs, late);
    const onProgress = () => {
      if (isOver) return;
      cancel();
      if (waits === 0) cancel = this.#clock.after(limitMs, late);
    };
    let waits = 0;
    const untimed: Untimed = (waiting) => {
      if (waiting === undefined) return undefined;
      waits++;
      cancel();
      return waiting.finally(() => {
        waits--;
        startMs = this.#clock.monotonicMs();
        onProgress();
      });
    };
    let isOver = false;
    const unsubscribe = this.health.onUnhealthy(abort);
    this.#calls++;
    const running = run(controller, onProgress, untimed);
    const ended = () => this.#ended();
    const settled = running.then(ended, ended);
    const guard = async () => {
      try {
        signal?.throwIfAborted();
        const value = await new Promise<T>((resolve, reject) => {
          interrupt = reject;
          running.then(resolve, reject);
        });
        this.health.recordResponse();
        return value;
      } catch (thrown) {
        // Stop any other request of this call, because the caller's signal will no longer reach it.
        controller.abort(thrown);
        if (signal?.aborted !== true) {
          const error = toWeirError(thrown, operation);
          this.health.recordFailure(error);
          throw error;
        }
        if (waits === 0 && this.#clock.monotonicMs() - startMs >= slowCancelMs) {
          this.health.recordFailure(this.#timeoutError(operation, slowCancelMs));
        }
        throw cancellation(signal, operation);
      } finally {
        isOver = true;
        unlink();
        cancel();
        unsubscribe();
      }
    };
    return { promise: guard(), settled };
  }
}

/** Notifies the caller if a change is still running in the UFS when the signal aborts. */
function reportIfStillRunning(
  { onStillRunning }: OperationControl,
  change: Promise<unknown>,
  signal: AbortSignal,
): void {
  if (onStillRunning === undefined) return;
  const report = () => onStillRunning(change);
  if (signal.aborted) report();
  else {
    signal.addEventListener("abort", report, { once: true });
    const forget = () => signal.removeEventListener("abort", report);
    change.then(forget, forget);
  }
}
