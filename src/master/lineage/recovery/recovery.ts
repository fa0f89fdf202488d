/**
 * Recomputes lost files by rerunning recorded jobs on workers. Lives for one leader term; attempts,
 * failures and assignments are in the replicated state. A "run" covers all attempts of one job.
 *
 * Reads do not retry a job that has used up its attempts, or they could run it endlessly. An
 * explicit `recover` or `run` retries every failed job in the plan that the caller may manage.
 *
 * Invariants
 * 1. Each lineage has at most one run at a time, however many readers request it.
 * 2. A job starts only when all its inputs are available. If a parent fails, its children never
 *    start and their waiters are notified immediately.
 * 3. Concurrent readers join existing runs, so missing data is searched for only once.
 * 4. Waiters see only permanent errors. Losing workers or replicas does not end a wait. When the
 *    leader term ends, waiters are redirected to the next leader.
 */
import { joinSignals } from "../../../lib/abort.ts";
import { sleep } from "../../../lib/clock.ts";
import { addCount } from "../../../lib/collections/counts.ts";
import { hasCode, toWeirError, undefinedOn, WeirError } from "../../../lib/errors.ts";
import type { InodeId, LineageId, WriteId } from "../../../lib/ids.ts";
import { policies } from "../../../lib/retry/policies.ts";
import { Retry, withRetries } from "../../../lib/retry/retry.ts";
import type { PlanStep } from "../../../lineage/graph-algorithms/plan.ts";
import { type CommandResult, unwrap } from "../../../rpc/protocol/command-result.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import type { FileLayout } from "../../../rpc/protocol/types/layouts.ts";
import type { StateEvent } from "../../state/context/context.ts";
import type { Lineage } from "../../state/core/records/lineage.ts";
import { inodeOf } from "../../state/core/queries.ts";
import { lineageOf } from "../../state/core/lineage-queries.ts";
import type { InputFile } from "../../../rpc/protocol/lineage/inputs.ts";
import { outputFilesOf } from "../../state/lineage/outputs.ts";
import { TimeSlice } from "../../runtime/time-slice.ts";
import { AttemptInputs, type InputSource } from "../attempt-inputs.ts";
import type { Upstream } from "../inputs/expander.ts";
import {
  addWithParents,
  type JobRun,
  markRead,
  persistentErrorOf,
  progressOf,
} from "../job-runs.ts";
import { JobAttempts, type JobAttemptsOptions } from "../job-attempts.ts";
import { type JobHost, type JobNeeds, JobScheduler } from "../job-scheduler.ts";
import { repeatWhileLeading } from "../../runtime/leader-loop.ts";
import type { LeaderTerm } from "../../runtime/leadership.ts";
import { lineagesPage } from "../../reads/listings.ts";
import { RecoveryHistory } from "./history.ts";
import { JobExecution, type JobExecutionOptions } from "./job-execution.ts";
import { OutputReplication, type OutputReplicationOptions } from "./output-replication.ts";
import { RecoverySurvey, type RecoverySurveyOptions } from "./survey.ts";
import { abortable } from "../../runtime/signals.ts";
import { maySee, type Viewer, withRedactedError } from "../visibility.ts";
import { type HasSameModules, Reuse } from "../reuse.ts";
import type { HistoryPolicy } from "../../gc/job-outputs.ts";

export interface RecoveryOptions
  extends Omit<RecoverySurveyOptions, "rest" | "versions">,
    Pick<OutputReplicationOptions, "replicate">,
    JobExecutionOptions,
    Omit<JobAttemptsOptions, "propose" | "pause" | "keepsPrevious"> {
  /** Resolves with one result per command once applied. Rejects with `NotLeader` or `Busy`. */
  propose(commands: Command[]): Promise<readonly CommandResult[]>;
  /** Returns the workers that currently accept jobs. */
  hosts(): readonly JobHost[];
  /** Returns whether a worker that meets a job's requirements is live or may come back soon. */
  expectsWorkerFor(needs: JobNeeds): boolean;
  /** Returns the first `max` extents of a file's layout. The worker fetches the rest. */
  layoutOf(inode: InodeId, max: number): Promise<FileLayout>;
  /** Called with the jobs that run because `goal` needs them. */
  onAwaited(goal: LineageId, jobs: readonly LineageId[]): void;
  readonly hasSameModules: HasSameModules;
  readonly history: HistoryPolicy;
  readonly leaderTerm: Pick<LeaderTerm, "signal">;
}

interface ReaderWait {
  readonly attemptTimeoutMs: number;
  readonly signal: AbortSignal;
  readonly viewer: Viewer;
}

