/** A real Slurm with private state: one node on loopback, or several hosts. Requires root. */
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
import type { Hosts } from "./hosts.ts";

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
    // Slurm counts only GPUs that have a device node. These stand-ins are copies of /dev/null.
    for (const i of [0, 1, 2]) await this.ask("mknod", join(directory, `gpu${i}`), "c", "1", "3");
    await writeFile(join(directory, "gres.conf"), `Name=gpu File=${directory}/gpu[0-2]\n`);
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

/**
 * Starts a node on each of these hosts, and the controller on the first. They end with the hosts.
 * Gives the uids accounts, and returns the environment for Slurm's commands.
 */
export async function startSlurmOn(
  hosts: Hosts,
  names: readonly string[],
  uids: readonly number[],
): Promise<Record<string, string>> {
  const nodeLines = `
SlurmctldHost=${names[0]!}
KillWait=30
NodeName=${names.join()} CPUs=8 RealMemory=1024
PartitionName=main Nodes=ALL Default=YES`;
  hosts.write("slurm.conf", commonConfigOf("/run") + nodeLines);
  hosts.write("munge.key", randomBytes(32).toString("hex"), 0o600);
  const environment = { SLURM_CONF: join(hosts.directory, "slurm.conf") };
  const accounts = uids.map((uid) => `user${uid}:x:${uid}:${uid}::/run/tmp/home-${uid}:/bin/sh`);
  for (const name of names) {
    const script = `
      { cat /etc/passwd; printf '%s\\n' ${accounts.join(" ")}; } >/run/passwd
      mount --bind /run/passwd /etc/passwd
      munged -f --key-file=$PWD/munge.key --socket=/run/munge.socket \\
        --pid-file=/run/munge.pid --seed-file=/run/munge.seed --log-file=/run/munge.log
      ${name === names[0] ? "slurmctld -D >/run/slurmctld.log 2>&1 &" : ""}
      slurmd -D >/run/slurmd.log 2>&1 &`;
    await hosts.run(name, script, { environment });
  }
  const states = () => hosts.run(names[0]!, "sinfo --noheader --format=%T", { environment });
  await eventually("the nodes of Slurm", async () => (await states()) === "idle\n", 60_000);
  return environment;
}

/** The daemons bind to their host name, `localhost`. */
function configOf(directory: string, [controllerPort, nodePort]: readonly number[]): string {
  return `${commonConfigOf(directory)}
SlurmctldHost=localhost(127.0.0.1)
SlurmctldPort=${controllerPort}
SlurmdPort=${nodePort}
CommunicationParameters=NoCtldInAddrAny,NoInAddrAny
KillWait=1
GresTypes=gpu
NodeName=localhost NodeAddr=127.0.0.1 CPUs=8 RealMemory=1024 Gres=gpu:3
PartitionName=main Nodes=localhost Default=YES
PartitionName=long Nodes=localhost
PartitionName=private Nodes=localhost
`;
}

/** Avoids cgroups, which belong to the host. */
function commonConfigOf(directory: string): string {
  return `
ClusterName=weir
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
`;
}
