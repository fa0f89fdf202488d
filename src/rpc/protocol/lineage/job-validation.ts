/** Validates a job before it is recorded. Pure, because the state machine also calls it. */
import { quoted } from "../../../lib/truncate-text.ts";
import { maxRuns } from "./history.ts";
import { validateCode } from "./job-code.ts";
import { validateResources } from "./job-resources.ts";
import type { Job } from "./jobs.ts";

/** PATH of jobs that do not set their own. */
export const defaultJobPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/** Linux's PATH_MAX. A job could not open a longer path. */
export const maxJobPathBytes = 4096;

/** Maximum number of declared inputs, and of declared outputs, per lineage. */
export const maxLineageFiles = 1000;

const maxLabels = 64;
const maxAttempts = 100;
/**
 * The smallest CPU and memory limits that a job may request. Smaller values cannot be enforced by
 * the kernel, or would keep the job from starting.
 */
const minCpuMillis = 10;
const minMemoryBytes = 1024 * 1024;

interface Definition {
  readonly job: Job;
  readonly inputs: readonly { readonly path: string }[];
  readonly outputs: readonly { readonly path: string; readonly kind?: "directory" | undefined }[];
}

/** Returns why a job cannot be recorded whatever the namespace contains, or undefined. */
export function validateDefinition({ job, inputs, outputs }: Definition): string | undefined {
  if (outputs.length === 0) return "a lineage needs at least one output";
  if (job.argv.length === 0) return "the job's command is empty";
  if (job.metrics !== undefined && metricsLocationOf(job.metrics, outputs) === undefined) {
    return "the metrics file is neither an output file nor in an output directory";
  }
  return (
    validateJob(job) ??
    validateJobPaths(inputs.map(({ path }) => path)) ??
    validateJobPaths(outputs.map(({ path }) => path))
  );
}

/** Returns the reason why a job is invalid, or undefined if it is valid. */
export function validateJob({
  directory,
  mount,
  code,
  labels,
  attempts,
  keepRuns = 0,
  cpuMillis = minCpuMillis,
  memoryBytes = minMemoryBytes,
  ...resources
}: Job): string | undefined {
  if (directory !== undefined && !isBelow(directory)) {
    return `the directory of the job is "${directory}", expected a relative path without "..", such as "build/parts"`;
  }
  if (mount?.point.startsWith("/") === false) {
    return `the mount point of the job is "${mount.point}", expected an absolute path`;
  }
  if (attempts !== undefined && (attempts < 1 || attempts > maxAttempts)) {
    return `the job allows ${attempts} attempts, expected 1 to ${maxAttempts}`;
  }
  if (keepRuns >= maxRuns) return `the job keeps ${keepRuns} runs, expected fewer than ${maxRuns}`;
  if (cpuMillis < minCpuMillis)
    return `the job's CPU limit is ${cpuMillis} millicores, expected 10 or more`;
  if (memoryBytes < minMemoryBytes) {
    return `the job's memory limit is ${memoryBytes} bytes, expected 1 MiB or more`;
  }
  const resourceError = validateResources(resources);
  if (resourceError !== undefined) return resourceError;
  const codeError = code && validateCode(code);
  if (codeError !== undefined) return codeError;
  const keys = Object.keys(labels ?? {});
  if (keys.length > maxLabels)
    return `the job has ${keys.length} labels, expected at most ${maxLabels}`;
  return keys.includes("") ? "a label of the job has no name" : undefined;
}

/**
 * Returns why the paths of inputs or outputs are invalid, or undefined if they are valid.
 * Masters resolve each path without yielding, and repeat a directory's path for each of its files.
 */
export function validateJobPaths(paths: readonly string[]): string | undefined {
  if (paths.length > maxLineageFiles) {
    return `a lineage has at most ${maxLineageFiles} inputs and outputs; declare their directories instead`;
  }
  const long = paths.find((path) => path.length >= maxJobPathBytes);
  return long && `${quoted(long)} has ${long.length} bytes, expected fewer than ${maxJobPathBytes}`;
}

/** Returns the output that is or contains the metrics file, and the file's path below it. */
export function metricsLocationOf(
  metrics: string | undefined,
  outputs: readonly { readonly path: string; readonly kind?: "directory" | undefined }[],
): { readonly output: number; readonly below: string } | undefined {
  if (metrics === undefined) return undefined;
  for (const [output, { path, kind }] of outputs.entries()) {
    if (kind === undefined && path === metrics) return { output, below: "" };
    const below = metrics.slice(path.length + 1);
    if (kind !== undefined && metrics.startsWith(`${path}/`) && isBelow(below))
      return { output, below };
  }
  return undefined;
}

/** Whether a path is relative and cannot escape its base directory. */
function isBelow(path: string): boolean {
  return !path.includes("\0") && path.split("/").every((name) => name !== "" && name !== "..");
}
