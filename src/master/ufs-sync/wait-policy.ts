/**
 * Decides how long a caller waits for a UFS, and what a failure means for the next caller.
 *
 * Invariants
 * 1. A reader of expired metadata gets the UFS's response or an error, unless `servesStale` is set.
 * 2. A caller that can go on with cached metadata waits at most `syncWaitMs`, and gets no error.
 *    It waits longer while the mount's rate limit delays lookups, because that UFS is not failing.
 *    A check that `keepsContent` waits up to `contentWaitMs`, unless `servesStale` is set.
 * 3. After a failure or a timeout, further such callers skip the same work for a while.
 * 4. A reader that `survivesOutage` gets expired metadata only after a request has failed. The worker
 *    fails one that has no response for `workerTimeoutMs`, so a UFS that is merely slow delays the reader.
 */
import { linkAbort } from "../../lib/abort.ts";
import { lru } from "../../lib/collections/lru.ts";
import { type ErrorCode, hasCode, toWeirError } from "../../lib/errors.ts";
import type { MountId } from "../../lib/ids.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import { abortable } from "../runtime/signals.ts";
import { afterUnless, sleep } from "../../lib/clock.ts";
import type { RateLimited } from "../rate-limits/ufs-rate-limits.ts";

/** Backoff after a failed refresh. */
const refreshBackoffMs = 2000;
/** After a failed check, the checks on its mount pause for this many times as long as it took. */
const checkBackoffFactor = 4;
/** How long a reader waits while the mount's UFS is known not to respond. */
const silentWaitMs = 100;
/** A caller that has nothing cached waits for this much of an outage. */
const outageWaitMs = 20_000;
/**
 * The part of an outage that has passed when a worker reports a timeout. Counting it lets the UFS's
 * error reach the client before that gives up.
 */
const workerTimeoutMs = 10_000;
/**
 * The wait of a check that `keepsContent`. It outlasts any response that a worker waits for. It is limited
 * because the session's later changes queue behind it, and the client's call times out after 30 s.
 */
const contentWaitMs = 1.5 * workerTimeoutMs;
/** A failure that comes this long after the previous one belongs to another outage. */
const outageGapMs = 60_000;
const maxPaused = 10_000;
/** The pause before a reader's refresh is repeated in an outage. */
const outagePauseMs = 1000;
/** A reader counts as delayed after this long. */
const delayedAfterMs = 2000;
/** A client whose call has timed out asks for the reason within this time. */
const askedWithinMs = 5000;
/**
 * A task that lasts this long is getting responses, because a silent UFS would have failed it. It is well
 * below the default `client.operationTimeoutMs`.
 */
const longTaskMs = 2 * workerTimeoutMs;

const servingCached = "UFS sync failed; serving cached metadata";
export const stoppedWaiting = "Stopped waiting for metadata from the UFS";

interface WaitPolicyOptions extends Pick<LeaderContext, "clock" | "logger">, RateLimited {
  readonly syncWaitMs: number;
  /** The setting `master.serveStaleMetadata`. */
  readonly servesStale?: boolean;
}

interface Refresh extends OptionalWork {
  readonly refreshes: string;
  /** The cached metadata will do for this reader. */
  readonly mayBeStale?: boolean | undefined;
  /** It will do only if the UFS fails. */
  readonly survivesOutage?: boolean;
  /** Returns whether the UFS is behind a network, where an outage may end by itself. */
  readonly isRemote: () => boolean;
}

interface OptionalWork {
  readonly mountId: MountId;
  /**
   * Names the metadata that a reader wants refreshed, which goes on after the reader's timeout.
   * Absent for a check before a change, which is cancelled then.
   */
  readonly refreshes?: string;
  /** Returns true if the work is slow only because there is much of it. */
  readonly hasProgress?: () => boolean;
  /** Marks a check whose omission could turn an append or a partial overwrite into a conflict. */
  readonly keepsContent?: boolean | undefined;
}

/** Checks that keep content pause on their own, because the others also give up on a UFS that is only slow. */
const patientKey = (mountId: MountId) => `content ${mountId}`;

/** All times are monotonic. */
export class WaitPolicy {
  readonly #options: WaitPolicyOptions;
  readonly #pausedUntilMs = lru<MountId | string, number>(maxPaused);
  /**
   * Mounts on which a refresh received nothing in time, and none has succeeded since. Without
   * this, a path lookup would wait in full for each of its directories.
   */
  readonly #silentMounts = new Set<MountId>();
  /** The time until which each failed refresh is not repeated for a reader that `survivesOutage`. */
  readonly #downUntilMs = lru<string, number>(maxPaused);
  /** The start of the outage and the latest failure of each unreachable UFS. */
  readonly #outages = new Map<MountId, { readonly firstMs: number; readonly lastMs: number }>();
  /** The running tasks, oldest first. */
  readonly #tasks = new Set<{ readonly startMs: number }>();
  #delayedCount = 0;
  #delayEndedMs = -Infinity;

