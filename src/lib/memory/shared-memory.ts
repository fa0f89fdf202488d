/**
 * Keeps the idle buffers that threads share, and gives their pages back to the kernel.
 *
 * Dropping such a buffer would not free it: that takes a full garbage collection in every thread that
 * has seen it, and shared memory triggers none. So the buffers stay, and only their pages go.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import { memoryMaps } from "../os/memory-maps.ts";

const minBytes = 64 * 1024;
/** A payload of a power of two, with its header, stays in that size class. */
const headroomBytes = 8192;
/** MADV_DONTNEED in madvise(2). */
const dontNeed = 4;
const sweepMs = 2000;

class SizeClass {
  /** Most recently used last. */
  readonly resident: SharedArrayBuffer[] = [];
  readonly emptied: SharedArrayBuffer[] = [];
  /** The fewest resident buffers since the last sweep. That many were not needed. */
  unusedCount = 0;
}

const classes = new Map<number, SizeClass>();
let sweeper: NodeJS.Timeout | undefined;

/** Returns memory of at least `length` bytes, with arbitrary content. */
export function takeSharedMemory(length: number): SharedArrayBuffer {
  const size =
    2 ** Math.ceil(Math.log2(Math.max(minBytes, length - headroomBytes))) + headroomBytes;
  const idle = classOf(size);
  const memory = idle.resident.pop() ?? idle.emptied.pop() ?? new SharedArrayBuffer(size);
  idle.unusedCount = Math.min(idle.unusedCount, idle.resident.length);
  return memory;
}

/** Takes back the result of `takeSharedMemory`, which no thread may access any more. */
export function returnSharedMemory(memory: SharedArrayBuffer): void {
  classOf(memory.byteLength).resident.push(memory);
  sweeper ??= setTimeout(sweep, sweepMs).unref();
}

function classOf(size: number): SizeClass {
  return classes.getOrInsertComputed(size, () => new SizeClass());
}

function sweep(): void {
  sweeper = undefined;
  for (const idle of classes.values()) {
    void empty(idle.resident.splice(0, idle.unusedCount), idle);
    idle.unusedCount = idle.resident.length;
    if (idle.unusedCount > 0) sweeper ??= setTimeout(sweep, sweepMs).unref();
  }
}

async function empty(unused: readonly SharedArrayBuffer[], idle: SizeClass): Promise<void> {
  const calls = unused.length > 0 ? await memoryMaps() : undefined;
  // Without the C library, the garbage collector has to free them.
  if (calls === undefined) return;
  const { addressOf, madviseNow, pageBytes } = calls;
  for (const memory of unused) {
    const address = Number(addressOf(new Uint8Array(memory)));
    // The first and the last page may also hold other allocations.
    const from = Math.ceil(address / pageBytes) * pageBytes;
    const to = Math.floor((address + memory.byteLength) / pageBytes) * pageBytes;
    // An asynchronous call would queue behind a hung disk, and fails if too many do.
    if (to > from) madviseNow(from, to - from, dontNeed);
    idle.emptied.push(memory);
    await nextTurn();
  }
}
