/** Converts recorded jobs, their graph and their staleness to their JSON form. */
import { warningsOf } from "../client/lineage/incremental-runs/definition.ts";
import type * as runs from "../client/lineage/incremental-runs/jobs.ts";
import { plainText } from "../lib/job-output.ts";
import type { JobCode } from "../rpc/protocol/lineage/job-code.ts";
import { packagesOf } from "../rpc/protocol/lineage/job-runtime.ts";
import type { JobStatus } from "../rpc/protocol/lineage/status.ts";
import type { LineageInfo, LineageNode, LineageOutput } from "../rpc/protocol/lineage/jobs.ts";
import { pick } from "./fields.ts";
import { toApiPath, toApiMessage } from "./paths.ts";
import type {
  JobAttempts,
  LineageGraph,
  LineageJob,
  PlanStep,
  RecoveryPlan,
} from "./schemas/lineage.ts";
import type { LineageStatus, ReproResult } from "./schemas/repro.ts";

export function jobOf(lineage: LineageInfo): LineageJob {
  const { job, owner, inputs, outputs, runtime } = lineage;
  return {
    ...pick(lineage, "id", "name", "state", "failures", "replaces", "replacedBy"),
    ...pick(job, "timeoutMs", "captureStdout", "directory", "cpuMillis", "memoryBytes"),
    ...pick(job, "params", "keepRuns", "keepMs"),
    ...pick(job, "gpus", "partition", "image"),
    ranInImage: runtime?.image,
    packages: runtime?.packages === undefined ? undefined : packagesOf(runtime),
    metrics: job.metrics && toApiPath(job.metrics),
    restoredFrom: lineage.history?.original ?? lineage.history?.source,
    shell: job.shell ?? false,
    deterministic: job.deterministic ?? true,
    resumable: job.resumable ?? false,
    copyInputs: job.copyInputs ?? false,
    labels: job.labels ?? {},
    ...describeCode(job.code),
    superseded: lineage.isSuperseded === true,
    diverged: lineage.diverged !== undefined,
    warnings: warningsOf(lineage),
    checkpoint: job.checkpoint ?? "eager",
    inputs: inputs.map(({ path, kind, version, versionId }) => ({
      path: toApiPath(path),
      kind: kind ?? "file",
      version,
      versionId,
    })),
    outputs: outputs.map((each) => ({
      ...outputFileOf(each),
      kind: each.kind ?? "file",
      files: each.files,
    })),
    argv: [...job.argv],
    mountPoint: job.mount?.point,
    maxAttempts: job.attempts,
    environmentNames: Object.keys(job.environment),
    uid: owner.isAdmin ? undefined : owner.uid,
  };
}

export function outputFileOf({ path, size, hash }: Pick<LineageOutput, "path" | "size" | "hash">) {
  return { path: toApiPath(path), size, blake3: hash };
}

function describeCode(code: JobCode | undefined) {
  return {
    code: code?.files.map(({ path, hash }) => ({ path, sha256: hash })) ?? [],
    workingDirectory: code?.directory,
    declaredCode: [...(code?.declared ?? [])],
  };
}

export function attemptsOf({ attempts, state }: LineageInfo): JobAttempts {
  return {
    attempts: attempts.map((attempt, index) => {
      const isRunning = state === "running" && index === attempts.length - 1;
      const outcome = attempt.error === undefined ? "done" : "failed";
      return {
        id: attempt.epoch,
        ...pick(attempt, "worker", "durationMs", "io", "exitCode"),
        state: isRunning ? "running" : outcome,
        startedMs: attempt.startedWallMs,
        error: attempt.error && plainText(toApiMessage(attempt.error)),
      };
    }),
  };
}

export function stepOf({ id, name, parents, path, outputs, durationMs }: LineageNode): PlanStep {
  return { id, name, parents: [...parents], path: toApiPath(path), outputs, durationMs };
}

/**
 * Estimates the sequential and the fully parallel run time of a plan from each job's last run.
 * `unknown` counts the jobs that never ran.
 */
export function estimateOf(steps: readonly LineageNode[]): Omit<RecoveryPlan, "steps"> {
  const endMs = new Map<number, number>();
  let totalMs = 0;
  for (const { id, parents, durationMs = 0 } of steps) {
    const startMs = parents.reduce((last, parent) => Math.max(last, endMs.get(parent) ?? 0), 0);
    endMs.set(id, startMs + durationMs);
    totalMs += durationMs;
  }
  const unknown = steps.filter(({ durationMs }) => durationMs === undefined).length;
  return { totalMs, longestChainMs: endMs.values().reduce((a, b) => Math.max(a, b), 0), unknown };
}

export function planOf(steps: readonly LineageNode[]): RecoveryPlan {
  return { steps: steps.map(stepOf), ...estimateOf(steps) };
}

export function graphOf({
  jobs,
  more,
}: {
  jobs: readonly JobStatus[];
  more: boolean;
}): LineageGraph {
  const ids = new Set(jobs.map(({ node }) => node.id));
  const nodes = jobs.map(({ node, condition, command, worker, sourceCount, ...job }) => {
    const parents = node.parents.filter((id) => ids.has(id));
    const sources = job.sources.map(({ path, kind }) => ({
      path: toApiPath(path),
      kind: kind ?? ("file" as const),
    }));
    return {
      ...stepOf(node),
      parents,
      state: condition,
      waitsFor: job.waitsFor,
      otherId: job.otherId,
      command,
      worker,
      sources,
      sourceCount,
    };
  });
  return { nodes, truncated: more };
}

export function freshnessOf(job: runs.JobFreshness): LineageStatus["jobs"][number] {
  const { state, stale, own, updates, parents, code } = job;
  return {
    ...summaryOf(job),
    state,
    stale,
    own,
    updates,
    parents: [...parents],
    ...describeCode(code),
  };
}

export function reproStepOf(step: runs.ReproStep): ReproResult["steps"][number] {
  return { ...summaryOf(step), result: step.result };
}

function summaryOf({ id, name, path, reasons, warnings }: runs.JobSummary) {
  // Only a job in the CLI's pipeline file can be unrecorded, and so lack an id.
  return { id: id!, name, path: toApiPath(path), reasons: [...reasons], warnings: [...warnings] };
}
