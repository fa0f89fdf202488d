/**
 * The one memory limit of a process, and its division into parts. It covers anonymous memory, so it
 * excludes a worker's tiers and the kernel's page cache.
 *
 * The shares are fixed. With a common pool, read-ahead that nobody consumes could hold the memory
 * which a writer needs to make progress, and every user would need a way to give memory back.
 */
import { totalmem } from "node:os";
import { getEnvironmentData, setEnvironmentData } from "node:worker_threads";

const MiB = 1024 * 1024;
/** Threads inherit this entry of the environment data when they start. */
const key = "weir.memory";

export const minMemoryLimitBytes = 256 * MiB;
/** A busy data thread's heap, garbage and NATS buffers. */
export const dataThreadBytes = 24 * MiB;
/** A mount's threads that read /dev/fuse. Eight of them copy more than a network carries. */
const fuseReaders = { max: 8, bytes: 32 * MiB };

/** Fifteenths of `usableBytes`. */
const shares = {
  /** Read-ahead windows and prefetched files; in a worker, downloads and reads in flight. */
  reads: 5,
  /** Uncommitted data; in a worker, received batches and the parts of uploads. */
  writes: 4,
  /** Names, attributes, layouts, checksums and pages of indexes. */
  caches: 2,
  /** The heaps and NATS buffers of data threads. */
  threads: 4,
} as const;

export type MemoryPart = keyof typeof shares;
export const memoryParts = Object.keys(shares) as MemoryPart[];

export interface MemoryPlan {
  readonly limitBytes: number;
  readonly parts: Readonly<Record<MemoryPart, number>>;
  /** In a mount, how many threads may read /dev/fuse. Their memory is not in `parts`. */
  readonly fuseReaders?: number;
}

/** Returns the memory of the machine, or of the container if that has less. */
export function machineMemoryBytes(): number {
  return Math.min(totalmem(), process.constrainedMemory() || Infinity);
}

/** Returns an eighth of the memory, because a mount, a worker and a gateway share it with programs. */
export function defaultMemoryLimitBytes(machineBytes = machineMemoryBytes()): number {
  return Math.floor(Math.min(Math.max(machineBytes / 8, 512 * MiB), 16 * 1024 * MiB));
}

/** Returns what a limit leaves after code, the main thread's heap, and garbage. */
export function usableBytes(limitBytes: number): number {
  return limitBytes - (96 * MiB + limitBytes / 16);
}

export function usualPlan(limitBytes: number): MemoryPlan {
  const bytesOf = (part: MemoryPart) => Math.floor((usableBytes(limitBytes) * shares[part]) / 15);
  const parts = Object.fromEntries(memoryParts.map((part) => [part, bytesOf(part)]));
  return { limitBytes, parts: parts as MemoryPlan["parts"] };
}

/** Like `usualPlan`, but up to half of the memory for threads goes to the readers of /dev/fuse. */
export function mountPlan(limitBytes: number): Required<MemoryPlan> {
  const { parts } = usualPlan(limitBytes);
  const affordable = Math.floor(parts.threads / 2 / fuseReaders.bytes);
  const count = Math.min(fuseReaders.max, Math.max(1, affordable));
  const threads = parts.threads - count * fuseReaders.bytes;
  return { limitBytes, parts: { ...parts, threads }, fuseReaders: count };
}

/** Call it before anything asks for its part; see settings.ts. */
export function setMemoryPlan(plan: MemoryPlan): void {
  setEnvironmentData(key, plan);
}

/** Sets this process's limit with the usual shares, or restores the default. */
export function setMemoryLimit(bytes: number | undefined): void {
  setMemoryPlan(usualPlan(bytes ?? defaultMemoryLimitBytes()));
}

function currentPlan(): MemoryPlan {
  if (getEnvironmentData(key) === undefined) setMemoryLimit(undefined);
  return getEnvironmentData(key) as MemoryPlan;
}

export function memoryLimitBytes(): number {
  return currentPlan().limitBytes;
}

export function maxFuseReaders(): number {
  return currentPlan().fuseReaders ?? mountPlan(memoryLimitBytes()).fuseReaders;
}

/** Returns the bytes that all users of a part may hold together, in all threads. */
export function memoryFor(part: MemoryPart): number {
  return currentPlan().parts[part];
}
