/** CPU time by thread of named processes and their descendants, from /proc. */
import { readdir, readFile } from "node:fs/promises";
import { cpuUs } from "../process-figures.ts";

export interface CpuTime {
  /** A process id or a thread id. */
  readonly id: number;
  /** The name of the process or of its nearest named ancestor. A NATS server adds `-nats`. */
  readonly owner: string;
  readonly seconds: number;
}

export interface ThreadTime extends CpuTime {
  readonly pid: number;
  /** The kernel's name for the thread. */
  readonly name: string;
}

export interface CpuTimes {
  /** These include threads that have ended, but have a resolution of 10 ms. */
  readonly processes: readonly CpuTime[];
  readonly threads: readonly ThreadTime[];
}

/** Returns the times so far. `names` maps process ids to names. */
export async function cpuTimes(names: ReadonlyMap<number, string>): Promise<CpuTimes> {
  const processes: CpuTime[] = [];
  const threads: ThreadTime[] = [];
  const found = new Map(names);
  for (const [pid, ancestor] of found) {
    const owner = (await read(pid, pid, "comm")) === "nats-server" ? `${ancestor}-nats` : ancestor;
    processes.push({ id: pid, owner, seconds: (await cpuUs(pid)) / 1e6 });
    for (const id of (await readdir(`/proc/${pid}/task`).catch(() => [])).map(Number)) {
      const [runNs] = (await read(pid, id, "schedstat")).split(" ");
      const name = await read(pid, id, "comm");
      if (runNs !== "") threads.push({ id, pid, owner, name, seconds: Number(runNs) / 1e9 });
      for (const child of (await read(pid, id, "children")).match(/\d+/g) ?? []) {
        if (!found.has(Number(child))) found.set(Number(child), ancestor);
      }
    }
  }
  return { processes, threads };
}

/** Returns the time that each process or thread of `after` has used since `before`. */
export function usedSince<T extends CpuTime>(before: readonly T[], after: readonly T[]): T[] {
  const earlier = new Map(before.map(({ id, seconds }) => [id, seconds]));
  return after.map((each) => ({ ...each, seconds: each.seconds - (earlier.get(each.id) ?? 0) }));
}

export function totalSeconds(times: readonly CpuTime[]): number {
  return times.reduce((sum, { seconds }) => sum + seconds, 0);
}

/** Returns "" if the thread has ended. */
async function read(pid: number, thread: number, file: string): Promise<string> {
  return (await readFile(`/proc/${pid}/task/${thread}/${file}`, "latin1").catch(() => "")).trim();
}
