/** The SDK's methods for jobs and their runs. sdk.ts lists the errors that any call can have. */
import type { LineageInfo, LineageNode } from "../../rpc/protocol/lineage/jobs.ts";
import type { WeirClient } from "../client.ts";
import { type FailureSummary, summaryOfFailure } from "../lineage/logs/failed-runs.ts";
import type { LogEntry, ReadLogOptions } from "../lineage/logs/job-logs.ts";
import { type Watch, withWatch } from "../lineage/logs/watch.ts";
import { withCurrentCode } from "../lineage/code-snapshots/snapshot.ts";
import type { JobFreshness, ReproStep } from "../lineage/incremental-runs/jobs.ts";
import type { SurveyOptions } from "../lineage/incremental-runs/survey.ts";
import { fromText, toText } from "../path-names.ts";
import type { RunDifferences } from "../lineage/history/diff.ts";
import { type RunOrder, sortRuns } from "../lineage/history/parameters.ts";
import type { Checkout } from "../lineage/history/runs.ts";
import { type RunSummary, summariesOf, summaryOf } from "../lineage/history/summaries.ts";
import { messageAt } from "../path-errors.ts";
import { definitionOf, type JobSelection, type LineageOptions } from "./job-options.ts";

export type Run = RunSummary;

export abstract class WeirLineage {
  readonly #client: WeirClient;

  constructor(client: WeirClient) {
    this.#client = client;
  }

  /**
   * Records that `job` computes the paths `outputs` from the current versions of `inputs`, so that
   * lost outputs can be recomputed. An input may be a file, a directory or a glob. An output that
   * ends in "/" is a directory. Creates empty placeholders for the outputs and returns the id.
   * @throws WeirError `AlreadyExists` if an output is another job's; `InvalidArgument` for an invalid job;
   *   `PermissionDenied` if the caller may not read an input or create an output
   * @example
   * ```ts
   * const job = { argv: ["sort", "{in}"], captureStdout: true };
   * const id = await weir.recordLineage({ inputs: ["/words"], outputs: ["/sorted"], job });
   * await weir.runLineage(id);
   * ```
   */
  async recordLineage(lineage: LineageOptions): Promise<number> {
    return this.#client.lineages.record(await definitionOf(lineage));
  }

  /**
   * Like `recordLineage`, but if the caller has a job with this name or these outputs, records a
   * new version of it, or does nothing if it is up to date. Returns the id to run.
   * @throws WeirError as `recordLineage`
   */
  async submitLineage(
    lineage: LineageOptions,
  ): Promise<{ id: number; action: "recorded" | "updated" | "unchanged" }> {
    const { id, action } = await this.#client.jobs.submit(await definitionOf(lineage));
    return { id, action };
  }

