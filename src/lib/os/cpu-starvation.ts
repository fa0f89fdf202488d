/**
 * Measures whether this process gets the CPU time that it asks for. Everything reads as zero where
 * Linux does not provide the counters.
 *
 * Sources: Documentation/scheduler/sched-stats.rst and sched-bwc.rst, admin-guide/cgroup-v2.rst.
 */
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import type { Clock } from "../clock.ts";
import { parseMountInfo } from "./mount-table.ts";

const intervalMs = 2000;
const windowMs = 10_000;
/** The default period of a CPU limit. */
const periodMs = 100;
const minWaitPercent = 10;
const minThrottledPercent = 25;
/** A timeout lasts at most this many times its nominal length. */
const maxStretch = 6;

/** Measurements of about the last ten seconds, in whole percent. */
export interface CpuUse {
  /** Share of the time that the main thread ran. */
  readonly runPercent: number;
  /** Share of the time that the main thread waited in the run queue. */
  readonly waitPercent: number;
  /** Share of the scheduling periods in which a cgroup's CPU limit stopped the process. */
  readonly throttledPercent: number;
}

export interface CpuSample {
  readonly atMs: number;
  readonly runMs: number;
  readonly waitMs: number;
  /** One entry per cgroup, because the limit of any ancestor applies too. */
  readonly groups: readonly { readonly periods: number; readonly throttled: number }[];
}

let samples: CpuSample[] | undefined;

/** Returns this process's recent CPU use. The first call starts the measurement. */
export function cpuUse(): CpuUse {
  if (samples === undefined) {
    const mounts =
      readOrEmpty("/proc/self/mountinfo")
        .match(/^.* - cgroup.*$/gm)
        ?.join("\n") ?? "";
    // The process can be moved to another cgroup.
    const sample = () => sampleOf(cpuStatFiles(readOrEmpty("/proc/self/cgroup"), mounts));
    const recent = [sample()];
    samples = recent;
    setInterval(() => {
      if (recent.push(sample()) > windowMs / intervalMs + 1) recent.shift();
    }, intervalMs).unref();
  }
  return useBetween(samples[0]!, samples.at(-1)!);
}

/** Returns the recent CPU use if this process is starved, and otherwise undefined. */
export function cpuStarvation(): CpuUse | undefined {
  const use = cpuUse();
  return isStarved(use) ? use : undefined;
}

/**
 * Returns a clock for timeouts. Its timers do not count the time in which this process was starved,
 * so that the process does not blame a peer for its own delay.
 */
export function discountingStarvation(clock: Clock, starvation = cpuStarvation): Clock {
  return {
    monotonicMs: () => clock.monotonicMs(),
    wallMs: () => clock.wallMs(),
    after(delayMs, callback) {
      let cancel = clock.after(delayMs, () => {
        const waitShare = (starvation()?.waitPercent ?? 0) / 100;
        const stretch = Math.min(maxStretch, 1 / (1 - waitShare));
        if (stretch > 1) cancel = clock.after(delayMs * (stretch - 1), callback);
        else callback();
      });
      return () => cancel();
    },
  };
}

export function isStarved(use: CpuUse): boolean {
  // A busy process that shares its core with one other is not starved.
  const waitsLong = use.waitPercent >= Math.max(minWaitPercent, 2 * use.runPercent);
  return waitsLong || isThrottled(use);
}

export function isThrottled({ throttledPercent }: CpuUse): boolean {
  return throttledPercent >= minThrottledPercent;
}

/** Compares two samples. A span shorter than the window is padded with idle time. */
export function useBetween(first: CpuSample, last: CpuSample): CpuUse {
  const spanMs = Math.max(windowMs, last.atMs - first.atMs);
  const throttled = last.groups.map((now, i) => {
    const before = first.groups[i] ?? now;
    // The kernel counts no periods while a cgroup is idle.
    const periods = Math.max(now.periods - before.periods, spanMs / periodMs);
    return (now.throttled - before.throttled) / periods;
  });
  return {
    runPercent: percentOf((last.runMs - first.runMs) / spanMs),
    waitPercent: percentOf((last.waitMs - first.waitMs) / spanMs),
    throttledPercent: percentOf(Math.max(0, ...throttled)),
  };
}

/**
 * Returns the `cpu.stat` files of a process's cgroup and its visible ancestors, outermost first.
 * Takes the contents of /proc/PID/cgroup and /proc/PID/mountinfo.
 */
export function cpuStatFiles(cgroups: string, mountInfo: string): string[] {
  // A controller that version 1 uses is not available to version 2.
  const v1 = /^\d+:(?:[^:\n]*,)?cpu(?:,[^:\n]*)?:(\/.*)$/m.exec(cgroups)?.[1];
  const group = v1 ?? /^0::(\/.*)$/m.exec(cgroups)?.[1];
  const type = v1 === undefined ? / - cgroup2 / : / - cgroup \S+ (\S*,)?cpu(,|$)/;
  const [mount] = parseMountInfo(mountInfo.split("\n").find((line) => type.test(line)) ?? "");
  if (group === undefined || mount === undefined) return [];
  // A container often has only its own cgroup mounted.
  const { mountPoint, root = "" } = mount;
  const files: string[] = [];
  let path = `${group}/`.startsWith(`${root}/`) ? join("/", group.slice(root.length)) : "/";
  for (; path !== "/"; path = dirname(path)) files.unshift(join(mountPoint, path, "cpu.stat"));
  return [join(mountPoint, "cpu.stat"), ...files];
}

function sampleOf(statFiles: readonly string[]): CpuSample {
  const [runNs = 0, waitNs = 0] = readOrEmpty("/proc/self/schedstat").split(" ").map(Number);
  const groups = statFiles.map(readOrEmpty).map((stat) => ({
    periods: Number(/^nr_periods (\d+)/m.exec(stat)?.[1] ?? 0),
    throttled: Number(/^nr_throttled (\d+)/m.exec(stat)?.[1] ?? 0),
  }));
  return { atMs: performance.now(), runMs: runNs / 1e6, waitMs: waitNs / 1e6, groups };
}

function percentOf(share: number): number {
  return share > 0 ? Math.min(100, Math.round(100 * share)) : 0;
}

export function readOrEmpty(path: string): string {
  try {
    return readFileSync(path, "latin1");
  } catch {
    return "";
  }
}
