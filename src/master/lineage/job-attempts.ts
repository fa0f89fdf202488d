/**
 * Attempts of recorded jobs: begun on a worker, judged by what it reports, and ended in the state.
 *
 * Invariants
 * 1. Every attempt that this leader starts or takes over is ended by it: committed, failed, or left to the next leader.
 * 2. What a worker runs for a leader of before goes on under its epoch; one that does not know it has lost it, by nobody's fault.
 *    What an attempt that was given up still writes goes to other block files, and its late result is refused by the state.
 * 3. An attempt that others have ended, since its lineage was deleted or invalidated, is ended at its worker as well.
 */
import type { Clock } from "../../lib/clock.ts";
import { knownCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { LineageId, WorkerId, WriteId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { FileLayout, Job, LineageOutput } from "../../rpc/protocol/namespace.ts";
import type { TaskResult } from "../../rpc/protocol/tasks.ts";
import type { Lineage } from "../state/core/model.ts";
import { lineageOf, workerOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { type Fault, judge, type Made } from "./attempt-verdict.ts";

/** One attempt, as a worker is asked to run it. */
export interface JobAssignment {
  readonly lineage: LineageId;
  readonly epoch: WriteId;
  readonly job: Job;
  readonly inputs: readonly { readonly path: string; readonly layout: FileLayout }[];
  readonly outputs: readonly LineageOutput[];
  readonly worker: WorkerId;
  /** The worker has it from a leader of before; it is told no inputs. */
  readonly resume: boolean;
}

export interface JobAttemptsOptions {
  readonly reader: StateReader;
  /** Resolves with the result of the command when it is applied; rejects `NotLeader`. */
  readonly propose: (command: Command) => Promise<CommandResult>;
  /**
   * Resolves with what the worker reports; rejects `Unavailable` when it goes silent, `NotLeader` when this leader ends. `cancel`: the
   * worker is to end it.
   */
  readonly runJob: (assignment: JobAssignment, cancel: AbortSignal) => Promise<TaskResult>;
  /** Whether the worker may still run what a leader of before had it run. */
  readonly mayResume: (worker: WorkerId) => Promise<boolean>;
  /** How many workers are to keep what a job of such a duration made, until a store has it. */
  readonly writeReplicasFor: (lineage: LineageId, durationMs: number) => number;
  /** Rejects `NotLeader` when this leader ends. */
  readonly pause: (delayMs: number) => Promise<void>;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Failures of a job in a row, by its own fault, after which its lineage is failed, where the job says no other number. */
  readonly jobAttempts: number;
}

/** An error: what cut it short by no fault of the job. */
export type AttemptEnd = "committed" | "failed" | WeirError;

interface Started {
  readonly id: LineageId;
  readonly record: Lineage;
  readonly epoch: WriteId;
  readonly worker: WorkerId;
}

/** While somebody writes an output. */
const firstPauseMs = 100;
const longestPauseMs = 2000;

export class JobAttempts {
  readonly #options: JobAttemptsOptions;
  /** What workers run now. */
  readonly #inFlight = new Map<LineageId, { epoch: WriteId; cancel: AbortController }>();

  constructor(options: JobAttemptsOptions) {
    this.#options = options;
  }

  /** The lineage is not what it was: its attempt may be over. */
  changed(lineage: LineageId): void {
    const attempt = this.#inFlight.get(lineage);
    if (attempt === undefined || this.#isInFlight(lineage, attempt.epoch)) return;
    attempt.cancel.abort(endedByOthers(lineage));
  }

  #isInFlight(lineage: LineageId, epoch: WriteId): boolean {
    return lineageOf(this.#options.reader, lineage)?.running?.epoch === epoch;
  }

  /** A new attempt on `worker`. @throws WeirError `NotLeader` */
  async run(
    id: LineageId,
    record: Lineage,
    { worker, inputs }: Pick<JobAssignment, "worker" | "inputs">,
  ): Promise<AttemptEnd> {
    const { logger } = this.#options;
    const started = await this.#options.propose({ kind: "startAttempt", lineage: id, worker });
    if (!started.ok) {
      logger.warn({ lineage: id, ...started }, "an attempt was not started");
      return new WeirError("Unavailable", started.detail);
    }
    const epoch = started.writeId!;
    logger.info({ lineage: id, epoch, worker }, "attempt started");
    return this.#end({ id, record, epoch, worker }, { inputs, resume: false });
  }

  /** The attempt that is in flight, begun by a leader of before. @throws WeirError `NotLeader` */
  async resume(
    id: LineageId,
    record: Lineage,
    { epoch, worker }: NonNullable<Lineage["running"]>,
  ): Promise<AttemptEnd> {
    const started = { id, record, epoch, worker };
    if (!(await this.#options.mayResume(worker))) {
      const error = new WeirError("Unavailable", "The worker that ran it is gone");
      await this.#fail(started, faultOf(error), 0);
      return error;
    }
    this.#options.logger.info({ lineage: id, epoch, worker }, "an attempt of before goes on");
    return this.#end(started, { inputs: [], resume: true });
  }

  async #end(started: Started, how: Pick<JobAssignment, "inputs" | "resume">): Promise<AttemptEnd> {
    const { clock, runJob } = this.#options;
    const { id: lineage, record, epoch, worker } = started;
    const { job, outputs } = record;
    if (!this.#isInFlight(lineage, epoch)) return endedByOthers(lineage);
    const startedMs = clock.monotonicMs();
    const cancel = new AbortController();
    this.#inFlight.set(lineage, { epoch, cancel });
    let fault: Fault;
    try {
      const assignment = { lineage, epoch, job, outputs, worker, ...how };
      const judged = judge(await runJob(assignment, cancel.signal), record);
      const end = judged.ok ? await this.#commit(started, judged) : judged.fault;
      if (typeof end === "string") return end;
      fault = end;
    } catch (thrown) {
      const error = toWeirError(thrown, `Cannot run lineage ${lineage} on worker ${worker}`);
      // Without the lead there is nothing to propose: the next leader finds the attempt and goes on with it.
      if (error.code === "NotLeader") throw error;
      fault = faultOf(error);
    } finally {
      this.#inFlight.delete(lineage);
    }
    if (!this.#isInFlight(lineage, epoch)) return endedByOthers(lineage);
    await this.#fail(started, fault, Math.round(clock.monotonicMs() - startedMs));
    return fault.blameless ? new WeirError(fault.code, fault.error) : "failed";
  }

  /** Publishes what a job made. */
  async #commit(
    { id: lineage, epoch, worker }: Started,
    { outputs, durationMs, log }: Made,
  ): Promise<"committed" | "failed" | Fault> {
    const { logger, propose, reader, writeReplicasFor, pause } = this.#options;
    const writeReplicas = writeReplicasFor(lineage, durationMs);
    const wanted = writeReplicas > 1 ? { wanted: writeReplicas } : {};
    const logged = log !== "" ? { log } : {};
    const attempt = { lineage, epoch, worker, outputs, durationMs, ...wanted, ...logged };
    for (let pauseMs = firstPauseMs; ; pauseMs = Math.min(2 * pauseMs, longestPauseMs)) {
      const committed = await propose({ kind: "commitAttempt", ...attempt });
      if (committed.ok) {
        logger.info({ lineage, epoch, worker, durationMs }, "attempt committed");
        return "committed";
      }
      const { detail: error } = committed;
      const code = knownCode(committed.code);
      if (code === "Corrupt") return "failed";
      // Somebody writes an output, or it is being cleared: what was made keeps until then.
      const mayWait = code === "Busy" || code === "LeaseConflict";
      if (!mayWait) return { code, error, exitCode: 0, blameless: false, durationMs };
      await pause(pauseMs);
      if (workerOf(reader, worker)?.state !== "live") {
        const why = `worker ${worker} was lost before its outputs were published`;
        return { code: "Unavailable", error: why, exitCode: 0, blameless: true, durationMs };
      }
    }
  }

  async #fail({ id, record, epoch, worker }: Started, fault: Fault, tookMs: number): Promise<void> {
    const { jobAttempts, logger, propose } = this.#options;
    const max = record.job.attempts ?? jobAttempts;
    const final = !fault.blameless && record.failures + 1 >= max;
    logger.warn({ lineage: id, epoch, worker, ...fault, final }, "attempt failed");
    const { durationMs = tookMs, error, exitCode, blameless } = fault;
    const how = { error, exitCode, blameless, durationMs, final };
    await propose({ kind: "failAttempt", lineage: id, epoch, ...how });
  }
}

function faultOf({ code, message: error }: WeirError): Fault {
  // It has made more than one entry can tell of, and would again.
  const blameless = code !== "InvalidArgument";
  return { code, error, exitCode: undefined, blameless, durationMs: undefined };
}

function endedByOthers(lineage: LineageId): WeirError {
  const why = "it was deleted or invalidated meanwhile";
  return new WeirError("Cancelled", `Cannot finish an attempt of lineage ${lineage}: ${why}`);
}
