/**
 * Ends the resumable jobs of a stopping worker while it still sends heartbeats. The leader then
 * starts their next attempts only after their last checkpoints are saved.
 */
import { joinSignals, raced, withTimeout } from "../../../lib/abort.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { RunJobTask } from "../../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../rpc/protocol/worker/task-results.ts";

export class Preemption {
  readonly #stopping = new AbortController();
  readonly #running = new Set<Promise<TaskResult>>();

  /** Calls `run` with the signal that ends the job. */
  async run(
    { job }: RunJobTask,
    cancel: AbortSignal,
    run: (signal: AbortSignal) => Promise<TaskResult>,
  ): Promise<TaskResult> {
    if (job.resumable !== true) return run(cancel);
    // A refusal would make the leader use up the job's retries on this worker.
    if (this.#stopping.signal.aborted) return raced(new Promise(() => undefined), cancel);
    const { signal, unlink } = joinSignals(cancel, this.#stopping.signal);
    const running = run(signal);
    this.#running.add(running);
    try {
      return await running;
    } catch (error) {
      throw this.#stopping.signal.aborted ? this.#stopping.signal.reason : error;
    } finally {
      this.#running.delete(running);
      unlink();
    }
  }

  /** Terminates the jobs, and waits for their checkpoints. Never rejects. */
  async stop({ timeoutMs, signal }: { timeoutMs: number; signal: AbortSignal }): Promise<void> {
    this.#stopping.abort(new WeirError("Unavailable", "The worker is stopping"));
    const ended = Promise.allSettled(this.#running);
    await withTimeout(timeoutMs, signal, (limit) => raced(ended, limit)).catch(() => undefined);
  }
}
