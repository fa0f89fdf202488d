/**
 * Tracks one session's directory leases, which let it cache a directory until the masters recall
 * the lease. Recalls arrive on the change feed, the masters' stream of notifications. The protocol
 * is in rpc/protocol/directory-leases.ts. This class does no I/O, so it can be simulated.
 *
 * Invariants
 * 1. A lease is trusted only if no recall can have been missed: the feed has had no gap since the
 *    masters last reported the lease, and was known to be current within the last
 *    `directoryLeaseMs`. This is checked on each access, not by a timer.
 * 2. A lease is not used once its release has begun, and a late grant cannot revive it.
 * 3. A lease is released only after the `beforeRelease` hooks have finished and the kernel's cache
 *    entries that rely on it have expired (see `promise`).
 * 4. `onEnded` is called whenever a directory may have been without a lease, however briefly.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { type InodeId, indexOfPosition, type Position } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import {
  type DeferralTerms,
  directoryLeaseMs,
  type LeaseGrant,
  type LeaseMode,
  type LeaseRecall,
  type LeaseRelease,
  maxExpiringLookups,
  maxLeaseBatch,
  maxLeasesPerSession,
} from "../../rpc/protocol/directory-leases.ts";

/**
 * Longest time for which `promise` guarantees to keep a lease. Another client that wants to change
 * the directory may have to wait this long.
 */
export const maxPromiseMs = 1000;
/** In a directory that is due for a sync, promises start at this length and grow by this factor. */
const slowStart = { firstMs: 16, factor: 4 };
/**
 * Extra time to keep a lease after a kernel cache entry should have expired. The entry takes time
 * to reach the kernel, and the kernel's clock is coarse.
 */
export const promiseSlackMs = 30;
/**
 * If the wall clock jumps this far ahead of the monotonic clock, assume that the machine was
 * suspended.
 */
const suspendMs = 100;
/** A listing that is used in this last part of its lifetime is reported, to be refreshed ahead. */
const expiringShare = 1 / 4;
/** Minimum time between two such reports. */
const reportGapMs = 2000;
/** Fetching this many leases costs about as much as renewing one listing. */
const leasesPerRenewal = 64;

type Recall = Omit<LeaseRecall, "session">;

export interface LeaseTableOptions {
  readonly clock: Clock;
  /** Asks the masters to release the leases. It is retried if it fails. */
  readonly release: (leases: readonly LeaseRelease[]) => Promise<unknown>;
  /** Fetches this session's current leases and pending recalls; see `masterApi.directoryLeases`. */
  readonly fetch: (expiring: readonly InodeId[]) => Promise<{
    readonly appliedIndex: number;
    readonly leases: readonly LeaseGrant[];
    readonly recalls: readonly Recall[];
  }>;
  /** Must discard everything that was cached under the directory's lease. */
  readonly onEnded: (directory: InodeId) => void;
}

/** One directory lease. Its timestamps are from the monotonic clock. */
interface Lease {
  readonly id: Position;
  /** The id of the first of the grants that have followed each other without a gap. */
  readonly firstId: Position;
  readonly isWide: boolean;
  readonly isReadOnly: boolean;
  mode: LeaseMode;
  readonly terms: DeferralTerms | undefined;
  /** The latest log index at which the lease is known to have been valid and not recalled. */
  index: number;
  readonly heldSinceMs: number;
  freshUntilMs: number;
  createsUntilMs: number;
  /** From this time on, a use of the listing is reported. */
  expiringFromMs: number;
  usedMs: number;
  usedExclusivelyMs: number;
  /** The latest limit of `slowStart`, and when it was set. */
  ramp?: { readonly ms: number; readonly atMs: number };
}