/** A new leader scans all job records for running jobs. It pauses this long after each page. */
const pagePauseMs = 20;
const pageLimit = 500;
const surveySliceMs = 10;

export class RecoveryService {
  readonly history: RecoveryHistory;
  readonly #options: RecoveryOptions;
  readonly survey: RecoverySurvey;
  readonly #attemptInputs: AttemptInputs;
  readonly #attempts: JobAttempts;
  readonly #scheduler: JobScheduler;
  readonly #replication: OutputReplication;
  readonly #execution: JobExecution;
  readonly #runs = new Map<LineageId, JobRun>();
  /** For each file, the number of running or queued jobs that have it as an input. */
  readonly #inputs = new Map<InodeId, number>();
  /**
   * For each job, the number of running or queued jobs that read its outputs through a directory or
   * glob input.
   */
  readonly #producers = new Map<LineageId, number>();
  /** Settles when the most recently started planning pass finishes. */
  #surveyed: Promise<unknown> = Promise.resolve();

  constructor(options: RecoveryOptions) {
    this.#options = options;
    this.history = new RecoveryHistory(options);
    const time = new TimeSlice(options.clock, surveySliceMs);
    const rest = () => time.rest(options.leaderTerm.signal);
    this.survey = new RecoverySurvey({ ...options, rest });
    this.#attemptInputs = new AttemptInputs({ ...options, survey: this.survey });
    const reuse = new Reuse({ reader: options.reader, rest }, this.survey, options.hasSameModules);
    this.#scheduler = new JobScheduler(options);
    const pause = (delayMs: number) => this.#pause(delayMs);
    this.#replication = new OutputReplication({
      ...options,
      survey: this.survey,
      pause,
      restore: (inodes) => this.#restore(inodes, options.leaderTerm.signal, { isRead: false }),
    });
    this.#attempts = new JobAttempts({
      ...options,
      propose: (command) => this.#propose(command),
      pause,
      keepsPrevious: (id) => reuse.keepsPrevious(id, options.history),
    });
    this.#execution = new JobExecution(options, {
      survey: this.survey,
      attemptInputs: this.#attemptInputs,
      reuse,
      attempts: this.#attempts,
      scheduler: this.#scheduler,
      replication: this.#replication,
      upstreamFor: (goal, owner) => this.#upstreamFor(goal, owner),
      recordOf: (id) => this.#lineage(id),
      pause,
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

  /** Returns why a queued job is not running. The text continues "The job waits for". */
  waitOf(lineage: LineageId): string | undefined {
    return this.#runs.get(lineage)?.waitsFor;
  }

  /** Returns the jobs that are running, or are queued again after an interruption. */
  attempted(): Set<LineageId> {
    const found = new Set(this.#attempts.running);
    for (const [id, run] of this.#runs) if (run.interruption !== undefined) found.add(id);
    return found;
  }

  /** Returns whether a running or queued job may read the file. */
  isInput(inode: InodeId): boolean {
    if (this.#inputs.has(inode)) return true;
    const file = this.#producers.size === 0 ? undefined : inodeOf(this.#options.reader, inode);
    return file?.lineage?.readers !== undefined && this.#producers.has(file.lineage.producer!);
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
   * Like `recover`, at a user's request: also retries the failed jobs that `viewer` may see. A file
   * that no job can recompute is reported after the others have been recovered.
   */
  async recoverAll(
    inodes: readonly InodeId[],
    signal: AbortSignal,
    viewer: Viewer,
  ): Promise<{ jobs: number }> {
    const plain = inodes.filter((inode) => this.survey.producerOf(inode) === undefined);
    const derived = inodes.filter((inode) => !plain.includes(inode));
    const result = await this.#restore(derived, signal, { isRead: false, viewer });
    await this.survey.plan(plain);
    return result;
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
    const { signal: waiting, unlink } = joinSignals(signal, attemptTimeout.signal);
    try {
      const restore = () => this.#restore([inode], waiting, { isRead: true });
      // Try once more after `JobFailed`. A rerun fails if any output differs from the original, but
      // it still restores the other outputs, which may be all that this reader needs.
      if ((await restore().catch(undefinedOn("JobFailed"))) === undefined) await restore();
      return true;
    } catch (error) {
      if (error !== attemptTimeout.signal.reason) throw error;
      return false;
    } finally {
      unlink();
      cancel();
    }
  }

  /**
   * Computes a recorded job's missing outputs, after any missing inputs. Retries a job that failed.
   * Like `close`, it then waits until the new data is replicated.
   * @throws WeirError as `recover`; `NotFound` if the job or all of its outputs were deleted
   */
  async run(
    id: LineageId,
    signal: AbortSignal,
    viewer: Viewer = "admin",
  ): Promise<{ jobs: number }> {
    const { reader } = this.#options;
    const record = this.#lineage(id);
    if (record.isSuperseded === true) {
      throw new WeirError("NotFound", `Cannot run lineage ${id}: a newer version has replaced it`);
    }
    const hasFailed = record.state === "failed" && maySee(viewer, record);
    if (hasFailed) await this.#propose({ kind: "resetLineage", lineage: id });
    const { outputs, committed } = this.#lineage(id);
    const remaining = outputs
      .map((output) => output.inode)
      .filter((inode) => {
        const file = inodeOf(reader, inode);
        return file?.lineage?.producer === id && file.nlink > 0;
      });
    if (remaining.length === 0) {
      // All outputs were deleted, so there is nothing to compute now. Clearing the failed state is
      // still useful: the job can run again if another job needs those outputs.
      if (hasFailed) return { jobs: 0 };
      throw new WeirError(
        "NotFound",
        `Cannot run lineage ${id}: its outputs were deleted or overwritten`,
      );
    }
    const targets = committed ? await this.#missingOutputs(id, outputs) : remaining;
    const result = await this.#restore(targets, signal, { isRead: false, viewer, goal: id });
    const operation = `Stopped waiting for the replication of lineage ${id}`;
    await abortable(this.#replication.finish(id), signal, operation);
    return result;
  }

  /**
   * Publishes the outputs of rerun `epoch`, which differed from the recorded ones.
   * @throws WeirError `Stale` if the job no longer keeps them; `Lost`; `AlreadyExists` if that would
   *   remove a file that the job did not produce
   */
  async accept(lineage: LineageId, epoch: WriteId): Promise<void> {
    const operation = `Cannot accept the new result of lineage ${lineage}`;
    const outputs = this.#lineage(lineage).diverged?.outputs.map(({ output }) => output) ?? [];
    // Refuse if the new outputs have been lost too. Accepting them would discard the current
    // outputs, parts of which may still be readable.
    if ((await this.#missingOutputs(lineage, outputs)).length > 0) {
      const hint = "Hint: compute it again with weir lineage recover";
      throw new WeirError("Lost", `${operation}: it has been lost too. ${hint}`);
    }
    unwrap(await this.#attempts.publish({ kind: "acceptOutputs", lineage, epoch }), operation);
  }

  #missingOutputs(id: LineageId, outputs: Lineage["outputs"]): Promise<InodeId[]> {
    const files = outputFilesOf(this.#options.reader, outputs);
    return this.survey.missingAmong(this.survey.remainingOutputs(id, files));
  }

  /** Locates a job's input file, or returns undefined if its recorded content is gone. */
  inputSource(record: Lineage, input: InputFile, max: number): Promise<InputSource | undefined> {
    return this.#attemptInputs.sourceOf(record, input, max);
  }

  /** Returns the layout of an output of run `source`, or undefined if it was changed or lost. */
  async sourceLayout(source: LineageId, inode: InodeId, max: number) {
    const layout = await this.#options.layoutOf(inode, max).catch(undefinedOn("NotFound"));
    if (layout?.status.lineageId !== source) return undefined;
    return (await this.survey.isMissing(inode, layout)) ? undefined : layout;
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
        for (const { id } of lineages) this.#options.versions?.resume(id);
        after = lineages.at(-1)?.id;
        isDone = !more;
      },
    });
  }

  async #restore(
    inodes: readonly InodeId[],
    signal: AbortSignal,
    { isRead, viewer = "nobody", goal }: { isRead: boolean; viewer?: Viewer; goal?: LineageId },
  ): Promise<{ jobs: number }> {
    if (inodes.length === 0) return { jobs: 0 };
    const { reader } = this.#options;
    // Track only files here. Until a job first runs, each of its output directories is a
    // placeholder, which the run replaces with a different inode.
    const files = new Set(inodes.filter((inode) => inodeOf(reader, inode)?.kind !== "directory"));
    const targets = () => inodes.filter((id) => files.has(id) || inodeOf(reader, id) !== undefined);
    const file = this.survey.shownFile(inodes[0]!);
    const operation = `Stopped waiting for the recovery of ${file}`;
    const wait = <T>(pending: Promise<T>) => {
      const joined = joinSignals(this.#options.leaderTerm.signal, signal);
      return abortable(pending, joined.signal, operation).finally(joined.unlink);
    };
    const seenRuns = new Set<JobRun>();
    let wasDone = false;
    for (const retry = new Retry(policies.restart); ;) {
      const runs = await wait(this.#runsFor(targets, viewer));
      if (runs === undefined) {
        return { jobs: [...seenRuns].filter(({ result }) => result === "done").length };
      }
      if (isRead) for (const run of runs) markRead(run);
      else addWithParents(seenRuns, runs);
      if (goal !== undefined)
        this.#options.onAwaited(
          goal,
          Array.from(seenRuns, (run) => run.lineage),
        );
      const ended = Promise.all(runs.map((run) => run.ended));
      const results = await wait(ended);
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
      if (!isDone || wasDone) await wait(this.#pause(retry.nextPauseMs()));
      wasDone = isDone;
    }
  }

  /**
   * Starts the jobs that rebuild these files, reusing any that are already running. Returns
   * undefined if no data is missing. Failed jobs are retried if `viewer` may see them.
   */
  async #runsFor(targets: () => readonly InodeId[], viewer: Viewer) {
    try {
      return await this.#startPlan(targets, viewer);
    } catch (error) {
      if (!hasCode(error, "Lost")) throw error;
    }
    // An input may have been written again with the same bytes. Finding out reads the file, so do it
    // here, where it does not hold up the plans of other callers.
    await this.survey.plan(targets(), (lineage) => this.#runs.has(lineage));
    return this.#startPlan(targets, viewer);
  }

  #startPlan(
    targets: () => readonly InodeId[],
    viewer: Viewer,
  ): Promise<readonly JobRun[] | undefined> {
    // Plan for one caller at a time, so that the next caller sees the jobs started here and waits
    // for them.
    const runs = this.#surveyed.then(async () => {
      const isInFlight = (lineage: LineageId) => this.#runs.has(lineage);
      const found = await this.survey.plan(targets(), isInFlight, { isQuick: true });
      if (found.isWhole) return undefined;
      for (const { lineage } of found.steps) {
        const record = lineageOf(this.#options.reader, lineage);
        if (record?.state !== "failed" || !maySee(viewer, record)) continue;
        await this.#propose({ kind: "resetLineage", lineage });
      }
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
      const record = lineageOf(this.#options.reader, lineage);
      this.#countInputs(record, 1);
      this.history.started(lineage);
      const ended = this.#execution
        .execute(lineage, parents, () => run)
        .then((result) => (run.result = result))
        .finally(() => {
          this.#runs.delete(lineage);
          this.#countInputs(record, -1);
          const shortfall = run.result === undefined ? "failed" : "interrupted";
          this.history.ended(lineage, run.result === "done" ? "done" : shortfall);
        });
      const start = { result: undefined, isRead: false, interruption: undefined };
      const run: JobRun = { lineage, ended, parents, ...start, waitsFor: "its upstream jobs" };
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

  #countInputs(record: Lineage | undefined, delta: 1 | -1): void {
    for (const { inode } of record?.inputs ?? []) addCount(this.#inputs, inode, delta);
    for (const id of record?.expansion?.producers ?? []) addCount(this.#producers, id, delta);
  }

  #progressOf(inode: InodeId): string {
    const producer = inodeOf(this.#options.reader, inode)?.lineage?.producer;
    const run = producer === undefined ? undefined : this.#runs.get(producer);
    return progressOf(run);
  }

  /** Computes the inputs of a new job. Errors reveal only the jobs that its owner may see. */
  #upstreamFor(goal: LineageId, owner: Viewer): Upstream {
    const {
      reader,
      leaderTerm: { signal },
    } = this.#options;
    const restore = async (inodes: Iterable<InodeId> | AsyncIterable<InodeId>) => {
      const missing = await this.survey.missingAmong(inodes);
      return withRedactedError(reader, owner, missing, () =>
        this.#restore(missing, signal, { isRead: false, goal }),
      );
    };
    return {
      restore,
      run: (id) => restore(this.survey.remainingOutputs(id, this.#lineage(id).outputs)),
    };
  }

  #lineage(id: LineageId): Lineage {
    const record = lineageOf(this.#options.reader, id);
    if (record !== undefined) return record;
    throw new WeirError("NotFound", `Cannot run lineage ${id}: there is no such lineage`);
  }

  /** Proposes a command, retrying with backoff while the leader is busy. */
  async #propose(command: Command): Promise<CommandResult> {
    const { clock, leaderTerm } = this.#options;
    const retryIf = (thrown: unknown) => hasCode(thrown, "Busy");
    const options = { clock, signal: leaderTerm.signal, retryIf };
    const propose = () => this.#options.propose([command]);
    return (await withRetries(policies.transient, options, propose))[0]!;
  }

  /** Sleeps. @throws WeirError `NotLeader` when the leader term ends */
  #pause(delayMs: number): Promise<void> {
    return sleep(delayMs, this.#options.leaderTerm.signal, this.#options.clock);
  }
}
