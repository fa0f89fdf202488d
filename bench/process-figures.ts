/** CPU time, memory and priority of processes, all their threads together, as the kernel has them (Linux). */
import { readdir, readFile } from "node:fs/promises";
import { setPriority } from "node:os";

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

/** Sets the nice value, -20 to 19, of all threads of a process; those that it starts later inherit it. */
export async function setNice(pid: number, nice: number): Promise<void> {
  for (const thread of await readdir(`/proc/${String(pid)}/task`)) {
    try {
      setPriority(Number(thread), nice);
    } catch (error) {
      // A thread may have ended since.
      if ((error as { info?: { code?: string } }).info?.code !== "ESRCH") throw error;
    }
  }
}
