/** Per-process CPU time, memory use and CPU affinity on Linux. */
import { execFile } from "node:child_process";
import { readFile } from "node:fs/promises";
import { promisify } from "node:util";

/** Length of a kernel clock tick in µs: USER_HZ is 100 on every Linux of today. */
const tickUs = 10_000;

/** Returns user plus system time in µs (10 ms resolution), or 0 if unavailable. */
export async function cpuUs(pid: number): Promise<number> {
  let stat: string;
  try {
    stat = await readFile(`/proc/${String(pid)}/stat`, "latin1");
  } catch {
    return 0;
  }
  // The program name may contain spaces (proc(5)), so count fields from its closing parenthesis.
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  return (Number(fields[11]) + Number(fields[12])) * tickUs;
}

/** Returns the current and peak resident memory in MiB. */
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

/** Pins all current and future threads of a process to the given CPUs. */
export async function confine(pid: number, processors: readonly number[]): Promise<void> {
  const options = ["--all-tasks", "--cpu-list", "--pid"];
  await promisify(execFile)("taskset", [...options, processors.join(","), String(pid)]);
}

/** Returns the total busy time of all CPUs, at 10 ms resolution (proc_stat(5)). */
export async function busyMs(): Promise<number> {
  const [all] = (await readFile("/proc/stat", "latin1")).split("\n");
  const [user, nice, system, , , irq, softIrq] = all!.split(/ +/).slice(1).map(Number);
  return ((user! + nice! + system! + irq! + softIrq!) * tickUs) / 1000;
}
