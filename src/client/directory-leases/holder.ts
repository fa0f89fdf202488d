/**
 * Keeps a client's directory leases and cached directory listings up to date, using the results of
 * its own requests and the masters' change notifications. All users of a client share one instance.
 *
 * Invariants
 * 1. A directory's listing is cached only while its lease has been held without interruption.
 * 2. Nothing is cached while a command with an unknown outcome can still take effect.
 */
import { setsAtime } from "../../rpc/inode-rules/change-times.ts";
import type { Clock } from "../../lib/clock.ts";
import { type InodeId, indexOfPosition, type Position } from "../../lib/ids.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import type { CommandOf } from "../../rpc/protocol/commands.ts";
import { type LeaseRelease, maxLeasesPerSession } from "../../rpc/protocol/directory-leases.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { type FileLayout, layoutWindowBytes } from "../../rpc/protocol/types/layouts.ts";
import { fileStatus } from "../../rpc/protocol/namespace.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import type { ChangeListener } from "../metadata/change-feed.ts";
import type { Mutated, SentRequest, Session, SessionObserver } from "../session/session.ts";
import { AnnouncedNames } from "./announced-names.ts";
import { Demand } from "./demand.ts";
import type { MetadataCache } from "../metadata/cache.ts";
import { type Listing, type Listings, positionOfRead } from "../metadata/listings.ts";
import type { Leases } from "../metadata/validity.ts";
import { isHarmless, OwnChanges } from "./own-changes.ts";
import { LeaseTable } from "./table.ts";
import { directoryTopic } from "../../rpc/protocol/master/feed.ts";
import type { Watches } from "../metadata/watches.ts";

const sweepIntervalMs = 2000;
const idleExclusiveMs = 5000;
/** The same while other directories are being changed. Git returns to each of 256 now and then. */
const idleExclusiveWhenBusyMs = 30_000;
const idleMs = 300_000;
/**
 * When the cache is nearly full, directory leases are released after this much idle time. Only idle
 * directories are evicted, so a scan that exceeds the cache still gets hits for the part that fits.
 */
const idleWhenFullMs = 20_000;
const nearlyFull = 0.9;
/** The share of the cache that lookups may fill. The rest is for listings. */
const lookupShare = 0.95;
/**
 * Largest file that can be opened from cached metadata under a directory lease, unless it is one UFS
 * object. For larger files, a request to the masters costs little compared with reading the data.
 */
export const maxLeasedOpenBytes = 1024 ** 2;

/** Returns whether a layout has the first window of a file that is all of one UFS object. */
export function isObjectStart({ status, segments, ufs, objectHolders }: FileLayout): boolean {
  const last = segments.at(-1);
  if (ufs === undefined || last === undefined || segments[0]!.fileOffset > 0) return false;
  const end = last.fileOffset + last.length;
  if (objectHolders !== undefined) return end >= layoutWindowBytes;
  return end === status.size && segments.every(({ block }) => block?.writeId === ufs.writeId);
}

interface HolderOptions {
  readonly masters: Pick<MasterConnection, "call">;
  readonly session: Pick<Session, "current" | "mutate">;
  readonly cache: MetadataCache;
  readonly clock: Clock;
  /** Maximum total number of entries in the cached directory listings. */
  readonly capacity: number;
  readonly watches?: Watches;
}

export class LeaseHolder implements ChangeListener, SessionObserver, Leases {
  readonly table: LeaseTable;
  readonly listings: Listings;
  readonly ownChanges: OwnChanges;
  readonly demand: Demand;
  readonly announced: AnnouncedNames;
  /** The request in flight for the next page of each directory's listing. */
  readonly loading = new Map<InodeId, Promise<boolean>>();
  /** The request in flight for each lease that comes without a listing. */
  readonly acquiring = new Map<InodeId, Promise<void>>();
  /** The leases that lookups wait for, also while another grant must end first. These never reject. */
  readonly covering = new Map<InodeId, Promise<unknown>>();
  readonly #options: HolderOptions;
  /** The highest sequence number of a request that failed and may still be applied. */
  #inDoubt: number | undefined;
  #isFencing = false;
  #isLive = false;
  #sweptMs = 0;
  #droppedUnusedMs = 0;
  #droppedExpiredMs = 0;

