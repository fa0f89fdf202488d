/**
 * Stores directory leases in the metastore; see docs/internals/leases.md. Every row can be read by
 * key, without a scan.
 *
 * Invariants
 * 1. An exclusive lease is the only lease on its directory.
 * 2. The two indexes are exact: `holdings` lists each session's leases, and `leaseSummary` lists
 *    the sessions that have any. Empty rows are deleted.
 * 3. A recalled lease keeps its id until it has been released or downgraded.
 */
import type { InodeId, Position, SessionId } from "../../../lib/ids.ts";
import {
  boolean,
  type Infer,
  list,
  optional,
  struct,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import type { LeaseRecall } from "../../../rpc/protocol/directory-leases.ts";
import { inodeId, sessionId } from "../../../rpc/protocol/ids.ts";
import type { PointReader, StateWriter } from "../../metastore/types.ts";
import { directoryLeasesKey, holdingsKey, leaseSummaryKey } from "../core/keys.ts";

const directoryLease = struct({
  directory: inodeId,
  session: sessionId,
  id: unsigned<Position>(),
  isExclusive: boolean,
  /**
   * True if an ordinary user holds the lease. That user's right to cache the directory also depends
   * on the permissions of its ancestors.
   */
  isUntrusted: boolean,
  recall: optional(word("downgrade", "release")),
});
export type DirectoryLease = Infer<typeof directoryLease>;

/** The row `dirlease/<directory>`: all leases on one directory. */
export const directoryLeases = list(directoryLease);

/**
 * The row `dirholder/<session>`: all directories that a session has leased, those leased
 * exclusively, and those leased as an ordinary user (`untrusted`).
 */
export const holdings = struct({
  all: list(inodeId),
  exclusive: list(inodeId),
  untrusted: list(inodeId),
});
export type Holdings = Infer<typeof holdings>;
export type LeaseClass = keyof Holdings;

/**
 * The row `meta/directoryLeases`: the sessions that hold leases, and the total number of leases.
 */
export const leaseSummary = struct({ sessions: list(sessionId), count: unsigned() });
export type LeaseSummary = Infer<typeof leaseSummary>;

const noHoldings: Holdings = { all: [], exclusive: [], untrusted: [] };
const noLeases: LeaseSummary = { sessions: [], count: 0 };

export function leaseSummaryOf(reader: PointReader): LeaseSummary {
  return reader.read(leaseSummary, leaseSummaryKey) ?? noLeases;
}

/** Returns whether any session other than `session` has a lease. */
export function hasOtherHolders(reader: PointReader, session: SessionId | undefined): boolean {
  const { sessions } = leaseSummaryOf(reader);
  return sessions.length > 1 || (sessions.length === 1 && sessions[0] !== session);
}

export function holdingsOf(reader: PointReader, session: SessionId): Holdings {
  return reader.read(holdings, holdingsKey(session)) ?? noHoldings;
}

export function leasesOn(reader: PointReader, directory: InodeId): readonly DirectoryLease[] {
  return reader.read(directoryLeases, directoryLeasesKey(directory)) ?? [];
}

type LeaseName = Pick<DirectoryLease, "directory" | "session">;

export function leaseOf(
  reader: PointReader,
  { directory, session }: LeaseName,
): DirectoryLease | undefined {
  return leasesOn(reader, directory).find((lease) => lease.session === session);
}

export function leasesHeldBy(
  reader: PointReader,
  session: SessionId,
  which: LeaseClass = "all",
): DirectoryLease[] {
  return holdingsOf(reader, session)[which].map(
    (directory) => leaseOf(reader, { directory, session })!,
  );
}

export function isInClass(
  lease: Pick<DirectoryLease, "isExclusive" | "isUntrusted">,
  which: LeaseClass,
): boolean {
  return which === "all" || (which === "exclusive" ? lease.isExclusive : lease.isUntrusted);
}

export function recallOf(
  { session, directory, id }: DirectoryLease,
  keepsShared: boolean,
): LeaseRecall {
  return { session, directory, id, keepsShared };
}

/**
 * Returns the pending recalls among these leases: requests to release or downgrade a lease with
 * which the holder has not yet complied.
 */
export function openRecalls(leases: readonly DirectoryLease[]): LeaseRecall[] {
  return leases
    .filter(({ recall }) => recall !== undefined)
    .map((lease) => recallOf(lease, lease.recall === "downgrade"));
}

/**
 * Returns whether a recall is complete: the lease is gone or, if only a downgrade was requested, is
 * no longer exclusive.
 */
export function isAnswered(reader: PointReader, recall: LeaseRecall): boolean {
  const lease = leaseOf(reader, recall);
  return lease?.id !== recall.id || (recall.keepsShared && !lease.isExclusive);
}

/** Adds, replaces or (with undefined) deletes leases of one session, and updates the indexes. */
export function putLeases(
  state: StateWriter,
  session: SessionId,
  changes: ReadonlyMap<InodeId, DirectoryLease | undefined>,
): void {
  if (changes.size === 0) return;
  const before = holdingsOf(state, session);
  const updated = (which: LeaseClass) => {
    const isListed = (lease?: DirectoryLease) => lease !== undefined && isInClass(lease, which);
    const added: InodeId[] = [];
    const removed = new Set<InodeId>();
    for (const [directory, lease] of changes) {
      if (isListed(lease) === isListed(leaseOf(state, { directory, session }))) continue;
      if (isListed(lease)) added.push(directory);
      else removed.add(directory);
    }
    // Skip the filter if no lease was removed, so that granting a lease does not examine the
    // thousands of others that the session may hold.
    const kept =
      removed.size === 0 ? before[which] : before[which].filter((id) => !removed.has(id));
    return added.length === 0 ? kept : kept.concat(added);
  };
  const after = {
    all: updated("all"),
    exclusive: updated("exclusive"),
    untrusted: updated("untrusted"),
  };
  for (const [directory, lease] of changes) putLeaseRow(state, { directory, session }, lease);
  const summary = leaseSummaryOf(state);
  const sessions = summary.sessions.filter((each) => each !== session);
  if (after.all.length === 0) state.delete(holdingsKey(session));
  else {
    state.write(holdings, holdingsKey(session), after);
    sessions.push(session);
  }
  const count = summary.count + after.all.length - before.all.length;
  if (count === 0) state.delete(leaseSummaryKey);
  else state.write(leaseSummary, leaseSummaryKey, { sessions, count });
}

/**
 * Writes or deletes one lease without updating the per-session indexes. Use `putLeases` if the
 * change affects them.
 */
export function putLeaseRow(
  state: StateWriter,
  { directory, session }: LeaseName,
  lease: DirectoryLease | undefined,
): void {
  const leases = leasesOn(state, directory).filter((each) => each.session !== session);
  if (lease !== undefined) leases.push(lease);
  if (leases.length === 0) state.delete(directoryLeasesKey(directory));
  else state.write(directoryLeases, directoryLeasesKey(directory), leases);
}
