/**
 * Incremental runs: records or updates jobs, reports the stale ones, and brings them up to date.
 * All progress is kept in lineage records, so an interrupted call can simply be repeated.
 */
import pMap from "p-map";
import { hasCode, toWeirError, undefinedOn, WeirError } from "../../../lib/errors.ts";
import type { LineageId } from "../../../lib/ids.ts";
import type { JobStatus } from "../../../rpc/protocol/lineage/status.ts";
import type { JobCode } from "../../../rpc/protocol/lineage/job-code.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { Lineages } from "../lineages.ts";
import type { Watch } from "../logs/watch.ts";
import { fromText, toText } from "../../path-names.ts";
import type { Paths } from "../../paths.ts";
import { type JobDefinition, type StaleReason, warningsOf } from "./definition.ts";
import { jobStateOf } from "./job-state.ts";
import { plainPath } from "./producers.ts";
import { survey, type SurveyContext, type SurveyedJob, type SurveyOptions } from "./survey.ts";
import { type Submitted, Versions } from "./versions.ts";

export type JobState = JobStatus["condition"] | "stale";

export interface JobSummary {
  /** The id of the job's newest version, or undefined if the job has not been recorded. */
  readonly id: LineageId | undefined;
  readonly name: string | undefined;
  /** The path of the job's first output. */
  readonly path: string;
  readonly reasons: readonly StaleReason[];
  /** Why `reasons` may be incomplete. Each continues a sentence that starts with the job. */
  readonly warnings: readonly string[];
}

export interface JobFreshness extends JobSummary {
  readonly stale: boolean;
  readonly state: JobState;
  /** False for another user's job, which only admins see. */
  readonly own: boolean;
  /** Until this version has succeeded: the one that it is to replace. */
  readonly updates: LineageId | undefined;
  readonly parents: readonly LineageId[];
  /** The recorded code. */
  readonly code: JobCode | undefined;
}

export interface ReproStep extends JobSummary {
  /**
   * `reused`: the outputs of an earlier run were copied. `skipped`: the job is stale, but belongs to
   * another user.
   */
  readonly result: "ran" | "reused" | "unchanged" | "skipped";
}

export interface ReproOptions extends SurveyOptions {
  /** Replaces files at the output paths that the jobs did not produce, even if they differ. */
  readonly force?: boolean | undefined;
  /** Stops waiting and starts no further jobs. Running jobs continue. */
  readonly signal?: AbortSignal | undefined;
  /** Makes the jobs' output available under this watch. */
  readonly watch?: Watch | undefined;
  /** Called before a job is run. */
  readonly onRun?: (() => void) | undefined;
  /** Called as each of the `total` jobs is finished. */
  readonly onStep?: ((step: ReproStep, total: number) => void) | undefined;
}

/**
 * Maximum number of jobs submitted at once. The leader queues them until a worker has a free slot.
 */
const concurrency = 128;

export class Jobs {
  readonly #context: SurveyContext;

  constructor(paths: Paths, lineages: Lineages) {
    this.#context = { paths, lineages, versions: new Versions(paths, lineages) };
  }