  constructor(options: HolderOptions) {
    const { masters, session, cache, clock, capacity } = options;
    this.listings = cache.listings;
    cache.useLeases(this);
    this.#options = options;
    this.ownChanges = new OwnChanges(this.listings, capacity);
    this.demand = new Demand(clock);
    this.announced = new AnnouncedNames(cache, clock);
    this.table = new LeaseTable({
      clock,
      release: (leases) => this.#release(leases),
      fetch: async (expiring) => {
        if (session.current === undefined) return { appliedIndex: 0, leases: [], recalls: [] };
        const limits = { deadlineMs: 2000, idempotent: true, failsFast: true };
        return masters.call(
          masterApi.directoryLeases,
          { session: session.current, expiring },
          limits,
        );
      },
      onEnded: (directory) => this.listings.dropLeased(directory),
    });
  }

  /**
   * Returns whether directory leases can be used now, and the cache has space for this directory
   * and `count` more entries.
   */
  mayLoad(directory: InodeId | undefined, count: number): boolean {
    return this.#mayLoad(directory, count, this.#options.capacity);
  }

  /** Like `mayLoad`, for names that the lease on `leased` covers without a listing. */
  mayLoadLookups(leased: InodeId, count = 1): boolean {
    return this.#mayLoad(leased, count, lookupShare * this.#options.capacity);
  }

  #mayLoad(directory: InodeId | undefined, count: number, capacity: number): boolean {
    if (!this.#isLive || this.#inDoubt !== undefined) return false;
    if (this.listings.size + count > capacity) return false;
    const isLeased = directory !== undefined && this.table.has(directory);
    return isLeased || this.table.size < maxLeasesPerSession;
  }

  get mayCacheLookups(): boolean {
    return this.#isLive && this.#inDoubt === undefined;
  }

  /** Returns whether a lookup at log index `index` can be cached under the lease on `leased`. */
  admits(leased: InodeId | undefined, index: number): boolean {
    return (
      leased !== undefined && this.table.isHeldSince(leased, index) && this.mayLoadLookups(leased)
    );
  }

  /**
   * Caches the block locations of a file that is one UFS object or one small extent. This is safe
   * because compaction never moves the data of such a file.
   */
  onLayout(layout: FileLayout, token?: BlockToken): void {
    const { inode, size } = layout.status;
    const isExtent = size <= maxLeasedOpenBytes && (layout.segments[0]?.length ?? 0) === size;
    if (!isExtent && !isObjectStart(layout)) return;
    this.listings.covered(inode)?.setLayout(layout, token);
    this.listings.lookups.of(inode)?.setLayout(layout, token);
  }

