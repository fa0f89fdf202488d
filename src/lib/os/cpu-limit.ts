/**
 * Finds out how many cores this process may use. Node rounds the quota of a cgroup.
 *
 * Sources: Documentation/scheduler/sched-bwc.rst and admin-guide/cgroup-v2.rst.
 */
import { availableParallelism } from "node:os";
import { dirname, join } from "node:path";
import { dataThreadBytes, memoryFor } from "../memory/limit.ts";
import { cpuStatFiles, readOrEmpty } from "./cpu-starvation.ts";

/** Returns the usable cores, by CPU affinity and by the quota of each cgroup. It can be fractional. */
export function cpuLimit(read = readOrEmpty, cores = availableParallelism()): number {
  const groups = cpuStatFiles(read("/proc/self/cgroup"), read("/proc/self/mountinfo"));
  const quotas = groups.map((statFile) => {
    const file = (name: string) => read(join(dirname(statFile), name));
    const text = file("cpu.max") || `${file("cpu.cfs_quota_us")} ${file("cpu.cfs_period_us")}`;
    const [quota = 0, period = 0] = text.split(" ").map(Number);
    // No limit is written as "max" or -1.
    return quota > 0 && period > 0 ? quota / period : cores;
  });
  return Math.min(cores, ...quotas);
}

/**
 * Returns the default size of a pool of data threads. Half of the cores remain for the main thread,
 * NATS and the programs. On two cores, passing work between threads costs more than it gains.
 */
export function defaultDataThreads(cores = cpuLimit(), memoryBytes = memoryFor("threads")): number {
  const affordable = Math.floor(memoryBytes / dataThreadBytes);
  return cores <= 2 ? 0 : Math.min(Math.ceil(cores / 2), affordable);
}
