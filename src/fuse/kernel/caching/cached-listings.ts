/**
 * Lets the kernel cache the listings of leased directories. That cache has no timeout, so each
 * OPENDIR decides whether to keep it. The kernel discards it after this mount's own changes.
 *
 * `FUSE_AUTO_INVAL_DATA` would need no notifications, but costs a GETATTR for each read of an
 * unleased file. The kernel can omit OPENDIR only for the whole mount, and would then cache
 * unleased listings too.
 *
 * Invariants
 * 1. One handle of a directory uses the cache at a time. Positions count names, so a handle that
 *    continued in a listing which another one has read would skip or repeat some.
 * 2. The cache of a handle that stays open is dropped before the lease can be released, and then
 *    after each pass. The mount does not see a rewinddir(3) that the cache answers.
 */
import type { FileSystem } from "../../../client/file-system.ts";
import { type Clock, waitAtMost } from "../../../lib/clock.ts";
import { lru } from "../../../lib/collections/lru.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { openFlag } from "../protocol/structures.ts";

const maxDirectories = 4096;
/** A shorter promise leaves too little time to drop the cache. */
const minPromiseMs = 200;
/**
 * A listing is reused in this part of its promise. The next READDIRPLUS then renews the names and
 * attributes of its files before they expire and cost a LOOKUP each.
 */
const reusedShare = 1 / 2;
const droppedShare = 3 / 4;
const maxDropWaitMs = 1000;

interface Fill {
  readonly names: readonly string[];
  readonly atMs: number;
  readonly promisedMs: number;
}

export interface ListingGrant {
  /** FOPEN_… flags. */
  readonly flags: number;
  /** The names that the kernel may return without asking. */
  readonly names?: readonly string[];
}

export class CachedListings {
  /** How long the kernel may cache a listing. */
  wantedMs = 0;
  readonly #clock: Clock;
  readonly #invalidate: (directory: InodeId) => Promise<void>;
  readonly #fills = lru<InodeId, Fill>(maxDirectories);
  /** The directories whose cache a handle uses, with a function that cancels its expiry. */
  readonly #used = new Map<InodeId, (() => void) | "expired">();

  /** `invalidate` drops the kernel's cache of a directory, and never rejects. */
  constructor(clock: Clock, invalidate: (directory: InodeId) => Promise<void>) {
    this.#clock = clock;
    this.#invalidate = invalidate;
  }

  /** Decides about a new handle. If it gets `cacheDirectory`, call `ended` and `close` for it. */
  open(directory: InodeId, files: Pick<FileSystem, "keepListing">): ListingGrant {
    const bypass = { flags: openFlag.keepCache };
    if (this.wantedMs < minPromiseMs || this.#used.has(directory)) return bypass;
    const atMs = this.#clock.monotonicMs();
    const last = this.#fills.get(directory);
    const isRecent = last !== undefined && atMs < last.atMs + reusedShare * last.promisedMs;
    if (isRecent && files.keepListing(directory, 0)?.names === last.names) {
      this.#use(directory, last);
      return { flags: openFlag.cacheDirectory | openFlag.keepCache, names: last.names };
    }
    const kept = files.keepListing(directory, this.wantedMs);
    if (kept === undefined || kept.ms < minPromiseMs) return bypass;
    const fill = { names: kept.names, atMs, promisedMs: kept.ms };
    this.#fills.set(directory, fill);
    this.#use(directory, fill);
    return { flags: openFlag.cacheDirectory };
  }

  #use(directory: InodeId, { atMs, promisedMs }: Fill): void {
    const leftMs = atMs + droppedShare * promisedMs - this.#clock.monotonicMs();
    const cancel = this.#clock.after(Math.max(0, leftMs), () => this.expire(directory));
    this.#used.set(directory, cancel);
  }

  /** Keeps a handle that is still open from reading the cache any longer. */
  expire(directory: InodeId): void {
    this.#used.set(directory, "expired");
    void this.#invalidate(directory);
  }

  /**
   * Must be awaited before the empty reply that ends a pass. A handle whose time has expired still
   * refills the kernel's cache as it reads, and that reply marks the cache as complete. A later
   * rewinddir(3) would be answered from it without a lease, so it is dropped first.
   */
  async ended(directory: InodeId): Promise<void> {
    if (this.#used.get(directory) === "expired")
      await waitAtMost(maxDropWaitMs, this.#invalidate(directory));
  }

  /** `isUndelivered` means that the kernel never got the handle, and still has its old cache. */
  close(directory: InodeId, isUndelivered = false): void {
    const cancel = this.#used.get(directory);
    if (typeof cancel === "function") cancel();
    this.#used.delete(directory);
    if (isUndelivered) this.#fills.delete(directory);
  }
}
