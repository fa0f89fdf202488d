/**
 * Tracks this worker's running tasks and their unacknowledged results.
 *
 * Invariants
 * 1. Tasks from an old term are rejected or cancelled, because the new leader may have issued
 *    conflicting ones. Only jobs continue (worker/jobs/running-jobs.ts).
 * 2. A write-back operation has one attempt at a time, and needs the worker's write-back lease
 *    (worker/writeback/lease.ts). Attempts that are hung or from an old term are reported in
 *    `ending`, so that the leader waits for them.
 * 3. A finished write-back task that arrives again gets its cached result. The leader may have
 *    resent it while the result was on its way.
 */
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { WeirError } from "../../lib/errors.ts";
import type { MountId, WritebackOpId } from "../../lib/ids.ts";
import { mountUsedBy, opsOf, type RunJobTask, type Task } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import type { HeartbeatReply } from "../../rpc/protocol/worker/heartbeats.ts";
import { keepingOpsOf } from "../../rpc/protocol/worker/local-files.ts";
import { obsolete } from "../../ufs/errors.ts";
import { RetryHistory } from "./retry-history.ts";
import { WritebackLease } from "../writeback/lease.ts";
import { type JobRun, RunningJobs } from "../jobs/running-jobs.ts";
import type { Attempt } from "../mounts/attempt.ts";

interface Running {
  readonly term: number;
  readonly abort: AbortController;
  readonly isLookup?: true;
  readonly mount?: MountId | undefined;
  /** Set once the task has finished. */
  result: TaskResult | undefined;
}

/** Number of results cached for redelivered tasks. */
const maxCachedResults = 1000;
/** The limits of a heartbeat's `formerOps`. A new leader starts with the operations that were running. */
const maxFormerOps = 1000;
const formerOpsMs = 30_000;

/** The latest unfinished attempt of a write-back operation. */
interface WritebackEntry {
  readonly running: Running;
  /** Resolves when the attempt and all its UFS calls have ended. */
  readonly ended: Promise<unknown>;
  /** The attempt has returned a result, but a UFS call is still running. */
  hangs: boolean;
}

/** The task-related fields of a heartbeat response. */
export type Orders = Pick<HeartbeatReply, "term" | "tasks" | "cancelled" | "writebackLeaseMs">;

export class WorkerTasks {
  readonly retries: RetryHistory;
  readonly #execute: (task: Task, attempt: Attempt) => Promise<TaskResult>;
  readonly #onResult: () => void;
  readonly #running = new Map<number, Running | JobRun>();
  readonly #jobs: RunningJobs;
  readonly #writeback = new Map<WritebackOpId, WritebackEntry>();
  /**
   * Write-back results already delivered to the current leader, kept in case it resends the task.
   */
  readonly #answered = lru<number, TaskResult>(maxCachedResults);
  /** The latest operations on local files. */
  readonly #localOps = lru<WritebackOpId, true>(maxFormerOps);
  #former: { readonly ops: WritebackOpId[]; readonly untilMs: number } | undefined;
  readonly #clock: Clock;
  readonly #lease: WritebackLease;
  readonly #isLimited: ((mount: MountId) => boolean) | undefined;
  #term = 0;

