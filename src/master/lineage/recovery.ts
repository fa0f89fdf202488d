/**
 * Recomputes lost files by rerunning recorded jobs on workers. Lives for one leader term; attempts,
 * failures and assignments are in the replicated state. A "run" covers all attempts of one job.
 *
 * Invariants
 * 1. Each lineage has at most one run at a time, however many readers request it.
 * 2. A job starts only when all its inputs are available. If a parent fails, its children never
 *    start and their waiters are notified immediately.
 * 3. Concurrent readers join existing runs, so missing data is searched for only once.
 * 4. Waiters see only permanent errors. Losing workers or replicas does not end a wait. When the
 *    leader term ends, waiters are redirected to the next leader.
 */
import { backoffMs } from "../../lib/backoff.ts";
import { sleepOn } from "../../lib/clock.ts";
import { type ErrorCode, hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, LineageId, WorkerId } from "../../lib/ids.ts";
import type { PlanStep } from "../../lineage/plan.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { FileLayout } from "../../rpc/protocol/namespace.ts";
import type { StateEvent } from "../state/core/context.ts";
import type { Lineage } from "../state/core/model.ts";
import { inodeOf, isAsRecorded, lineageOf } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";
import { shownPath } from "./attempt-verdict.ts";
import {
  type AttemptEnd,
  type JobAssignment,
  JobAttempts,
  type JobAttemptsOptions,
} from "./job-attempts.ts";
import {
  type JobHost,
  type JobNeeds,
  JobScheduler,
  type JobSlot,
  type JobSlotRequest,
} from "./job-scheduler.ts";
import { repeatWhileLeading } from "../runtime/leader-loop.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import { lineagesPage } from "../reads/listings.ts";
import { RecoveryHistory } from "./recovery-history.ts";
import { extentsPerInput, RecoverySurvey, type RecoverySurveyOptions } from "./recovery-survey.ts";
import { abortable } from "../runtime/signals.ts";
import { type Viewer, withRedactedError } from "./visibility.ts";

export interface RecoveryOptions
  extends RecoverySurveyOptions,
    Omit<JobAttemptsOptions, "propose" | "pause"> {
  /** Resolves with one result per command once applied. Rejects with `NotLeader` or `Busy`. */
  propose(commands: Command[]): Promise<readonly CommandResult[]>;
  /** Returns the workers that currently accept jobs. */
  hosts(): readonly JobHost[];
  /** Returns whether a worker that meets a job's requirements is live or may come back soon. */
  expectsWorkerFor(needs: JobNeeds): boolean;
  /** Returns the first `max` extents of a file's layout. The worker fetches the rest. */
  layoutOf(inode: InodeId, max: number): Promise<FileLayout>;
  /**
   * Delays a job's first run until recomputing its inputs, should they be lost, would take no
   * longer than the configured limit on recovery time.
   */
  untilMayRun(lineage: LineageId): Promise<void>;
  /**
   * Returns whether full cache tiers may soon have space because job outputs are being persisted.
   */
  readonly mayGetSpace: () => boolean;
  readonly leaderTerm: Pick<LeaderTerm, "signal">;
}

interface ReaderWait {
  readonly attemptTimeoutMs: number;
  readonly signal: AbortSignal;
  readonly viewer: Viewer;
}

/**
 * The outcome of a run. `inputsGone`: an input was lost and must be rebuilt first. `interrupted`:
 * attempts were interrupted through no fault of the job. `noWorker`: no worker accepted the job.
 */
type RunResult = "done" | "inputsGone" | "interrupted" | "noWorker";

/**
 * One execution of a recorded job, including all retries and the wait for the jobs that produce its
 * inputs (`parents`).
 */
interface JobRun {
  readonly ended: Promise<RunResult>;
  result: RunResult | undefined;
  readonly parents: readonly JobRun[];
  /** Whether a reader is waiting for the outputs. */
  isRead: boolean;
  /** The error that interrupted the last attempt through no fault of the job. */
  interruption: WeirError | undefined;
}

