/**
 * Forces garbage collection of sent buffers. V8 schedules collections by heap size, and a worker's
 * heap is small, so hundreds of MiB of dead buffers would otherwise accumulate.
 */
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { type Clock, sleepOn } from "../lib/clock.ts";

const checkIntervalMs = 250;
const maxBytes = 64 * 1024 * 1024;
/** Above this heap size, forced collections cost too much and V8 collects on its own. */
const smallHeapBytes = 128 * 1024 * 1024;
/** Maximum fraction of time spent in forced collections. */
const maxPart = 1 / 20;

/** Forces a garbage collection whenever buffers use too much memory, until `signal` aborts. */
export async function collectSpentBuffers(clock: Clock, signal: AbortSignal): Promise<void> {
  setFlagsFromString("--expose-gc");
  const collect = runInNewContext("gc") as () => void;
  setFlagsFromString("--no-expose-gc");
  while (!signal.aborted) {
    const { arrayBuffers, heapUsed } = process.memoryUsage();
    const beganMs = clock.monotonicMs();
    if (arrayBuffers > maxBytes && heapUsed < smallHeapBytes) collect();
    const tookMs = clock.monotonicMs() - beganMs;
    await sleepOn(clock, Math.max(checkIntervalMs, tookMs / maxPart), signal);
  }
}
