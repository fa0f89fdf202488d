/**
 * Decides when requests for single names justify leasing their directory or fetching another page
 * of it. A lease costs a log entry and delays other clients' changes, so a stray lookup takes none.
 */
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import { contendedMs, type LeaseMode } from "../../rpc/protocol/directory-leases.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";

const maxTracked = 10_000;
/** Misses further apart than this do not add up. */
const windowMs = 60_000;
export const missesPerPage = 4;
/** Once this many subdirectories of a directory were in demand, the others are leased at once. */
const leadingSiblings = 3;
/** Fields that leases do not cover are refreshed for one inode in this time, in short bursts. */
const refreshIntervalMs = 1000;
const refreshBurst = 4;

export class Demand {
  /** The directory in which a file was last looked up, since an open names only the inode. */
  readonly parents = lru<InodeId, InodeId>(maxTracked);
  readonly #clock: Clock;
  readonly #misses = lru<InodeId, { count: number; atMs: number }>(maxTracked);
  readonly #loadedBelow = lru<InodeId, number>(maxTracked);
  readonly #refusedUntilMs = lru<string, number>(maxTracked);
  #nextRefreshMs = Number.NEGATIVE_INFINITY;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Counts a request that the cache could not answer. Returns whether to fetch a page now. */
  miss(directory: InodeId, needed = missesPerPage): boolean {
    const atMs = this.#clock.monotonicMs();
    const known = this.#misses.get(directory);
    const count = known !== undefined && atMs - known.atMs < windowMs ? known.count + 1 : 1;
    this.#misses.set(directory, { count: count < needed ? count : 0, atMs });
    return count >= needed;
  }

  /** Like `miss`, for a directory without a listing. */
  firstMiss({ inode, parent = inode }: FileStatus): boolean {
    const siblings = this.#loadedBelow.get(parent) ?? 0;
    const isExpected = siblings >= leadingSiblings && !this.#misses.has(inode);
    if (!this.miss(inode, isExpected ? 1 : missesPerPage)) return false;
    this.#loadedBelow.set(parent, siblings + 1);
    return true;
  }

  /** Stops asking for a lease of this mode, or a stronger one, for a while. */
  refuse(directory: InodeId, mode: LeaseMode, forMs = contendedMs): void {
    const untilMs = this.#clock.monotonicMs() + forMs;
    for (const each of [mode, "exclusive"]) {
      this.#refusedUntilMs.set(`${each} ${directory}`, untilMs);
    }
  }

  isRefused(directory: InodeId, mode: LeaseMode): boolean {
    const untilMs = this.#refusedUntilMs.get(`${mode} ${directory}`);
    return untilMs !== undefined && this.#clock.monotonicMs() < untilMs;
  }

  /** Returns whether a request may be spent on fields that leases do not cover, such as atime. */
  mayRefresh(): boolean {
    const nowMs = this.#clock.monotonicMs();
    if (nowMs < this.#nextRefreshMs) return false;
    const earliestMs = nowMs - (refreshBurst - 1) * refreshIntervalMs;
    this.#nextRefreshMs = Math.max(this.#nextRefreshMs, earliestMs) + refreshIntervalMs;
    return true;
  }
}
