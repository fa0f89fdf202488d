/** Command-line options for a job's inputs, outputs and execution. */
import { type Command, InvalidArgumentError, Option } from "commander";
import { withMetrics } from "../../../client/lineage/incremental-runs/definition.ts";
import { atMountPoint, type LineageDefinition } from "../../../client/lineage/lineages.ts";
import { WeirError } from "../../../lib/errors.ts";
import { maxJobGpus, maxJobTimeoutMs } from "../../../lib/job-limits.ts";
import type { Job } from "../../../rpc/protocol/lineage/jobs.ts";
import { type CliContext, type CommonOptions, configOf } from "../../context.ts";
import { parsePath } from "../../paths.ts";
import { parseDuration, parseSize, integerUpTo } from "../../format/units.ts";
import { collectPairs } from "../mounts/ufs-options.ts";
import { localJob, localMount, type LocalSetting } from "./local-job.ts";

export interface JobOptions extends CommonOptions {
  readonly in?: readonly string[];
  readonly out?: readonly string[];
  readonly code?: readonly string[];
  readonly name?: string;
  readonly metrics?: string;
  readonly keepRuns?: number;
  readonly keepFor?: number;
  readonly checkpoint?: Job["checkpoint"];
  readonly env?: Record<string, string>;
  readonly timeout?: number;
  readonly force?: true;
  readonly stdout?: true;
  readonly shell?: true;
  readonly directory?: string;
  readonly mountPoint?: string;
  readonly label?: Record<string, string>;
  readonly nondeterministic?: true;
  readonly resumable?: true;
  readonly copyInputs?: true;
  readonly attempts?: number;
  readonly cpus?: number;
  readonly memory?: number;
  readonly gpus?: number;
  readonly partition?: string;
  readonly image?: string;
}

const collect = (text: string, before: readonly string[] = []) => [...before, text];

/** The option with which `run`, `repro` and `lineage apply` may overwrite a user's files. */
export function forceOption(): Option {
  return new Option(
    "--force",
    "Replace existing files at the output paths, even if they differ from the result",
  );
}

export function withJobOptions(command: Command): Command {
  return command
    .option("--in <path>", "Input file, directory or quoted glob (repeatable)", collect)
    .option("--out <path>", "Output file, or directory if it ends in / (repeatable)", collect)
    .option(
      "--code <file>",
      "Extra local file or directory to upload as code, besides the scripts in the command (repeatable)",
      collect,
    )
    .option("--name <name>", "Name by which other commands can refer to the job")
    .option("--metrics <path>", "JSON or YAML output whose values weir lineage log and diff show")
    .option(
      "--keep-runs <count>",
      "Keep the outputs of this many replaced runs (default: 3)",
      parseKeepRuns,
    )
    .option(
      "--keep-for <duration>",
      "Keep the outputs of a replaced run this long (default: 7d)",
      parseDuration,
    )
    .option("--env <key=value>", "Environment variable for the job (repeatable)", collectPairs)
    .option("--timeout <duration>", "Maximum run time of the job (default: no limit)", parseTimeout)
    .addOption(forceOption())
    .option("--stdout", "Write standard output to the first output file")
    .option("--shell", "Run the command with /bin/sh; {in} and {out} are quoted for it")
    .option(
      "--directory <dir>",
      "Working directory, relative to --mount-point if given, else to the job's copy of the current directory",
    )
    .option(
      "--mount-point <dir>",
      "Make the job's inputs and outputs appear under this directory, as in a FUSE mount; must equal the workers' fuse.mountPoint",
    )
    .option("--label <key=value>", "Label for filtering jobs (repeatable)", collectPairs)
    .option(
      "--nondeterministic",
      "Declare that each run gives different output; outputs are persisted immediately and never recomputed",
    )
    .addOption(
      new Option(
        "--checkpoint <policy>",
        "Replicate and persist all outputs (eager, the default), or rely on recomputing them (lazy)",
      ).choices(["eager", "lazy"]),
    )
    .option(
      "--resumable",
      "Give the job a directory, $WEIR_CHECKPOINT_DIR, that is saved while it runs and restored for its next attempt",
    )
    .option("--copy-inputs", "Copy large inputs too, for a program that changes or removes them")
    .option("--attempts <count>", "Attempts of a program that fails (default: 1)", integerUpTo(100))
    .option("--cpus <count>", "CPU limit, such as 0.5", parseCpus)
    .option("--memory <size>", "Memory limit, such as 2GiB", parseSize)
    .option("--gpus <count>", "GPUs that the job has to itself (default: none)", parseGpus)
    .option("--partition <name>", "Slurm partition, among those that the admin allows")
    .option("--image <image>", "Container image on Kubernetes, among those that the admin allows");
}