export class LeaseTable {
  /** When a lease was last used. */
  usedMs = Number.NEGATIVE_INFINITY;
  usedExclusivelyMs = Number.NEGATIVE_INFINITY;
  readonly #options: LeaseTableOptions;
  readonly #leases = new Map<InodeId, Lease>();
  /**
   * Per directory, the id of the newest lease that was released (`#released`) or downgraded to
   * shared (`#downgraded`). Used to recognize grants that arrive late.
   */
  readonly #released = new Tombstones();
  readonly #downgraded = new Tombstones();
  readonly #promisedUntilMs = lru<InodeId, number>(2 * maxLeasesPerSession);
  readonly #hooks: ((directory: InodeId) => Promise<void>)[] = [];
  readonly #unsent: LeaseRelease[] = [];
  readonly #stop = new AbortController();
  /** The position of the latest `releaseUpTo`, which covers late grants of any directory. */
  #userRecallId = 0;
  #isSending = false;
  #isFetching = false;
  /** The expiring listings that were used, and the number that were renewed, since the last fetch. */
  readonly #expiring = new Set<InodeId>();
  #renewalCount = 0;
  #nextReportMs = 0;
  /** The change feed had a gap, so lease recalls up to this log index may have been missed. */
  #gapIndex = 0;
  #mustFetch = false;
  #confirmedMs = Number.NEGATIVE_INFINITY;
  #resumedMs = Number.NEGATIVE_INFINITY;
  #wallOffsetMs: number;

  constructor(options: LeaseTableOptions) {
    this.#options = options;
    this.#wallOffsetMs = options.clock.wallMs() - options.clock.monotonicMs();
  }

  get size(): number {
    return this.#leases.size;
  }

  /** Returns whether the session has a lease, even one that cannot be trusted at the moment. */
  has(directory: InodeId): boolean {
    return this.#leases.has(directory);
  }

  /** Returns whether the lease has been held ever since a read at log index `index`. */
  isHeldSince(directory: InodeId, index: number): boolean {
    const lease = this.#leases.get(directory);
    return lease !== undefined && indexOfPosition(lease.firstId) <= index;
  }

  /** Returns whether the lease was granted with a property; see `LeaseGrant`. */
  is(directory: InodeId, property: "isWide" | "isReadOnly"): boolean {
    return this.#leases.get(directory)?.[property] === true;
  }

  /** Returns the id of a lease that can be trusted. */
  idOf(directory: InodeId, mode: LeaseMode): Position | undefined {
    return this.remainingMs(directory, mode) > 0 ? this.#leases.get(directory)!.id : undefined;
  }

