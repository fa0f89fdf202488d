/**
 * Adapts V8's garbage collector, whose defaults suit a browser tab, to servers. Call these functions
 * after parsing the arguments: the build runs `--help` to make a code cache, which is valid only for
 * the flags that are set at that time.
 *
 * Without these flags, remote reads, writes and uploads take about a fifth more CPU, and a burst of
 * requests after two idle minutes takes a third longer. The price is that an idle server keeps
 * about 30 MiB more heap.
 */
import { getHeapStatistics, setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";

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

/**
 * Keeps compiled code through full collections. By default, a few collections between two bursts of
 * requests discard the object shapes of requests, and all optimized code that refers to them.
 */
export function retainCompiledCode(): void {
  setFlagsFromString("--retain-maps-for-n-gc=1000");
  setFlagsFromString("--no-flush-bytecode");
}

/**
 * Keeps WebAssembly in the baseline compiler for as long as possible. Optimizing undici's HTTP parser
 * takes as much CPU as a thousand requests, and would happen during the first hundred.
 */
export function postponeWasmOptimization(): void {
  setFlagsFromString("--wasm-tiering-budget=2000000000");
}

let collector: ((options?: object) => void) | undefined;

/** Runs a full collection. `shrinks` also returns the young generation and the heap's free pages. */
export function collectGarbage({ shrinks = false } = {}): void {
  if (collector === undefined) {
    setFlagsFromString("--expose-gc");
    collector = runInNewContext("globalThis.gc") as typeof collector;
    setFlagsFromString("--no-expose-gc");
  }
  if (shrinks) collector?.({ type: "major", execution: "sync", flavor: "last-resort" });
  else collector?.();
}
