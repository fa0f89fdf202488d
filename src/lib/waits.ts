/**
 * Measures where requests wait, for `weir fuse profile`. A server tells its client how long a request
 * has waited for the UFS or a missing worker. The client publishes each of its own waits, with the
 * files for whose sake it waited. fuse/access-log/call-waits.ts assigns them to calls.
 *
 * All times are in milliseconds on the `performance.now` clock.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import { channel } from "node:diagnostics_channel";
import type { InodeId } from "./ids.ts";
import { WaitedTime } from "./waited-time.ts";

export interface WaitDetails {
  /** `lock` is a lock or a write lease that somebody else holds. */
  readonly cause: "master" | "worker" | "ufs" | "lock";
  /** The RPC method, if any. */
  readonly method?: string;
  /** The parts of the wait that the server spent waiting for the UFS, and for a missing worker. */
  readonly ufsMs?: number;
  readonly workerMs?: number;
  /** No call for another file can depend on it, as one can on a batch of commits. */
  readonly isPrivate?: boolean;
  /** It has a worker load data that no read is waiting for. */
  readonly isAhead?: boolean;
  /** The server is still at work, and only the next response will tell the UFS's share. */
  readonly isContinued?: boolean;
}

export interface WaitStart {
  readonly startMs: number;
  /** Undefined outside of `onBehalfOf`. */
  readonly files: readonly InodeId[] | undefined;
}

/** A wait that has just ended. Its start is unknown if nobody observed waits then. */
export type Wait = WaitDetails & Partial<WaitStart>;

/** Carries each `Wait` of this thread. */
export const waitChannel = channel("weir.wait");

const served = new AsyncLocalStorage<readonly InodeId[]>();

/**
 * Runs `work`, whose waits then name `files`. So do those of the background work that it starts, such
 * as read-ahead. A batch may add files until its waits end.
 */
export function onBehalfOf<T>(files: readonly InodeId[], work: () => T): T {
  return waitChannel.hasSubscribers ? served.run(files, work) : work();
}

/** Returns the argument for `endWait`, which is undefined if nobody observes waits. */
export function startWait(): WaitStart | undefined {
  if (!waitChannel.hasSubscribers) return undefined;
  return { startMs: performance.now(), files: served.getStore() };
}

export function endWait(start: WaitStart | undefined, details: WaitDetails): void {
  if (waitChannel.hasSubscribers) waitChannel.publish({ ...details, ...start });
}

/** Publishes the time from now until `work` has settled. It overrides the waits within. */
export function asWait<T>(details: WaitDetails, work: Promise<T>): Promise<T> {
  const start = startWait();
  return start === undefined ? work : work.finally(() => endWait(start, details));
}

/** A served request is identified by its signal, which already reaches every place that waits. */
const serverWaits = {
  ufs: new WeakMap<AbortSignal, WaitedTime>(),
  worker: new WeakMap<AbortSignal, WaitedTime>(),
};
type ServerCause = keyof typeof serverWaits;

/** Records that a served request has just waited for `ms`. Concurrent waits count once. */
export function noteServerWait(request: AbortSignal, cause: ServerCause, ms: number): void {
  if (ms <= 0) return;
  const nowMs = performance.now();
  serverWaits[cause].getOrInsertComputed(request, () => new WaitedTime()).add(nowMs - ms, nowMs);
}

/** Returns and resets that time in whole milliseconds, or undefined if it is 0. */
export function takeServerWaitMs(request: AbortSignal, cause: ServerCause): number | undefined {
  const totalMs = serverWaits[cause].get(request)?.totalMs ?? 0;
  if (totalMs < 1) return undefined;
  serverWaits[cause].delete(request);
  return Math.floor(totalMs);
}

const rateLimited = new WeakSet<AbortSignal>();

/** Exempts a request from its server's I/O timeout. Its UFS and disk calls keep their own. */
export function noteRateLimit(request: AbortSignal): void {
  rateLimited.add(request);
}

export function waitsForRateLimit(request: AbortSignal): boolean {
  return rateLimited.has(request);
}
