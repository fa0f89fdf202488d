/**
 * Measures where requests wait, for `weir fuse profile`. Masters and workers tell a client how long
 * its request waited for the UFS. The client publishes each response that it has waited for.
 *
 * All times are in milliseconds on the `performance.now` clock.
 */
import { channel } from "node:diagnostics_channel";

/** A wait for a response that has just arrived. */
export interface Wait {
  readonly server: "master" | "worker";
  /** The RPC method, if any. */
  readonly method?: string;
  readonly startMs: number;
  /** The part of the wait that the server spent waiting for the UFS. */
  readonly ufsMs: number;
}

/** Carries a `Wait` for each response in this process. */
export const waitChannel = channel("weir.wait");

/** Returns the start time for `endWait`, or undefined if nobody observes waits. */
export function startWait(): number | undefined {
  return waitChannel.hasSubscribers ? performance.now() : undefined;
}

export function endWait(startMs: number | undefined, wait: Omit<Wait, "startMs">): void {
  if (startMs !== undefined) waitChannel.publish({ ...wait, startMs });
}

/** A served request is identified by its signal, which already reaches every place that waits. */
const ufsWaits = new WeakMap<AbortSignal, { totalMs: number; endMs: number }>();

/** Records that a request has waited for the UFS until now. Concurrent waits count once. */
export function noteUfsWait(request: AbortSignal, startMs: number): void {
  const { totalMs, endMs } = ufsWaits.get(request) ?? { totalMs: 0, endMs: 0 };
  const nowMs = performance.now();
  ufsWaits.set(request, { totalMs: totalMs + nowMs - Math.max(startMs, endMs), endMs: nowMs });
}

/** Awaits `work`, and records the time as a wait of the request for the UFS. */
export function waitForUfs<T>(request: AbortSignal, work: Promise<T>): Promise<T> {
  const startMs = performance.now();
  return work.finally(() => noteUfsWait(request, startMs));
}

const rateLimited = new WeakSet<AbortSignal>();

/** Exempts a request from its server's I/O timeout. Its UFS and disk calls keep their own. */
export function noteRateLimit(request: AbortSignal): void {
  rateLimited.add(request);
}

export function waitsForRateLimit(request: AbortSignal): boolean {
  return rateLimited.has(request);
}

/** Returns and resets a request's UFS time in whole milliseconds, or undefined if that is 0. */
export function takeUfsWaitMs(request: AbortSignal): number | undefined {
  const totalMs = ufsWaits.get(request)?.totalMs ?? 0;
  if (totalMs < 1) return undefined;
  ufsWaits.delete(request);
  return Math.floor(totalMs);
}
