/**
 * Enforces the mounts' rate limits for one leader term. Nothing is replicated: the buckets are empty
 * when the term begins, so a failover adds no tokens.
 *
 * A draw waits here, so priorities hold across workers. It includes a reserve, so the number of
 * draws does not grow with the limit.
 */
import { joinSignals } from "../../lib/abort.ts";
import type { Clock } from "../../lib/clock.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { MountId } from "../../lib/ids.ts";
import { type LimitId, priorities, type RateLimit } from "../../lib/ufs-rate-limits.ts";
import type { masterApi } from "../../rpc/protocol/master-api.ts";
import { sliceSeconds, TokenBucket } from "./token-bucket.ts";

/** All workers together hold at most this much of a limit in reserve. */
const reserveSeconds = 0.5;
/** A mount counts as throttled for this long after a wait, in which the delayed work can end. */
const recentMs = 10_000;
/** Bounds the debt that one call can report. */
const maxOwed = 100_000;
const maxBuckets = 10_000;

type Method = typeof masterApi.takeUfsTokens;

/** Tells the leader's services which delays come from a rate limit. */
export interface RateLimited {
  readonly rateLimits?: Pick<UfsRateLimits, "isLimited" | "isThrottled" | "delaysLookups">;
}

interface UfsRateLimitsOptions {
  readonly clock: Clock;
  readonly limitsOf: (mount: MountId) => readonly RateLimit[];
  readonly workerCount: () => number;
  readonly leaderTerm: { readonly signal: AbortSignal };
}

export class UfsRateLimits {
  readonly #options: UfsRateLimitsOptions;
  readonly #startMs: number;
  readonly #buckets = lru<string, LimitId & { readonly bucket: TokenBucket }>(maxBuckets);

  constructor(options: UfsRateLimitsOptions) {
    this.#options = options;
    this.#startMs = options.clock.monotonicMs();
  }

  /** Implements `takeUfsTokens`. @throws WeirError if the term ends or `call` aborts */
  async take(
    { mount, layer, resource, priority, wanted, owed }: Infer<Method["request"]>,
    call: AbortSignal,
  ): Promise<Infer<Method["response"]>> {
    const { clock, limitsOf, workerCount, leaderTerm } = this.#options;
    const rate = () =>
      limitsOf(mount).find((each) => each.layer === layer && each.resource === resource)?.perSecond;
    const perSecond = rate();
    if (perSecond === undefined) return { granted: undefined, reserve: 0 };
    const key = [mount, layer, resource].join();
    const bucket = this.#buckets.get(key)?.bucket ?? new TokenBucket(clock, rate, this.#startMs);
    this.#buckets.set(key, { mount, layer, resource, bucket });
    bucket.charge(Math.min(owed, maxOwed));
    const seconds = Math.min(sliceSeconds, reserveSeconds / priorities.length / workerCount());
    const reserve = Math.floor(perSecond * seconds);
    if (wanted === 0) return { granted: 0, reserve };
    const { signal, unlink } = joinSignals(call, leaderTerm.signal);
    const granting = bucket.take(wanted + reserve, priority === "demand", signal);
    return { granted: await granting.finally(unlink), reserve };
  }

  isLimited(mount: MountId): boolean {
    return this.#options.limitsOf(mount).length > 0;
  }

  /** Returns whether work has waited for a limit of this mount, or of any, within `periodMs`. */
  isThrottled(mount: MountId | "any", periodMs = recentMs): boolean {
    return this.#hasWaited("any", periodMs, (id) => mount === "any" || id.mount === mount);
  }

  /** Like `isThrottled`, but only for the requests that a program waits for. */
  delaysLookups(mount: MountId): boolean {
    const matches = (id: LimitId) => id.mount === mount && id.resource === "requests";
    return this.#hasWaited("demand", recentMs, matches);
  }

  #hasWaited(work: "any" | "demand", periodMs: number, matches: (id: LimitId) => boolean): boolean {
    const sinceMs = this.#options.clock.monotonicMs() - periodMs;
    const all = [...this.#buckets.values()];
    return all.some((each) => matches(each) && each.bucket.waitedAtMs[work] > sinceMs);
  }
}