  /**
   * Reports which jobs are stale and why, in dependency order.
   * @throws WeirError `NotFound` if no job matches the selection
   */
  async lineageStatus(selection: JobSelection = {}): Promise<JobFreshness[]> {
    return decodePaths(await this.#client.jobs.status(await this.#select(selection)));
  }

  /**
   * Runs the stale jobs. An output that turns out unchanged does not cause downstream jobs to run.
   * Returns the outcome for each job.
   * @param options.force As in `LineageOptions`.
   * @throws WeirError `NotFound`, `JobFailed`
   */
  async repro(options: JobSelection & Pick<LineageOptions, "force"> = {}): Promise<ReproStep[]> {
    const selection = await this.#select(options);
    return decodePaths(await this.#client.jobs.repro({ ...selection, force: options.force }));
  }

  async #select({ path, job, recordedCode }: JobSelection): Promise<SurveyOptions> {
    // When acting as another user, use only the recorded code. Otherwise that user's job could name
    // any local file of this process and have it uploaded.
    const readsLocalCode = recordedCode !== true && !this.#client.isImpersonating;
    return {
      path: path === undefined ? undefined : fromText(path),
      job: job === undefined ? undefined : await this.#client.jobs.resolve(job),
      currentCode: readsLocalCode ? withCurrentCode : undefined,
    };
  }

  /**
   * Replaces a job's lost outputs with the result of a rerun that differed from them.
   * @throws WeirError `NotFound`; `InvalidArgument` if no rerun has differed
   */
  async acceptLineage(lineage: number | string): Promise<void> {
    await this.#client.lineages.accept(await this.#client.jobs.resolve(lineage));
  }

  /**
   * Runs the job with this id or name, after any jobs it needs. Waits for the outputs and returns
   * the updated record. `onOutput` receives what the jobs print meanwhile.
   * @throws WeirError `NotFound`, `JobFailed`
   */
  async runLineage(
    lineage: number | string,
    { onOutput }: { readonly onOutput?: (entry: LogEntry) => void } = {},
  ): Promise<LineageInfo> {
    const { jobs, jobLogs, lineages } = this.#client;
    const id = await jobs.resolve(lineage);
    const run = (watch?: Watch) => lineages.run(id, undefined, watch);
    return decodeLineage(await (onOutput ? withWatch(jobLogs, onOutput, run) : run()));
  }

  /**
   * Yields what the job with this id or name has printed.
   * @throws WeirError `NotFound`; `Unavailable` without a live worker
   */
  async *lineageLogs(lineage: number | string, options?: ReadLogOptions): AsyncGenerator<LogEntry> {
    const { failedRuns, jobs } = this.#client;
    yield* failedRuns.readLog(lineage, options ?? {}, () => jobs.resolve(lineage));
  }

  /**
   * Describes the newest failed attempt of the job with this id or name, and its kept files.
   * @param options.attempt The id of an earlier attempt.
   * @param options.save A local directory into which to copy the files, and the log as `log.txt`.
   * @throws WeirError `NotFound` if none is kept; `Unavailable` without a live worker
   */
  async lineageFailure(
    lineage: number | string,
    options: { readonly attempt?: number; readonly save?: string } = {},
  ): Promise<FailureSummary> {
    const run = await this.#client.failedRuns.get(lineage, options.attempt);
    if (options.save !== undefined) await this.#client.failedRuns.save(run, options.save);
    return summaryOfFailure(run);
  }

  /** Yields the recorded jobs that have all of `labels` (default: every job), ordered by id. */
  async *lineages({
    labels,
  }: {
    readonly labels?: Readonly<Record<string, string>>;
  } = {}): AsyncGenerator<LineageInfo> {
    for await (const lineage of this.#client.lineages.all(labels)) yield decodeLineage(lineage);
  }

  /** Returns the job with this id or name and its attempts. @throws WeirError `NotFound` */
  async lineage(lineage: number | string): Promise<LineageInfo> {
    return this.#client.lineages.get(await this.#client.jobs.resolve(lineage)).then(decodeLineage);
  }

  /**
   * Yields the files that a job produced, with their sizes in bytes and hex BLAKE3 hashes.
   * @param options.diverged Instead list the files of a rerun whose result differed from the
   *   original. Default: false.
   */
  async *lineageFiles(
    lineage: number | string,
    options: { readonly diverged?: boolean } = {},
  ): AsyncGenerator<LineageInfo["outputs"][number]> {
    const id = await this.#client.jobs.resolve(lineage);
    for await (const file of this.#client.lineages.manifest(id, options)) {
      yield { ...file, path: toText(file.path) };
    }
  }

  /**
   * Returns the runs of a job, by default newest first, given its id, its name or an output's path.
   * @throws WeirError `NotFound`; `InvalidArgument` if no run has the value to sort by
   */
  async lineageRuns(job: number | string, order: RunOrder = {}): Promise<Run[]> {
    const { runs } = this.#client;
    const isPath = typeof job === "string" && job.startsWith("/");
    const found = isPath ? runs.ofPath(fromText(job)) : runs.ofJob(job);
    return sortRuns(summariesOf(await found), order);
  }

  /**
   * Compares two runs, given by id or tag, and their upstream runs. Without `to`, compares a run
   * with its job's current one, and the current one with the one that it replaced.
   * @throws WeirError `NotFound`
   */
  async diffRuns(from: number | string, to?: number | string): Promise<RunDifferences> {
    const found = await this.#client.runs.diff(from, to);
    return { ...found, inputs: decodePaths(found.inputs), outputs: decodePaths(found.outputs) };
  }

  /**
   * Puts the outputs of a run, given by id or tag, back at their paths. Begins with its upstream
   * runs, unless `only` is set.
   * @throws WeirError `NotFound` if outputs cannot be restored; `AlreadyExists` if that would replace
   *   other content, unless `force` is set
   */
  async checkoutRun(
    run: number | string,
    options: { readonly force?: boolean; readonly only?: boolean } = {},
  ): Promise<Omit<Checkout, "run"> & { readonly run: Run }> {
    const done = await this.#client.runs.checkout(run, options);
    return { ...done, run: summaryOf(done.run) };
  }

  /**
   * Keeps a run and its outputs until `untagRun`, and its upstream runs unless `only` is set.
   * @throws WeirError `NotFound`, `AlreadyExists`
   */
  async tagRun(
    run: number | string,
    tag: string,
    options: { readonly only?: boolean } = {},
  ): Promise<Run> {
    return summaryOf((await this.#client.runs.tag(run, tag, options)).run);
  }

  /** @throws WeirError `NotFound` */
  untagRun(tag: string): Promise<Run> {
    return this.#client.runs.untag(tag).then(summaryOf);
  }

  /** Returns the jobs upstream and downstream of a file, in dependency order. */
  lineageGraph(path: string): Promise<readonly LineageNode[]> {
    return this.#client.lineages.graph(fromText(path)).then(decodePaths);
  }

  /**
   * Returns the jobs that `recover` would run, in dependency order. Empty if the file is intact.
   */
  recoveryPlan(path: string): Promise<readonly LineageNode[]> {
    return this.#client.lineages.plan(fromText(path)).then(decodePaths);
  }

  /**
   * Deletes a lineage record but keeps its outputs. Returns the ids of all deleted records.
   * @param options.cascade Persist the outputs first, and also delete jobs that depend on outputs
   *   that were deleted or never produced. Default: false.
   * @throws WeirError `NotFound`; `NotEmpty` without `cascade` if a file still needs the job;
   *   `NotPermitted`
   */
  async deleteLineage(
    lineage: number | string,
    options: { readonly cascade?: boolean } = {},
  ): Promise<readonly number[]> {
    const { failedRuns, jobs, lineages } = this.#client;
    return failedRuns.remove(lineage, async () =>
      lineages.delete(await jobs.resolve(lineage), options),
    );
  }

  /**
   * Runs a job and everything downstream again on the current inputs, as new versions. The replaced
   * runs enter the history. Returns the new ids.
   * @throws WeirError `NotFound`; `InvalidArgument` if a traced job must be recorded again;
   *   `JobFailed`
   */
  async invalidateLineage(lineage: number | string): Promise<readonly number[]> {
    return this.#client.lineages.invalidate(await this.#client.jobs.resolve(lineage));
  }

  /**
   * Persists a file or tree, recomputing lost files first. Returns the number of files.
   * @throws WeirError `Lost`, `JobFailed`
   */
  checkpoint(path: string): Promise<number> {
    return this.#client.lineages.checkpoint(fromText(path));
  }

  /**
   * Recomputes a lost file or the lost files of a directory and waits for them. Retries the
   * caller's failed jobs. Returns the number of jobs run: 0 if nothing was lost.
   * @throws WeirError `Lost` if lineage cannot restore the file; `JobFailed`
   */
  recover(path: string): Promise<number> {
    return this.#client.lineages.recover(fromText(path));
  }
}

/** Converts the paths in a response from latin1 strings of bytes to text. */
export function decodePaths<T extends { readonly path: string }>(items: readonly T[]): T[] {
  return items.map((item) => ({ ...item, path: toText(item.path) }));
}

function decodeLineage(lineage: LineageInfo): LineageInfo {
  const { inputs, outputs, attempts } = lineage;
  return {
    ...lineage,
    inputs: decodePaths(inputs),
    outputs: decodePaths(outputs),
    attempts: attempts.map((each) =>
      each.error ? { ...each, error: messageAt(each.error) } : each,
    ),
  };
}