  onChange(change: Parameters<ChangeListener["onChange"]>[0]): void {
    const { index, inodes, links = [], leaseRecalls = [] } = change;
    for (const recall of leaseRecalls) {
      if (recall.session !== this.#options.session.current) continue;
      this.table.onRecall(recall);
      if (recall.user !== undefined) continue;
      this.demand.refuse(recall.directory, recall.keepsShared ? "exclusive" : "shared");
    }
    for (const inode of inodes) {
      const entry = this.listings.covered(inode);
      const isOlder = entry?.state === "current" && entry.position <= positionOfRead(index - 1);
      if (isOlder && entry.touchedIndex < index) entry.state = "lagging";
    }
    // Invalidate the cached attributes of directories whose name changed or was removed. This is
    // needed even for our own rmdir or rename, whose result does not identify the removed inode.
    for (const [, child] of links) {
      const self = this.listings.of(child)?.self;
      const position = positionOfRead(index - 1);
      if (self !== undefined && self.position <= position) self.update(undefined, position + 0.5);
    }
  }

  onGap(index: number): void {
    this.table.onGap(index);
  }

  /** A new subscription replays the recalls that were missed, or reports a gap. */
  onLive(live: boolean): void {
    this.#isLive = live;
  }

  /** Returns whether a directory's topic is needed for its listing. */
  needsChanges(directory: InodeId): boolean {
    return this.listings.of(directory) !== undefined;
  }

  /** Watches for the changes that recall no lease. */
  onListing({ self, since }: Listing): void {
    const { inode } = self.status;
    const index = indexOfPosition(Math.ceil(since) as Position) - 1;
    const { watches } = this.#options;
    watches?.add(directoryTopic(inode), index);
  }

  onConfirmed(atMs: number): void {
    const { table, listings } = this;
    table.onConfirmed(atMs);
    const { watches } = this.#options;
    if (watches !== undefined) watches.usedMs = Math.max(watches.usedMs, table.usedMs);
    if (atMs - this.#sweptMs < sweepIntervalMs) return;
    this.#sweptMs = atMs;
    const fill = Math.max(table.size / maxLeasesPerSession, listings.size / this.#options.capacity);
    if (fill > nearlyFull) table.releaseIdle(idleWhenFullMs);
    else table.releaseIdle(idleMs, "shared");
    if (fill > nearlyFull && atMs - this.#droppedUnusedMs >= idleMs) {
      this.#droppedUnusedMs = atMs;
      listings.lookups.dropUnused();
    }
    if (fill > nearlyFull && atMs - this.#droppedExpiredMs >= idleWhenFullMs) {
      this.#droppedExpiredMs = atMs;
      listings.lookups.dropExpired(atMs);
    }
    const isBusy = atMs - table.usedExclusivelyMs < idleExclusiveMs;
    table.releaseIdle(isBusy ? idleExclusiveWhenBusyMs : idleExclusiveMs, "exclusive");
    if (this.#inDoubt !== undefined && !this.#isFencing) void this.#fence();
  }

  onResponse({ session, acknowledgedBelow, commands }: SentRequest, response: Mutated): void {
    const { position, index, results, requestedAtMs, leases = [] } = response;
    if (session !== this.#options.session.current) return;
    if (this.#inDoubt !== undefined && acknowledgedBelow > this.#inDoubt) this.#inDoubt = undefined;
    const granted = leases.filter((grant) => this.table.onGrant(grant, requestedAtMs));
    for (const [rank, command] of commands.entries()) {
      const result = results[rank]!;
      this.ownChanges.onResult(command, result, position + rank);
      if (!result.ok) continue;
      if (command.kind === "touchAtimes") {
        this.#touch(command, position + rank, result.count === command.reads.length);
      }
      if (command.kind !== "create" || !command.exclusive || this.#inDoubt !== undefined) continue;
      const grant = granted.find(({ directory }) => directory === result.status?.inode);
      if (grant === undefined || indexOfPosition(grant.id) !== index) continue;
      if (!this.ownChanges.hasChangedAfter(grant.directory, position + rank)) {
        this.listings.begin(result.status!, position + rank).isComplete = true;
      }
    }
  }

  onUnknownOutcome({ session, sequence, commands }: SentRequest): void {
    if (session !== this.#options.session.current || commands.every(isHarmless)) return;
    this.#inDoubt = Math.max(this.#inDoubt ?? 0, sequence);
    this.ownChanges.discardAll();
  }

  onExpired(): void {
    this.#inDoubt = undefined;
    this.table.clear();
    // A lookup in flight may name a wide lease of the old session.
    this.ownChanges.discardAll();
  }

  /** Gives up the leases that were granted to the former identity, and all that they cover. */
  onUserChanged(index: number): void {
    this.table.releaseUpTo(positionOfRead(index));
    // A lookup in flight may name one of those leases.
    this.ownChanges.discardAll();
  }

  /** Copies committed atime updates into the cache, so that later reads do not send them again. */
  #touch({ reads }: CommandOf<"touchAtimes">, position: number, isExact: boolean): void {
    for (const { inode, at: atime, previous } of reads) {
      for (const entry of [this.listings.covered(inode), this.listings.lookups.of(inode)]) {
        if (entry === undefined || entry.state === "unknown" || entry.position > position) continue;
        if (!setsAtime({ at: atime, previous }, entry.status)) continue;
        // Do not advance the entry's log position. The result of an earlier command may still arrive,
        // and would then be ignored as outdated.
        entry.update(fileStatus.with(entry.status, { atime }), entry.position);
        // If the masters skipped some reads, let the change feed mark the entry for a refresh.
        if (isExact) entry.touchedIndex = indexOfPosition(position as Position);
      }
    }
  }

  /**
   * Sends a no-op request. Once it is applied, the masters reject earlier requests that this client
   * has given up on, so caching is safe again.
   */
  async #fence(): Promise<void> {
    this.#isFencing = true;
    await this.#release([]).catch(() => undefined);
    this.#isFencing = false;
  }

  async #release(leases: readonly LeaseRelease[]): Promise<void> {
    const session = this.#options.session.current;
    if (session === undefined) return;
    await this.#options.session.mutate([{ kind: "releaseDirectories", leases }], { session });
  }
}
