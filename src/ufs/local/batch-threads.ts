/**
 * Runs the system calls for many small files of one local UFS in a thread (batch-steps.ts). Handing
 * each call to libuv's pool costs several times as much CPU as the call itself. One thread is
 * enough for a fast disk; more are added while steps have to wait, as on a network file system.
 *
 * Invariant: a step resolves only when no thread is running it, so the caller may then close the
 * directories that its paths refer to.
 */
import type { Worker } from "node:worker_threads";
import { runningRelease, startThread } from "../../lib/os/threads.ts";
import type { BatchSteps } from "./batch-steps.ts";

const maxThreads = 8;
/** A thread is added each time the queue has been nonempty for this long. */
const growthIntervalMs = 1000;
const idleTimeoutMs = 30_000;

interface Job {
  readonly request: { readonly step: keyof BatchSteps; readonly items: unknown };
  readonly resolve: (results: never[]) => void;
}

interface Thread {
  readonly worker: Worker;
  readonly idleTimer: NodeJS.Timeout;
  job?: Job | undefined;
}

export class BatchThreads {
  readonly #threads = new Set<Thread>();
  readonly #queue: Job[] = [];
  #growthTimer: NodeJS.Timeout | undefined;

  /** Returns a result for each item, or no results if the thread fails. Never rejects. */
  run<Step extends keyof BatchSteps>(
    step: Step,
    items: Parameters<BatchSteps[Step]>[0],
  ): Promise<ReturnType<BatchSteps[Step]>[number][]> {
    return new Promise((resolve) => {
      this.#queue.push({ request: { step, items }, resolve });
      this.#dispatch();
    });
  }

  #dispatch({ mayGrow = this.#threads.size === 0 } = {}): void {
    if (mayGrow && this.#queue.length > 0 && this.#threads.size < maxThreads) this.#addThread();
    for (const thread of this.#threads) {
      if (thread.job !== undefined || this.#queue.length === 0) continue;
      thread.job = this.#queue.shift()!;
      thread.worker.ref();
      thread.worker.postMessage(thread.job.request);
    }
    if (this.#queue.length > 0) {
      this.#growthTimer ??= setInterval(() => this.#dispatch({ mayGrow: true }), growthIntervalMs);
    } else {
      clearInterval(this.#growthTimer);
      this.#growthTimer = undefined;
    }
  }

  #addThread(): void {
    let worker: Worker;
    try {
      worker = startThread("ufs/local/batch-steps", { name: "ufs", workerData: runningRelease });
    } catch {
      // No more threads can be started. If there are none at all, end the queued jobs with empty
      // results.
      if (this.#threads.size === 0) for (const job of this.#queue.splice(0)) job.resolve([]);
      return;
    }
    const idleTimer = setTimeout(() => {
      if (thread.job === undefined && this.#threads.delete(thread)) void worker.terminate();
    }, idleTimeoutMs).unref();
    const thread: Thread = { worker, idleTimer };
    this.#threads.add(thread);
    worker.on("message", (results: never[]) => this.#finish(thread, results));
    worker.on("error", (error: Error) => process.emitWarning(error));
    worker.once("exit", () => {
      this.#threads.delete(thread);
      this.#finish(thread, []);
    });
  }

  #finish(thread: Thread, results: never[]): void {
    thread.job?.resolve(results);
    thread.job = undefined;
    thread.worker.unref();
    thread.idleTimer.refresh();
    this.#dispatch();
  }
}
