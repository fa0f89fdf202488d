/**
 * Derives signals from one that may live as long as the process. A signal from `AbortSignal.any`
 * takes three times as long to make, and is never collected if a library leaves a listener on it.
 */
import { setMaxListeners } from "node:events";
import { afterUnless, systemClock, timeoutError } from "./clock.ts";
import { scopedWait } from "./scoped-wait.ts";

/** Makes `controller` abort when `signal` does, until the returned function is called. */
export function linkAbort(
  signal: AbortSignal | undefined,
  controller: Pick<AbortController, "abort">,
): () => void {
  if (signal === undefined) return () => undefined;
  const abort = () => controller.abort(signal.reason);
  if (signal.aborted) abort();
  setMaxListeners(0, signal);
  signal.addEventListener("abort", abort);
  return () => signal.removeEventListener("abort", abort);
}

/** Returns a signal that aborts with any of `sources`, until `unlink` is called. */
export function joinSignals(...sources: (AbortSignal | undefined)[]): {
  readonly signal: AbortSignal;
  readonly unlink: () => void;
} {
  const controller = new AbortController();
  const links = sources.map((source) => linkAbort(source, controller));
  const unlink = () => {
    for (const end of links) end();
  };
  return { signal: controller.signal, unlink };
}

interface TimeoutOptions {
  /** If it returns true at the deadline, the timeout starts over. */
  readonly isExcused?: () => boolean | undefined;
  /** Returns the reason for the abort, in place of a `TimeoutError`. */
  readonly errorOf?: () => Error;
}

/** Gives `run` a signal that, until it ends, aborts with `signal` or with a `TimeoutError`. */
export async function withTimeout<T>(
  delayMs: number,
  signal: AbortSignal | undefined,
  run: (signal: AbortSignal) => Promise<T>,
  clock = systemClock,
  { isExcused, errorOf = () => timeoutError(delayMs) }: TimeoutOptions = {},
): Promise<T> {
  const controller = new AbortController();
  const unlink = linkAbort(signal, controller);
  const cancel = afterUnless(clock, delayMs, isExcused, () => controller.abort(errorOf()));
  try {
    return await run(controller.signal);
  } finally {
    cancel();
    unlink();
  }
}

/**
 * Returns the promise's result, unless `signal` aborts first. It then rejects with `errorOf()`,
 * which is the signal's reason by default. The work is not cancelled.
 */
export function raced<T>(
  promise: Promise<T>,
  signal: AbortSignal,
  errorOf = () => signal.reason as Error,
): Promise<T> {
  return scopedWait(({ resolve, reject, onAbort }) => {
    promise.then(resolve, reject);
    if (signal.aborted) throw errorOf();
    onAbort(signal, () => reject(errorOf()));
  });
}
