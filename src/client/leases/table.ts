/**
 * The directory leases of one session, and how long each can be trusted. It follows the holder's
 * rules in rpc/protocol/directory-leases.ts and does no I/O itself, so it can be simulated.
 *
 * Invariants
 * 1. A lease is trusted only if the change feed has been complete since the masters described it,
 *    and was confirmed within `directoryLeaseMs`. This is checked on access, not by a timer.
 * 2. A lease is not used once its release has begun, and a late grant cannot revive it.
 * 3. A release is sent only after the `beforeRelease` hooks have ended and all promises expired.
 * 4. `onEnded` is called whenever a directory may have been without a lease for a moment.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId, Position } from "../../lib/ids.ts";
import {
  type DeferralTerms,
  directoryLeaseMs,
  type LeaseGrant,
  type LeaseMode,
  type LeaseRelease,
  maxLeaseBatch,
  maxLeasesPerSession,
} from "../../rpc/protocol/directory-leases.ts";

/** Limits how long a promise can delay another client's change. */
const maxPromiseMs = 1000;
/** Allows for the delivery of a promise and for the kernel's coarse clock. */
const promiseSlackMs = 30;
/** If wall time gains this much on monotonic time, the machine may have been suspended. */
const suspendMs = 100;
const retryMs = 200;

export interface LeaseTableOptions {
  readonly clock: Clock;
  /** Sends `releaseDirectories`. It is called again if it rejects. */
  readonly release: (leases: readonly LeaseRelease[]) => Promise<unknown>;
  /** Calls `directoryLeases`. */
  readonly fetch: () => Promise<{
    readonly appliedIndex: number;
    readonly leases: readonly LeaseGrant[];
    readonly recalls: readonly LeaseRelease[];
  }>;
  /** Must discard everything that was cached under the directory's lease. */
  readonly onEnded: (directory: InodeId) => void;
}

/** Times are monotonic. */
interface Lease {
  readonly id: Position;
  mode: LeaseMode;
  readonly terms: DeferralTerms | undefined;
  /** The lease was held, and not recalled, at this log index. */
  index: number;
  freshUntilMs: number;
  createsUntilMs: number;
  usedMs: number;
  usedExclusivelyMs: number;
}

export class LeaseTable {
  readonly #options: LeaseTableOptions;
  readonly #leases = new Map<InodeId, Lease>();
  /** The highest lease id of each directory that was released, and that lost its exclusivity. */
  readonly #released = new Tombstones();
  readonly #downgraded = new Tombstones();
  readonly #promisedUntilMs = lru<InodeId, number>(2 * maxLeasesPerSession);
  readonly #hooks: ((directory: InodeId) => Promise<void>)[] = [];
  readonly #unsent: LeaseRelease[] = [];
  readonly #stop = new AbortController();
  #isSending = false;
  #isFetching = false;
  /** Recalls up to this log index may have been missed. */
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

