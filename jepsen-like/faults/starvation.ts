/** Faults that leave every process running, but with little CPU time. */
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { mkdir, readFile, rmdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { eventually } from "../../test/support/eventually.ts";
import type { ControlledProcess } from "../../test/support/local-cluster.ts";
import type { Strikes, Struck } from "../nemesis.ts";
import type { ClientMount } from "./mounts.ts";
import { together, type Victims } from "./victims.ts";

const busyProcesses = 40;
/** A tenth of a core, as for a pod with `limits.cpu: 100m`. */
const [quotaUs, periodUs] = [10_000, 100_000];

export function starvationStrikes({ cluster, gateways }: Victims, mounts: readonly ClientMount[]) {
  const all = [...cluster.masters, ...cluster.workers, ...gateways];
  all.push(...mounts.map(({ supervisor }) => supervisor));
  return {
    "busy-cpus": compete,
    "limit-cpu": () => together(all.filter(({ running }) => running).map(limit)),
  } satisfies Strikes;
}

/**
 * Starts busy processes. Each gets its own session, because Linux shares the processors equally
 * among sessions.
 */
async function compete(): Promise<Struck> {
  const loop = ["--pdeathsig", "KILL", "sh", "-c", "while :; do :; done"];
  const busy = Array.from({ length: busyProcesses }, () =>
    spawn("setpriv", loop, { detached: true, stdio: "ignore" }),
  );
  const exits = busy.map((each) => once(each, "exit"));
  await Promise.all(busy.map((each) => once(each, "spawn")));
  const heal = async () => {
    for (const each of busy) each.kill("SIGKILL");
    await Promise.all(exits);
  };
  return { victim: "all processes", heal };
}

/** Moves a process into a cgroup with a CPU limit, which the processes that it starts share. */
async function limit(victim: ControlledProcess): Promise<Struck> {
  const isV1 = existsSync("/sys/fs/cgroup/cpu/cpu.cfs_quota_us");
  const root = isV1 ? "/sys/fs/cgroup/cpu" : "/sys/fs/cgroup";
  const children = [...victim.servers, victim.natsServer].flatMap((each) => each?.pid ?? []);
  const pids = [victim.pid!, ...children];
  const line = isV1 ? /^\d+:(?:[^:]*,)?cpu(?:,[^:]*)?:(.*)$/m : /^0::(.*)$/m;
  const home = join(root, line.exec(await readFile("/proc/self/cgroup", "utf8"))![1]!);
  const group = join(root, `weir-limit-${randomUUID()}`);
  const move = async (some: readonly (number | string)[], to: string) => {
    for (const pid of some) await writeFile(join(to, "cgroup.procs"), String(pid)).catch(ifRunning);
  };
  await mkdir(group);
  if (isV1) await writeFile(join(group, "cpu.cfs_quota_us"), String(quotaUs));
  else await writeFile(join(group, "cpu.max"), `${quotaUs} ${periodUs}`);
  await move(pids, group);
  // A job may start another process meanwhile.
  const remove = async () => {
    const members = await readFile(join(group, "cgroup.procs"), "utf8");
    await move(members.match(/\d+/g) ?? [], home);
    return rmdir(group).then(() => true);
  };
  const heal = async () => {
    await eventually(`${group} to be removed`, remove);
  };
  return { victim: victim.name, heal };
}

function ifRunning(error: NodeJS.ErrnoException): void {
  if (error.code !== "ESRCH") throw error;
}