  constructor(options: WaitPolicyOptions) {
    this.#options = options;
  }

  /** Whether a UFS holds up a reader, or has just done so. Its client then keeps waiting. */
  get delaysReaders(): boolean {
    const nowMs = this.#options.clock.monotonicMs();
    const [oldest] = this.#tasks;
    if (oldest !== undefined && nowMs - oldest.startMs >= longTaskMs) return true;
    return this.#delayedCount > 0 || nowMs - this.#delayEndedMs < askedWithinMs;
  }

  /**
   * Awaits a worker's listing or lookup. Behind a million delete markers, a bucket returns empty pages for
   * minutes, and the reader's client must not give up meanwhile.
   */
  async awaitTask<T>(result: Promise<T>): Promise<T> {
    const task = { startMs: this.#options.clock.monotonicMs() };
    this.#tasks.add(task);
    try {
      return await result;
    } finally {
      this.#tasks.delete(task);
      const nowMs = this.#options.clock.monotonicMs();
      if (nowMs - task.startMs >= longTaskMs) this.#delayEndedMs = nowMs;
    }
  }

  /**
   * Runs a reader's refresh of expired metadata, and repeats it during an outage until `signal` aborts.
   * Acts like `attempt` if stale metadata may be served.
   * @throws WeirError the UFS's error
   */
  async refresh<T>(
    refresh: Refresh,
    work: () => Promise<T>,
    signal: AbortSignal,
  ): Promise<T | undefined> {
    const { clock, logger, servesStale } = this.#options;
    if (servesStale === true || refresh.mayBeStale === true)
      return this.attempt(refresh, work, signal);
    const { mountId, refreshes, isRemote, survivesOutage = false } = refresh;
    if (survivesOutage && clock.monotonicMs() < (this.#downUntilMs.get(refreshes) ?? 0))
      return undefined;
    let isDelayed = false;
    const cancel = clock.after(delayedAfterMs, () => {
      isDelayed = true;
      this.#delayedCount++;
    });
    try {
      for (let isFirst = true; ; isFirst = false) {
        try {
          const result = await abortable(work(), signal, stoppedWaiting);
          this.#silentMounts.delete(mountId);
          this.#downUntilMs.delete(refreshes);
          return result;
        } catch (thrown) {
          // A UFS that throttles is only slow, and another leader can ask it again.
          if (survivesOutage && !signal.aborted && !hasCode(thrown, "Busy", "NotLeader")) {
            this.#noteFailure(refresh, thrown);
            return undefined;
          }
          if (signal.aborted || !hasCode(thrown, "Unavailable", "DeadlineExceeded", "Busy"))
            throw thrown;
          if (thrown.code === "Unavailable" && !isRemote()) throw thrown;
          if (isFirst)
            logger.warn(
              { mountId, refreshes, error: thrown.message },
              "a reader waits for the UFS",
            );
        }
        await abortable(sleep(outagePauseMs, undefined, clock), signal, stoppedWaiting);
      }
    } finally {
      cancel();
      if (isDelayed as boolean) {
        this.#delayedCount--;
        this.#delayEndedMs = clock.monotonicMs();
      }
    }
  }

  #noteFailure({ mountId, refreshes }: Refresh, thrown: unknown): void {
    const { clock, logger } = this.#options;
    // A refusal may concern a single name, so it says nothing about the next reader's.
    const isDown = hasCode(thrown, "Unavailable", "DeadlineExceeded");
    if (isDown) this.#downUntilMs.set(refreshes, clock.monotonicMs() + refreshBackoffMs);
    const { message: error } = toWeirError(thrown, "Cannot read the UFS");
    logger[isDown ? "warn" : "debug"]({ mountId, refreshes, error }, servingCached);
  }

  /**
   * Returns the result of `work`, or undefined if it fails, takes too long or is paused. The signal
   * that it is given aborts if the caller stops waiting. Rejects only if `signal` aborts.
   */
  async attempt<T>(
    { mountId, refreshes, hasProgress, keepsContent }: OptionalWork,
    work: (signal: AbortSignal) => Promise<T>,
    signal: AbortSignal,
  ): Promise<T | undefined> {
    const { clock, logger, syncWaitMs, servesStale } = this.#options;
    const isRefresh = refreshes !== undefined;
    const isPatient = keepsContent === true && servesStale !== true;
    const waitMs = isPatient ? Math.max(syncWaitMs, contentWaitMs) : syncWaitMs;
    const key = refreshes ?? (isPatient ? patientKey(mountId) : mountId);
    const startMs = clock.monotonicMs();
    if (startMs < (this.#pausedUntilMs.get(key) ?? 0)) return undefined;
    const pause = () => {
      const nowMs = clock.monotonicMs();
      const pauseMs = isRefresh ? refreshBackoffMs : checkBackoffFactor * (nowMs - startMs);
      this.#pausedUntilMs.set(key, nowMs + Math.max(pauseMs, isPatient ? refreshBackoffMs : 0));
    };
    let isEnded = false;
    const run = async (limit: AbortSignal) => {
      try {
        const result = await work(limit);
        // Only a refresh shows that the UFS responds again. A check can succeed without any request,
        // as for an invalid name, and readers would then wait in full for a UFS that is still down.
        if (isRefresh) {
          this.#silentMounts.delete(mountId);
          this.#pausedUntilMs.delete(key);
        }
        return result;
      } catch (thrown) {
        // A refusal may concern a single name, which must not cost other appends their check.
        const isDown = hasCode(thrown, "Unavailable", "DeadlineExceeded", "Busy");
        if (isRefresh || (!signal.aborted && (!isPatient || isDown || limit.aborted))) pause();
        const { code, message: error } = toWeirError(thrown, "Cannot read the UFS");
        const level = isRefresh && code !== "NotLeader" ? "warn" : "debug";
        logger[level]({ mountId, refreshes, error }, servingCached);
        return undefined;
      } finally {
        isEnded = true;
      }
    };
    const isBrief = isRefresh && this.isSilent(mountId);
    const result = await this.within(
      Math.min(waitMs, isBrief ? silentWaitMs : Infinity),
      run,
      signal,
      () => !isBrief && waitMs > 0 && this.#options.rateLimits?.delaysLookups(mountId),
    );
    if (isEnded) return result;
    if (isRefresh) {
      this.#pausedUntilMs.set(key, Infinity);
      if (hasProgress?.() !== true) this.#silentMounts.add(mountId);
    } else pause();
    return undefined;
  }

  /** Returns the result of `work`, or undefined after `waitMs`, when its signal aborts. */
  async within<T>(
    waitMs: number,
    work: (signal: AbortSignal) => Promise<T>,
    signal: AbortSignal,
    isExcused?: () => boolean | undefined,
  ): Promise<T | undefined> {
    const limit = new AbortController();
    const cancel = afterUnless(this.#options.clock, waitMs, isExcused, () => limit.abort());
    const unlink = linkAbort(signal, limit);
    try {
      return await abortable(work(limit.signal), limit.signal, stoppedWaiting);
    } catch (thrown) {
      if (!limit.signal.aborted || signal.aborted) throw thrown;
      return undefined;
    } finally {
      unlink();
      cancel();
    }
  }

  isSilent(mountId: MountId): boolean {
    return this.#silentMounts.has(mountId);
  }

  /**
   * Records the outcome of a request, which first failed at `failedAtMs`, if at all.
   * Returns true during an outage that is still worth waiting out.
   */
  noteOutcome(mountId: MountId, error: ErrorCode | undefined, failedAtMs = Infinity): boolean {
    if (error !== "Unavailable" && error !== "DeadlineExceeded") {
      this.#outages.delete(mountId);
      return false;
    }
    const lastMs = this.#options.clock.monotonicMs();
    const known = this.#outages.get(mountId);
    const startMs = lastMs - (error === "DeadlineExceeded" ? workerTimeoutMs : 0);
    const firstMs = known && lastMs - known.lastMs < outageGapMs ? known.firstMs : startMs;
    this.#outages.set(mountId, { firstMs, lastMs });
    // If one request keeps failing while others succeed, each success restarts the outage, and that
    // request would be retried forever. So its own first failure limits it too.
    return lastMs - Math.min(firstMs, failedAtMs) < outageWaitMs;
  }

  /** Makes callers wait in full again for a mount whose UFS responds. */
  resume(mountId: MountId): void {
    this.#pausedUntilMs.delete(mountId);
    this.#pausedUntilMs.delete(patientKey(mountId));
    this.#silentMounts.delete(mountId);
  }
}
