/**
 * Tracks the job attempts on this worker by their unique id (epoch). A job keeps running when the
 * leader changes, and reports to the new leader. Otherwise a long job might never finish. This is
 * safe because its outputs are invisible until a leader commits them.
 *
 * Invariants
 * 1. An attempt runs once, no matter how many times or by which leaders it is assigned.
 * 2. An attempt whose result no leader waits for is cancelled after `retentionMs`. A delivered
 *    result is retained equally long, because the leader may fail before committing it.
 */
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { WriteId } from "../../lib/ids.ts";
import type { RunJobTask } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";

/**
 * How long to keep an attempt that no leader is waiting for. This leaves time for an election and
 * for the new leader to find the attempt.
 */
const retentionMs = 60_000;

export interface JobRun {
  readonly epoch: WriteId;
  readonly abort: AbortController;
  /**
   * The job's result, once it has ended. Its `taskId` is that of the latest request for this job,
   * which may come from a new leader.
   */
  result: TaskResult | undefined;
}

interface Known extends JobRun {
  taskId: number;
  cancelExpiry: () => void;
}

export class RunningJobs {
  readonly #clock: Clock;
  readonly #onResult: () => void;
  readonly #byEpoch = new Map<WriteId, Known>();

  constructor(clock: Clock, onResult: () => void) {
    this.#clock = clock;
    this.#onResult = onResult;
  }

  /**
   * Starts the job attempt with `execute`, or returns the existing record if it was started before.
   */
  take(task: RunJobTask, execute: (signal: AbortSignal) => Promise<TaskResult>): JobRun {
    const { taskId, epoch } = task;
    const known = this.#byEpoch.get(epoch);
    if (known !== undefined) {
      known.cancelExpiry();
      known.taskId = taskId;
      if (known.result !== undefined) known.result = { ...known.result, taskId };
      return known;
    }
    const abort = new AbortController();
    const run: Known = { epoch, abort, taskId, result: undefined, cancelExpiry: () => undefined };
    this.#byEpoch.set(epoch, run);
    const result =
      task.resume === true ? Promise.resolve(unknownAttempt(task)) : execute(abort.signal);
    void result.then((answer) => {
      run.result = { ...answer, taskId: run.taskId };
      this.#onResult();
    });
    return run;
  }

  /**
   * Called when no leader is waiting for the job any more. Cancels and forgets it after
   * `retentionMs`, unless a leader asks for it again.
   */
  leave({ epoch }: JobRun): void {
    const run = this.#byEpoch.get(epoch);
    if (run === undefined) return;
    run.cancelExpiry();
    run.cancelExpiry = this.#clock.after(retentionMs, () => {
      this.#byEpoch.delete(epoch);
      run.abort.abort(
        new WeirError(
          "Cancelled",
          "The leader changed, and no new leader took over the job in time",
        ),
      );
    });
  }

  /** Cancels all running jobs. */
  stop(error: WeirError): void {
    for (const { abort, cancelExpiry } of this.#byEpoch.values()) {
      cancelExpiry();
      abort.abort(error);
    }
  }
}

function unknownAttempt({ taskId, epoch }: RunJobTask): TaskResult {
  const message = `Cannot resume attempt ${epoch}: it is not running on this worker`;
  return { kind: "failed", taskId, code: "NotFound", message };
}
