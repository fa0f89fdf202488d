/**
 * Decides whether an entry of the metadata cache may be used. It is valid in one of three ways:
 *
 * - by time, for `blindLifetimeMs` after it was requested. A missing name is never valid by time alone;
 * - by the change feed, for `feedLifetimeMs`, while the feed is current and watches its topic;
 * - by a lease, until the lease ends or its listing or name is due for a sync with the UFS.
 *
 * A name is never valid once it is due for a sync, because only a request makes the masters sync it.
 *
 * Invariant: a valid entry is at most `blindLifetimeMs` out of date, and one that is valid by a lease
 * is current. Validity is checked on access, not by a timer.
 */
import type { Clock } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";
import { feedSilenceMs } from "../../rpc/protocol/master/feed.ts";
import type { LeasedLookup } from "./leased-lookups.ts";
import type { Entry, Listing } from "./listings.ts";
import type { Watch } from "./watches.ts";

/**
 * Maximum age of a cache entry, even while invalidations are being received. Entries must expire,
 * because the masters look for changes in the UFS only when a client asks for the path.
 */
const feedLifetimeMs = 10_000;
const blindLifetimeMs = feedSilenceMs;

/** An entry that is valid by time or by the feed. */
export interface CacheEntry<T> {
  readonly value: T;
  /** The value reflects changes up to this log index. */
  readonly index: number;
  readonly requestedAtMs: number;
  /** Only for names: the time from `requestedAtMs` until the name is due for a sync with the UFS. */
  readonly freshForMs?: number | undefined;
  readonly watch: Watch;
  /** For a status that is watched through a directory: the log index at which it was linked there. */
  readonly linkedAtIndex?: number;
  /** Only for "not found" entries: how many changes the cache had seen when the lookup was sent. */
  readonly changeCount?: number;
}

/** The cache's view of the client's directory leases. */
export interface Leases {
  /** See `LeaseTable`. */
  readonly table: {
    remainingMs(directory: InodeId): number;
    freshMs(directory: InodeId): number;
    lookupMs(lookup: LeasedLookup): number;
  };
  /** Called when a listing begins. */
  onListing(listing: Listing): void;
}

export class Validity {
  /** Undefined if the client takes no leases. */
  leases: Leases | undefined;
  isFeedLive = false;
  /** The change feed has delivered every change made before this monotonic time. */
  confirmedMs = Number.NEGATIVE_INFINITY;
  readonly #clock: Clock;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Returns how long the names of a listing stay valid, or 0. */
  listingMs({ directory }: Listing): number {
    return this.leases?.table.freshMs(directory) ?? 0;
  }

  /** Returns a looked-up name if it is valid. */
  ifValid(lookup: LeasedLookup | undefined): LeasedLookup | undefined {
    if (lookup === undefined || (this.leases?.table.lookupMs(lookup) ?? 0) === 0) return undefined;
    lookup.isUsed = true;
    return lookup;
  }

  /** Returns whether an entry's attributes are valid. A directory's own do not expire with its names. */
  byLease(entry: Entry): boolean {
    if (entry.state === "unknown") return false;
    if (entry !== entry.listing.self) return this.listingMs(entry.listing) > 0;
    return (this.leases?.table.remainingMs(entry.inode) ?? 0) > 0;
  }

  /** Returns the time after which not even the feed keeps an entry valid, or 0. */
  leftMs({ requestedAtMs, freshForMs = Infinity }: CacheEntry<unknown>): number {
    const lifetimeMs = Math.min(freshForMs, this.isFeedLive ? feedLifetimeMs : blindLifetimeMs);
    return Math.max(0, requestedAtMs + lifetimeMs - this.#clock.monotonicMs());
  }

  /** Returns how long from now an entry stays at most `blindLifetimeMs` out of date, whatever happens. */
  recentMs(entry: CacheEntry<unknown> | "leased"): number {
    if (entry === "leased") return blindLifetimeMs;
    const confirmedMs = this.isFeedLive && isWatched(entry) ? this.confirmedMs : -Infinity;
    return Math.max(entry.requestedAtMs, confirmedMs) + blindLifetimeMs - this.#clock.monotonicMs();
  }

  /** Returns whether an entry is valid, apart from the limit of `leftMs`. */
  byTimeOrFeed(entry: CacheEntry<unknown>): boolean {
    const nowMs = this.#clock.monotonicMs();
    const isConfirmed = this.isFeedLive && nowMs - this.confirmedMs < blindLifetimeMs;
    if (isConfirmed && isWatched(entry)) return true;
    const willBeWatched = isConfirmed && entry.watch.state !== "refused";
    const isYoung = nowMs - entry.requestedAtMs < blindLifetimeMs;
    return isYoung && (entry.value !== undefined || willBeWatched);
  }
}

/** Returns whether the feed reports every change since the entry was read. */
function isWatched({ watch, index, linkedAtIndex = Infinity }: CacheEntry<unknown>): boolean {
  // A watch that was refused starts again from a later index.
  return watch.state === "active" && watch.since <= Math.min(index, linkedAtIndex);
}