/**
 * Give up on a job after this many attempts were interrupted through no fault of the job. If a
 * caller is still waiting for its outputs, it is then planned and started again.
 */
const maxBlameless = 10;
/** Errors that may clear with time or on another worker. Others are reported to the caller. */
const transientCodes: readonly ErrorCode[] = [
  ...(["Unavailable", "Cancelled", "DeadlineExceeded", "Busy"] as const),
  // These mean that the worker no longer knows the job, or that an input changed or moved after its
  // location was looked up.
  ...(["NotFound", "Stale", "Corrupt", "Lost"] as const),
];
const firstPauseMs = 200;
const longestPauseMs = 5000;
/** A new leader scans all job records for running jobs. It pauses this long after each page. */
const pagePauseMs = 20;
const pageLimit = 500;

export class RecoveryService {
  readonly history: RecoveryHistory;
  readonly #options: RecoveryOptions;
  readonly #survey: RecoverySurvey;
  readonly #attempts: JobAttempts;
  readonly #scheduler: JobScheduler;
  readonly #runs = new Map<LineageId, JobRun>();
  /** For each file, the number of running or queued jobs that have it as an input. */
  readonly #inputs = new Map<InodeId, number>();
  /** Settles when the most recently started planning pass finishes. */
  #surveyed: Promise<unknown> = Promise.resolve();

