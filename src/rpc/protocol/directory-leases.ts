/**
 * Wire types and timing of directory leases; see docs/internals/leases.md.
 *
 * Rules for a holder
 * 1. It trusts a lease until `directoryLeaseMs` after it sent the last read that confirmed its
 *    change feed, provided that the feed has had no gap since the grant's `index`.
 * 2. Confirmations that follow a recall do not extend what was recalled. The holder answers every
 *    recall of its session with `releaseDirectories`, even if it does not know the lease.
 * 3. A recall can overtake its grant. It applies to all grants of the directory up to its `id`.
 * 4. After a gap or a new subscription, confirmations extend only the leases that a later call of
 *    `directoryLeases` reports.
 * 5. Its own commands never wait for its leases, so it must apply them to its cache itself.
 * 6. A lease does not cover a status with `attributesPending`.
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

/** How long a holder trusts its leases after a confirmation, by its own monotonic clock. */
export const directoryLeaseMs = 3000;
/** Leases are safe if no master's clock runs more than this many times as fast as a holder's. */
export const maxClockRateRatio = 1.2;
/** How long a leader waits for the answer to a recall before it revokes the lease. */
export const revokeAfterMs = directoryLeaseMs * maxClockRateRatio;
/** How long after a recall the masters refuse leases that would conflict again. */
export const contendedMs = 10_000;

/** Further leases are refused, so a holder should release those that it no longer uses. */
export const maxLeasesPerSession = 4096;
/** Maximum number of directories in one command. */
export const maxLeaseBatch = 256;

export const leaseMode = word("shared", "exclusive");
export type LeaseMode = Infer<typeof leaseMode>;

/** The log position of the grant. Acquiring a lease again gives it a higher id. */
const leaseId = unsigned<Position>();

const deferralTerms = struct({
  /** By how many bytes a path may grow below the directory, in Weir and in the UFS. */
  roomBytes: unsigned(),
  /** An entry may be marked immutable, which its status does not show. */
  mayHaveImmutables: boolean,
});
export type DeferralTerms = Infer<typeof deferralTerms>;

/** A lease that has not been recalled. Durations count from when the request was sent. */
export const leaseGrant = struct({
  directory: inodeId,
  id: leaseId,
  /** May be `shared` although `exclusive` was requested. The root is never exclusive. */
  mode: leaseMode,
  /** The log index that this description reflects. Any recall has a higher index. */
  index: unsigned(),
  /** How long the entries stay within their sync interval. Absent if there is no limit. */
  freshForMs: optional(unsigned()),
  /** How long a new name needs no check against the UFS. Absent if there is no limit. */
  createsForMs: optional(unsigned()),
  /** Present if the holder may defer changes while the lease is exclusive. */
  terms: appended(deferralTerms),
});
export type LeaseGrant = Infer<typeof leaseGrant>;

const releaseFields = {
  directory: inodeId,
  id: leaseId,
  /** Only exclusivity ends. The lease continues as a shared one with the same id. */
  keepsShared: boolean,
};

export const leaseRelease = struct(releaseFields);
export type LeaseRelease = Infer<typeof leaseRelease>;

/** Asks `session` for a release. A full recall may follow one with `keepsShared`. */
export const leaseRecall = struct({ session: sessionId, ...releaseFields });
export type LeaseRecall = Infer<typeof leaseRecall>;
