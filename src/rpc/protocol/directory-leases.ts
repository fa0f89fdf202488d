/**
 * Wire types and timeouts of directory leases, which let a client serve a directory from its cache.
 * The masters ask for a lease back (a recall) through the change feed, their stream of
 * notifications. A client renews its leases with a read that confirms that it has missed no
 * notification. The idea comes from Gray and Cheriton, "Leases" (1989), NFSv4 delegations and
 * CephFS capabilities.
 *
 * A lease covers the directory's attributes and entries. It also covers the attributes, extended
 * attributes and content version of each child that has one link and is not a directory. It does
 * not cover persistence, access times, block locations or usage, so write-back and compaction
 * recall nothing. Nor does it extend the sync interval.
 *
 * Suppose that a recall is committed at time t. A read that is sent after t confirms the feed only
 * once the recall has been delivered. A client that is unaware of the recall thus relies on a read
 * sent before t, and stops within `directoryLeaseMs` of t by its own clock. Every master starts its
 * timer after t. Leases are therefore safe if no master's monotonic clock runs more than
 * `maxClockRateRatio` times as fast as a client's. Offsets, message delays and paused processes do
 * not matter. A virtual machine that is frozen with all its clocks breaks the bound, and can serve
 * stale data for `directoryLeaseMs` after it resumes. Even then the replicated state stays
 * consistent, because masters check every command.
 *
 * Rules for the client
 * 1. It trusts a lease for `directoryLeaseMs` after sending the last successful renewal, provided
 *    that the feed has had no gap since the grant's `index`.
 * 2. Renewals do not extend a recalled lease. The client responds to every recall with
 *    `releaseDirectories`, even if it does not know the lease. It treats a recall with a `user` as
 *    one recall for each of its leases.
 * 3. A recall can arrive before its grant. It applies to all grants of the directory up to its
 *    `id`.
 * 4. After a gap in the feed, renewals extend only the leases that a later
 *    call of `directoryLeases` reports.
 * 5. Its own commands do not recall its leases, so it must apply them to its cache itself.
 * 6. A lease does not cover attributes that are not loaded from the UFS yet (`attributesPending`).
 */
import type { Position } from "../../lib/ids.ts";
import {
  appended,
  boolean,
  type Infer,
  optional,
  struct,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { inodeId, sessionId } from "./ids.ts";

/** How long a client may trust its directory leases after renewing them, by its monotonic clock. */
export const directoryLeaseMs = 3000;
/**
 * The tolerated clock drift: a master's clock may run up to this many times as fast as a client's.
 */
export const maxClockRateRatio = 1.2;
/** How long the leader waits for a client to give up a lease on request before revoking it. */
export const revokeAfterMs = directoryLeaseMs * maxClockRateRatio;
/**
 * After a conflict has forced a client to give up a directory lease, the masters refuse similar
 * leases on that directory for this long.
 */
export const contendedMs = 10_000;

/** Maximum directory leases per session. A client should release those that it no longer uses. */
export const maxLeasesPerSession = 4096;
/** Maximum number of directories in one command. */
export const maxLeaseBatch = 256;

export const leaseMode = word("shared", "exclusive");
export type LeaseMode = Infer<typeof leaseMode>;

/** The log position of the grant. Acquiring a lease again gives it a higher id. */
const leaseId = unsigned<Position>();

const deferralTerms = struct({
  /**
   * Maximum length in bytes of a new path relative to this directory, given the path length limits
   * of Weir and of the UFS.
   */
  roomBytes: unsigned(),
  /**
   * Whether the directory may contain immutable entries. The client cannot tell this from their
   * cached attributes.
   */
  mayHaveImmutables: boolean,
  /** Whether the UFS has several disks, between which a file cannot be moved or linked. */
  spansDisks: boolean,
});
export type DeferralTerms = Infer<typeof deferralTerms>;

/** A directory lease granted to a client. Durations count from when the client sent its request. */
export const leaseGrant = struct({
  directory: inodeId,
  id: leaseId,
  /** May be `shared` although `exclusive` was requested. The root is never exclusive. */
  mode: leaseMode,
  /**
   * The log index at which the lease was known to be valid. Any recall of it has a higher index.
   */
  index: unsigned(),
  /**
   * How long until the directory's entries must be synced with the UFS again. Absent means never.
   */
  freshForMs: optional(unsigned()),
  /**
   * For how long even a create with `keepsContent` need not check its name in the UFS.
   * Absent if there is no limit.
   */
  createsForMs: optional(unsigned()),
  /**
   * Present if, under an exclusive lease, the client may apply changes locally and commit them
   * later. Gives the limits that the client must then check itself.
   */
  terms: appended(deferralTerms),
  /** Whether the lease also covers subdirectories. The response to each lookup says which. */
  isWide: appended(boolean),
  /** Whether the directory is in a read-only mount, whose files cannot change in place. */
  isReadOnly: appended(boolean),
});
export type LeaseGrant = Infer<typeof leaseGrant>;

/** States that a change to an inode or to its only name would recall a lease of the client. */
export const cover = struct({
  /** The leased directory. */
  lease: inodeId,
  /** How long after the request the name is due for a sync with the UFS. Absent means never. */
  freshForMs: optional(unsigned()),
});
export type Cover = Infer<typeof cover>;

/** Maximum number of names in a directory that the lookup of that directory renews. */
export const maxRenewedNames = 8;
/** Looked-up inodes count only among this many entries of a report of expiring metadata. */
export const maxExpiringLookups = 1024;

const releaseFields = {
  directory: inodeId,
  id: leaseId,
  /** If true, an exclusive lease is only downgraded to a shared one, which keeps the same id. */
  keepsShared: boolean,
};

export const leaseRelease = struct(releaseFields);
export type LeaseRelease = Infer<typeof leaseRelease>;

/**
 * Asks a session to give up a directory lease or, with `keepsShared`, to downgrade it. A request to
 * downgrade may be followed by one to give it up entirely.
 */
export const leaseRecall = struct({
  session: sessionId,
  ...releaseFields,
  /** Present in a user recall, which covers all leases of this uid up to `id`, on any directory. */
  user: appended(unsigned()),
});
export type LeaseRecall = Infer<typeof leaseRecall>;
