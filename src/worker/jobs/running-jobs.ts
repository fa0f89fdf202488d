/**
 * The jobs that run here, by the epochs of their attempts. Nobody sees what a job writes before a leader commits it, so it goes on
 * when the term ends in which it was begun: the next leader asks for the same attempt and gets its end.
 *
 * Invariants
 * 1. An attempt runs once, however often and by however many leaders it is handed over.
 * 2. What no leader asks for is ended after `keptMs`, and its result is forgotten. So is a result that one took: that leader may
 *    be gone before it is committed.
 */
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { WriteId } from "../../lib/ids.ts";
import type { TaskResult } from "../../rpc/protocol/tasks.ts";
import type { RunJobTask } from "./attempt.ts";

/** Longer than elections take, and than a leader takes to find what was in flight. */
const keptMs = 60_000;

export interface JobRun {
  readonly epoch: WriteId;
  readonly abort: AbortController;
  /** Set when the job has ended; for the task that asked last. */
  result: TaskResult | undefined;
}

interface Known extends JobRun {
  taskId: number;
  /** Takes back that it is to be forgotten. */
  keep: () => void;
}

export class RunningJobs {
  readonly #clock: Clock;
  readonly #onResult: () => void;
  readonly #byEpoch = new Map<WriteId, Known>();

  constructor(clock: Clock, onResult: () => void) {
    this.#clock = clock;
    this.#onResult = onResult;
  }

  /** The run of the task's attempt, which begins with `execute` unless it was begun before. */
  take(task: RunJobTask, execute: (signal: AbortSignal) => Promise<TaskResult>): JobRun {
    const { taskId, epoch } = task;
    const known = this.#byEpoch.get(epoch);
    if (known !== undefined) {
      known.keep();
      known.taskId = taskId;
      if (known.result !== undefined) known.result = { ...known.result, taskId };
      return known;
    }
    const abort = new AbortController();
    const run: Known = { epoch, abort, taskId, result: undefined, keep: () => undefined };
    this.#byEpoch.set(epoch, run);
    const result =
      task.resume === true ? Promise.resolve(unknownAttempt(task)) : execute(abort.signal);
    void result.then((answer) => {
      run.result = { ...answer, taskId: run.taskId };
      this.#onResult();
    });
    return run;
  }

  /** Nobody waits for the run any more, for now. */
  leave({ epoch }: JobRun): void {
    const run = this.#byEpoch.get(epoch);
    if (run === undefined) return;
    run.keep();
    run.keep = this.#clock.after(keptMs, () => {
      this.#byEpoch.delete(epoch);
      run.abort.abort(new WeirError("Cancelled", "No leader asks for the job any more"));
    });
  }

  /** Ends all that runs. */
  stop(error: WeirError): void {
    for (const { abort, keep } of this.#byEpoch.values()) {
      keep();
      abort.abort(error);
    }
  }
}

function unknownAttempt({ taskId, epoch }: RunJobTask): TaskResult {
  const message = `Cannot go on with attempt ${epoch}: this worker does not run it`;
  return { kind: "failed", taskId, code: "NotFound", message };
}