  /** Returns how long the lease is certain to last, or 0. Counts as a use of the lease. */
  remainingMs(directory: InodeId, mode: LeaseMode = "shared"): number {
    const lease = this.#leases.get(directory);
    if (lease === undefined || lease.index < this.#gapIndex) return 0;
    if (mode === "exclusive" && lease.mode !== mode) return 0;
    const nowMs = (lease.usedMs = this.#nowMs());
    if (mode === "exclusive") lease.usedExclusivelyMs = nowMs;
    return Math.max(0, this.#confirmedMs + directoryLeaseMs - suspendMs - nowMs);
  }

  /** Like `remainingMs`, but also limited by the directory's sync interval. */
  freshMs(directory: InodeId): number {
    const remainingMs = this.remainingMs(directory);
    if (remainingMs === 0) return 0;
    const { freshUntilMs, usedMs: nowMs } = this.#leases.get(directory)!;
    return Math.max(0, Math.min(remainingMs, freshUntilMs - nowMs));
  }

  /** Returns the terms of the latest grant, whether or not the lease can be trusted. */
  termsOf(directory: InodeId): DeferralTerms | undefined {
    return this.#leases.get(directory)?.terms;
  }

  /** Returns whether a new name in the directory must first be checked against the UFS. */
  needsUfsCheck(directory: InodeId): boolean {
    const nowMs = this.#nowMs();
    return (this.#leases.get(directory)?.createsUntilMs ?? nowMs) <= nowMs;
  }

  /**
   * Promises to keep the lease for up to `wantedMs`, for a cache that cannot be invalidated.
   * Returns the promised time, which may be 0.
   */
  promise(directory: InodeId, wantedMs: number): number {
    const ms = Math.min(wantedMs, maxPromiseMs, this.freshMs(directory) - promiseSlackMs);
    if (ms <= 0) return 0;
    const untilMs = this.#leases.get(directory)!.usedMs + ms + promiseSlackMs;
    const earlierMs = this.#promisedUntilMs.get(directory) ?? untilMs;
    this.#promisedUntilMs.set(directory, Math.max(untilMs, earlierMs));
    return ms;
  }

  /** Adds a hook that is awaited before each release or downgrade. Its errors are ignored. */
  beforeRelease(hook: (directory: InodeId) => Promise<void>): void {
    this.#hooks.push(hook);
  }

  /** Records a grant. Returns false if a recall or a later grant has overtaken it. */
  onGrant(grant: LeaseGrant, requestedAtMs: number): boolean {
    const { directory, id, freshForMs = Infinity, createsForMs = Infinity } = grant;
    const known = this.#leases.get(directory);
    const isOvertaken = known === undefined ? this.#released.covers(grant) : id < known.id;
    if (isOvertaken || this.#stop.signal.aborted) return false;
    // The earlier lease may have been revoked before this grant, unless it is still trusted.
    if (known?.id !== id && this.remainingMs(directory) === 0) this.#drop(directory);
    const nowMs = this.#nowMs();
    const isTimed = requestedAtMs >= this.#resumedMs;
    const index = Math.max(grant.index, known?.id === id ? known.index : 0);
    this.#leases.set(directory, {
      id,
      index,
      terms: grant.terms,
      mode: this.#downgraded.covers(grant) ? "shared" : grant.mode,
      freshUntilMs: isTimed ? requestedAtMs + freshForMs : nowMs,
      createsUntilMs: isTimed ? requestedAtMs + createsForMs : nowMs,
      usedMs: nowMs,
      usedExclusivelyMs: nowMs,
    });
    if (index < this.#gapIndex) this.#mustFetch = true;
    return true;
  }

  /** Stops using a lease at once, and releases it as soon as that is safe. */
  onRecall({ directory, id, keepsShared }: LeaseRelease): void {
    const release = { directory, id, keepsShared };
    (keepsShared ? this.#downgraded : this.#released).add(release);
    const lease = this.#leases.get(directory);
    if (lease !== undefined && lease.id <= id) {
      if (keepsShared) lease.mode = "shared";
      else this.#drop(directory);
    }
    void this.#releaseWhenSafe(release);
  }

  /** Records that the feed has skipped, or has begun after, the changes up to `index`. */
  onGap(index: number): void {
    this.#gapIndex = Math.max(this.#gapIndex, index);
    this.#mustFetch = true;
  }

  /** Renews the leases: the feed has delivered every change made before monotonic time `atMs`. */
  onConfirmed(atMs: number): void {
    this.#nowMs();
    if (atMs >= this.#resumedMs) this.#confirmedMs = Math.max(this.#confirmedMs, atMs);
    if (this.#mustFetch && !this.#isFetching) void this.#fetch();
  }

  /** Forgets all leases, because their session has ended. */
  clear(): void {
    for (const directory of this.#leases.keys()) this.#drop(directory);
  }

  /** Releases the leases, or with `exclusive` only their exclusivity, unused for `idleMs`. */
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

  /** Returns monotonic time. That clock stops during a suspend, which voids all deadlines. */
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

  /** Learns which leases have survived a gap in the feed. */
  async #fetch(): Promise<void> {
    this.#isFetching = true;
    this.#mustFetch = false;
    try {
      const { appliedIndex, leases, recalls } = await this.#options.fetch();
      for (const recall of recalls) this.onRecall(recall);
      const held = new Map(leases.map((grant) => [grant.directory, grant]));
      for (const [directory, lease] of this.#leases) {
        if (lease.index >= appliedIndex) continue;
        const grant = held.get(directory);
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
    // Let the releases that became safe together share a command.
    await sleepOn(clock, 0, signal);
    while (this.#unsent.length > 0 && !signal.aborted) {
      const batch = this.#unsent.slice(0, maxLeaseBatch);
      try {
        await release(batch);
        this.#unsent.splice(0, batch.length);
      } catch {
        await sleepOn(clock, retryMs, signal);
      }
    }
    this.#isSending = false;
  }
}

type LeaseName = Pick<LeaseRelease, "directory" | "id">;

/** Remembers ended leases in bounded memory. It may report a very old lease wrongly as ended. */
class Tombstones {
  #floor = 0;
  readonly #ids = lru<InodeId, number>(2 * maxLeasesPerSession, (id) => {
    this.#floor = Math.max(this.#floor, id);
  });

  add(lease: LeaseName): void {
    if (!this.covers(lease)) this.#ids.set(lease.directory, lease.id);
  }

  covers({ directory, id }: LeaseName): boolean {
    return id <= (this.#ids.peek(directory) ?? this.#floor);
  }
}
