/** Runs one job to its end: waits for its parents, prepares its inputs and retries its attempts. */
import { hasCode, toWeirError, WeirError } from "../../../lib/errors.ts";
import type { LineageId, WorkerId } from "../../../lib/ids.ts";
import { policies } from "../../../lib/retry/policies.ts";
import { Retry } from "../../../lib/retry/retry.ts";
import type { Job } from "../../../rpc/protocol/lineage/jobs.ts";
import type { StateReader } from "../../metastore/types.ts";
import type { Lineage } from "../../state/core/records/lineage.ts";
import { lineageOf } from "../../state/core/lineage-queries.ts";
import { hasTreeInputs } from "../../state/lineage/inputs.ts";
import type { AttemptInputs } from "../attempt-inputs.ts";
import type { Upstream } from "../inputs/expander.ts";
import { type JobRun, type RunResult, transientCodes } from "../job-runs.ts";
import { failureOf, shownOutputs } from "../attempt-verdict.ts";
import type { AttemptEnd, JobAttempts } from "../job-attempts.ts";
import type { JobScheduler, JobSlot, JobSlotRequest } from "../job-scheduler.ts";
import type { OutputReplication } from "./output-replication.ts";
import type { RecoverySurvey } from "./survey.ts";
import type { Viewer } from "../visibility.ts";
import type { Reuse } from "../reuse.ts";
import { Checkout } from "../checkout.ts";
import type { InputVersions } from "../inputs/versions.ts";

/**
 * Give up on a job after this many attempts were interrupted through no fault of the job. If a
 * caller is still waiting for its outputs, it is then planned and started again.
 */
const maxBlameless = 10;

export interface JobExecutionOptions {
  readonly reader: StateReader;
  readonly jobAttempts: number;
  /** Records the files that a job's directory and glob inputs select, before its first run. */
  expandInputs(lineage: LineageId, upstream: Upstream): Promise<void>;
  /**
   * Delays a job's first run until recomputing its inputs, should they be lost, would take no
   * longer than the configured limit on recovery time.
   */
  untilMayRun(lineage: LineageId): Promise<void>;
  /**
   * Returns whether full cache tiers may soon have space because job outputs are being persisted.
   */
  readonly mayGetSpace: () => boolean;
  /** Quotes the end of the output of a job's last attempt, or returns "". Never rejects. */
  quoteLog(record: Lineage): Promise<string>;
  readonly versions?: Pick<InputVersions, "check" | "faultOf" | "record" | "resume">;
}

/** The parts of the recovery service that an execution uses. */
interface Parts {
  readonly survey: RecoverySurvey;
  readonly attemptInputs: AttemptInputs;
  readonly reuse: Reuse;
  readonly attempts: JobAttempts;
  readonly scheduler: JobScheduler;
  readonly replication: OutputReplication;
  readonly upstreamFor: (goal: LineageId, owner: Viewer) => Upstream;
  /** @throws WeirError `NotFound` */
  readonly recordOf: (id: LineageId) => Lineage;
  /** @throws WeirError `NotLeader` when the leader term ends */
  readonly pause: (delayMs: number) => Promise<void>;
}

export class JobExecution {
  readonly #options: JobExecutionOptions;
  readonly #parts: Parts;

  constructor(options: JobExecutionOptions, parts: Parts) {
    this.#options = options;
    this.#parts = parts;
  }

  /**
   * Runs a job with retries. `own` returns the job's `JobRun` record. Do not call it before the
   * first await, because the caller has not created the record until then.
   */
  async execute(id: LineageId, parents: readonly JobRun[], own: () => JobRun): Promise<RunResult> {
    const parentResult = await this.#awaitParents(id, parents);
    if (parentResult !== "done") return parentResult;
    const { committed } = this.#parts.recordOf(id);
    own().waitsFor = "its inputs to be recorded, or persisted to bound the recovery time";
    const checkout = await this.#prepare(id);
    own().waitsFor = "a worker";
    let blameless = 0;
    let persistentErrors = 0;
    /** The worker of the previous attempt. */
    let avoid: WorkerId | undefined;
    for (const retry = new Retry(policies.restart); ;) {
      const record = this.#parts.recordOf(id);
      if (record.state === "failed") throw await this.#failedBefore(id, record);
      const job = await this.#needsOf(id, record, checkout);
      const wishes = {
        job,
        avoid,
        isRead: () => own().isRead,
        isAbandoned: () => this.#isAbandoned(id),
        onWait: (reason: string) => (own().waitsFor = reason),
      };
      const slot =
        record.running === undefined
          ? await this.#slotFor(checkout?.replay ?? record, wishes)
          : this.#parts.scheduler.occupy(record.running.worker, job.gpus);
      if (typeof slot === "string") return slot;
      if (slot instanceof WeirError) {
        // A job that has succeeded before had a suitable worker, so its readers keep waiting.
        own().interruption = slot;
        if (record.committed) return "interrupted";
        const operation = `Cannot run the job for ${shownOutputs(record)}`;
        throw new WeirError("JobFailed", `${operation}: ${slot.message}`, { cause: slot });
      }
      own().waitsFor = "its next attempt";
      const end = await this.#attempt(id, slot.worker, checkout).finally(() => slot.free());
      if (end === "inputsGone") return end;
      if (end === "committed") {
        // A rerun has just shown that the job can reproduce its outputs, so their copies can wait.
        if (!committed) this.#parts.replication.start(id);
        return "done";
      }
      if (end !== "failed") {
        own().interruption = end;
        // The worker may have found an input changed in the UFS before the masters did.
        if (checkout !== undefined) await checkout.interrupted(end);
        else if (hasCode(end, "Stale", "NotFound")) await this.#parts.survey.compareInputs(record);
        const isSpaceComing = end.code === "NoSpace" && this.#options.mayGetSpace();
        if (!transientCodes.includes(end.code) && !isSpaceComing) persistentErrors++;
        // Do not stop for repeated errors while a reader is waiting, because the reader would just
        // start a new run.
        const shouldStop = persistentErrors >= this.#options.jobAttempts && !own().isRead;
        if (++blameless >= maxBlameless || shouldStop) return "interrupted";
      }
      avoid = slot.worker;
      const after = this.#parts.recordOf(id);
      // Report a final failure without waiting for the backoff.
      if (after.state === "failed") throw await this.#failedBefore(id, after);
      await this.#parts.pause(retry.nextPauseMs());
    }
  }

