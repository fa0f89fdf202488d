/** A real single-node Slurm on loopback, with a private state directory. Requires root. */
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { existsSync } from "node:fs";
import { chmod, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { eventually } from "../eventually.ts";
import { freePorts } from "../free-ports.ts";
import type { ControlledProcess } from "../local-cluster.ts";
import { startSealed } from "../sealed-process.ts";

export class SlurmCluster {
  readonly configFile: string;
  readonly #directory: string;
  readonly #daemons: ControlledProcess[] = [];

  private constructor(directory: string) {
    this.#directory = directory;
    this.configFile = join(directory, "slurm.conf");
  }

  /** Resolves when the node accepts jobs. */
  static async start(): Promise<SlurmCluster> {
    const cluster = new SlurmCluster(await mkdtemp(join(tmpdir(), "weir-slurm-")));
    try {
      await cluster.#start();
      return cluster;
    } catch (error) {
      await cluster.stop();
      throw error;
    }
  }

  /** Runs a Slurm command and returns its output. */
  async ask(program: string, ...args: string[]): Promise<string> {
    const env = { ...process.env, SLURM_CONF: this.configFile };
    return (await promisify(execFile)(program, args, { env })).stdout.trim();
  }

  async stop(): Promise<void> {
    await Promise.all(this.#daemons.map((daemon) => daemon.kill()));
    await rm(this.#directory, { recursive: true, force: true, maxRetries: 5 });
  }

  async #start(): Promise<void> {
    const directory = this.#directory;
    await writeFile(this.configFile, configOf(directory, await freePorts(2)));
    await writeFile(join(directory, "munge.key-file"), randomBytes(32), { mode: 0o600 });
    // The job user submits the jobs and must be able to read the configuration.
    for (const path of [directory, this.configFile]) await chmod(path, 0o755);
    const files = ["socket", "key-file", "pid-file", "seed-file"];
    this.#run("munged", "-F", "-f", ...files.map((each) => `--${each}=${directory}/munge.${each}`));
    await eventually("munged", () => existsSync(join(directory, "munge.socket")));
    this.#run("slurmctld", "-D");
    this.#run("slurmd", "-D");
    const isIdle = async () => (await this.ask("sinfo", "--noheader", "--format=%T")) === "idle";
    await eventually("the node of Slurm", isIdle, 60_000);
  }

  #run(name: string, ...args: string[]): void {
    const [place, command] = [{ directory: this.#directory, name }, [`/usr/sbin/${name}`, ...args]];
    this.#daemons.push(startSealed(place, command, { SLURM_CONF: this.configFile }));
  }
}

/** Avoids cgroups, which belong to the host. The daemons bind to their host name, `localhost`. */
function configOf(directory: string, [controllerPort, nodePort]: readonly number[]): string {
  return `
ClusterName=weir
SlurmctldHost=localhost(127.0.0.1)
SlurmctldPort=${controllerPort}
SlurmdPort=${nodePort}
CommunicationParameters=NoCtldInAddrAny,NoInAddrAny
AuthInfo=socket=${directory}/munge.socket
StateSaveLocation=${directory}/state
SlurmdSpoolDir=${directory}/spool
SlurmctldPidFile=${directory}/slurmctld.pid
SlurmdPidFile=${directory}/slurmd.pid
MailProg=/bin/true
ProctrackType=proctrack/linuxproc
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SchedulerParameters=batch_sched_delay=0,sched_min_interval=0
SlurmdParameters=config_overrides
KillWait=1
NodeName=localhost NodeAddr=127.0.0.1 CPUs=8 RealMemory=1024
PartitionName=main Nodes=localhost Default=YES
`;
}
