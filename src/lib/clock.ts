/** Injectable clock and random number generator, so that simulations can replace them. */
import { scopedWait } from "./scoped-wait.ts";
import { durationText } from "./units.ts";

export interface Clock {
  /** Returns monotonic time in milliseconds from an arbitrary origin. */
  monotonicMs(): number;
  /** Returns wall-clock time in milliseconds since 1970. */
  wallMs(): number;
  /**
   * Calls `callback` once after `delayMs`; the returned function cancels it. With `unref`, the timer
   * does not keep the process alive.
   */
  after(delayMs: number, callback: () => void, unref?: "unref"): () => void;
}

export interface Random {
  /** An integer in [0, limit), limit ≤ 2^31. */
  below(limit: number): number;
}

export const systemClock: Clock = {
  monotonicMs: () => performance.now(),
  wallMs: () => Date.now(),
  after: (delayMs, callback, unref) => {
    // Callers pass the time until a deadline, and Node warns of a negative delay.
    const timer = setTimeout(callback, Math.max(0, delayMs));
    if (unref !== undefined) timer.unref();
    return () => clearTimeout(timer);
  },
};

export const systemRandom: Random = { below: (limit) => Math.floor(Math.random() * limit) };

/** Resolves after `delayMs`, or rejects with the signal's reason when it is aborted first. */
export async function sleep(
  delayMs: number,
  signal?: AbortSignal,
  clock = systemClock,
): Promise<void> {
  await sleepOn(clock, delayMs, signal);
  signal?.throwIfAborted();
}

/**
 * Returns a signal that aborts with `TimeoutError` and does not keep the process alive. Unlike
 * `AbortSignal.timeout`, it follows an injected clock, accepts any delay, and states that delay in
 * its error.
 */
export function timeoutSignal(delayMs: number, clock = systemClock): AbortSignal {
  const controller = new AbortController();
  clock.after(delayMs, () => controller.abort(timeoutError(delayMs)), "unref");
  return controller.signal;
}

/** Returns the reason with which a signal aborts after `delayMs`. */
export function timeoutError(delayMs: number): DOMException {
  return new DOMException(`timed out after ${durationText(delayMs)}`, "TimeoutError");
}

/** Like `clock.after`, but starts over each time that `isExcused` returns true at the deadline. */
export function afterUnless(
  clock: Clock,
  delayMs: number,
  isExcused: (() => boolean | undefined) | undefined,
  callback: () => void,
): () => void {
  const expire = () => {
    if (isExcused?.() === true) cancel = clock.after(delayMs, expire);
    else callback();
  };
  let cancel = clock.after(delayMs, expire);
  return () => cancel();
}

/** Sleeps on the given clock. Unlike `sleep`, it resolves when `signal` is aborted. */
export function sleepOn(clock: Clock, delayMs: number, signal?: AbortSignal): Promise<void> {
  if (signal?.aborted) return Promise.resolve();
  return scopedWait(({ resolve, onEnd, onAbort }) => {
    onEnd(clock.after(delayMs, resolve));
    onAbort(signal, () => resolve());
  });
}

/** Returns a deterministic generator (xorshift128, Marsaglia 2003) for simulations and tests. */
export function seededRandom(seed: number): Random {
  let [x, y, z, w] = [seed >>> 0 || 1, 362436069, 521288629, 88675123];
  const next = () => {
    const t = x ^ (x << 11);
    [x, y, z] = [y, z, w];
    w = (w ^ (w >>> 19) ^ t ^ (t >>> 8)) >>> 0;
    return w;
  };
  for (let i = 0; i < 16; i++) next();
  return { below: (limit) => Math.floor((next() / 2 ** 32) * limit) };
}

/** Returns the promise's result, or undefined after `delayMs`. It does not cancel the work. */
export function waitAtMost<T>(
  delayMs: number,
  promise: Promise<T>,
  clock = systemClock,
): Promise<T | undefined> {
  return new Promise((resolve, reject) => {
    const cancel = clock.after(delayMs, () => resolve(undefined));
    void promise.then(resolve, reject).finally(cancel);
  });
}
