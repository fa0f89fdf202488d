/** Waits that can end in several ways, each of which must undo the others' registrations. */

export interface Wait<T> {
  /** The first call of `resolve` or `reject` runs the cleanups at once, and ends the wait. */
  readonly resolve: (value: T) => void;
  readonly reject: (error: Error) => void;
  /** Adds a cleanup, such as cancelling a timer or leaving a queue. Call it before the wait ends. */
  readonly onEnd: (cleanup: () => void) => void;
  /** Calls `listener` if `signal` aborts during the wait, but not if it has aborted already. */
  readonly onAbort: (signal: AbortSignal | undefined, listener: () => void) => void;
}

/**
 * Like `new Promise(begin)`, with cleanups. They run synchronously, unlike a `finally`, so that a
 * queue never hands a slot to a waiter that has given up. If `begin` throws, the promise
 * rejects without running them.
 */
export function scopedWait<T = void>(begin: (wait: Wait<T>) => void): Promise<T> {
  return new Promise((resolve, reject) => {
    const cleanups: (() => void)[] = [];
    const thenSettle =
      <V>(settle: (value: V) => void) =>
      (value: V) => {
        for (const cleanup of cleanups.splice(0)) cleanup();
        settle(value);
      };
    begin({
      resolve: thenSettle(resolve),
      reject: thenSettle(reject),
      onEnd: (cleanup) => cleanups.push(cleanup),
      onAbort: (signal, listener) => {
        signal?.addEventListener("abort", listener);
        cleanups.push(() => signal?.removeEventListener("abort", listener));
      },
    });
  });
}
