/**
 * Starts job attempts on workers, evaluates their results and records the outcome through Raft.
 *
 * Invariants
 * 1. Every attempt that this leader starts or resumes is committed, recorded as failed, or left to
 *    the next leader.
 * 2. An attempt started by a previous leader keeps its id (`epoch`). If the worker has lost it, the
 *    failure does not count against the job. An abandoned attempt does no harm: it writes to its
 *    own block files, and the state machine rejects its late result.
 * 3. Deleting a lineage or abandoning an update also cancels its running attempt on the worker.
 */
import { createHash, randomUUID } from "node:crypto";
import type { Clock } from "../../lib/clock.ts";
import { knownCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, LineageId, WorkerId, WriteId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { logPath as logPathOf } from "../../lib/reserved-names.ts";
import type { RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command, CommandOf } from "../../rpc/protocol/commands.ts";
import { lostInputCodes } from "../../rpc/protocol/lineage/saved-files.ts";
import type { Job, JobOwner, LineageOutput } from "../../rpc/protocol/lineage/jobs.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import type { Lineage } from "../state/core/records/lineage.ts";
import { ufsOwnerOf, workerOf } from "../state/core/queries.ts";
import { lineageOf } from "../state/core/lineage-queries.ts";
import { currentOwnerOf } from "../state/lineage/input-commands.ts";
import type { StateReader } from "../metastore/types.ts";
import type { EventType, ObservedAttempt } from "./openlineage/events.ts";
import { proposePublishing, type PublishingOptions } from "./publishing.ts";
import {
  type Fault,
  evaluateAttempt,
  isOwnFailure,
  type AttemptOutput,
  refusalOf,
} from "./attempt-verdict.ts";
import type { AttemptPlan } from "./reuse.ts";
import { sourceOf } from "../state/lineage/runs.ts";

/** A request for a worker to run one attempt. */
export interface JobAssignment {
  readonly lineage: LineageId;
  readonly epoch: WriteId;
  readonly job: Job;
  readonly owner: JobOwner;
  readonly inputs: Extract<Task, { kind: "runJob" }>["inputs"];
  readonly outputs: readonly LineageOutput[];
  readonly worker: WorkerId;
  /** True if a previous leader started the attempt. `inputs` is then empty. */
  readonly resume: boolean;
  /** Absent with `resume`. */
  readonly logPath?: string | undefined;
  /** The hashes of the earlier outputs that the worker copies instead of running the job. */
  readonly copies?: readonly string[] | undefined;
  /** For a rerun: the image in which the outputs were first computed. */
  readonly formerImage?: string | undefined;
}

export interface JobAttemptsOptions extends Pick<PublishingOptions, "loadAttributes"> {
  readonly reader: StateReader;
  /** Resolves with the command's result once it is applied. Rejects with `NotLeader`. */
  readonly propose: (command: Command) => Promise<CommandResult>;
  /** Synchronizes a directory with the UFS, or only its entry `name`. */
  readonly sync: (directory: InodeId, name?: string) => Promise<unknown>;
  /**
   * Runs an attempt on its worker; `cancel` aborts it there. Rejects with `Unavailable` if the
   * worker stops responding, or `NotLeader` if the leader term ends.
   */
  readonly runJob: (assignment: JobAssignment, cancel: AbortSignal) => Promise<TaskResult>;
  /** Returns whether the worker may still be running a previous leader's attempts. */
  readonly mayResume: (worker: WorkerId) => Promise<boolean>;
  /** Returns how many replicas to keep of a job's unpersisted outputs, given its run time. */
  readonly writeReplicasFor: (lineage: LineageId, durationMs: number) => number;
  /** Returns whether to keep the outputs that this version of a job replaces. */
  readonly keepsPrevious: (lineage: LineageId) => Promise<boolean>;
  /** Sleeps. Rejects with `NotLeader` if the leader term ends. */
  readonly pause: (delayMs: number) => Promise<void>;
  /** Called when an attempt has started or ended. Must not throw. */
  readonly onEvent?: (type: EventType, attempt: ObservedAttempt) => void;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Default number of attempts after failures that the program may not have caused. */
  readonly jobAttempts: number;
}

/** The outcome of an attempt. An error means an interruption that the job did not cause. */
export type AttemptEnd = "committed" | "failed" | WeirError;

interface Started {
  readonly id: LineageId;
  readonly record: Lineage;
  readonly epoch: WriteId;
  readonly worker: WorkerId;
}

/** Each retry is a log entry that lists all outputs, and a client may write one for hours. */
const busyOutput: RetryPolicy = { firstMs: 100, maxMs: 2000 };

export class JobAttempts {
  readonly #options: JobAttemptsOptions;
  /** Attempts currently running on workers. */
  readonly #inFlight = new Map<LineageId, { epoch: WriteId; cancel: AbortController }>();

  constructor(options: JobAttemptsOptions) {
    this.#options = options;
  }

  /** The jobs that are running on workers. */
  get running(): Iterable<LineageId> {
    return this.#inFlight.keys();
  }

  /**
   * Called when a job's lineage record changes. Cancels the running attempt if the record no longer
   * lists it, for example after a deletion.
   */
  changed(lineage: LineageId): void {
    const attempt = this.#inFlight.get(lineage);
    if (attempt === undefined || this.#isInFlight(lineage, attempt.epoch)) return;
    attempt.cancel.abort(cancelledError(lineage));
  }

  #isInFlight(lineage: LineageId, epoch: WriteId): boolean {
    return lineageOf(this.#options.reader, lineage)?.running?.epoch === epoch;
  }

  /** Runs a new attempt on `worker`. @throws WeirError `NotLeader` */
  async run(
    id: LineageId,
    record: Lineage,
    { worker, inputs, ...plan }: Pick<JobAssignment, "worker" | "inputs"> & AttemptPlan,
  ): Promise<AttemptEnd> {
    const { logger, reader, propose } = this.#options;
    const source = plan.isRerun ? undefined : plan.source && lineageOf(reader, plan.source);
    const copies = source?.outputs.map(({ hash = "" }) => hash);
    // A copy runs no program, so it has no log.
    const logPath = copies ? undefined : logPathOf(id, randomUUID(), ufsOwnerOf(reader));
    const start = { lineage: id, worker, logPath, resumeKey: resumeKeyOf(id, record, plan) };
    const started = await propose({ kind: "startAttempt", ...start, ...plan });
    if (!started.ok) {
      logger.warn({ lineage: id, ...started }, "an attempt was not started");
      return new WeirError("Unavailable", started.detail);
    }
    const epoch = started.writeId!;
    logger.info({ lineage: id, epoch, worker }, "attempt started");
    const attempt = { id, record, epoch, worker };
    this.#options.onEvent?.("START", attempt);
    return this.#ended(
      attempt,
      await this.#runToCompletion(attempt, { inputs, resume: false, logPath, copies }),
    );
  }

  /** Resumes an attempt that a previous leader started. @throws WeirError `NotLeader` */
  async resume(
    id: LineageId,
    record: Lineage,
    { epoch, worker }: NonNullable<Lineage["running"]>,
  ): Promise<AttemptEnd> {
    const started = { id, record, epoch, worker };
    if (!(await this.#options.mayResume(worker))) {
      const error = new WeirError("Unavailable", "The worker that ran the job is gone");
      await this.#fail(started, faultOf(error), 0);
      return this.#ended(started, error);
    }
    this.#options.logger.info(
      { lineage: id, epoch, worker },
      "resuming an attempt from a previous leader",
    );
    return this.#ended(started, await this.#runToCompletion(started, { inputs: [], resume: true }));
  }

  #ended(attempt: Started, end: AttemptEnd): AttemptEnd {
    const type = end === "committed" ? "COMPLETE" : end === "failed" ? "FAIL" : "ABORT";
    this.#options.onEvent?.(type, attempt);
    return end;
  }

  async #runToCompletion(
    started: Started,
    details: Pick<JobAssignment, "inputs" | "resume" | "logPath" | "copies">,
  ): Promise<AttemptEnd> {
    const { clock, reader, runJob } = this.#options;
    const { id: lineage, record, epoch, worker } = started;
    const { job, outputs } = record;
    const owner = currentOwnerOf(reader, record);
    if (!this.#isInFlight(lineage, epoch)) return cancelledError(lineage);
    const startedMs = clock.monotonicMs();
    const cancel = new AbortController();
    this.#inFlight.set(lineage, { epoch, cancel });
    let fault: Fault;
    try {
      const assignment = { lineage, epoch, job, owner, outputs, worker, ...details };
      const first = sourceOf(reader, lineageOf(reader, lineage)!) ?? record;
      const formerImage = first.runtime?.image;
      const result = await runJob({ ...assignment, formerImage }, cancel.signal);
      const now = lineageOf(reader, lineage) ?? record;
      const verdict = evaluateAttempt(result, now, sourceOf(reader, now));
      const end = verdict.ok ? await this.#commit(started, verdict) : verdict.fault;
      if (typeof end === "string") return end;
      fault = end;
    } catch (thrown) {
      const error = toWeirError(thrown, `Cannot run lineage ${lineage} on worker ${worker}`);
      // A former leader cannot propose. The next leader will resume the attempt.
      if (error.code === "NotLeader") throw error;
      fault = faultOf(error);
    } finally {
      this.#inFlight.delete(lineage);
    }
    if (!this.#isInFlight(lineage, epoch)) return cancelledError(lineage);
    await this.#fail(started, fault, Math.round(clock.monotonicMs() - startedMs));
    return fault.blameless ? new WeirError(fault.code, fault.error) : "failed";
  }

  /**
   * Proposes a command that replaces a job's outputs, after checking that it would remove only
   * files that the job itself produced.
   */
  publish(command: CommandOf<"commitAttempt" | "acceptOutputs">): Promise<CommandResult> {
    return proposePublishing(this.#options, command);
  }

  /** Publishes the job's outputs. */
  async #commit(
    { id: lineage, record, epoch, worker }: Started,
    { outputs, durationMs, io, metrics, unrecordedCode, runtime }: AttemptOutput,
  ): Promise<"committed" | "failed" | Fault> {
    const { logger, reader, writeReplicasFor, pause } = this.#options;
    const writeReplicas = writeReplicasFor(lineage, durationMs);
    const wanted = writeReplicas > 1 ? { wanted: writeReplicas } : {};
    const keeps = await this.#options.keepsPrevious(lineage);
    const attempt = { lineage, epoch, worker, outputs, durationMs, metrics, keeps, ...wanted };
    for (const retry = new Retry(busyOutput); ;) {
      const committed = await this.publish({
        kind: "commitAttempt",
        ...attempt,
        unrecordedCode,
        runtime,
        io,
      });
      if (committed.ok) {
        logger.info({ lineage, epoch, worker, durationMs }, "attempt committed");
        return "committed";
      }
      const error = refusalOf(record, committed.detail);
      const code = knownCode(committed.code);
      if (code === "Corrupt") return "failed";
      // An output is being written or cleared. The results remain valid, so retry later.
      const mayWait = code === "Busy" || code === "LeaseConflict";
      // Do not retry after `AlreadyExists`: another file is in the way of the output, and every
      // attempt would fail until the user moves that file.
      const isFinal = code === "AlreadyExists" || code === "NotEmpty";
      if (!mayWait) return { code, error, exitCode: 0, blameless: false, isFinal, durationMs, io };
      await pause(retry.nextPauseMs());
      if (workerOf(reader, worker)?.state !== "live") {
        const reason = `worker ${worker} was lost before its outputs were published`;
        return { code: "Unavailable", error: reason, exitCode: 0, blameless: true, durationMs };
      }
    }
  }

  async #fail({ id, record, epoch, worker }: Started, fault: Fault, tookMs: number): Promise<void> {
    const { jobAttempts, logger, propose } = this.#options;
    const max = record.job.attempts ?? (isOwnFailure(fault, record) ? 1 : jobAttempts);
    const final = fault.isFinal === true || (!fault.blameless && record.failures + 1 >= max);
    logger.warn({ lineage: id, epoch, worker, ...fault, final }, "attempt failed");
    const { durationMs = tookMs, error, exitCode, blameless, io } = fault;
    const details = { error, exitCode, blameless, durationMs, final, io };
    const lostInput = lostInputCodes.includes(fault.code) ? { lostInput: true } : {};
    await propose({ kind: "failAttempt", lineage: id, epoch, ...details, ...lostInput });
  }
}

/** Returns a hash of everything that a resumable job's checkpoint depends on. */
function resumeKeyOf(id: LineageId, { job, history }: Lineage, plan: AttemptPlan) {
  if (job.resumable !== true) return undefined;
  const inputs = plan.inputDigests ?? history?.inputDigests;
  const isKnown = history?.recipe !== undefined && inputs !== undefined;
  const parts = isKnown && history.copies !== "checkout" ? [history.recipe, ...inputs] : [id];
  return createHash("sha256").update(parts.join("\n")).digest("base64url");
}

function faultOf({ code, message: error }: WeirError): Fault {
  // `InvalidArgument` means that the result is too large for a log entry, which is the job's fault.
  return { code, error, blameless: code !== "InvalidArgument" };
}

function cancelledError(lineage: LineageId): WeirError {
  const reason = "it was deleted or replaced meanwhile";
  return new WeirError("Cancelled", `Cannot finish an attempt of lineage ${lineage}: ${reason}`);
}