  /** Makes a job's inputs ready for its attempts. Returns the checkout, if the job is one. */
  async #prepare(id: LineageId): Promise<Checkout | undefined> {
    const { reader, versions } = this.#options;
    const { survey } = this.#parts;
    const record = this.#parts.recordOf(id);
    const { committed, state, owner, history } = record;
    const isNew = !committed && state === "recorded";
    const upstream = this.#parts.upstreamFor(id, owner.isAdmin ? "admin" : owner);
    if (!committed && history?.copies === "checkout") {
      const checkout = new Checkout(id, { reader, survey, reuse: this.#parts.reuse, upstream });
      if (isNew) await checkout.prepare();
      return checkout;
    }
    // The permission to read an old version depends on the file that is at its path now.
    if (await survey.readsVersions(id, record)) await survey.compareInputs(record);
    if (isNew) {
      await this.#options.expandInputs(id, upstream);
      await versions?.record(id);
      await this.#options.untilMayRun(id);
    }
    return undefined;
  }

  #isAbandoned(id: LineageId): boolean {
    const record = lineageOf(this.#options.reader, id);
    return record === undefined || (!record.committed && record.isSuperseded === true);
  }

  /** Returns the job to schedule. Copying earlier outputs must not wait for a GPU. */
  async #needsOf(id: LineageId, record: Lineage, checkout: Checkout | undefined): Promise<Job> {
    const { job, committed, running, history } = record;
    if (committed || (job.gpus ?? job.partition ?? job.image) === undefined) return job;
    let isCopy: boolean;
    if (running !== undefined) isCopy = history?.source !== undefined && history.isRerun !== true;
    else if (checkout !== undefined) isCopy = checkout.replay === undefined;
    else isCopy = (await this.#parts.reuse.plan(id, record)).source !== undefined;
    return isCopy ? { ...job, gpus: undefined, partition: undefined, image: undefined } : job;
  }

  /** Returns an error if no worker has the GPUs, partition or image that the job names. */
  async #slotFor(
    record: Lineage,
    options: Pick<JobSlotRequest, "job" | "avoid" | "isRead" | "isAbandoned" | "onWait">,
  ): Promise<JobSlot | WeirError | "inputsGone" | "noWorker"> {
    // The job's list of input files (its manifest) is incomplete while it is being listed again.
    // End this run; the next run lists the inputs again.
    if (hasTreeInputs(record) && record.expansion?.isComplete !== true) return "inputsGone";
    const holders = await this.#parts.attemptInputs.holders(record);
    if (holders === undefined) return "inputsGone";
    const prefer = holders.filter((worker) => worker !== options.avoid);
    const request = { ...options, prefer, needsIsolation: !record.owner.isAdmin };
    try {
      return (await this.#parts.scheduler.take(request)) ?? "noWorker";
    } catch (error) {
      if (hasCode(error, "NotSupported")) return error;
      throw error;
    }
  }

  /** Runs the job once on `worker`, or waits for the attempt that a previous leader started. */
  async #attempt(
    id: LineageId,
    worker: WorkerId,
    checkout: Checkout | undefined,
  ): Promise<AttemptEnd | "inputsGone"> {
    const record = this.#parts.recordOf(id);
    if (record.running !== undefined) {
      return this.#parts.attempts.resume(id, record, record.running);
    }
    if (record.history?.isArchived === true) return "inputsGone";
    // Look up the inputs again, because they may have moved while the job waited for a free worker.
    const plan = await (checkout?.plan(record) ?? this.#parts.reuse.plan(id, record));
    const reads = checkout?.replay ?? (plan?.source === undefined ? record : undefined);
    const inputs = reads === undefined ? [] : await this.#parts.attemptInputs.declared(reads);
    if (plan === undefined || inputs === undefined) return "inputsGone";
    return this.#parts.attempts.run(id, record, { worker, inputs, ...plan });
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
        `Cannot rebuild ${shownOutputs(this.#parts.recordOf(id))}: an input could not be rebuilt: ${cause.message}`,
        { cause },
      );
    }
  }

  async #failedBefore(id: LineageId, record: Lineage): Promise<WeirError> {
    return new WeirError("JobFailed", failureOf(id, record, await this.#options.quoteLog(record)));
  }
}