/**
 * Builds the lineage record (a job with its input and output paths) from the command line.
 * @throws WeirError `InvalidArgument` if no output is given, or the code cannot be recorded
 */
export async function lineageOf(
  argv: readonly string[],
  options: JobOptions,
  context: CliContext,
): Promise<LineageDefinition> {
  const { in: inputs = [], out = [] } = options;
  const metrics = options.metrics && parsePath(options.metrics);
  const paths = out.map((text) => parsePath(text) + (text.endsWith("/") ? "/" : ""));
  const outputs = withMetrics(paths, metrics);
  if (outputs.length === 0) {
    throw new WeirError(
      "InvalidArgument",
      "Cannot record a job without outputs: expected --out PATH",
    );
  }
  const declared = {
    inputs: inputs.map(parsePath),
    outputs,
    job: { ...jobOf(argv, options), metrics },
  };
  const job = await localJob(declared, await settingOf(options, context));
  return { ...declared, job, name: options.name, force: options.force };
}

export async function settingOf(options: JobOptions, context: CliContext): Promise<LocalSetting> {
  const { cwd, environment } = context;
  const mount = await localMount(cwd, configOf(context, options).fuse, options.mountPoint);
  return { cwd, environment, mount, code: options.code };
}

/** Builds the job's execution settings, without its inputs and outputs. */
export function jobOf(argv: readonly string[], options: JobOptions): Job {
  const { env = {}, timeout, stdout, mountPoint } = options;
  const { shell, directory, label, nondeterministic, attempts, cpus, memory } = options;
  return {
    argv,
    environment: env,
    timeoutMs: timeout,
    captureStdout: stdout === true,
    shell,
    directory,
    labels: label,
    attempts,
    memoryBytes: memory,
    gpus: options.gpus,
    partition: options.partition,
    image: options.image,
    checkpoint: options.checkpoint,
    resumable: options.resumable,
    copyInputs: options.copyInputs,
    keepRuns: options.keepRuns,
    keepMs: options.keepFor,
    ...atMountPoint(mountPoint),
    cpuMillis: cpus === undefined ? undefined : Math.round(1000 * cpus),
    deterministic: nondeterministic === true ? false : undefined,
  };
}

function parseTimeout(text: string): number {
  const timeoutMs = parseDuration(text);
  if (timeoutMs >= 1000 && timeoutMs <= maxJobTimeoutMs) return timeoutMs;
  throw new InvalidArgumentError("expected a duration from 1s to 21d");
}

function parseKeepRuns(text: string): number {
  if (/^\d{1,2}$/.test(text)) return Number(text);
  throw new InvalidArgumentError("expected a number from 0 to 99");
}

function parseGpus(text: string): number {
  if (/^\d+$/.test(text) && Number(text) <= maxJobGpus) return Number(text);
  throw new InvalidArgumentError(`expected a whole number of GPUs from 0 to ${maxJobGpus}`);
}

function parseCpus(text: string): number {
  const cpus = Number(text);
  if (cpus >= 0.01 && cpus <= 10_000) return cpus;
  throw new InvalidArgumentError("expected a number of CPUs from 0.01 to 10000");
}
