/** Sets how far V8 lets the heap grow between full garbage collections. */
import { getHeapStatistics, setFlagsFromString } from "node:v8";

const largeHeapBytes = 96 * 2 ** 20;

/**
 * Buffers count as growth, so with V8's own choice a process with a small heap collects after every
 * few MiB that it transfers. A large heap may by default reach four times its live size, which
 * exceeds 1 GiB in a mount with 300,000 files cached.
 */
export function tuneHeapGrowth(): void {
  setFlagsFromString("--heap-growing-percent=300");
  const timer = setInterval(() => {
    if (getHeapStatistics().used_heap_size < largeHeapBytes) return;
    setFlagsFromString("--heap-growing-percent=80");
    clearInterval(timer);
  }, 1000).unref();
}