  /**
   * Converts a job's id or name to a lineage id. A name selects the newest version of the caller's
   * job with that name.
   * @throws WeirError `NotFound` for an unknown name
   */
  async resolve(job: number | string): Promise<LineageId> {
    if (typeof job === "number" || /^\d{1,15}$/.test(job)) return Number(job) as LineageId;
    const { lineage } = await this.#context.paths.read(masterApi.findLineage, {
      name: job,
      outputs: [],
    });
    if (lineage !== undefined) return lineage;
    const reason = "expected the id or name of one of your jobs, as in weir lineage ls";
    throw new WeirError("NotFound", `Cannot find lineage "${fromText(job)}": ${reason}`);
  }

  /**
   * Records a job without running it. If the caller has a job with this name or these outputs,
   * records a new version of it, or does nothing if its definition and files are unchanged.
   * @throws WeirError `AlreadyExists` if the name or an output belongs to something else
   */
  async submit(definition: JobDefinition): Promise<Submitted> {
    const { versions } = this.#context;
    return versions.update(await versions.find(definition), definition);
  }

  /**
   * Submits a job and waits for its outputs. If it fails, its new version is removed.
   * @throws WeirError as `submit`; `JobFailed`
   */
  async run(
    definition: JobDefinition,
    options: {
      readonly signal?: AbortSignal | undefined;
      readonly watch?: Watch | undefined;
      readonly onSubmit?: (submitted: Submitted) => void;
    } = {},
  ): Promise<Submitted> {
    const { versions } = this.#context;
    const submitted = await this.submit(definition);
    options.onSubmit?.(submitted);
    try {
      return {
        ...submitted,
        id: await versions.run(submitted.id, definition, options.signal, options.watch),
      };
    } catch (error) {
      if (submitted.isReversible) await this.withdrawAfter(error, submitted.id);
      throw error;
    }
  }

  /**
   * Deletes a new job version, and thus its empty outputs, after its run has failed with `error`.
   * Keeps a version that is still running, or that has succeeded even though the call failed.
   */
  async withdrawAfter(error: unknown, id: LineageId): Promise<void> {
    if (hasCode(error, "Cancelled", "DeadlineExceeded")) return;
    const { lineages } = this.#context;
    const record = await lineages.get(id).catch(() => undefined);
    if (record && record.committed !== true) await lineages.delete(id).catch(() => undefined);
  }

  /**
   * Reports which of the selected jobs and their upstream jobs are stale, in dependency order.
   * @throws WeirError `NotFound` if `path` or `job` selects no job
   */
  async status(options: SurveyOptions = {}): Promise<JobFreshness[]> {
    const stale = new Set<SurveyedJob>();
    const jobs = await survey(this.#context, options);
    const ids = jobs.flatMap(({ record }) => record?.id ?? []);
    const conditions = await this.#context.lineages.conditions(ids);
    return jobs.map((job) => {
      const upstream = job.parents.filter((parent) => stale.has(parent)).map(upstreamReason);
      const reasons = [...job.reasons, ...upstream];
      if (reasons.length > 0) stale.add(job);
      const parents = job.parents.flatMap(({ record }) => record?.id ?? []);
      return {
        ...summaryOf(job),
        reasons,
        stale: stale.has(job),
        state: jobStateOf((job.record && conditions.get(job.record.id)) ?? "recorded", reasons),
        own: job.own,
        updates: job.record?.committed === true ? undefined : job.record?.replaces,
        parents,
        code: job.record?.job.code,
      };
    });
  }

  /**
   * Returns the states of recorded jobs as `status` reports them, given their recorded code. Omits
   * superseded versions.
   */
  async states(ids: readonly LineageId[]): Promise<Map<LineageId, JobState>> {
    const job = ids.length === 1 ? ids[0] : undefined;
    const jobs = await this.status({ job }).catch(undefinedOn("NotFound"));
    const states = new Map<LineageId, JobState>(await this.#context.lineages.conditions(ids));
    for (const { id, state, updates } of jobs ?? []) {
      if (id && states.has(id)) states.set(id, state);
      const old = updates && states.get(updates);
      if (old) states.set(updates, jobStateOf(old, [{ kind: "updated" }]));
    }
    return states;
  }

  /**
   * Runs the stale jobs that `status` reports. A job is skipped if it was stale only because of
   * upstream jobs, and their new outputs turn out identical. Returns a step for every selected job.
   * A failure stops only the jobs downstream of it.
   * @throws WeirError as `status`; the first failure, once the other jobs have finished
   */
  async repro(options: ReproOptions = {}): Promise<ReproStep[]> {
    const { signal, onStep } = options;
    const jobs = await survey(this.#context, options);
    const steps = new Map<SurveyedJob, Promise<ReproStep | undefined>>();
    const failures = new Map<SurveyedJob, unknown>();
    const stale = new Set<SurveyedJob>();
    const visit = async (job: SurveyedJob) => {
      const before = await Promise.all(job.parents.map((parent) => steps.get(parent)!));
      if (before.includes(undefined) || signal?.aborted === true) return undefined;
      if (job.reasons.length > 0 || job.parents.some((parent) => stale.has(parent))) stale.add(job);
      try {
        const step = stale.has(job)
          ? await this.#refresh(job, options)
          : ({ ...summaryOf(job), result: "unchanged" } as const);
        // Update settings in place only if the job needed no new version. A replaced version keeps
        // its old settings, because recovery may run it again.
        if (job.own && job.record && step.result === "unchanged" && step.id === job.record.id) {
          await this.#context.versions.configure(job.record, job.wanted);
        }
        onStep?.(step, jobs.length);
        return step;
      } catch (error) {
        if (!(options.signal?.aborted === true && hasCode(error, "Cancelled")))
          failures.set(job, error);
        return undefined;
      }
    };
    // The concurrency limit cannot cause a deadlock: jobs start in dependency order, so a job waits
    // only for jobs that have already started.
    const results = await pMap(jobs, (job) => steps.set(job, visit(job)).get(job)!, {
      concurrency,
    });
    if (failures.size > 0) throw failureOf(failures);
    const finished = results.filter((step) => step !== undefined);
    if (finished.length < jobs.length)
      throw new WeirError("Cancelled", "Cannot finish the jobs: the call was cancelled");
    return finished;
  }

  /** Checks a job again, now that its upstream jobs are up to date, and runs it if it is stale. */
  async #refresh(
    job: SurveyedJob,
    { signal, watch, onRun, force }: ReproOptions,
  ): Promise<ReproStep> {
    const { versions, lineages } = this.#context;
    const { wanted, own } = job;
    const newest = own ? await versions.find(wanted) : undefined;
    const record = newest ?? (job.record && (await lineages.get(job.record.id)));
    const { reasons } = await versions.inspect(record, wanted);
    const step = { ...summaryOf(job), id: record?.id, reasons };
    if (reasons.length === 0) return { ...step, result: "unchanged" };
    if (!own) return { ...step, result: "skipped" };
    const { id } = await versions.update(record, { ...wanted, force });
    if (id === record?.replaces) return { ...step, id, reasons: [], result: "unchanged" };
    onRun?.();
    const ran = await versions.run(id, wanted, signal, watch);
    const done = await lineages.get(ran).catch(undefinedOn("NotFound"));
    const result = done?.history?.source === undefined ? "ran" : "reused";
    // A reused result may be older than the present packages.
    const copied = result === "reused" && done?.runtime && (await versions.inspect(done, wanted));
    const warnings = copied ? copied.warnings : done && warningsOf(done);
    return { ...step, id: ran, warnings: warnings ?? [], result };
  }
}

function summaryOf({ record, wanted, reasons, warnings = [] }: SurveyedJob): JobSummary {
  return {
    id: record?.id,
    name: wanted.name ?? record?.name,
    path: plainPath(wanted.outputs[0]!),
    reasons,
    warnings,
  };
}

function labelOf(job: SurveyedJob): string {
  const { name, path } = summaryOf(job);
  return name === undefined ? `job for "${toText(path)}"` : `job "${name}"`;
}

function upstreamReason(job: SurveyedJob): StaleReason {
  return { kind: "upstream", message: `stale upstream ${labelOf(job)}`, job: job.record?.id };
}

function failureOf(failures: ReadonlyMap<SurveyedJob, unknown>): WeirError {
  const [job, cause] = [...failures][0]!;
  const others = failures.size > 1 ? ` (and ${failures.size - 1} more)` : "";
  const { code, message, outcome } = toWeirError(cause, "Cannot run it");
  const reason = message.charAt(0).toLowerCase() + message.slice(1);
  return new WeirError(code, `Cannot reproduce the ${fromText(labelOf(job))}${others}: ${reason}`, {
    cause,
    outcome,
  });
}
