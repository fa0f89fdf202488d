/** Describes runs as `weir lineage log`, the SDK and the REST API show them. */
import { holderOf, type Metrics, type RunInfo } from "../../../rpc/protocol/lineage/history.ts";
import type { JobIo } from "../../../rpc/protocol/lineage/job-io.ts";
import { metricsOf } from "./diff.ts";
import { parametersOf } from "./parameters.ts";
import { labelOf, type TracedRun } from "./upstream.ts";

/** A version of a job that computed a result. Has no values of environment variables. */
export interface RunSummary {
  id: number;
  name: string | undefined;
  /** Milliseconds since 1970. */
  finishedAtMs: number;
  durationMs: number;
  /** Its time in I/O. Runs of earlier releases have none. */
  io?: JobIo | undefined;
  argv: string[];
  /** Those of the run and of its upstream runs. */
  params: Record<string, string>;
  metrics: Metrics;
  tags: string[];
  /** The tags of downstream runs that keep this run. */
  keptFor: string[];
  outputs: RunInfo["outputs"];
  /** The later versions that copied its outputs instead of running. */
  copies: number[];
  /** One run of each upstream job, in dependency order. */
  upstream: { id: number; job: string; params: RunInfo["params"]; outputs: RunInfo["outputs"] }[];
}

/** Describes runs together, because their parameters include the settings in which they differ. */
export function summariesOf(
  runs: readonly TracedRun[],
  options?: { readonly showsNumbers: boolean },
): RunSummary[] {
  const parameters = parametersOf(runs, options);
  return runs.map(({ id, name, argv, run, outputs, versions, ancestors }, i) => ({
    id,
    name,
    finishedAtMs: run.finishedAtMs,
    durationMs: run.durationMs,
    io: run.io,
    argv: [...argv],
    params: parameters[i]!,
    metrics: metricsOf(run),
    tags: run.tags.filter((tag) => holderOf(tag) === undefined),
    keptFor: [...new Set(run.tags.flatMap((tag) => holderOf(tag) ?? []))],
    outputs,
    copies: versions.slice(1).map((each) => each.id),
    upstream: ancestors.map((each) => ({
      id: each.id,
      job: labelOf(each),
      params: each.params,
      outputs: each.outputs,
    })),
  }));
}

export function summaryOf(run: TracedRun): RunSummary {
  return summariesOf([run])[0]!;
}
