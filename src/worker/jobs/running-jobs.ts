/**
 * Tracks running jobs by attempt epoch. Outputs are invisible until committed, so a job can outlive
 * its leader term and deliver its result to the next leader.
 *
 * Invariants
 * 1. An attempt runs once, no matter how many times or by which leaders it is assigned.
 * 2. An attempt that no leader claims is cancelled after `retentionMs`. A delivered result is
 *    retained equally long, because the leader may fail before committing it.
 */
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { WriteId } from "../../lib/ids.ts";
import type { TaskResult } from "../../rpc/protocol/tasks.ts";
import type { RunJobTask } from "./attempt.ts";

/**
 * How long to keep an attempt that no leader is waiting for. This leaves time for an election and
 * for the new leader to find the attempt.
 */
const retentionMs = 60_000;

export interface JobRun {
  readonly epoch: WriteId;
  readonly abort: AbortController;
  /** Set when the job ends. Carries the id of the latest task for this attempt. */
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

  /** Returns the run for the task's attempt, starting it with `execute` if it is new. */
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

  /** Starts the expiry timer of a run that no task is waiting for. */
  leave({ epoch }: JobRun): void {
    const run = this.#byEpoch.get(epoch);
    if (run === undefined) return;
    run.cancelExpiry();
    run.cancelExpiry = this.#clock.after(retentionMs, () => {
      this.#byEpoch.delete(epoch);
      run.abort.abort(new WeirError("Cancelled", "No leader has claimed the job"));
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
