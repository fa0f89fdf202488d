/**
 * How V8 collects garbage in a master. By itself it shares that among threads, and the event loop waits for all of them: where
 * more threads want to run than there are processors, for those that got none. So a collection of 15 ms stopped a leader for a tenth of
 * a second while a new member got a snapshot on the same machine. Alone it takes a little longer, and never longer than that.
 */
import { constants, type PerformanceEntry, PerformanceObserver } from "node:perf_hooks";
import { getHeapStatistics, setFlagsFromString } from "node:v8";

/** To be called before there is much in the heap. */
export function collectAlone(): void {
  setFlagsFromString("--no-parallel-scavenge");
  // The next collection would wait for the thread that frees the buffers of the last one.
  setFlagsFromString("--no-concurrent-array-buffer-sweeping");
  // What is young and alive has to be copied. With half of the young objects at a time, in the place of four fifths, that is over sooner
  // where rows live on; with less, calls that are in flight would outlive two collections, and get old.
  setFlagsFromString("--minor-gc-task-trigger=50");
  // The last step of a full collection stops the loop too. Rows are small and alike, so new ones fill the gaps that old ones leave, and
  // nothing need be moved. (Marking stays shared: V8 does not survive a change of that while it runs.)
  setFlagsFromString("--no-compact");
  setFlagsFromString("--no-parallel-compaction");
  setFlagsFromString("--no-parallel-pointer-update");
}

/** Up to here a heap is small: the code of a master takes 16 MiB. */
const smallHeapBytes = 48 * 1024 * 1024;

/**
 * A full collection is what stops the loop longest, and V8 makes one for each 10 MiB that come to a small heap, be it in Buffers: once a
 * second under load. From now on a small heap grows to four times what is alive in it; a large one is left to V8.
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
