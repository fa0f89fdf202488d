/**
 * The tasks that leaders gave this worker: those in flight, and the results that no leader has taken yet.
 *
 * Invariants
 * 1. Tasks of a term that is over are refused, and those in flight are ended: a later leader may have asked another
 *    worker for the opposite. Jobs alone go on (worker/jobs/running-jobs.ts).
 * 2. A side effect on a store is in flight once at a time, and goes on only while the leader that asked for it is heard of
 *    (worker/writeback/lease.ts). What leaders must wait for, since it cannot be called back, is in `ending`: what an earlier one
 *    asked for, and what hangs in a store that does not answer.
 * 3. A side effect that is handed over again after it was answered is not done again, but answered again: the hand-over and
 *    the answer may have crossed.
 */
import type { Clock } from "../../lib/clock.ts";
import { dropOldest } from "../../lib/collections/drop-oldest.ts";
import { WeirError } from "../../lib/errors.ts";
import type { WritebackOpId } from "../../lib/ids.ts";
import {
  type BlockSpan,
  type HeartbeatReply,
  opsOf,
  type Task,
  type TaskResult,
} from "../../rpc/protocol/tasks.ts";
import type { CopyTask } from "./replicate-task.ts";
import { WritebackLease } from "../writeback/lease.ts";
import type { RunJobTask } from "../jobs/attempt.ts";
import { type JobRun, RunningJobs } from "../jobs/running-jobs.ts";
import type { Attempt } from "./executor.ts";

interface Running {
  readonly term: number;
  readonly abort: AbortController;
  /** Set when it is done and not delivered. */
  result: TaskResult | undefined;
}

/** Answers about side effects that are kept for when their tasks are handed over again. */
const keptAnswers = 1000;

/** The latest attempt of a side effect that has not ended. */
interface WritebackEntry {
  readonly running: Running;
  /** Resolves when nothing goes on any more, in the store neither. */
  readonly ended: Promise<unknown>;
  /** It was answered, and goes on. */
  hangs: boolean;
}

/** What a leader says of tasks. */
export type Orders = Pick<HeartbeatReply, "term" | "tasks" | "cancelled" | "writebackLeaseMs">;

export class WorkerTasks {
  readonly #execute: (task: Task, attempt: Attempt) => Promise<TaskResult>;
  readonly #onResult: () => void;
  readonly #running = new Map<number, Running | JobRun>();
  readonly #jobs: RunningJobs;
  readonly #writeback = new Map<WritebackOpId, WritebackEntry>();
  /** That have not ended: one that is to end does so with the block that is on its way. */
  readonly #replicas = new Map<CopyTask, Running>();
  /** Of this term, delivered ones. */
  readonly #answered = new Map<number, TaskResult>();
  readonly #lease: WritebackLease;
  #term = 0;

