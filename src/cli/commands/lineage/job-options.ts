/** The options that say what a job reads and makes, and how it runs. */
import { type Command, InvalidArgumentError } from "commander";
import type { WeirClient } from "../../../client/client.ts";
import { atMountPoint } from "../../../client/admin/lineages.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { Job } from "../../../rpc/protocol/namespace.ts";
import type { CommonOptions } from "../../context.ts";
import { parsePath } from "../../paths.ts";
import { parseSize } from "../../units.ts";
import { collectPairs } from "../mounts/ufs-options.ts";

export interface JobOptions extends CommonOptions {
  readonly in?: readonly string[];
  readonly out?: readonly string[];
  readonly env?: Record<string, string>;
  readonly timeout: number;
  readonly stdout?: true;
  readonly shell?: true;
  readonly directory?: string;
  readonly mountPoint?: string;
  readonly label?: Record<string, string>;
  readonly unique?: true;
  readonly attempts?: number;
  readonly cpus?: number;
  readonly memory?: number;
}

const collect = (text: string, before: readonly string[] = []) => [...before, text];

export function withJobOptions(command: Command): Command {
  return command
    .option("--in <path>", "an input; can be given several times", collect)
    .option("--out <path>", "an output; can be given several times", collect)
    .option("--env <key=value>", "of the job; can be given several times", collectPairs)
    .option("--timeout <seconds>", "longest run of the job", parseSeconds, 600)
    .option("--stdout", "standard output is the first output")
    .option(
      "--shell",
      'the program is a text for /bin/sh, with paths as "$WEIR_IN_0", "$WEIR_OUT_0"',
    )
    .option(
      "--directory <path>",
      "where it starts, below the directory of its attempt or the mount point",
    )
    .option(
      "--mount-point <dir>",
      "it finds its files as on a mount there: fuse.mountPoint of the workers",
    )
    .option("--label <key=value>", "to find the job by; can be given several times", collectPairs)
    .option(
      "--unique",
      "each run makes other bytes: they go to the store at once, and are made once",
    )
    .option("--attempts <count>", "failures in a row after which it is given up", parseAttempts)
    .option("--cpus <count>", "processors that it may take, such as 0.5", parseCpus)
    .option("--memory <size>", "memory that it may take, such as 2GiB", parseSize);
}

/** What is to be recorded. @throws WeirError `InvalidArgument` without outputs */
export function lineageOf(
  argv: readonly string[],
  options: JobOptions,
): Parameters<WeirClient["lineages"]["record"]>[0] {
  const { in: inputs = [], out: outputs = [] } = options;
  if (outputs.length === 0) {
    throw new WeirError(
      "InvalidArgument",
      "Cannot record a job without outputs: wanted --out PATH",
    );
  }
  return {
    inputs: inputs.map(parsePath),
    outputs: outputs.map(parsePath),
    job: jobOf(argv, options),
  };
}

/** How it runs, whatever its files are. */
export function jobOf(argv: readonly string[], options: JobOptions): Job {
  const { env = {}, timeout, stdout, mountPoint } = options;
  const { shell, directory, label, unique, attempts, cpus, memory } = options;
  return {
    ...{ argv, environment: env, timeoutMs: timeout * 1000, captureStdout: stdout === true },
    ...{ shell, directory, labels: label, attempts, memoryBytes: memory },
    ...atMountPoint(mountPoint),
    cpuMillis: cpus === undefined ? undefined : Math.round(1000 * cpus),
    deterministic: unique === true ? false : undefined,
  };
}

function parseSeconds(text: string): number {
  const seconds = Number(text);
  if (seconds >= 1 && seconds <= 86_400) return Math.ceil(seconds);
  throw new InvalidArgumentError("wanted seconds from 1 to 86400");
}

function parseCpus(text: string): number {
  const cpus = Number(text);
  if (cpus >= 0.01 && cpus <= 10_000) return cpus;
  throw new InvalidArgumentError("wanted a number of processors from 0.01 on");
}

function parseAttempts(text: string): number {
  const count = Number(text);
  if (Number.isInteger(count) && count >= 1 && count <= 100) return count;
  throw new InvalidArgumentError("wanted a number from 1 to 100");
}
