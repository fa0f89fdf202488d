/**
 * Has buffers collected that were sent. V8 goes by its own heap, which a worker hardly fills: by itself it leaves hundreds of MiB
 * of them in memory.
 */
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { type Clock, sleepOn } from "../lib/clock.ts";

const lookEveryMs = 250;
const maxBytes = 64 * 1024 * 1024;
/** A heap that is larger takes longer to collect than the buffers are worth; V8 does so by itself then. */
const smallHeapBytes = 128 * 1024 * 1024;
/** Of the time. */
const maxPart = 1 / 20;

/** Runs until the signal ends it. */
export async function collectSpentBuffers(clock: Clock, signal: AbortSignal): Promise<void> {
  setFlagsFromString("--expose-gc");
  const collect = runInNewContext("gc") as () => void;
  setFlagsFromString("--no-expose-gc");
  while (!signal.aborted) {
    const { arrayBuffers, heapUsed } = process.memoryUsage();
    const beganMs = clock.monotonicMs();
    if (arrayBuffers > maxBytes && heapUsed < smallHeapBytes) collect();
    const tookMs = clock.monotonicMs() - beganMs;
    await sleepOn(clock, Math.max(lookEveryMs, tookMs / maxPart), signal);
  }
}
