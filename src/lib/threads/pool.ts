/**
 * A pool of threads that start on demand and end when they are idle. Threads keep state, such as
 * connections, so a caller acquires one for a whole transfer.
 *
 * Invariant: no work depends on the pool. If it has no thread, the caller does the work itself.
 */
import { isMainThread, parentPort, type Worker, workerData } from "node:worker_threads";
import { WeirError } from "../errors.ts";
import type { Logger } from "../logger.ts";
import { assertRelease, runningRelease, startThread } from "../os/threads.ts";
import { Channel, type Functions } from "./channel.ts";
import { policies } from "../retry/policies.ts";
import { Retry } from "../retry/retry.ts";

/**
 * A small young generation makes V8 free a thread's buffers early. The old generation normally holds
 * a few MiB; its limit only ends a thread that leaks.
 */
const resourceLimits = { maxYoungGenerationSizeMb: 6, maxOldGenerationSizeMb: 256 };

/** Only its end returns all of a thread's memory, so all but the oldest end soon after a load. */
const sweepMs = 4000;

export interface ThreadPoolOptions {
  /** The threads' entry point, which calls `serveThread`. scripts/build.sh must list it. */
  readonly module: string;
  /** The name of the threads, in the kernel and in the log. Default: "data". */
  readonly name?: string;
  readonly maxThreads: number;
  /** Returns the settings for a new thread. */
  readonly settings: () => unknown;
  /** The functions that the threads can call. */
  readonly functions: object;
  readonly logger: Logger;
  /** The oldest thread ends after this long without work. Default: 5 min. */
  readonly idleMs?: number | undefined;
}

/** The functions that every pool offers to its threads. */
interface PoolFunctions {
  started(): void;
  log(level: keyof Logger, fields: object, message: string): void;
}

export class PoolThread<Remote extends Functions<Remote>> extends Channel<Remote> {
  /** The number of callers that have acquired this thread and not released it. */
  users = 0;
  /** The sweeps that have found it unused since its last use. */
  idleSweeps = 0;
  /** Equally used threads take turns. */
  lastTurn = 0;
  readonly ended: Promise<void>;
  readonly #worker: Worker;

  constructor(worker: Worker) {
    super(worker);
    this.#worker = worker;
    this.ended = new Promise((resolve) => worker.once("exit", resolve)).then(() =>
      this.fail(new WeirError("Unavailable", "Cannot move data: the data thread has ended")),
    );
  }

  acquire(): this {
    this.idleSweeps = 0;
    if (this.users++ === 0) this.#worker.ref();
    return this;
  }

  /** Ends one use. An unused thread does not keep the process alive. */
  release(): void {
    if (--this.users === 0) this.#worker.unref();
  }

  /** Ends the thread at once. Its calls fail. */
  terminate(): Promise<void> {
    void this.#worker.terminate();
    return this.ended;
  }
}

export class ThreadPool<Remote extends Functions<Remote>> {
  /** All threads, including those that are starting or ending. */
  readonly threads = new Set<PoolThread<Remote>>();
  readonly #options: ThreadPoolOptions;
  /** The threads that accept work, oldest first. */
  readonly #ready = new Set<PoolThread<Remote>>();
  /** Ends when the thread that is starting is ready or has failed. */
  #starting: Promise<void> | undefined;
  #turns = 0;
  readonly #starts = new Retry(policies.background);
  #nextStartMs = 0;
  #sweeper: NodeJS.Timeout | undefined;
  #isClosed = false;

  constructor(options: ThreadPoolOptions) {
    this.#options = options;
  }

  /**
   * Returns the least used thread, which the caller must `release`, or undefined if none is ready.
   * Starts another thread if all are in use. Only the oldest `limit` threads are considered.
   */
  acquire(limit = Infinity): PoolThread<Remote> | undefined {
    const thread = this.#leastUsed(limit);
    if (thread?.users !== 0 && this.threads.size < limit) this.#grow();
    if (thread === undefined) return undefined;
    thread.lastTurn = ++this.#turns;
    return thread.acquire();
  }

