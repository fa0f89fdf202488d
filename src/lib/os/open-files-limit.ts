import { readFileSync } from "node:fs";

/** Returns this process's limit of open files (proc_pid_limits(5)), or infinity if it is unknown. */
export function openFilesLimit(): number {
  try {
    const limits = readFileSync("/proc/self/limits", "latin1");
    return Number(/^Max open files +(\d+)/m.exec(limits)?.[1] ?? Infinity);
  } catch {
    return Infinity;
  }
}
