/**
 * Runs jobs on Slurm through its command-line tools. They run as the job's user, so that Slurm
 * applies that user's limits and accounting.
 *
 * Source: sbatch(1), squeue(1), cgroup.conf(5).
 */
import { execFile } from "node:child_process";
import { existsSync } from "node:fs";
import type { EngineConfig } from "../../lib/config/engine-config.ts";
import { type ErrorCode, WeirError } from "../../lib/errors.ts";
import { noResources, type ResourceOffer } from "../../rpc/protocol/lineage/job-resources.ts";
import { quoted } from "../sandbox/confinement.ts";
import { hasLimits, type JobLimits } from "../sandbox/job-groups.ts";
import {
  engineTimeoutMs,
  type Engine,
  type EngineJob,
  type EngineOwner,
  type EngineState,
} from "./engine.ts";

type SlurmSettings = Pick<EngineConfig<"slurm">, "configFile" | "options" | "partitions">;

/** The variables in which Slurm names a job's GPUs, for NVIDIA, AMD, Intel and OpenCL. */
const gpuVariables = [
  "CUDA_VISIBLE_DEVICES",
  "ROCR_VISIBLE_DEVICES",
  "ZE_AFFINITY_MASK",
  "GPU_DEVICE_ORDINAL",
];
/** Without ConstrainDevices, a job that was given no GPU would otherwise use those of others. */
const hideOtherGpus = 'export CUDA_VISIBLE_DEVICES="$CUDA_VISIBLE_DEVICES"';

export class Slurm implements Engine {
  readonly title = "Slurm";
  readonly offer: ResourceOffer;
  readonly #settings: SlurmSettings;
  readonly #owner: EngineOwner;

  constructor(settings: SlurmSettings, owner: EngineOwner) {
    this.#settings = settings;
    this.#owner = owner;
    const usual = settings.options.findLast((each) => each.startsWith("--partition="));
    const partitions = [...(usual?.split("=")[1]!.split(",") ?? []), ...settings.partitions];
    this.offer = { ...noResources, engine: "slurm", gpus: undefined, partitions };
  }

  nodeVariablesOf(): readonly string[] {
    return gpuVariables;
  }

