/** How users of the SDK describe and select jobs. */
import { atMountPoint } from "../lineage/lineages.ts";
import { withLocalCode } from "../lineage/code-snapshots/snapshot.ts";
import { type JobDefinition, withMetrics } from "../lineage/incremental-runs/definition.ts";
import { fromText } from "../path-names.ts";

/** A program that computes output files from input files. It runs on a worker. */
export interface JobOptions {
  /** Program and arguments. `{in}`, `{out}`, `{in:N}` and `{out:N}` are replaced by paths. */
  readonly argv: readonly string[];
  /**
   * Run `argv[0]` with `/bin/sh -c`; placeholders in it are quoted for the shell. Default: false.
   */
  readonly shell?: boolean | undefined;
  /** Environment variables to set for the program. Default: none. */
  readonly environment?: Readonly<Record<string, string>> | undefined;
  /** Time limit of one attempt, in milliseconds. Default: no limit. */
  readonly timeoutMs?: number | undefined;
  /** Write the program's standard output to output 0. Default: false. */
  readonly captureStdout?: boolean | undefined;
  /**
   * Working directory, created if missing. Relative to `mountPoint` if that is set, otherwise to
   * the job's scratch directory.
   */
  readonly directory?: string | undefined;
  /**
   * The workers' `fuse.mountPoint`. If set, the job sees its own files (and no others) under this
   * path, and `directory` is relative to it. Default: the files are in a scratch directory.
   */
  readonly mountPoint?: string | undefined;
  /** Labels for finding the job with `lineages({ labels })`. Default: none. */
  readonly labels?: Readonly<Record<string, string>> | undefined;
  /** If false, outputs are persisted immediately and never recomputed. Default: true. */
  readonly deterministic?: boolean | undefined;
  /** Give the job a directory, WEIR_CHECKPOINT_DIR, that its next attempt finds. Default: false. */
  readonly resumable?: boolean | undefined;
  /** Copy large inputs too, for a program that changes or removes them. Default: false. */
  readonly copyInputs?: boolean | undefined;
  /** `lazy` leaves intermediate outputs unpersisted while recovery is fast. Default: `eager`. */
  readonly checkpoint?: "eager" | "lazy" | undefined;
  /** Attempts of a program that fails, 1 to 100. Default: 1. A lost worker does not count. */
  readonly attempts?: number | undefined;
  /** CPU limit in thousandths of a core: 1500 is 1.5 cores. Default: no limit of its own. */
  readonly cpuMillis?: number | undefined;
  /** Memory limit for all of the job's processes, in bytes. Default: no limit of its own. */
  readonly memoryBytes?: number | undefined;
  /** GPUs that the job has to itself, 0 to 64. Default: none. */
  readonly gpus?: number | undefined;
  /** A Slurm partition in `worker.engine.partitions`. Changing it does not make the job stale. */
  readonly partition?: string | undefined;
  /** A container image that `worker.engine.images` allows. Default: `worker.engine.image`. */
  readonly image?: string | undefined;
  /** A JSON or YAML output whose values are stored with each run. It is added to the outputs. */
  readonly metrics?: string | undefined;
  /** Values that describe the definition in the job's history. */
  readonly params?: Readonly<Record<string, string>> | undefined;
  /** Replaced runs that keep their outputs, 0 to 99. Default: `master.historyRuns`. */
  readonly keepRuns?: number | undefined;
  /** How long a replaced run keeps its outputs. Default: `master.historyAgeMs`. */
  readonly keepMs?: number | undefined;
}

export interface LineageOptions {
  /** Unique among the caller's jobs, and accepted in place of a lineage id. Default: none. */
  readonly name?: string | undefined;
  /** Files, directories and globs. */
  readonly inputs: readonly string[];
  /** Files, and directories, which end in "/". */
  readonly outputs: readonly string[];
  readonly job: JobOptions;
  /**
   * Local files and directories to snapshot. If given, even as an empty list, the job also records
   * the scripts in `argv`, the working directory and the Python environment, as `weir run` does.
   */
  readonly code?: readonly string[] | undefined;
  /**
   * Replace the files that are at the output paths now, once the job has succeeded. Default: false,
   * so that files which the job did not produce are adopted if identical, and otherwise kept.
   */
  readonly force?: boolean | undefined;
}

/** Selects jobs together with their upstream jobs. Default: all jobs. */
export interface JobSelection {
  /** A file or directory that the jobs produce, or that contains their outputs. */
  readonly path?: string | undefined;
  /** A lineage id or job name. */
  readonly job?: number | string | undefined;
  /**
   * Ignore local edits to the jobs' scripts. Default: false, but always on when acting as another
   * user.
   */
  readonly recordedCode?: boolean | undefined;
}

export async function definitionOf({
  name,
  inputs,
  outputs,
  job: options,
  code,
  force,
}: LineageOptions): Promise<JobDefinition> {
  const { environment = {}, timeoutMs, captureStdout = false, mountPoint, ...rest } = options;
  const metrics = rest.metrics && fromText(rest.metrics);
  const job = {
    ...rest,
    metrics,
    ...atMountPoint(mountPoint),
    environment,
    timeoutMs,
    captureStdout,
  };
  return {
    name,
    force,
    inputs: inputs.map(fromText),
    outputs: withMetrics(outputs.map(fromText), metrics),
    job:
      code === undefined
        ? job
        : await withLocalCode(job, { cwd: process.cwd(), code, env: process.env }),
  };
}