  constructor(options: RecoveryOptions) {
    this.#options = options;
    this.history = new RecoveryHistory(options);
    this.#survey = new RecoverySurvey(options);
    this.#scheduler = new JobScheduler(options);
    this.#attempts = new JobAttempts({
      ...options,
      propose: (command) => this.#propose(command),
      pause: (delayMs) => this.#pause(delayMs),
    });
  }

  /** Handles the events of an applied log entry. */
  applied(events: readonly StateEvent[]): void {
    for (const event of events) {
      if (event.kind === "lineageChanged") this.#attempts.changed(event.lineage);
    }
  }

  /** Returns whether the job is running or queued. */
  isActive(lineage: LineageId): boolean {
    return this.#runs.has(lineage);
  }

  /** Returns whether a running or queued job reads the file. */
  isInput(inode: InodeId): boolean {
    return this.#inputs.has(inode);
  }

  /**
   * Recomputes a file if any of it is missing. Returns the number of jobs that ran.
   * @throws WeirError `Lost` if the file cannot be rebuilt; `JobFailed` with the exit code and
   *   stderr tail; `Unavailable` if no worker accepts jobs; a worker error such as `NoSpace`;
   *   `NotLeader`; `DeadlineExceeded` or `Cancelled` if the signal aborts (the jobs continue)
   */
  recover(inode: InodeId, signal: AbortSignal): Promise<{ jobs: number }> {
    return this.#restore([inode], signal, { isRead: false });
  }

  /**
   * Like `recover`, but for a reader, and keeps waiting through worker problems. Returns undefined
   * once the file is readable, or a progress message after `attemptTimeoutMs`. Messages and errors
   * reveal only the jobs that `viewer` may see.
   * @throws WeirError as `recover`, except for worker errors
   */
  untilReadable(inode: InodeId, wait: ReaderWait): Promise<string | undefined> {
    return withRedactedError(this.#options.reader, wait.viewer, inode, async (isVisible) => {
      if (await this.#restoreInTime(inode, wait)) return undefined;
      if (!this.#scheduler.hasHost) return "no live worker takes jobs";
      return isVisible() ? this.#progressOf(inode) : "its jobs have yet to finish";
    });
  }

  async #restoreInTime(inode: InodeId, { attemptTimeoutMs, signal }: ReaderWait): Promise<boolean> {
    const attemptTimeout = new AbortController();
    const cancel = this.#options.clock.after(attemptTimeoutMs, () => {
      attemptTimeout.abort(
        new WeirError("DeadlineExceeded", "Recovery is still running; retry the read"),
      );
    });
    try {
      const waiting = AbortSignal.any([signal, attemptTimeout.signal]);
      await this.#restore([inode], waiting, { isRead: true });
      return true;
    } catch (error) {
      if (error !== attemptTimeout.signal.reason) throw error;
      return false;
    } finally {
      cancel();
    }
  }

  /**
   * Computes a recorded job's missing outputs, after any missing inputs. Retries a job that failed.
   * @throws WeirError as `recover`; `NotFound` if the job or all of its outputs were deleted
   */
  async run(id: LineageId, signal: AbortSignal): Promise<{ jobs: number }> {
    const { reader } = this.#options;
    const record = this.#lineage(id);
    const outputs = record.outputs
      .map((output) => output.inode)
      .filter((inode) => {
        const file = inodeOf(reader, inode);
        return file?.lineageId === id && file.nlink > 0;
      });
    const hasFailed = record.state === "failed";
    if (hasFailed) await this.#propose({ kind: "resetLineage", lineage: id });
    if (outputs.length === 0) {
      // All outputs were deleted, so there is nothing to compute now. Clearing the failed state is
      // still useful: the job can run again if another job needs those outputs.
      if (hasFailed) return { jobs: 0 };
      throw new WeirError(
        "NotFound",
        `Cannot run lineage ${id}: its outputs were deleted or overwritten`,
      );
    }
    return this.#restore(outputs, signal, { isRead: false });
  }

  /** Returns the steps that `recover` would run, ignoring active runs. @throws WeirError `Lost` */
  async plan(inode: InodeId): Promise<readonly PlanStep[]> {
    return (await this.#survey.plan([inode])).steps;
  }

  /** Resumes all jobs that previous leaders left running. Resolves once each is tracked again. */
  takeOver(): Promise<void> {
    let after: LineageId | undefined;
    let isDone = false;
    return repeatWhileLeading(this.#options, {
      operation: "Cannot scan for running jobs",
      pauseMs: pagePauseMs,
      beginsAtOnce: true,
      isDone: () => isDone,
      step: async () => {
        const page = { after, limit: pageLimit };
        const { lineages, more } = await lineagesPage(this.#options.reader, page);
        const running = lineages.filter(({ state }) => state === "running");
        this.#startRuns(running.map(({ id }) => ({ lineage: id, after: [] })));
        after = lineages.at(-1)?.id;
        isDone = !more;
      },
    });
  }

  async #restore(
    inodes: readonly InodeId[],
    signal: AbortSignal,
    { isRead }: { readonly isRead: boolean },
  ): Promise<{ jobs: number }> {
    const file = this.#survey.shownFile(inodes[0]!);
    const operation = `Stopped waiting for the recovery of ${file}`;
    const waiting = AbortSignal.any([this.#options.leaderTerm.signal, signal]);
    const seenRuns = new Set<JobRun>();
    let wasDone = false;
    for (let pauseMs = firstPauseMs; ; ) {
      const runs = await abortable(this.#runsFor(inodes), waiting, operation);
      if (runs === undefined) {
        return { jobs: [...seenRuns].filter(({ result }) => result === "done").length };
      }
      if (isRead) for (const run of runs) markRead(run);
      else addWithParents(seenRuns, runs);
      const ended = Promise.all(runs.map((run) => run.ended));
      const results = await abortable(ended, waiting, operation);
      if (!isRead && results.includes("noWorker")) {
        throw new WeirError("Unavailable", `Cannot rebuild ${file}: no live worker takes jobs`);
      }
      const interruption = isRead ? undefined : persistentErrorOf(seenRuns);
      if (interruption !== undefined) {
        const { code, message } = interruption;
        throw new WeirError(code, `Cannot rebuild ${file}: ${message}`, { cause: interruption });
      }
      const isDone = results.every((result) => result === "done");
      // After a success, recheck the files at once. Otherwise back off, and also after two
      // successes in a row, which mean that the outputs were lost again right after being rebuilt.
      if (!isDone || wasDone) {
        await abortable(this.#pause(pauseMs), waiting, operation);
        pauseMs = backoffMs(1, pauseMs, longestPauseMs);
      }
      wasDone = isDone;
    }
  }

  /**
   * Starts the jobs that rebuild these files, reusing any that are already running. Returns
   * undefined if no data is missing.
   */
  #runsFor(inodes: readonly InodeId[]): Promise<readonly JobRun[] | undefined> {
    // Plan for one caller at a time, so that the next caller sees the jobs started here and waits
    // for them.
    const runs = this.#surveyed.then(async () => {
      const found = await this.#survey.plan(inodes, (lineage) => this.#runs.has(lineage));
      if (found.isWhole) return undefined;
      const joined = found.joined.flatMap((lineage) => this.#runs.get(lineage) ?? []);
      return [...joined, ...this.#startRuns(found.steps)];
    });
    this.#surveyed = runs.catch(() => undefined);
    return runs;
  }

  /** Starts the job of each step in the plan, unless it is already active, and returns them all. */
  #startRuns(steps: readonly PlanStep[]): JobRun[] {
    return steps.map(({ lineage, after }) => {
      const present = this.#runs.get(lineage);
      if (present !== undefined) return present;
      // Steps are in topological order, so the parents' runs already exist.
      const parents = after.flatMap((parent) => this.#runs.get(parent) ?? []);
      const inputs = lineageOf(this.#options.reader, lineage)?.inputs ?? [];
      this.#countInputs(inputs, 1);
      this.history.started(lineage);
      const ended = this.#execute(lineage, parents, () => run)
        .then((result) => (run.result = result))
        .finally(() => {
          this.#runs.delete(lineage);
          this.#countInputs(inputs, -1);
          const shortfall = run.result === undefined ? "failed" : "interrupted";
          this.history.ended(lineage, run.result === "done" ? "done" : shortfall);
        });
      const start = { result: undefined, isRead: false, interruption: undefined };
      const run: JobRun = { ended, parents, ...start };
      // Waiters get the error from `ended`. Log it too, because there may be no waiter left.
      ended.catch((thrown: unknown) => {
        if (this.#options.leaderTerm.signal.aborted) return;
        const { message } = toWeirError(thrown, `Cannot run lineage ${lineage}`);
        this.#options.logger.warn({ lineage, reason: message }, "a lineage could not be run");
      });
      this.#runs.set(lineage, run);
      return run;
    });
  }

  #countInputs(inputs: Lineage["inputs"], more: 1 | -1): void {
    for (const { inode } of inputs) {
      const now = (this.#inputs.get(inode) ?? 0) + more;
      if (now === 0) this.#inputs.delete(inode);
      else this.#inputs.set(inode, now);
    }
  }

  /** Describes how many jobs the file is waiting for, and the latest interruption. */
  #progressOf(inode: InodeId): string {
    const producer = inodeOf(this.#options.reader, inode)?.lineageId;
    const run = producer === undefined ? undefined : this.#runs.get(producer);
    const all = new Set<JobRun>();
    addWithParents(all, run === undefined ? [] : [run]);
    const left = [...all].filter(({ result }) => result !== "done").length;
    if (left === 0) return "its jobs are being planned";
    const progress = `${left} ${left === 1 ? "job has" : "jobs have"} yet to finish`;
    const interruption = [...all].findLast((each) => each.interruption !== undefined)?.interruption;
    if (interruption === undefined) return progress;
    return `${progress}, after one was interrupted: ${interruption.message}`;
  }

  /**
   * Runs a job with retries. `own` returns the job's `JobRun` record. Do not call it before the
   * first await, because the caller has not created the record until then.
   */
  async #execute(id: LineageId, parents: readonly JobRun[], own: () => JobRun): Promise<RunResult> {
    const parentResult = await this.#awaitParents(id, parents);
    if (parentResult !== "done") return parentResult;
    const { committed, running } = this.#lineage(id);
    if (!committed && running === undefined) await this.#options.untilMayRun(id);
    let blameless = 0;
    let persistentErrors = 0;
    /** The worker of the previous attempt. */
    let avoid: WorkerId | undefined;
    for (let retries = 0; ; retries++) {
      const pauseMs = backoffMs(retries, firstPauseMs, longestPauseMs);
      const record = this.#lineage(id);
      if (record.state === "failed") throw this.#failedBefore(record);
      const slot =
        record.running === undefined
          ? await this.#slotFor(record, { avoid, isRead: () => own().isRead })
          : this.#scheduler.occupy(record.running.worker);
      if (typeof slot === "string") return slot;
      const end = await this.#attempt(id, slot.worker).finally(() => slot.free());
      if (end === "inputsGone") return end;
      if (end === "committed") return "done";
      if (end !== "failed") {
        own().interruption = end;
        const isSpaceComing = end.code === "NoSpace" && this.#options.mayGetSpace();
        if (!transientCodes.includes(end.code) && !isSpaceComing) persistentErrors++;
        // Do not stop for repeated errors while a reader is waiting, because the reader would just
        // start a new run.
        const shouldStop = persistentErrors >= this.#options.jobAttempts && !own().isRead;
        if (++blameless >= maxBlameless || shouldStop) return "interrupted";
      }
      avoid = slot.worker;
      const after = this.#lineage(id);
      // Report a final failure without waiting for the backoff.
      if (after.state === "failed") throw this.#failedBefore(after);
      await this.#pause(pauseMs);
    }
  }

  async #slotFor(
    record: Lineage,
    options: Pick<JobSlotRequest, "avoid" | "isRead">,
  ): Promise<JobSlot | "inputsGone" | "noWorker"> {
    const inputs = await this.#inputsOf(record);
    if (inputs === undefined) return "inputsGone";
    const prefer = holdersOf(inputs).filter((worker) => worker !== options.avoid);
    const request = { ...options, prefer, job: record.job, needsIsolation: !record.owner.isAdmin };
    return (await this.#scheduler.take(request)) ?? "noWorker";
  }

  /** Runs the job once on `worker`, or waits for the attempt that a previous leader started. */
  async #attempt(id: LineageId, worker: WorkerId): Promise<AttemptEnd | "inputsGone"> {
    const record = this.#lineage(id);
    if (record.running !== undefined) {
      return this.#attempts.resume(id, record, record.running);
    }
    // Look up the inputs again, because they may have moved while the job waited for a free worker.
    const inputs = await this.#inputsOf(record);
    if (inputs === undefined) return "inputsGone";
    requireSameInputs(this.#options.reader, record, inputs);
    return this.#attempts.run(id, record, { worker, inputs });
  }

  /** Waits for the parent jobs. A parent's failure also fails this job. */
  async #awaitParents(id: LineageId, parents: readonly JobRun[]): Promise<RunResult> {
    try {
      const results = await Promise.all(parents.map(({ ended }) => ended));
      return results.find((result) => result !== "done") ?? "done";
    } catch (thrown) {
      const cause = toWeirError(thrown, "Cannot run a job");
      if (cause.code === "NotLeader") throw cause;
      throw new WeirError(
        cause.code,
        `Cannot rebuild ${shownOutputs(this.#lineage(id))}: an input could not be rebuilt: ${cause.message}`,
        { cause },
      );
    }
  }

  /** Returns the inputs' paths and layouts, or undefined if a recorded version is unavailable. */
  async #inputsOf(record: Lineage): Promise<JobAssignment["inputs"] | undefined> {
    const max = extentsPerInput(record);
    const inputs = await Promise.all(
      record.inputs.map(async (input) => {
        const { path, inode } = input;
        const former = this.#options.formerLayoutOf(inode, input, max);
        if (former !== undefined) return { path, layout: former };
        if (inodeOf(this.#options.reader, inode) === undefined) return undefined;
        const layout = await this.#options.layoutOf(inode, max);
        if (await this.#survey.isMissing(inode, layout)) return undefined;
        // The file may have changed while its layout was being fetched.
        const file = inodeOf(this.#options.reader, inode);
        const isCurrent = file?.version === layout.status.version;
        return isCurrent && isAsRecorded(file, input) ? { path, layout } : undefined;
      }),
    );
    const available = inputs.filter((input) => input !== undefined);
    return available.length === inputs.length ? available : undefined;
  }

  #failedBefore(record: Lineage): WeirError {
    const last = record.attempts.findLast((attempt) => attempt.error !== undefined);
    return new WeirError(
      "JobFailed",
      `Cannot rebuild ${shownOutputs(record)}: its job failed ${record.failures} times, the last time: ${last?.error ?? "no error was recorded"}`,
    );
  }

  #lineage(id: LineageId): Lineage {
    const record = lineageOf(this.#options.reader, id);
    if (record !== undefined) return record;
    throw new WeirError("NotFound", `Cannot run lineage ${id}: there is no such lineage`);
  }

  /** Proposes a command, retrying with backoff while the leader is busy. */
  async #propose(command: Command): Promise<CommandResult> {
    for (let retries = 0; ; retries++) {
      const pauseMs = backoffMs(retries, 50, longestPauseMs);
      try {
        return (await this.#options.propose([command]))[0]!;
      } catch (thrown) {
        if (!hasCode(thrown, "Busy")) throw thrown;
      }
      await this.#pause(pauseMs);
    }
  }

  /** Sleeps. @throws WeirError `NotLeader` when the leader term ends */
  async #pause(delayMs: number): Promise<void> {
    const { signal } = this.#options.leaderTerm;
    await sleepOn(this.#options.clock, delayMs, signal);
    signal.throwIfAborted();
  }
}

/**
 * Throws if another user has replaced one of the job's inputs (with `weir lineage invalidate`)
 * since the job was recorded, because the new content could be private or malicious.
 *
 * Computing an input for the first time raises its version by one, so only a larger increase means
 * that it was replaced.
 */
function requireSameInputs(
  reader: PointReader,
  record: Lineage,
  inputs: JobAssignment["inputs"],
): void {
  for (const [index, { path, version }] of record.inputs.entries()) {
    const { status } = inputs[index]!.layout;
    if (status.version <= version + 1) continue;
    const producer =
      status.lineageId === undefined ? undefined : lineageOf(reader, status.lineageId);
    const { uid, isAdmin } = record.owner;
    if (producer?.owner.isAdmin === isAdmin && (isAdmin || producer.owner.uid === uid)) continue;
    throw new WeirError(
      "Lost",
      `Cannot rebuild ${shownOutputs(record)}: its input ${shownPath(path)} was replaced. Hint: to use the new content, run weir lineage invalidate`,
    );
  }
}

/** Returns a non-transient worker error that ended one of these runs, if any. */
function persistentErrorOf(runs: Iterable<JobRun>): WeirError | undefined {
  for (const { result, interruption } of runs) {
    if (result !== "interrupted" || interruption === undefined) continue;
    if (!transientCodes.includes(interruption.code)) return interruption;
  }
  return undefined;
}

/** Records that a reader is waiting for this job, and thus for all the jobs that it depends on. */
function markRead(run: JobRun): void {
  const open = [run];
  for (let next = open.pop(); next !== undefined; next = open.pop()) {
    if (next.isRead) continue;
    next.isRead = true;
    open.push(...next.parents);
  }
}

/** Adds runs and all their ancestors to a set. */
function addWithParents(to: Set<JobRun>, runs: readonly JobRun[]): void {
  const open = [...runs];
  for (let next = open.pop(); next !== undefined; next = open.pop()) {
    if (to.has(next)) continue;
    to.add(next);
    open.push(...next.parents);
  }
}

/** Returns the workers that cache input data, ordered by bytes held, largest first. */
function holdersOf(inputs: JobAssignment["inputs"]): WorkerId[] {
  const held = new Map<WorkerId, number>();
  for (const { layout } of inputs) {
    for (const { length, locations } of layout.segments) {
      for (const worker of locations) held.set(worker, (held.get(worker) ?? 0) + length);
    }
  }
  return [...held.keys()].sort((a, b) => held.get(b)! - held.get(a)! || a - b);
}

function shownOutputs(record: Lineage): string {
  const [first, ...others] = record.outputs;
  const shown = first === undefined ? "a lineage" : shownPath(first.path);
  return others.length === 0 ? shown : `${shown} and ${others.length} more`;
}
