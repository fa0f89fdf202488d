/**
 * Tunes V8's garbage collector for short pauses in a master. Parallel collection blocks the event
 * loop until every helper thread has run, which takes long on an oversubscribed machine.
 * Single-threaded collection is slightly slower but predictable.
 */
import { constants, type PerformanceEntry, PerformanceObserver } from "node:perf_hooks";
import { getHeapStatistics, setFlagsFromString } from "node:v8";

/** Disables parallel garbage collection. Call this at startup, while the heap is small. */
export function collectAlone(): void {
  setFlagsFromString("--no-parallel-scavenge");
  // Otherwise a collection waits for the thread that frees the previous one's buffers.
  setFlagsFromString("--no-concurrent-array-buffer-sweeping");
  // Scavenge when the young generation is 50% full instead of 80%, so each pause copies less. A
  // lower threshold would promote in-flight requests to the old generation.
  setFlagsFromString("--minor-gc-task-trigger=50");
  // Skip heap compaction, which also pauses the loop: rows are small and uniform, so new ones fill
  // the gaps. Marking stays parallel because changing that flag at run time crashes V8.
  setFlagsFromString("--no-compact");
  setFlagsFromString("--no-parallel-compaction");
  setFlagsFromString("--no-parallel-pointer-update");
}

/** Heaps below this size count as small. The master's code alone takes 16 MiB. */
const smallHeapBytes = 48 * 1024 * 1024;

/**
 * Makes full collections rarer by letting a small heap grow to four times its live size. By
 * default, V8 collects a small heap after every 10 MiB of allocation, including Buffers.
 */
export function collectSeldom(): void {
  let wasSmall = false;
  const adjust = () => {
    const isSmall = getHeapStatistics().used_heap_size < smallHeapBytes;
    if (isSmall !== wasSmall) setFlagsFromString(`--heap-growing-percent=${isSmall ? "300" : "0"}`);
    wasSmall = isSmall;
  };
  adjust();
  new PerformanceObserver((list) => {
    if (list.getEntries().some(isFull)) adjust();
  }).observe({ type: "gc" });
}

function isFull(collection: PerformanceEntry): boolean {
  const { detail } = collection as PerformanceEntry & {
    readonly detail: { readonly kind: number };
  };
  return detail.kind === constants.NODE_PERFORMANCE_GC_MAJOR;
}