  constructor(options: {
    execute: (task: Task, attempt: Attempt) => Promise<TaskResult>;
    /** There are results to deliver. */
    onResult: () => void;
    clock: Clock;
  }) {
    this.#execute = options.execute;
    this.#onResult = options.onResult;
    this.#jobs = new RunningJobs(options.clock, options.onResult);
    this.#lease = new WritebackLease(options.clock, (error) => {
      for (const { running } of this.#writeback.values()) running.abort.abort(error);
    });
  }

  /** The latest term of a leader that was heard of. */
  get term(): number {
    return this.#term;
  }

  /** Tasks that are no jobs: in flight, or with results to deliver. */
  get besidesJobs(): number {
    let count = 0;
    for (const running of this.#running.values()) if (!isJob(running)) count++;
    return count;
  }

  /** Of all tasks in flight, and of those with results to deliver. */
  get ids(): number[] {
    return [...this.#running.keys()];
  }

  /** Side effects that go on here though nobody waits for their results. */
  get ending(): WritebackOpId[] {
    return [...this.#writeback]
      .filter(([, { running, hangs }]) => hangs || running.term < this.#term)
      .map(([op]) => op);
  }

  /** There was a leader of this term: none of before is obeyed, by a process that has just begun neither. */
  follow(term: number): void {
    if (term > this.#term) this.#supersede(term);
  }

  /** Takes what a leader answered to a request that was sent at `sentMs` (monotonic). False: its term is over. */
  take(orders: Orders, sentMs: number): boolean {
    if (orders.term < this.#term) return false;
    this.follow(orders.term);
    this.#lease.extend(sentMs, orders.writebackLeaseMs);
    for (const taskId of orders.cancelled ?? []) {
      const error = new WeirError("Cancelled", "It is not wanted any more");
      this.#running.get(taskId)?.abort.abort(error);
    }
    for (const task of orders.tasks) this.#start(task);
    return true;
  }

  /** Blocks of which some may still come, for leaders that are none any more. */
  get arriving(): BlockSpan[] {
    return [...this.#replicas]
      .filter(([, { term }]) => term < this.#term)
      .map(([{ inode, writeId, blocks }]) => {
        return { inode, writeId, ...(blocks ?? { from: 0, to: Number.MAX_SAFE_INTEGER }) };
      });
  }

  /** The first `limit` results that no leader has taken. */
  results(limit: number): TaskResult[] {
    const done: TaskResult[] = [];
    for (const { result } of this.#running.values()) {
      if (result !== undefined && done.push(result) >= limit) break;
    }
    return done;
  }

  /** A leader took these results. */
  delivered(results: readonly TaskResult[]): void {
    for (const result of results) {
      const running = this.#running.get(result.taskId);
      if (running?.result !== result) continue;
      this.#running.delete(result.taskId);
      if (isJob(running)) this.#jobs.leave(running);
      if (!["ufsDone", "staged", "failed"].includes(result.kind)) continue;
      this.#answered.set(result.taskId, result);
      dropOldest(this.#answered, keptAnswers);
    }
  }

  /** Ends what is in flight. */
  stop(error: WeirError): void {
    for (const { abort } of this.#running.values()) abort.abort(error);
    this.#jobs.stop(error);
    this.#lease.close();
  }

  #supersede(term: number): void {
    this.#term = term;
    this.#lease.restart();
    this.#answered.clear();
    for (const [taskId, running] of this.#running) {
      if (isJob(running)) this.#jobs.leave(running);
      else running.abort.abort(new WeirError("Cancelled", `Term ${running.term} is over`));
      this.#running.delete(taskId);
    }
  }

  #start(task: Task): void {
    // The leader may hand over a task twice; the one in flight answers for both.
    if (this.#running.has(task.taskId)) return;
    if (task.kind === "runJob") {
      this.#startJob(task);
      return;
    }
    const running: Running = { term: this.#term, abort: new AbortController(), result: undefined };
    this.#running.set(task.taskId, running);
    const writesUfs = task.kind === "writebackOp" || task.kind === "stage";
    const answered = writesUfs ? this.#answered.get(task.taskId) : undefined;
    if (answered !== undefined) {
      running.result = answered;
      this.#onResult();
      return;
    }
    const result =
      task.kind === "writebackOp" ? this.#affect(task, running) : this.#run(task, running);
    if (task.kind === "copyBlockFile") this.#replicas.set(task, running);
    void result.then((answer) => {
      if (task.kind === "copyBlockFile") this.#replicas.delete(task);
      running.result = answer;
      this.#onResult();
    });
  }

  #startJob(task: RunJobTask): void {
    const free = { permit: () => undefined, outlives: () => undefined };
    const run = this.#jobs.take(task, (signal) => this.#execute(task, { signal, ...free }));
    // The task by which it was handed over before is nobody's any more.
    for (const [taskId, each] of this.#running) if (each === run) this.#running.delete(taskId);
    this.#running.set(task.taskId, run);
    if (run.result !== undefined) this.#onResult();
  }

  #run(
    task: Task,
    running: Running,
    outlives: Attempt["outlives"] = () => undefined,
  ): Promise<TaskResult> {
    const permit = () => this.#permit(running);
    return this.#execute(task, { signal: running.abort.signal, permit, outlives });
  }

  /** Starts side effects when the attempts before them have ended, in the store as well. */
  #affect(task: Extract<Task, { kind: "writebackOp" }>, running: Running): Promise<TaskResult> {
    const ops = opsOf(task);
    const before = Promise.all(ops.map(async (op) => this.#writeback.get(op)?.ended));
    const hanging: Promise<unknown>[] = [];
    const result = before.then(() =>
      this.#run(task, running, (ended) => {
        hanging.push(ended);
      }),
    );
    const ended = result.then(() => Promise.allSettled(hanging));
    const writebackEntry: WritebackEntry = { running, ended, hangs: false };
    for (const op of ops) this.#writeback.set(op, writebackEntry);
    void ended.then(() => {
      for (const op of ops)
        if (this.#writeback.get(op) === writebackEntry) this.#writeback.delete(op);
    });
    return result.then((answer) => {
      writebackEntry.hangs = hanging.length > 0;
      return answer.kind === "failed" && writebackEntry.hangs
        ? { ...answer, goesOn: true }
        : answer;
    });
  }

  #permit({ term, abort }: Running): void {
    abort.signal.throwIfAborted();
    if (term !== this.#term) throw new WeirError("Cancelled", `Term ${term} is over`);
    this.#lease.check();
  }
}

/** A job is of no term. */
function isJob(running: Running | JobRun): running is JobRun {
  return "epoch" in running;
}