  constructor(options: {
    execute: (task: Task, attempt: Attempt) => Promise<TaskResult>;
    /** Called when a result is ready for delivery. */
    onResult: () => void;
    clock: Clock;
    /** Returns whether a mount has rate limits. Its tasks then take no slots. */
    isLimited?: ((mount: MountId) => boolean) | undefined;
  }) {
    this.#clock = options.clock;
    this.#isLimited = options.isLimited;
    this.#execute = options.execute;
    this.#onResult = options.onResult;
    this.retries = new RetryHistory(options.clock);
    this.#jobs = new RunningJobs(options.clock, options.onResult);
    this.#lease = new WritebackLease(options.clock, (error) => {
      for (const { running } of this.#writeback.values()) running.abort.abort(error);
    });
  }

  /** The highest leader term seen. */
  get term(): number {
    return this.#term;
  }

  /** Number of tasks that are running or have undelivered results, except jobs and lookups. */
  get usedSlots(): number {
    const takesSlot = ({ isLookup, mount }: Running) =>
      !isLookup && (mount === undefined || this.#isLimited?.(mount) !== true);
    return [...this.#running.values()].filter((each) => !isJob(each) && takesSlot(each)).length;
  }

  /** Ids of all tasks that are running or have undelivered results. */
  get ids(): number[] {
    return [...this.#running.keys()];
  }

  /**
   * Unfinished write-back operations that are hung or were started by an earlier leader. They may
   * still change the UFS, so the current leader must wait for them.
   */
  get ending(): WritebackOpId[] {
    return [...this.#writeback]
      .filter(([, { running, hangs }]) => hangs || running.term < this.#term)
      .map(([op]) => op);
  }

  get formerOps(): WritebackOpId[] | undefined {
    const { ops = [], untilMs = 0 } = this.#former ?? {};
    return ops.length > 0 && this.#clock.monotonicMs() < untilMs ? ops : undefined;
  }

  /** Advances to `term` if it is newer. Tasks from earlier leaders are rejected from then on. */
  follow(term: number): void {
    if (term > this.#term) this.#supersede(term);
  }

  /**
   * Starts and cancels tasks as a heartbeat response directs. `sentMs` is the monotonic time at
   * which the heartbeat was sent. Returns false if the response is from an old leader term.
   */
  take(orders: Orders, sentMs: number): boolean {
    if (orders.term < this.#term) return false;
    this.follow(orders.term);
    this.#lease.extend(sentMs, orders.writebackLeaseMs);
    for (const taskId of orders.cancelled ?? []) {
      this.#running.get(taskId)?.abort.abort(obsolete("The leader cancelled the task"));
    }
    for (const task of orders.tasks) this.#start(task);
    return true;
  }

  /** Starts a task whose result the caller delivers. Returns undefined if it is running already. */
  startLookup(task: Task): Promise<TaskResult> | undefined {
    if (this.#running.has(task.taskId)) return undefined;
    const abort = new AbortController();
    const running: Running = { term: this.#term, abort, result: undefined, isLookup: true };
    this.#running.set(task.taskId, running);
    return this.#run(task, running);
  }

  endLookup(taskId: number): void {
    this.#running.delete(taskId);
  }

  /** Returns up to `limit` undelivered results. */
  results(limit: number): TaskResult[] {
    const done: TaskResult[] = [];
    for (const { result } of this.#running.values()) {
      if (result !== undefined && done.push(result) >= limit) break;
      // Several trees could exceed the size limit of a message.
      if (result?.kind === "listedTree") break;
    }
    return done;
  }

  /** Marks results as acknowledged by the leader. */
  delivered(results: readonly TaskResult[]): void {
    for (const result of results) {
      const running = this.#running.get(result.taskId);
      if (running?.result !== result) continue;
      this.#running.delete(result.taskId);
      if (isJob(running)) this.#jobs.leave(running);
      if (!["ufsDone", "staged", "failed"].includes(result.kind)) continue;
      this.#answered.set(result.taskId, result);
    }
  }

  /** Cancels all running tasks. */
  stop(error: WeirError): void {
    for (const { abort } of this.#running.values()) abort.abort(error);
    this.#jobs.stop(error);
    this.#lease.close();
  }

  #supersede(term: number): void {
    this.#term = term;
    this.#lease.restart();
    this.#answered.clear();
    const untilMs = this.#clock.monotonicMs() + formerOpsMs;
    this.#former = { ops: [...this.#localOps.keys()], untilMs };
    for (const [taskId, running] of this.#running) {
      if (isJob(running)) this.#jobs.leave(running);
      else running.abort.abort(superseded(running));
      this.#running.delete(taskId);
    }
  }

  #start(task: Task): void {
    // Ignore a duplicate of a running task.
    if (this.#running.has(task.taskId)) return;
    if (task.kind === "runJob") {
      this.#startJob(task);
      return;
    }
    const running: Running = {
      term: this.#term,
      abort: new AbortController(),
      result: undefined,
      mount: mountUsedBy(task),
    };
    this.#running.set(task.taskId, running);
    const writesUfs = task.kind === "writebackOp" || task.kind === "stage";
    const answered = writesUfs ? this.#answered.get(task.taskId) : undefined;
    if (answered !== undefined) {
      running.result = answered;
      this.#onResult();
      return;
    }
    const result =
      task.kind === "writebackOp" ? this.#runWriteback(task, running) : this.#run(task, running);
    void result.then((answer) => {
      running.result = answer;
      this.#onResult();
    });
  }

  #startJob(task: RunJobTask): void {
    const free = { permit: () => undefined, onStillRunning: () => undefined };
    const run = this.#jobs.take(task, (signal) => this.#execute(task, { signal, ...free }));
    // The leader may reissue a running job under a new task id. Forget the job's old task ids.
    for (const [taskId, each] of this.#running) if (each === run) this.#running.delete(taskId);
    this.#running.set(task.taskId, run);
    if (run.result !== undefined) this.#onResult();
  }

  #run(
    task: Task,
    running: Running,
    onStillRunning: Attempt["onStillRunning"] = () => undefined,
  ): Promise<TaskResult> {
    const permit = () => this.#permit(running);
    const attempt = { signal: running.abort.signal, permit, onStillRunning };
    if (task.kind !== "writebackOp") return this.#execute(task, attempt);
    return this.retries.record(task, (onProgress) =>
      this.#execute(task, { ...attempt, onProgress }),
    );
  }

  /** Runs a write-back task once earlier attempts and their UFS calls have ended. */
  #runWriteback(
    task: Extract<Task, { kind: "writebackOp" }>,
    running: Running,
  ): Promise<TaskResult> {
    const ops = opsOf(task);
    if (task.ctimes !== undefined)
      for (const op of keepingOpsOf(task)) this.#localOps.set(op, true);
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
        ? { ...answer, isStillRunning: true }
        : answer;
    });
  }

  #permit(running: Running): void {
    running.abort.signal.throwIfAborted();
    if (running.term !== this.#term) throw superseded(running);
    this.#lease.check();
  }
}

function superseded({ term }: Running): WeirError {
  const reason = `a leader was elected after it was assigned in term ${term}`;
  return new WeirError("Cancelled", `The task was cancelled: ${reason}`);
}

function isJob(running: Running | JobRun): running is JobRun {
  return "epoch" in running;
}
