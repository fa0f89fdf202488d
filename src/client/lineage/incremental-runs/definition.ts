/** Compares a job's definition with a recorded version. */
import { createHash } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import { durationText } from "../../../lib/units.ts";
import { maxIrreplaceableRuns } from "../../../rpc/protocol/lineage/history.ts";
import { changedCode } from "../../../rpc/protocol/lineage/job-code.ts";
import {
  moveBetween,
  movedJob,
  withoutLocation,
} from "../../../rpc/protocol/lineage/job-location.ts";
import type { Job, LineageInfo } from "../../../rpc/protocol/lineage/jobs.ts";
import { plainPath } from "./producers.ts";

export interface JobDefinition {
  /** Files, directories and globs. */
  readonly inputs: readonly string[];
  /** A path that ends in "/" is a directory, whose files the job chooses. */
  readonly outputs: readonly string[];
  readonly job: Job;
  /** Unique among the caller's jobs. Default: the name of the replaced version, if any. */
  readonly name?: string | undefined;
  /**
   * Replace the files that are at the output paths now, once the job has succeeded. By default,
   * files that the job did not produce are replaced only by identical ones.
   */
  readonly force?: boolean | undefined;
}

/** Why a job is stale. Its strings are Unicode text, for display. */
export interface StaleReason {
  readonly kind: "new" | "input" | "code" | "parameter" | "output" | "upstream";
  readonly message: string;
  /** The file that changed. */
  readonly path?: string | undefined;
  /** The id of the stale upstream job. */
  readonly job?: number | undefined;
}

/** Returns what a job's owner should know, as Unicode text. Each continues a sentence about the job. */
export function warningsOf({ unrecordedCode = [], expiring }: LineageInfo): string[] {
  const warnings: string[] = [];
  const files = unrecordedCode.map((path) => `"${path}"`).join(", ");
  if (files !== "") {
    warnings.push(
      `imported code that is not recorded, so edits to it go unnoticed: ${files}. Hint: add it with --code, and its directory with --env PYTHONPATH`,
    );
  }
  if (expiring !== undefined) {
    const when = durationText(expiring.leftMs);
    warnings.push(
      `keeps more than master.historyBytes or ${maxIrreplaceableRuns} runs, and will lose the outputs of run ${expiring.runs.join(", ")}, the first within ${when}. They cannot be recomputed. Hint: keep a run with weir lineage tag`,
    );
  }
  return warnings;
}

/** Returns the path of an input or output, with a final slash if it is a directory. */
export function declaredPath({ path, kind }: { path: string; kind?: string | undefined }): string {
  return kind === "directory" ? path.replace(/\/?$/, "/") : path;
}

export function definitionOf({ name, inputs, outputs, job }: LineageInfo): JobDefinition {
  return { name, inputs: inputs.map(({ path }) => path), outputs: outputs.map(declaredPath), job };
}

/**
 * Lists the changes to a job's code and parameters. Omits values, which may be secrets. A move of the
 * job's project is not a change.
 */
export function definitionChanges(record: LineageInfo, wanted: JobDefinition): StaleReason[] {
  const job = movedJob(record.job, moveBetween(record.job, wanted.job));
  const before = parametersOf({ ...definitionOf(record), job });
  const after = parametersOf(wanted);
  const parameters = Object.keys({ ...before, ...after })
    .filter((key) => !isDeepStrictEqual(before[key], after[key]))
    .map((key): StaleReason => ({ kind: "parameter", message: `changed ${key}` }));
  const code = changedCode(job.code, wanted.job.code).map(
    (path): StaleReason => ({ kind: "code", message: `changed code "${path}"`, path }),
  );
  return [...code, ...parameters];
}

/**
 * Returns a hash of everything that determines a job's result, other than its inputs' content. The
 * project's location is left out, so reuse and checkpoints survive a move.
 */
export function recipeOf(definition: JobDefinition): string {
  const job = { ...withoutLocation(definition.job), metrics: undefined };
  const parameters = Object.entries(parametersOf({ ...definition, job }));
  const code = job.code?.files.map(({ path, hash, isExecutable }) => [path, hash, isExecutable]);
  const lines = [...parameters.filter(([, value]) => value !== undefined), ...(code ?? [])];
  const text = lines
    .map((each) => JSON.stringify(each))
    .sort()
    .join("\n");
  return createHash("sha256").update(text).digest("base64url");
}

/** Adds the metrics file to a job's outputs, unless it is one of them or inside one. */
export function withMetrics(outputs: readonly string[], metrics: string | undefined): string[] {
  const covers = (path: string) =>
    path.endsWith("/") ? metrics!.startsWith(path) : path === metrics;
  return metrics === undefined || outputs.some(covers) ? [...outputs] : [...outputs, metrics];
}

/** Returns the settings that cannot affect a job's result, with defaults filled in. */
export function settingsOf({ name, job }: Pick<JobDefinition, "name" | "job">) {
  const { labels, timeoutMs, attempts, checkpoint = "eager", keepRuns, keepMs } = job;
  const retention = { checkpoint, keepRuns, keepMs };
  return {
    name,
    labels: { ...labels },
    timeoutMs,
    attempts,
    partition: job.partition,
    ...retention,
  };
}

/**
 * Returns the parameters that can affect a job's result, other than its code, with defaults filled
 * in.
 */
function parametersOf({ inputs, outputs, job }: JobDefinition): Record<string, unknown> {
  const { argv, shell = false, environment, mount, code, deterministic = true, ...rest } = job;
  const settings = { ...settingsOf({ job }), params: undefined };
  // The Python package passes the positions of functions in their files, only for tracebacks.
  const variables = { ...environment, WEIR_SOURCE_LINES: undefined };
  const others = Object.fromEntries(Object.entries(rest).filter(([key]) => !(key in settings)));
  const usesDirectory = mount !== undefined || (code?.files.length ?? 0) > 0;
  return {
    command: [shell, ...argv],
    "list of inputs": inputs.map(plainPath),
    "list of outputs": outputs.map((path) => [plainPath(path), path.endsWith("/")]),
    "working directory": usesDirectory ? code?.directory : undefined,
    "mount point": mountOf(mount),
    ...prefixed("variable", variables),
    ...prefixed("setting", {
      ...others,
      gpus: job.gpus || undefined,
      deterministic,
      resumable: job.resumable || undefined,
      copyInputs: job.copyInputs || undefined,
    }),
  };
}

/**
 * Returns the mount settings to compare between job versions. Omits a traced job's placeholders
 * (names that it lists but does not read), because each version collects them again.
 */
function mountOf(mount: Job["mount"]): unknown {
  return mount && [mount.point, mount.directories, mount.trace?.listed, mount.trace?.made];
}

function prefixed(prefix: string, values: Readonly<Record<string, unknown>>) {
  return Object.fromEntries(
    Object.entries(values).map(([key, value]) => [`${prefix} ${key}`, value]),
  );
}
