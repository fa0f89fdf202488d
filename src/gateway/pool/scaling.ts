/** Decides how many processes a gateway runs, and how many connections each may keep. Pure. */
import type { Config } from "../../lib/config/config.ts";
import { defaultMemoryLimitBytes } from "../../lib/memory/limit.ts";
import { planMemory } from "../../lib/memory/settings.ts";

export const tickMs = 250;
/** The pool grows when a process with several active connections stays this busy. */
const growth = { busyRatio: 0.5, ticks: 1000 / tickMs };
/** The pool shrinks when all its processes together stay less busy than this. */
const shrinkage = { busyRatio: 0.25, ticks: 30_000 / tickMs };
/** Every process has its own sessions and connections, which the whole cluster pays for. */
const maxDefaultProcesses = 16;
const MiB = 1024 * 1024;
/** The default memory limit of a process, unless the machine has less, or much more. */
const usualProcessBytes = 768 * MiB;

interface Machine {
  readonly cores: number;
  readonly memoryBytes: number;
}

/** Numbers of processes, including the primary. */
export interface PoolLimits {
  readonly min: number;
  readonly max: number;
}

/** Returns the default memory limit of each process. A full pool gets a quarter of a large machine. */
export function defaultProcessBytes({ cores, memoryBytes }: Machine): number {
  const share = memoryBytes / 4 / Math.min(Math.max(1, cores), maxDefaultProcesses);
  const least = Math.max(512 * MiB, Math.min(usualProcessBytes, memoryBytes));
  return Math.floor(Math.max(least, Math.min(share, defaultMemoryLimitBytes(memoryBytes))));
}

export function poolLimits(config: Config, machine: Machine): PoolLimits {
  const [{ gateway }, { cores, memoryBytes }] = [config, machine];
  const { limitBytes } = planMemory(config, "gateway", defaultProcessBytes(machine));
  const byMemory = memoryBytes / limitBytes;
  const affordable = cores <= 2 ? 1 : Math.floor(Math.min(cores, byMemory, maxDefaultProcesses));
  const max = gateway.processes ?? Math.max(gateway.minProcesses, affordable);
  return { min: Math.min(gateway.minProcesses, max), max };
}

export interface Load {
  readonly busyRatio: number;
  /** The number of active connections. */
  readonly active: number;
}

export class Scaling {
  /** The number of processes that should accept connections. */
  wanted: number;
  readonly #limits: PoolLimits;
  #busyTicks = 0;
  #quietTicks = 0;

  constructor(limits: PoolLimits) {
    this.#limits = limits;
    this.wanted = limits.min;
  }

  tick(loads: readonly Load[]): void {
    const isBusy = loads.some(
      ({ busyRatio, active }) => busyRatio >= growth.busyRatio && active > 1,
    );
    const isQuiet = sum(loads.map(({ busyRatio }) => busyRatio)) < shrinkage.busyRatio;
    // A short gap between two bursts does not start the count again.
    this.#busyTicks = Math.max(0, this.#busyTicks + (isBusy ? 1 : -1));
    this.#quietTicks = isQuiet ? this.#quietTicks + 1 : 0;
    if (this.#quietTicks >= shrinkage.ticks) this.wanted = this.#limits.min;
    if (this.#busyTicks < growth.ticks) return;
    this.#busyTicks = 0;
    // A saturated process does not show how much more is wanted, and each step takes seconds.
    const useful = sum(loads.map(({ active }) => active));
    this.wanted = Math.max(this.wanted, Math.min(useful, this.#limits.max));
  }
}

/**
 * Returns how many of its `own` active connections a process may keep, given those of `all`
 * processes. Small differences are not worth a new TLS handshake.
 */
export function connectionsToKeep(own: number, all: readonly number[]): number {
  if (own <= 1.25 * Math.min(...all) + 1) return Infinity;
  const mean = sum(all) / all.length;
  return own > mean ? Math.min(own - 1, Math.ceil(mean)) : Infinity;
}

export function sum(values: readonly number[]): number {
  return values.reduce((total, each) => total + each, 0);
}