  async open(): Promise<{ limitsJobs: boolean }> {
    const { configFile, options } = this.#settings;
    // Check for the file here, because Slurm's commands wait a minute before failing without it.
    if (configFile !== undefined && !existsSync(configFile)) {
      throw new WeirError(
        "ConfigInvalid",
        `Cannot use "worker.engine.configFile" "${configFile}": there is no such file, expected the slurm.conf of the cluster`,
      );
    }
    // This contacts no daemon and fails only if Slurm finds no configuration.
    await this.#call(["sbatch", "--version"], "ConfigInvalid");
    for (const name of (await this.#queue("--format=%j")).split("\n")) {
      if (name.startsWith(`${this.#owner.name}-`)) await this.remove(name);
    }
    // Validate the options with `--usage`, which only parses them. Submitting a test job would keep
    // the worker from starting while Slurm's nodes are down.
    await this.#call(["sbatch", ...options, "--usage"], "ConfigInvalid");
    const config = await this.#config();
    return { limitsJobs: enforcesCpus(config) && enforcesMemory(config) };
  }

  async submit({ name, command, limits, lifetimeMs }: EngineJob): Promise<void> {
    const { gpus = 0, partition } = limits;
    const requests = [
      // Unlike `--gpus`, this works with every select plugin.
      ...(gpus === 0 ? [] : [`--gres=gpu:${gpus}`]),
      ...(partition === undefined ? [] : [`--partition=${partition}`]),
    ];
    const args = [
      // In sbatch, later options override earlier ones. This order lets the operator's options
      // override the time limit, but none of the options below.
      ...(lifetimeMs === undefined ? [] : [`--time=${Math.ceil(lifetimeMs / 60_000)}`]),
      ...this.#settings.options,
      ...requests,
      ...(hasLimits(limits) ? limitOptions(limits, await this.#config()) : []),
      ...[`--job-name=${name}`, "--nodes=1", "--ntasks=1", "--no-requeue", "--chdir=/"],
      ...["--output=/dev/null", `--wrap=${hideOtherGpus}; exec ${command.map(quoted).join(" ")}`],
    ];
    try {
      // Report a rejection as `ConfigInvalid`, so that a full queue is not blamed on the job.
      await this.#call(["sbatch", ...args], "ConfigInvalid");
    } catch (rejection) {
      // sbatch exits with 1 both when it rejects a job and when Slurm is down. This call tells the
      // two apart by throwing `Unavailable` if Slurm is down.
      await this.#config();
      if (requests.length === 0) throw rejection;
      const { code, message } = rejection as WeirError;
      const request = `the job asked for ${requests.join(" ")}, so compare that with sinfo -o "%P %G"`;
      throw new WeirError(code, `${message}. Hint: ${request}`, { cause: rejection });
    }
  }

  async stateOf(name: string): Promise<EngineState> {
    const format = "--Format=State:|,exit_code:|,Reason:|";
    return stateIn(await this.#queue(`--name=${name}`, "--states=all", format));
  }

  async remove(name: string): Promise<void> {
    await this.#call(["scancel", `--user=${this.#owner.user.uid}`, `--name=${name}`]);
  }

  #queue(...args: string[]): Promise<string> {
    return this.#call(["squeue", "--me", "--all", "--noheader", ...args]);
  }

  #config(): Promise<string> {
    return this.#call(["scontrol", "show", "config"]);
  }

  /** Runs a command and returns its output. `failure` is the error code for a non-zero exit. */
  #call(
    [program, ...args]: readonly [string, ...string[]],
    failure: ErrorCode = "Unavailable",
  ): Promise<string> {
    // Pass only the variables that Slurm needs. sbatch forwards its environment to the job, and the
    // worker's environment contains secrets.
    const { PATH, SLURM_CONF, SLURM_CONF_SERVER } = process.env;
    const env = { PATH, SLURM_CONF: this.#settings.configFile ?? SLURM_CONF, SLURM_CONF_SERVER };
    const options = {
      ...this.#owner.user,
      env,
      cwd: "/",
      timeout: engineTimeoutMs,
      maxBuffer: Infinity,
    };
    return new Promise((resolve, reject) => {
      execFile(program, args, options, (cause, stdout, stderr) => {
        const fail = (code: ErrorCode, reason: string) => {
          reject(new WeirError(code, `Cannot use Slurm (worker.engine): ${reason}`, { cause }));
        };
        if (cause === null) resolve(stdout.trim());
        else if (cause.code === "ENOENT" || cause.code === "EACCES") {
          fail(
            "ConfigInvalid",
            `there is no "${program}" in PATH, expected the package slurm-client`,
          );
        } else if (typeof cause.code === "number")
          fail(failure, stderr.trim().replaceAll("\n", "; "));
        else fail("Unavailable", `"${program}" did not respond`);
      });
    });
  }
}

const lostStates = ["BOOT_FAIL", "CANCELLED", "DEADLINE", "NODE_FAIL", "PREEMPTED", "TIMEOUT"];

/** Parses squeue's `STATE|WAIT_STATUS|REASON|`. The line is empty for an unknown job. */
export function stateIn(line: string): EngineState {
  const [state = "", status, reason = "None"] = line.split("|");
  const detail = `it is ${state}${reason === "None" ? "" : ` (${reason})`}`;
  if (state === "") return { kind: "lost", detail: "the job is no longer listed" };
  if (state === "COMPLETED") return { kind: "exited", exitCode: 0 };
  if (state === "OUT_OF_MEMORY") return { kind: "outOfMemory" };
  if (state === "FAILED") {
    const exitCode = Number(status) / 256;
    return Number.isInteger(exitCode) && exitCode > 0
      ? { kind: "exited", exitCode }
      : { kind: "lost", detail };
  }
  return { kind: lostStates.includes(state) ? "lost" : "inFlight", detail };
}

/**
 * Returns the sbatch options for a job's CPU and memory limits. Many clusters do not enforce such
 * limits, so this first checks `config`, the output of `scontrol show config`.
 * @throws WeirError `NotSupported` if Slurm would not enforce the limits
 */
export function limitOptions({ cpuMillis, memoryBytes }: JobLimits, config: string): string[] {
  const rejection = (requirement: string) =>
    new WeirError(
      "NotSupported",
      `Cannot enforce the job's limits on Slurm: expected ${requirement}, or a job without limits`,
    );
  const options: string[] = [];
  if (cpuMillis !== undefined) {
    if (!enforcesCpus(config))
      throw rejection("task/cgroup, select/cons_tres and ConstrainCores=yes");
    if (cpuMillis % 1000 !== 0) throw rejection("a whole number of processors");
    options.push(`--cpus-per-task=${cpuMillis / 1000}`);
  }
  if (memoryBytes !== undefined) {
    if (!enforcesMemory(config))
      throw rejection("task/cgroup, CR_Core_Memory and ConstrainRAMSpace=yes");
    // Request at least 1 MiB, because `--mem=0` means all of the node's memory.
    options.push(`--mem=${Math.max(1, Math.floor(memoryBytes / 2 ** 20))}M`);
  }
  return options;
}

function enforcesCpus(config: string): boolean {
  return constrains(config, "Cores") && /^SelectType += select\/cons_/m.test(config);
}

function enforcesMemory(config: string): boolean {
  // Unless memory is a consumable resource, a job's cgroup gets all of the node's memory.
  return constrains(config, "RAMSpace") && /^SelectTypeParameters += .*_MEMORY/m.test(config);
}

function constrains(config: string, resource: "Cores" | "RAMSpace"): boolean {
  return (
    /^TaskPlugin += .*cgroup/m.test(config) &&
    new RegExp(`^Constrain${resource} += yes`, "m").test(config)
  );
}