  /** Returns how long the lease is certain to last, or 0. Counts as a use of the lease. */
  remainingMs(directory: InodeId, mode: LeaseMode = "shared"): number {
    const lease = this.#leases.get(directory);
    if (lease === undefined || lease.index < this.#gapIndex) return 0;
    if (mode === "exclusive" && lease.mode !== mode) return 0;
    const nowMs = (this.usedMs = lease.usedMs = this.#nowMs());
    if (mode === "exclusive") this.usedExclusivelyMs = lease.usedExclusivelyMs = nowMs;
    return Math.max(0, this.#confirmedMs + directoryLeaseMs - suspendMs - nowMs);
  }

  /**
   * Returns how long the directory's cached metadata may be used: until the lease may expire or the
   * next sync with the UFS is due, whichever comes first.
   */
  freshMs(directory: InodeId): number {
    const remainingMs = this.remainingMs(directory);
    if (remainingMs === 0) return 0;
    const { freshUntilMs, expiringFromMs, usedMs: nowMs } = this.#leases.get(directory)!;
    if (nowMs >= expiringFromMs && nowMs < freshUntilMs) this.#expiring.add(directory);
    return Math.max(0, Math.min(remainingMs, freshUntilMs - nowMs));
  }

  /** Like `freshMs`, for a name that has its own expiry. */
  lookupMs(lookup: {
    inode: InodeId;
    lease: InodeId;
    requestedAtMs: number;
    freshForMs: number;
  }): number {
    const { lease, requestedAtMs, freshForMs } = lookup;
    const remainingMs = this.remainingMs(lease);
    if (requestedAtMs < this.#resumedMs && freshForMs < Infinity) return 0;
    const leftMs = requestedAtMs + freshForMs - this.usedMs;
    const isExpiring = leftMs > 0 && leftMs < expiringShare * freshForMs;
    if (isExpiring && this.#expiring.size < maxExpiringLookups) this.#expiring.add(lookup.inode);
    return Math.max(0, Math.min(remainingMs, leftMs));
  }

  /**
   * Returns the conditions that the masters set for buffering changes to this directory locally.
   * Does not check that the lease is still valid.
   */
  termsOf(directory: InodeId): DeferralTerms | undefined {
    return this.#leases.get(directory)?.terms;
  }

  /** Returns whether a create with `keepsContent` must first check its name in the UFS. */
  needsUfsCheck(directory: InodeId): boolean {
    const nowMs = this.#nowMs();
    return (this.#leases.get(directory)?.createsUntilMs ?? nowMs) <= nowMs;
  }

  /**
   * Guarantees not to release the lease for up to `wantedMs`, even if it is recalled. Used for
   * kernel cache entries, which expire only by timeout. Returns the guaranteed time, possibly 0.
   */
  promise(directory: InodeId, wantedMs: number): number {
    return this.#promise(directory, Math.min(wantedMs, this.freshMs(directory) - promiseSlackMs));
  }

  /**
   * Like `promise`, for metadata that is not in the directory's listing and expires in `validMs`. No
   * recall announces a change in the UFS, so the kernel's copy must expire by then too.
   */
  promiseUnlisted(directory: InodeId, wantedMs: number, validMs: number): number {
    const leftMs = Math.min(this.remainingMs(directory), validMs) - promiseSlackMs;
    if (leftMs <= 0) return 0;
    // A walk lists a directory right after its lookup. If that sync finds a change, it waits for
    // this very promise, so only repeated use earns a long one.
    const lease = this.#leases.get(directory)!;
    const { ramp, freshUntilMs, usedMs: nowMs } = lease;
    const isRepeated = ramp !== undefined && nowMs - ramp.atMs < ramp.ms + maxPromiseMs;
    const ms = isRepeated ? Math.min(ramp.ms * slowStart.factor, maxPromiseMs) : slowStart.firstMs;
    lease.ramp = { ms, atMs: nowMs };
    return this.#promise(directory, Math.min(wantedMs, leftMs, Math.max(ms, freshUntilMs - nowMs)));
  }

  #promise(directory: InodeId, wantedMs: number): number {
    if (wantedMs <= 0) return 0;
    const leased = directory;
    const { usedMs: nowMs, heldSinceMs } = this.#leases.get(leased)!;
    // A directory that was given up before may be busy. Its writers wait no longer than it was quiet.
    const quietMs = this.#released.has(leased) ? nowMs - heldSinceMs : Infinity;
    const ms = Math.min(wantedMs, maxPromiseMs, quietMs);
    const untilMs = nowMs + ms + promiseSlackMs;
    const earlierMs = this.#promisedUntilMs.get(leased) ?? untilMs;
    this.#promisedUntilMs.set(leased, Math.max(untilMs, earlierMs));
    return ms;
  }

  /** Like `promise`, and also binds the lease that a new `directory` below `leased` will get. */
  promiseBelow(
    leased: InodeId,
    { directory, wantedMs }: { directory: InodeId; wantedMs: number },
  ): number {
    const ms = this.promise(leased, wantedMs);
    const untilMs = [leased, directory].map((each) => this.#promisedUntilMs.get(each) ?? 0);
    if (ms > 0) this.#promisedUntilMs.set(directory, Math.max(...untilMs));
    return ms;
  }

  /** Adds a hook that is awaited before each release or downgrade. Its errors are ignored. */
  beforeRelease(hook: (directory: InodeId) => Promise<void>): void {
    this.#hooks.push(hook);
  }

  /** Records a granted lease. Returns false if it has already been recalled or superseded. */
  onGrant(grant: LeaseGrant, requestedAtMs: number): boolean {
    const { directory, id, freshForMs = Infinity, createsForMs = Infinity } = grant;
    if (id <= this.#userRecallId) this.onRecall({ directory, id, keepsShared: false });
    const known = this.#leases.get(directory);
    const isOvertaken = known === undefined ? this.#released.covers(grant) : id < known.id;
    if (isOvertaken || this.#stop.signal.aborted) return false;
    // If our previous lease has lapsed, the directory may have changed before this grant, so
    // discard what was cached under that lease.
    if (known?.id !== id && this.remainingMs(directory) === 0) this.#drop(directory);
    const nowMs = this.#nowMs();
    const isTimed = requestedAtMs >= this.#resumedMs;
    const index = Math.max(grant.index, known?.id === id ? known.index : 0);
    this.#leases.set(directory, {
      id,
      firstId: this.#leases.get(directory)?.firstId ?? id,
      isWide: grant.isWide === true,
      isReadOnly: grant.isReadOnly === true,
      index,
      terms: grant.terms,
      heldSinceMs: known?.heldSinceMs ?? nowMs,
      mode: this.#downgraded.covers(grant) ? "shared" : grant.mode,
      freshUntilMs: isTimed ? requestedAtMs + freshForMs : nowMs,
      createsUntilMs: isTimed ? requestedAtMs + createsForMs : nowMs,
      expiringFromMs: requestedAtMs + (1 - expiringShare) * freshForMs,
      usedMs: nowMs,
      usedExclusivelyMs: nowMs,
    });
    if (index < this.#gapIndex) this.#mustFetch = true;
    // The leader refreshes whole trees, so after a few renewals one fetch may save all the others.
    const isRenewal = known !== undefined && known.freshUntilMs <= nowMs && freshForMs > 0;
    if (isRenewal && ++this.#renewalCount > 2 + this.size / leasesPerRenewal && !this.#isFetching)
      void this.#fetch();
    return true;
  }

  /** Stops using a lease at once, and releases it as soon as that is safe. */
  onRecall({ directory, id, keepsShared, user }: Recall): void {
    if (user !== undefined) {
      this.releaseUpTo(id);
      return;
    }
    const release = { directory, id, keepsShared };
    (keepsShared ? this.#downgraded : this.#released).add(release);
    const lease = this.#leases.get(directory);
    if (lease !== undefined && lease.id <= id) {
      if (keepsShared) lease.mode = "shared";
      else this.#drop(directory);
    }
    void this.#releaseWhenSafe(release);
  }

  /** Gives up all leases that were granted up to a log position, even if their grants arrive later. */
  releaseUpTo(position: number): void {
    this.#userRecallId = Math.max(this.#userRecallId, position);
    for (const [directory, { id }] of this.#leases)
      if (id <= position) this.onRecall({ directory, id, keepsShared: false });
  }

  /** Records that change notifications up to log index `index` may have been missed. */
  onGap(index: number): void {
    this.#gapIndex = Math.max(this.#gapIndex, index);
    this.#mustFetch = true;
  }

  /**
   * Renews all leases. Call it when the change feed is known to have delivered every change, and
   * thus every recall, made before monotonic time `atMs`.
   */
  onConfirmed(atMs: number): void {
    this.#nowMs();
    if (atMs >= this.#resumedMs) this.#confirmedMs = Math.max(this.#confirmedMs, atMs);
    const mustReport = this.#expiring.size > 0 && atMs >= this.#nextReportMs;
    if ((this.#mustFetch || mustReport) && !this.#isFetching) void this.#fetch();
  }

  /** Forgets all leases, because their session has ended. */
  clear(): void {
    // A restored cluster issues lower ids again.
    this.#userRecallId = 0;
    for (const directory of this.#leases.keys()) this.#drop(directory);
  }

  /**
   * Releases the leases that have not been used for `idleMs`. With mode `exclusive`, instead
   * downgrades to shared those whose exclusive access has not been used for that long.
   */
  releaseIdle(idleMs: number, mode: LeaseMode = "shared"): void {
    const sinceMs = this.#nowMs() - idleMs;
    const keepsShared = mode === "exclusive";
    for (const [directory, lease] of this.#leases) {
      if (keepsShared && lease.mode !== mode) continue;
      const usedMs = keepsShared ? lease.usedExclusivelyMs : lease.usedMs;
      if (usedMs <= sinceMs) this.onRecall({ directory, id: lease.id, keepsShared });
    }
  }

  close(): void {
    this.#stop.abort();
    this.clear();
  }

  /**
   * Returns monotonic time. If the machine was suspended, also stops trusting all leases, because
   * the monotonic clock did not count the time asleep.
   */
  #nowMs(): number {
    const { clock } = this.#options;
    const wallMs = clock.wallMs();
    const nowMs = clock.monotonicMs();
    if (wallMs - nowMs - this.#wallOffsetMs > suspendMs) {
      this.#resumedMs = nowMs;
      this.#confirmedMs = Number.NEGATIVE_INFINITY;
      for (const lease of this.#leases.values()) lease.freshUntilMs = lease.createsUntilMs = nowMs;
    }
    this.#wallOffsetMs = wallMs - nowMs;
    return nowMs;
  }

  #drop(directory: InodeId): void {
    if (this.#leases.delete(directory)) this.#options.onEnded(directory);
  }

  /** Asks the masters which leases are still valid, and how long their listings stay fresh. */
  async #fetch(): Promise<void> {
    this.#isFetching = true;
    this.#mustFetch = false;
    const requestedAtMs = this.#nowMs();
    const expiring = [...this.#expiring];
    this.#expiring.clear();
    this.#renewalCount = 0;
    // The gap grows with the number of leases, because each fetch returns them all.
    this.#nextReportMs = requestedAtMs + reportGapMs + this.size;
    try {
      const { appliedIndex, leases, recalls } = await this.#options.fetch(expiring);
      for (const recall of recalls) this.onRecall(recall);
      const held = new Map(leases.map((grant) => [grant.directory, grant]));
      for (const [directory, lease] of this.#leases) {
        const grant = held.get(directory);
        if (grant?.id === lease.id && grant.index >= lease.index)
          this.#extend(lease, grant, requestedAtMs);
        if (lease.index >= appliedIndex) continue;
        if (grant?.id !== lease.id) this.#drop(directory);
        else {
          lease.index = grant.index;
          if (grant.mode === "shared") lease.mode = "shared";
        }
      }
    } catch {
      this.#mustFetch = true;
    } finally {
      this.#isFetching = false;
    }
  }

  /** Adopts a later expiry of a listing. A sync that had found a change would have recalled it. */
  #extend(lease: Lease, { freshForMs = Infinity }: LeaseGrant, requestedAtMs: number): void {
    const expiringFromMs = requestedAtMs + (1 - expiringShare) * freshForMs;
    if (requestedAtMs < this.#resumedMs || expiringFromMs <= lease.freshUntilMs) return;
    lease.freshUntilMs = requestedAtMs + freshForMs;
    lease.expiringFromMs = expiringFromMs;
  }

  async #releaseWhenSafe(release: LeaseRelease): Promise<void> {
    const { clock } = this.#options;
    const { directory, keepsShared } = release;
    await Promise.allSettled(this.#hooks.map(async (hook) => hook(directory)));
    const untilMs = keepsShared ? undefined : this.#promisedUntilMs.get(directory);
    const waitMs = untilMs === undefined ? 0 : untilMs - clock.monotonicMs();
    if (waitMs > 0) await sleepOn(clock, waitMs, this.#stop.signal);
    this.#unsent.push(release);
    if (!this.#isSending) await this.#send();
  }

  async #send(): Promise<void> {
    const { clock, release } = this.#options;
    const { signal } = this.#stop;
    this.#isSending = true;
    // Yield first, so that leases released at the same moment are sent in one batch.
    await sleepOn(clock, 0, signal);
    const retry = new Retry(policies.reconnect, { clock, signal });
    while (this.#unsent.length > 0 && !signal.aborted) {
      const batch = this.#unsent.slice(0, maxLeaseBatch);
      try {
        await release(batch);
        this.#unsent.splice(0, batch.length);
      } catch {
        await retry.pause();
      }
    }
    this.#isSending = false;
  }
}

type LeaseName = Pick<LeaseRelease, "directory" | "id">;

/**
 * Remembers which leases have ended, in bounded memory. Once old records have been evicted, a very
 * old lease may be reported as ended even though it is not.
 */
class Tombstones {
  #floor = 0;
  readonly #ids = lru<InodeId, number>(2 * maxLeasesPerSession, (id) => {
    this.#floor = Math.max(this.#floor, id);
  });

  add(lease: LeaseName): void {
    if (!this.covers(lease)) this.#ids.set(lease.directory, lease.id);
  }

  has(directory: InodeId): boolean {
    return this.#ids.has(directory);
  }

  covers({ directory, id }: LeaseName): boolean {
    return id <= (this.#ids.peek(directory) ?? this.#floor);
  }
}
