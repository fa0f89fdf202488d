/**
 * Returns unused memory to the kernel after a load, and whenever a server nears its limit. V8 frees
 * buffers only while the program allocates, and glibc keeps freed memory below the top of each arena.
 */
import { readOrEmpty } from "../os/cpu-starvation.ts";
import { loadCLibrary } from "../os/libc.ts";
import { memoryLimitBytes } from "./limit.ts";

const checkMs = 1000;
const sweepMs = 200;
/** Less growth since the last round is not worth another. */
const minGrowthBytes = 32 * 1024 * 1024;
/** Programs use a file system in bursts, and each would have to fault its pages in again. */
const idleChecks = 10;
const idleBusyRatio = 0.05;
const nearLimitRatio = 0.85;
/** A round is followed by a pause this many times as long, in case the memory is all in use. */
const pauseFactor = 20;

/** Returns this process's `RssAnon`, or its whole resident memory where Linux does not tell. */
export function anonymousBytes(): number {
  const [, kibibytes] = /^RssAnon:\s+(\d+)/m.exec(readOrEmpty("/proc/self/status")) ?? [];
  return kibibytes === undefined ? process.memoryUsage.rss() : Number(kibibytes) * 1024;
}

/** Decides when to reclaim. Pure. */
export class ReclaimPolicy {
  readonly #limitBytes: number;
  /** The lowest use since the last round. */
  #floorBytes = Infinity;
  /** The same for rounds while idle. One near the limit leaves what the load still uses. */
  #restBytes = Infinity;
  #idleCount = 0;

  constructor(limitBytes: number) {
    this.#limitBytes = limitBytes;
  }

  get isIdle(): boolean {
    return this.#idleCount >= idleChecks;
  }

  isDue(usedBytes: number, busyRatio: number): boolean {
    this.#floorBytes = Math.min(this.#floorBytes, usedBytes);
    this.#idleCount = busyRatio < idleBusyRatio ? this.#idleCount + 1 : 0;
    this.#restBytes = Math.min(this.#restBytes, usedBytes);
    if (this.isIdle) return usedBytes - this.#restBytes >= minGrowthBytes;
    const hasGrown = usedBytes - this.#floorBytes >= minGrowthBytes;
    return hasGrown && usedBytes > nearLimitRatio * this.#limitBytes;
  }

  reclaimed(usedBytes: number): void {
    this.#floorBytes = usedBytes;
    if (this.isIdle) this.#restBytes = usedBytes;
  }
}

/** Starts the rounds. A master passes no `collectGarbage`, whose pause could start an election. */
export function reclaimMemory(collectGarbage?: (options: { shrinks: boolean }) => void): void {
  const policy = new ReclaimPolicy(memoryLimitBytes());
  let trim: Promise<((padBytes: number) => Promise<number>) | undefined> | undefined;
  let before = performance.eventLoopUtilization();
  const check = async () => {
    const { utilization } = performance.eventLoopUtilization(before);
    before = performance.eventLoopUtilization();
    let tookMs = 0;
    if (policy.isDue(anonymousBytes(), utilization)) {
      // musl has no such function, and returns memory by itself.
      trim ??= loadCLibrary()
        .then((library) => library.declareAsync("int malloc_trim(size_t)"))
        .catch(() => undefined);
      const startMs = performance.now();
      collectGarbage?.({ shrinks: policy.isIdle });
      tookMs = performance.now() - startMs;
      // V8 frees the collected buffers in the background.
      await new Promise((resolve) => setTimeout(resolve, sweepMs).unref());
      // The call is refused while too many others wait for a thread of the pool.
      await (await trim)?.(0).catch(() => undefined);
      policy.reclaimed(anonymousBytes());
    }
    setTimeout(() => void check(), Math.max(checkMs, pauseFactor * tookMs)).unref();
  };
  void check();
}
