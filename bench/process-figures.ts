/** CPU time, memory and processors of processes, all their threads together, as the kernel has them (Linux). */
import { execFile } from "node:child_process";
import { readFile } from "node:fs/promises";
import { promisify } from "node:util";

/** Length of a kernel clock tick in µs: USER_HZ is 100 on every Linux of today. */
const tickUs = 10_000;

/** User and system time of a process so far, in µs, in steps of 10 ms; 0 where the kernel does not tell. */
export async function cpuUs(pid: number): Promise<number> {
  let stat: string;
  try {
    stat = await readFile(`/proc/${String(pid)}/stat`, "latin1");
  } catch {
    return 0;
  }
  // The name of the program, in parentheses, may hold spaces (proc(5)): the fields are counted behind it.
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  return (Number(fields[11]) + Number(fields[12])) * tickUs;
}

/** MiB that lie in memory now, and at most so far. */
export async function memoryOf(pid: number): Promise<{ resident: number; peak: number }> {
  const status = await readFile(`/proc/${String(pid)}/status`, "latin1");
  const field = (name: string) => {
    const found = new RegExp(`^${name}:\\s+(\\d+) kB$`, "m").exec(status);
    return Number(found?.[1]) / 1024;
  };
  return { resident: field("VmRSS"), peak: field("VmHWM") };
}

/** The numbers of the processors on which this process may run. */
export async function ownProcessors(): Promise<number[]> {
  const status = await readFile("/proc/self/status", "latin1");
  return /^Cpus_allowed_list:\s+(.*)$/m
    .exec(status)![1]!
    .split(",")
    .flatMap((range) => {
      const [from = 0, to = from] = range.split("-").map(Number);
      return Array.from({ length: to - from + 1 }, (_, i) => from + i);
    });
}

/** Has all threads of a process run on these processors alone; those that it starts later inherit that. */
export async function confine(pid: number, processors: readonly number[]): Promise<void> {
  const options = ["--all-tasks", "--cpu-list", "--pid"];
  await promisify(execFile)("taskset", [...options, processors.join(","), String(pid)]);
}

/** For how long the processors of the machine have worked, together, in steps of 10 ms (proc_stat(5)). */
export async function busyMs(): Promise<number> {
  const [all] = (await readFile("/proc/stat", "latin1")).split("\n");
  const [user, nice, system, , , irq, softIrq] = all!.split(/ +/).slice(1).map(Number);
  return ((user! + nice! + system! + irq! + softIrq!) * tickUs) / 1000;
}
