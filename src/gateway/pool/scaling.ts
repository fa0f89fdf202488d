/** Decides how many processes a gateway runs, and how many connections each may keep. Pure. */
import type { Config } from "../../lib/config/config.ts";

export const tickMs = 250;
/** The pool grows when a process with several active connections stays this busy. */
const growth = { busyRatio: 0.5, ticks: 1000 / tickMs };
/** The pool shrinks when all its processes together stay less busy than this. */
const shrinkage = { busyRatio: 0.25, ticks: 30_000 / tickMs };
/** Every process has its own sessions and connections, which the whole cluster pays for. */
const maxDefaultProcesses = 16;
/** The heap, buffers and caches of a busy process, apart from `client.readAheadBytes`. */
const processBytes = 640 * 1024 * 1024;
/** Only downloads from a distant UFS need more read-ahead. */
const typicalReadBytes = 128 * 1024 * 1024;

/** Numbers of processes, including the primary. */
export interface PoolLimits {
  readonly min: number;
  readonly max: number;
}

export function poolLimits(
  { gateway, client }: Config,
  { cores, memoryBytes }: { readonly cores: number; readonly memoryBytes: number },
): PoolLimits {
  const byMemory = memoryBytes / (processBytes + (client.readAheadBytes ?? typicalReadBytes));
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
