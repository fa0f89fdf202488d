/**
 * Divides the duration of each call between masters, workers, the UFS and locks.
 *
 * A call often waits for a request that it did not send. Time alone cannot tell which: while one program
 * reads a cached file from a slow disk, another's miss ends, and the first would seem to have waited for
 * the UFS. So a call gets, in this order:
 *
 * 1. The waits on behalf of its own file or directory, which include read-ahead for earlier calls.
 * 2. In the gaps between those, the requests that many files share, such as a batch of commits. A read
 *    depends on none of them.
 *
 * Where waits overlap, each moment belongs to the one that ended last.
 *
 * Invariant: no moment counts twice, so the parts add up to at most the call's duration.
 */
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { noWaits, type WaitTimes } from "../../lib/access-log.ts";
import { addToSet, deleteFromSet } from "../../lib/collections/groups.ts";
import type { InodeId } from "../../lib/ids.ts";
import { onBehalfOf, type Wait, waitChannel } from "../../lib/waits.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";

/** A list that reaches this length forgets its older half. */
const maxWaits = 4096;
/** No call waits for these. */
const background = new Set<string | undefined>(
  [
    masterApi.pollRelay,
    masterApi.keepSession,
    masterApi.confirmFeed,
    masterApi.pathOf,
    masterApi.mounts,
    masterApi.prefetch,
    masterApi.reportTraffic,
    masterApi.useGenerations,
    workerApi.renewLeases,
    workerApi.touchPages,
  ].map(({ name }) => name),
);

type Span = readonly [startMs: number, endMs: number];
/** Lists of these are in the order of their ends. */
type Ended = Wait & { readonly startMs: number; readonly endMs: number };

export interface WatchedCall {
  /** Runs the call. */
  run<T>(serve: () => Promise<T>): Promise<T>;
  /** Returns its waits, once it has ended. */
  times(): WaitTimes;
}

/** Observes the waits of this process until it is closed. */
export class CallWaits {
  readonly #nowMs: () => number;
  readonly #sinceMs: number;
  /** The own waits of each running call. */
  readonly #running = new Map<InodeId, Set<Ended[]>>();
  readonly #shared: Ended[] = [];
  readonly #onWait = (wait: unknown) => this.#add(wait as Wait);

  constructor(nowMs = () => performance.now()) {
    this.#nowMs = nowMs;
    this.#sinceMs = nowMs();
    subscribe(waitChannel.name, this.#onWait);
  }

  /** Begins a call on a file or directory. */
  watch(inode: InodeId, { isRead }: { readonly isRead: boolean }): WatchedCall {
    const startMs = this.#nowMs();
    const own: Ended[] = [];
    return {
      run: (serve) => {
        addToSet(this.#running, inode, own);
        return onBehalfOf([inode], serve).finally(() => deleteFromSet(this.#running, inode, own));
      },
      times: () => {
        const times = { ...noWaits };
        const isOwn = (wait: Ended) => !isRead || wait.isAhead !== true;
        const isShared = (wait: Ended) => !isRead || isPrivate(wait);
        for (const gap of divide([startMs, this.#nowMs()], own, isOwn, times))
          divide(gap, this.#shared, isShared, times);
        return times;
      },
    };
  }

  close(): void {
    unsubscribe(waitChannel.name, this.#onWait);
  }

  #add(wait: Wait): void {
    if (background.has(wait.method)) return;
    const ended = { ...wait, startMs: wait.startMs ?? this.#sinceMs, endMs: this.#nowMs() };
    for (const file of new Set(wait.files))
      for (const own of this.#running.get(file) ?? []) append(own, ended);
    // Read-ahead that began before the profile could be for any file.
    const isForAnyone = wait.files === undefined && wait.isAhead !== true;
    if (isForAnyone || !isPrivate(wait)) append(this.#shared, ended);
  }
}

function isPrivate(wait: Wait): boolean {
  return wait.isPrivate === true || wait.method === workerApi.locatePages.name;
}

function append(waits: Ended[], wait: Ended): void {
  if (waits.push(wait) > maxWaits) waits.splice(0, maxWaits / 2);
}

/** Adds the waits that ended within a span to `times`, and returns the gaps between them. */
function divide(
  [fromMs, toMs]: Span,
  waits: readonly Ended[],
  counts: (wait: Ended) => boolean,
  times: WaitTimes,
): Span[] {
  const gaps: Span[] = [];
  let [untilMs, ufsShare] = [toMs, 0];
  for (let i = waits.length - 1; i >= 0 && untilMs > fromMs; i--) {
    const wait = waits[i]!;
    const { cause, startMs, endMs, ufsMs = 0, workerMs = 0 } = wait;
    if (endMs <= fromMs) break;
    const ms = Math.min(endMs, untilMs) - Math.max(startMs, fromMs);
    if (endMs > toMs || ms <= 0 || !counts(wait)) continue;
    if (endMs < untilMs) gaps.push([endMs, untilMs]);
    const workerShare = Math.min(1, workerMs / (endMs - startMs));
    if (wait.isContinued !== true) ufsShare = ufsMs / (endMs - startMs);
    ufsShare = Math.min(ufsShare, 1 - workerShare);
    times.workerMs += ms * workerShare;
    times.ufsMs += ms * ufsShare;
    times[`${cause}Ms`] += ms * (1 - workerShare - ufsShare);
    untilMs = startMs;
  }
  if (untilMs > fromMs) gaps.push([fromMs, untilMs]);
  return gaps;
}