  /** Like `acquire`, for long transfers: waits for an unused thread if the pool can start one. */
  async acquireForLong(): Promise<PoolThread<Remote> | undefined> {
    while (this.#leastUsed()?.users !== 0) {
      this.#grow();
      if (this.#starting === undefined) break;
      await this.#starting;
    }
    return this.acquire();
  }

  /** Ends all threads, whose calls fail. New ones start on demand. */
  async restart(): Promise<void> {
    this.#ready.clear();
    await Promise.all([...this.threads].map((thread) => thread.terminate()));
  }

  close(): Promise<void> {
    this.#isClosed = true;
    clearInterval(this.#sweeper);
    return this.restart();
  }

  #leastUsed(limit = Infinity): PoolThread<Remote> | undefined {
    let least: PoolThread<Remote> | undefined;
    for (const each of this.#ready) {
      if (limit-- <= 0) break;
      if (!least || (each.users - least.users || each.lastTurn - least.lastTurn) < 0) least = each;
    }
    return least;
  }

  #grow(): void {
    if (this.threads.size >= this.#options.maxThreads || this.#starting !== undefined) return;
    if (this.#isClosed || performance.now() < this.#nextStartMs) return;
    const { idleMs = 300_000 } = this.#options;
    const everyMs = Math.min(idleMs, sweepMs);
    this.#sweeper ??= setInterval(() => this.#endIdle(idleMs / everyMs), everyMs).unref();
    this.#starting = this.#start()
      .catch((error: unknown) => this.#onFailure(error))
      .finally(() => (this.#starting = undefined));
  }

  async #start(): Promise<void> {
    const { module, name = "data", settings, functions, logger } = this.#options;
    const data = { release: runningRelease, settings: settings() };
    // Piping each thread's output to the program's would make Node warn of too many listeners.
    const output = { stdout: true, stderr: true };
    const worker = startThread(module, {
      name,
      workerData: data,
      resourceLimits,
      ...output,
    });
    const thread = new PoolThread<Remote>(worker);
    this.threads.add(thread);
    worker.on("error", (error) => this.#onFailure(error));
    await new Promise<void>((resolve) => {
      const own: PoolFunctions = {
        started: () => {
          this.#ready.add(thread);
          worker.unref();
          logger.info({ threads: this.threads.size }, `${name} thread started`);
          resolve();
        },
        log: (level, fields, message) => logger[level](fields, message),
      };
      thread.listen({ ...functions, ...own });
      worker.once("exit", () => {
        this.threads.delete(thread);
        this.#ready.delete(thread);
        resolve();
      });
    });
  }

  #onFailure(err: unknown): void {
    this.#options.logger.error({ err }, "data thread failed; other threads take over its work");
    this.#nextStartMs = performance.now() + this.#starts.nextPauseMs();
  }

  #endIdle(maxSweepsOfOldest: number): void {
    const [oldest] = this.#ready;
    for (const thread of this.#ready) {
      if (thread.users > 0 || thread.idleSweeps++ < (thread === oldest ? maxSweepsOfOldest : 1))
        continue;
      this.#ready.delete(thread);
      void thread.terminate();
    }
    if (this.threads.size > 0) return;
    clearInterval(this.#sweeper);
    this.#sweeper = undefined;
  }
}

export interface ThreadContext<Settings, Main extends Functions<Main>> {
  readonly settings: Settings;
  readonly main: Channel<Main>;
  /** Writes to the pool's logger. */
  readonly logger: Logger;
}

/** Runs a thread of a pool. `create` returns the functions that the main thread can call. */
export function serveThread<Settings, Main extends Functions<Main>>(
  create: (context: ThreadContext<Settings, Main>) => object,
): void {
  // The build loads each entry point once, to make its code cache.
  if (isMainThread) return;
  const { release, settings } = workerData as { release: string; settings: Settings };
  assertRelease(release, "Cannot start a data thread");
  const main = new Channel<Main>(parentPort!);
  const pool = new Channel<PoolFunctions>(parentPort!);
  const at = (level: keyof Logger) => (fields: object, message: string) =>
    pool.notify("log", level, fields, message);
  const logger = { debug: at("debug"), info: at("info"), warn: at("warn"), error: at("error") };
  main.listen(create({ settings, main, logger }));
  pool.notify("started");
}
