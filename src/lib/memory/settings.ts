/**
 * Applies `memoryLimitBytes`, together with the settings that override one of its parts.
 *
 * An override that exceeds its part takes the difference from the other parts. If the limit is not set,
 * it grows by the difference instead, so that a configuration is valid on a machine of any size.
 */
import type { Config } from "../config/config.ts";
import { WeirError } from "../errors.ts";
import {
  dataThreadBytes,
  defaultMemoryLimitBytes,
  memoryFor,
  memoryLimitBytes,
  type MemoryPart,
  memoryParts,
  type MemoryPlan,
  minMemoryLimitBytes,
  mountPlan,
  setMemoryPlan,
  usableBytes,
  usualPlan,
} from "./limit.ts";

const MiB = 1024 * 1024;
/** In a mount, which keeps the names and layouts of about four files for each entry. */
const cacheEntryBytes = 3 * 1024;
/** A client without leases keeps only one. */
const unleasedEntryBytes = cacheEntryBytes / 4;

export type MemoryRole = "master" | "worker" | "mount" | "gateway" | "client";

/** A setting's key, and the memory that its value needs, if it has one. */
type Override = readonly [key: string, bytes: number | undefined];

/** Sets this process's limit. @throws WeirError `ConfigInvalid` as `planMemory` */
export function applyMemoryLimit(config: Config, role: MemoryRole, defaultBytes?: number): void {
  setMemoryPlan(planMemory(config, role, defaultBytes));
}

/** @throws WeirError `ConfigInvalid` if the overriding settings do not fit in the configured limit */
export function planMemory(
  config: Config,
  role: MemoryRole,
  defaultBytes = defaultMemoryLimitBytes(),
): MemoryPlan {
  const planOf = role === "mount" ? mountPlan : usualPlan;
  const usual = planOf(config.memoryLimitBytes ?? defaultBytes);
  const { limitBytes } = usual;
  const parts = { ...usual.parts };
  const overrides = overridesOf(config, role);
  const excessOf = (part: MemoryPart) => Math.max(0, (overrides[part]?.[1] ?? 0) - parts[part]);
  const others = memoryParts.filter((part) => excessOf(part) === 0);
  // A master moves no file data, so its caches can have all parts.
  const minimal = planOf(minMemoryLimitBytes).parts;
  const surplusOf = (part: MemoryPart) => parts[part] - (role === "master" ? 0 : minimal[part]);
  const excessBytes = memoryParts.reduce((sum, part) => sum + excessOf(part), 0);
  const surplusBytes = others.reduce((sum, part) => sum + surplusOf(part), 0);
  if (excessBytes === 0) return usual;
  if (config.memoryLimitBytes === undefined) {
    const moreBytes = Math.max(0, excessBytes - (role === "master" ? surplusBytes : 0));
    return { ...usual, limitBytes: limitBytes + Math.ceil(moreBytes), parts };
  }
  if (excessBytes > surplusBytes) {
    const keys = memoryParts.filter(excessOf).map((part) => overrides[part]![0]);
    const missingMiB = Math.ceil((excessBytes - surplusBytes) / MiB);
    throw new WeirError(
      "ConfigInvalid",
      `Cannot keep to a memory limit of ${Math.floor(limitBytes / MiB)} MiB: it is ${missingMiB} MiB ` +
        `short for ${keys.join(" and ")}. Hint: raise memoryLimitBytes, or lower that setting`,
    );
  }
  for (const part of others)
    parts[part] -= Math.ceil((surplusOf(part) * excessBytes) / surplusBytes);
  return { ...usual, parts };
}

function overridesOf(config: Config, role: MemoryRole): Partial<Record<MemoryPart, Override>> {
  const { worker, client } = config;
  const threadsBytes = (count = 0) => count * dataThreadBytes;
  if (role === "worker")
    return { threads: ["worker.dataThreads", threadsBytes(worker.dataThreads)] };
  if (role === "master") {
    const { cacheBytes = 0, retainedBytes = 0 } = config.master;
    return {
      caches: ["master.cacheBytes and master.retainedBytes", 1.5 * cacheBytes + retainedBytes],
    };
  }
  const entryBytes = role === "mount" ? cacheEntryBytes : unleasedEntryBytes;
  return {
    reads: ["client.readAheadBytes", client.readAheadBytes],
    caches: ["client.cacheEntries", (client.cacheEntries ?? 0) * entryBytes],
    threads: ["client.dataThreads", role === "gateway" ? 0 : threadsBytes(client.dataThreads)],
  };
}

/** Returns `client.cacheEntries` or its default. A larger heap would lengthen the collector's pauses. */
export function cacheEntriesOf({ client }: Config, hasLeases: boolean): number {
  const affordable = memoryFor("caches") / (hasLeases ? cacheEntryBytes : unleasedEntryBytes);
  return client.cacheEntries ?? Math.min(100_000, Math.floor(affordable));
}

/** Returns the sizes of a master's two caches. The defaults share the memory that the other leaves. */
export function masterMemoryOf({ master }: Config): { cacheBytes: number; retainedBytes: number } {
  const usable = usableBytes(memoryLimitBytes());
  const within = (bytes: number) => Math.floor(Math.min(128 * MiB, Math.max(16 * MiB, bytes)));
  // LevelDB's block cache adds half of `cacheBytes`.
  const cacheBytes =
    master.cacheBytes ?? within((usable - (master.retainedBytes ?? usable / 3)) / 2);
  return { cacheBytes, retainedBytes: master.retainedBytes ?? within(usable - 1.5 * cacheBytes) };
}
