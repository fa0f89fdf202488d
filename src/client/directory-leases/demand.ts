/**
 * Decides when a directory has had enough cache misses to be worth leasing, or to fetch another
 * page of its listing. A lease costs a log entry and delays other clients' changes, so a single
 * lookup is usually not enough.
 */
import type { Clock } from "../../lib/clock.ts";
import { type Lru, lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import { contendedMs, type LeaseMode } from "../../rpc/protocol/directory-leases.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";

const maxTracked = 10_000;
/** A directory's count of cache misses restarts after this long without a miss. */
const windowMs = 60_000;
export const missesPerPage = 4;
/** High enough that a directory whose files are read gets its lease with the first page. */
const missesPerLease = 8;
/**
 * Once this many subdirectories of one parent have been leased, assume a tree walk and lease each
 * further one on its first cache miss.
 */
const leadingSiblings = 3;
/**
 * Lookups in this many subdirectories earn their parent a wide lease. Loaded ones count for less,
 * because each gets its own lease with a listing if it is used any further.
 */
const siblingsPerWideLease = { unloaded: 4, loaded: 64 };
/**
 * Rate limit for re-fetching attributes that can change despite a lease, such as atime: on average
 * one request per interval, in bursts of up to `refreshBurst`.
 */
const refreshIntervalMs = 1000;
const refreshBurst = 4;

/** What a lease is requested for: a listing in some mode, or lookups in or just below it. */
export type Purpose = LeaseMode | "path" | "wide";

interface Misses {
  readonly count: number;
  readonly atMs: number;
}

export class Demand {
  /**
   * Maps a file to the directory in which it was last looked up. An open supplies only the inode,
   * and needs this to find the directory.
   */
  readonly parents = lru<InodeId, InodeId>(maxTracked);
  readonly #clock: Clock;
  readonly #misses = lru<InodeId, Misses>(maxTracked);
  readonly #pathMisses = lru<InodeId, Misses>(maxTracked);
  readonly #lookups = lru<InodeId, Misses>(maxTracked);
  readonly #usedBelow = lru<InodeId, Misses>(maxTracked);
  readonly #loadedBelow = lru<InodeId, number>(maxTracked);
  /** The number of a directory's children that have had a lookup in an unloaded subdirectory. */
  readonly #branchesBelow = lru<InodeId, number>(maxTracked);
  readonly #refusedUntilMs = lru<string, number>(maxTracked);
  #nextRefreshMs = Number.NEGATIVE_INFINITY;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /**
   * Counts a cache miss in a directory. Returns true if there have been enough misses to fetch a
   * page of its listing.
   */
  miss(directory: InodeId, needed = missesPerPage): boolean {
    return this.#count(this.#misses, directory, needed);
  }

  /** Counts a lookup that a lease would have saved. Returns true if it should now be requested. */
  missOnPath(directory: InodeId): boolean {
    return this.#count(this.#pathMisses, directory, missesPerLease);
  }

  /** Restarts the count of a directory that has turned out to have no listing to fetch. */
  forgetMisses(directory: InodeId): void {
    this.#misses.delete(directory);
  }

  /**
   * Counts a lookup in a directory that no lease covers. Returns the lease to request now, if any: a
   * wide one on its parent, or its own. `grandparent` is undefined if it is not known.
   */
  missUncovered(
    { inode, parent, loaded, mountPoint }: FileStatus,
    grandparent: InodeId | undefined,
  ): "wide" | "path" | undefined {
    const lastMs = this.#lookups.peek(inode)?.atMs ?? Number.NEGATIVE_INFINITY;
    if (this.#count(this.#lookups, inode, missesPerPage)) return loaded ? undefined : "path";
    const isCounted = this.#clock.monotonicMs() - lastMs < windowMs;
    if (isCounted || parent === undefined || mountPoint) return undefined;
    if (!loaded && grandparent !== undefined && !this.#usedBelow.has(parent)) {
      const siblings = this.#branchesBelow.get(grandparent) ?? 0;
      this.#branchesBelow.set(grandparent, siblings + 1);
      // In a tree like ab/cd/file, each `ab` would otherwise leave its first files uncovered.
      if (siblings >= leadingSiblings) return "wide";
    }
    const weight = 1 / siblingsPerWideLease[loaded ? "loaded" : "unloaded"];
    return this.#count(this.#usedBelow, parent, 1, weight) ? "wide" : undefined;
  }

  #count(misses: Lru<InodeId, Misses>, directory: InodeId, needed: number, weight = 1): boolean {
    const atMs = this.#clock.monotonicMs();
    const known = misses.get(directory);
    const count = weight + (known !== undefined && atMs - known.atMs < windowMs ? known.count : 0);
    misses.set(directory, { count: count < needed ? count : 0, atMs });
    return count >= needed;
  }

  /**
   * Counts a cache miss in a directory whose listing is not cached yet. Returns true if it should
   * now be leased and listed.
   */
  firstMiss({ inode, parent = inode }: FileStatus): boolean {
    const siblings = this.#loadedBelow.get(parent) ?? 0;
    const isExpected = siblings >= leadingSiblings && !this.#misses.has(inode);
    if (!this.miss(inode, isExpected ? 1 : missesPerPage)) return false;
    this.#loadedBelow.set(parent, siblings + 1);
    return true;
  }

  /**
   * Suppresses lease requests for a directory for `forMs`. Suppressing shared leases also
   * suppresses exclusive ones.
   */
  refuse(directory: InodeId, mode: Purpose, forMs = contendedMs): void {
    const untilMs = this.#clock.monotonicMs() + forMs;
    for (const each of mode === "shared" ? [mode, "exclusive"] : [mode]) {
      this.#refusedUntilMs.set(`${each} ${directory}`, untilMs);
    }
  }

  isRefused(directory: InodeId, mode: Purpose): boolean {
    const untilMs = this.#refusedUntilMs.get(`${mode} ${directory}`);
    return untilMs !== undefined && this.#clock.monotonicMs() < untilMs;
  }

  /**
   * Returns whether the rate limit allows re-fetching the attributes that can change despite a
   * lease, such as atime.
   */
  mayRefresh(): boolean {
    const nowMs = this.#clock.monotonicMs();
    if (nowMs < this.#nextRefreshMs) return false;
    const earliestMs = nowMs - (refreshBurst - 1) * refreshIntervalMs;
    this.#nextRefreshMs = Math.max(this.#nextRefreshMs, earliestMs) + refreshIntervalMs;
    return true;
  }
}
