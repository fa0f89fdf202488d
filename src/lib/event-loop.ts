/** Spreads CPU-heavy work over event loop iterations. */
import { setImmediate as nextTurn } from "node:timers/promises";

let last: Promise<unknown> = Promise.resolve();

/**
 * Waits until the caller has an event loop iteration to itself. Callers resume one per iteration,
 * so that heartbeats can run between their CPU-heavy steps.
 */
export async function ownLoopIteration(): Promise<void> {
  last = last.then(() => nextTurn());
  await last;
}

/** Returns a function that schedules `run` with `setImmediate`, unless it is scheduled already. */
export function oncePerIteration(run: () => void): () => void {
  let isPlanned = false;
  return () => {
    if (isPlanned) return;
    isPlanned = true;
    setImmediate(() => {
      isPlanned = false;
      run();
    });
  };
}

/** Each callback costs 20 to 40 µs, so this many block the event loop for only a few ms. */
const callsPerIteration = 200;

/**
 * Runs callbacks in order, a limited number per event loop iteration. Use it to resolve many
 * promises without running all of the code that awaits them in one long stall.
 */
export class RateLimitedCalls {
  #waiting: (() => void)[] = [];
  /** Number of callbacks that may still run in the current event loop iteration. */
  #left = callsPerIteration;

  /** Queues callbacks, some of which may run synchronously. They must not throw. */
  add(calls: Iterable<() => void>): void {
    for (const call of calls) this.#waiting.push(call);
    this.#callSome();
  }

  #callSome(): void {
    const some = this.#waiting.splice(0, this.#left);
    if (some.length === 0) return;
    if (this.#left === callsPerIteration) setImmediate(() => this.#beginIteration());
    this.#left -= some.length;
    for (const call of some) call();
  }

  #beginIteration(): void {
    this.#left = callsPerIteration;
    this.#callSome();
  }
}

/** Checksumming and hashing this much takes about 10 ms. */
const bytesPerIteration = 4 * 1024 * 1024;
let bytesInIteration = 0;

/**
 * Counts bytes that the caller is about to process synchronously, and waits for a later event loop
 * iteration if this one has had its share. A loop whose data is always ready, as in a memory tier,
 * would otherwise hold back heartbeats until it ends, however often it awaits.
 */
export async function shareEventLoop(bytes: number): Promise<void> {
  if (bytesInIteration >= bytesPerIteration) await ownLoopIteration();
  if (bytesInIteration === 0 && bytes > 0) setImmediate(() => (bytesInIteration = 0));
  bytesInIteration += bytes;
}
