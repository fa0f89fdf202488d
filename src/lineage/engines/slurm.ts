/**
 * Slurm, by its own commands. They run as the user of the jobs, so that Slurm's rules and accounts for that user hold.
 *
 * Source: sbatch(1), squeue(1), cgroup.conf(5).
 */
import { execFile } from "node:child_process";
import { existsSync } from "node:fs";
import type { EngineConfig } from "../../lib/config/engine-config.ts";
import { type ErrorCode, WeirError } from "../../lib/errors.ts";
import { quoted } from "../confinement.ts";
import { hasLimits, type JobLimits } from "../job-groups.ts";
import {
  answerMs,
  type Engine,
  type EngineJob,
  type EngineOwner,
  type EngineState,
} from "./engine.ts";

type SlurmSettings = Pick<EngineConfig<"slurm">, "configFile" | "options">;

export class Slurm implements Engine {
  readonly title = "Slurm";
  readonly #settings: SlurmSettings;
  readonly #owner: EngineOwner;

  constructor(settings: SlurmSettings, owner: EngineOwner) {
    this.#settings = settings;
    this.#owner = owner;
  }

  async open(): Promise<{ limitsJobs: boolean }> {
    const { configFile, options } = this.#settings;
    // Slurm would wait a minute for it.
    if (configFile !== undefined && !existsSync(configFile)) {
      throw new WeirError(
        "ConfigInvalid",
        `Cannot use "worker.engine.configFile" "${configFile}": there is no such file, wanted the slurm.conf of the cluster`,
      );
    }
    // It asks no daemon, and fails only where there is no configuration to be found.
    await this.#call(["sbatch", "--version"], "ConfigInvalid");
    for (const name of (await this.#queue("--format=%j")).split("\n")) {
      if (name.startsWith(`${this.#owner.name}-`)) await this.remove(name);
    }
    // A trial submission would also fail while the nodes are down, which is no reason for a worker not to start.
    await this.#call(["sbatch", ...options, "--usage"], "ConfigInvalid");
    const config = await this.#config();
    return { limitsJobs: holdsCpus(config) && holdsMemory(config) };
  }

  async submit({ name, command, limits, lifetimeMs }: EngineJob): Promise<void> {
    const args = [
      // Of two options the later one counts: the operator may ask for another time, and change nothing else of ours.
      ...[`--time=${Math.ceil(lifetimeMs / 60_000)}`, ...this.#settings.options],
      ...(hasLimits(limits) ? limitOptions(limits, await this.#config()) : []),
      ...[`--job-name=${name}`, "--nodes=1", "--ntasks=1", "--no-requeue", "--chdir=/"],
      ...["--output=/dev/null", `--wrap=exec ${command.map(quoted).join(" ")}`],
    ];
    try {
      // A partition that is closed, or a limit on waiting jobs, is not the fault of this one.
      await this.#call(["sbatch", ...args], "ConfigInvalid");
    } catch (refusal) {
      // sbatch ends with 1 whatever went wrong: it was a refusal only if Slurm answers.
      await this.#config();
      throw refusal;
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

  /** What the command prints. `failure` is what it means when that ends with a status other than 0. */
  #call(
    [program, ...args]: readonly [string, ...string[]],
    failure: ErrorCode = "Unavailable",
  ): Promise<string> {
    // No more than these: sbatch hands all of its variables to the job, and the worker's have secrets in them.
    const { PATH, SLURM_CONF, SLURM_CONF_SERVER } = process.env;
    const env = { PATH, SLURM_CONF: this.#settings.configFile ?? SLURM_CONF, SLURM_CONF_SERVER };
    const options = { ...this.#owner.user, env, cwd: "/", timeout: answerMs, maxBuffer: Infinity };
    return new Promise((resolve, reject) => {
      execFile(program, args, options, (cause, stdout, stderr) => {
        const fail = (code: ErrorCode, why: string) => {
          reject(new WeirError(code, `Cannot use Slurm (worker.engine): ${why}`, { cause }));
        };
        if (cause === null) resolve(stdout.trim());
        else if (cause.code === "ENOENT" || cause.code === "EACCES") {
          fail(
            "ConfigInvalid",
            `there is no "${program}" in PATH, wanted the package slurm-client`,
          );
        } else if (typeof cause.code === "number")
          fail(failure, stderr.trim().replaceAll("\n", "; "));
        else fail("Unavailable", `"${program}" has not answered`);
      });
    });
  }
}

const lostStates = ["BOOT_FAIL", "CANCELLED", "DEADLINE", "NODE_FAIL", "PREEMPTED", "TIMEOUT"];

/** `line`: state, status as of wait(2) and reason, with `|` behind each; empty for a job that Slurm does not know. */
export function stateIn(line: string): EngineState {
  const [state = "", status, reason = "None"] = line.split("|");
  const detail = `it is ${state}${reason === "None" ? "" : ` (${reason})`}`;
  if (state === "") return { kind: "lost", detail: "it does not know the job any more" };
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
 * Options of sbatch for the limits. `config` is what `scontrol show config` prints: every Slurm takes the options, but most only plan
 * by them.
 * @throws WeirError `NotSupported` where the job would not be held to them
 */
export function limitOptions({ cpuMillis, memoryBytes }: JobLimits, config: string): string[] {
  const refusal = (wanted: string) =>
    new WeirError(
      "NotSupported",
      `Cannot hold the job to its limits on Slurm: wanted ${wanted}, or a job without limits`,
    );
  const options: string[] = [];
  if (cpuMillis !== undefined) {
    if (!holdsCpus(config)) throw refusal("task/cgroup, select/cons_tres and ConstrainCores=yes");
    if (cpuMillis % 1000 !== 0) throw refusal("a whole number of processors");
    options.push(`--cpus-per-task=${cpuMillis / 1000}`);
  }
  if (memoryBytes !== undefined) {
    if (!holdsMemory(config))
      throw refusal("task/cgroup, CR_Core_Memory and ConstrainRAMSpace=yes");
    // 0 would mean all that the node has.
    options.push(`--mem=${Math.max(1, Math.floor(memoryBytes / 2 ** 20))}M`);
  }
  return options;
}

function holdsCpus(config: string): boolean {
  return constrains(config, "Cores") && /^SelectType += select\/cons_/m.test(config);
}

function holdsMemory(config: string): boolean {
  // Where memory is not handed out, the cgroup of a job gets all that the node has.
  return constrains(config, "RAMSpace") && /^SelectTypeParameters += .*_MEMORY/m.test(config);
}

function constrains(config: string, what: "Cores" | "RAMSpace"): boolean {
  return (
    /^TaskPlugin += .*cgroup/m.test(config) &&
    new RegExp(`^Constrain${what} += yes`, "m").test(config)
  );
}
