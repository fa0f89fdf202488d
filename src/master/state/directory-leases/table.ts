/**
 * Stores directory leases in the metastore. Every row can be read by key, without a scan.
 *
 * Invariants
 * 1. An exclusive lease is the only lease on its directory.
 * 2. The counts and indexes by directory, session and user are exact. Empty rows are deleted.
 * 3. A recalled lease keeps its id until it has been released or downgraded.
 * 4. Changing a lease accesses a few small rows, however many leases there are.
 */
import { type InodeId, type Position, rootInodeId, type SessionId } from "../../../lib/ids.ts";
import { fieldSince } from "../../../lib/codec/additions.ts";
import {
  appended,
  boolean,
  type Infer,
  optional,
  struct,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import type { LeaseRecall } from "../../../rpc/protocol/directory-leases.ts";
import { inodeId, sessionId } from "../../../rpc/protocol/ids.ts";
import type { PointReader, StateWriter } from "../../metastore/types.ts";
import {
  directoryLeasesKey,
  heldDirectoriesKey,
  holdingsKey,
  leaseSummaryKey,
  userHoldingsKey,
  userSessionsKey,
} from "../core/keys.ts";
import { RowSet, setRowOf } from "../core/row-set.ts";
import {
  countsOn,
  type LeaseClass,
  type LeaseCounts,
  leaseCounts,
  noCounts,
  putCounts,
  putMark,
} from "./tree.ts";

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
  /** See wide-leases.ts. */
  isWide: appended(boolean),
  /**
   * The lease was exclusive until the leader downgraded it, and its holder has not responded since.
   * The holder may have told programs of new names that it has not committed.
   */
  mayHaveChanges: fieldSince(18, boolean),
});
export type DirectoryLease = Infer<typeof directoryLease>;

/** The rows `dirlease/<directory>`: all leases on one directory. */
export const directoryLeases = setRowOf(directoryLease);
const leaseSet = new RowSet(directoryLeases, ({ session }) => session);

/** The rows `dirheld/<session>`: all directories that a session has leased. */
export const heldDirectories = setRowOf(struct({ directory: inodeId, isExclusive: boolean }));
const heldSet = new RowSet(heldDirectories, ({ directory }) => directory);

/** The row `dirholder/<session>`. `user` is the ordinary user whose share the leases count against. */
export const holdings = struct({ counts: leaseCounts, user: optional(unsigned()) });

/** The row `diruser/<uid>`: the numbers of a user's leases, and of the sessions that hold them. */
export const userHoldings = struct({
  count: unsigned(),
  sessions: unsigned(),
  exclusive: unsigned(),
  /** The id of the latest user recall, or 0. */
  recalledAt: unsigned<Position>(),
  /** The id of the latest user recall that has timed out, or 0. No client trusts an older lease. */
  endedAt: unsigned<Position>(),
  /** The id of the grant that created this row. Marks from before then belong to no lease. */
  heldSince: unsigned<Position>(),
});
type UserHoldings = Infer<typeof userHoldings>;

/** The rows `dirsessions/<uid>`: a user's sessions that have leases. */
export const userSessions = setRowOf(sessionId);
const sessionSet = new RowSet(userSessions, (session) => session);

/** The row `meta/directoryLeases`: the cluster's leases, their holders and open recalls. */
export const leaseSummary = struct({
  count: unsigned(),
  sessions: unsigned(),
  recalled: unsigned(),
});
export type LeaseSummary = Infer<typeof leaseSummary>;

const noLeases: LeaseSummary = { count: 0, sessions: 0, recalled: 0 };
const never = 0 as Position;
const noHoldings = {
  count: 0,
  sessions: 0,
  exclusive: 0,
  recalledAt: never,
  endedAt: never,
  heldSince: never,
};

export function leaseSummaryOf(reader: PointReader): LeaseSummary {
  return reader.read(leaseSummary, leaseSummaryKey) ?? noLeases;
}

export function holdingsOf(reader: PointReader, session: SessionId): LeaseCounts {
  return reader.read(holdings, holdingsKey(session))?.counts ?? noCounts;
}

export function holdingsOfUser(reader: PointReader, uid: number): UserHoldings {
  return reader.read(userHoldings, userHoldingsKey(uid)) ?? noHoldings;
}

/** Returns the ordinary user whose share a session's leases count against. */
export function userOfHolder(reader: PointReader, session: SessionId): number | undefined {
  return reader.read(holdings, holdingsKey(session))?.user;
}

export function sessionsOfUser(reader: PointReader, uid: number): Iterable<SessionId> {
  return sessionSet.values(reader, userSessionsKey(uid));
}

/** Returns the latest user recall that concerns a session, even if it has timed out. */
export function userRecallOf(reader: PointReader, session: SessionId): LeaseRecall | undefined {
  const user = userOfHolder(reader, session);
  const id = user === undefined ? never : holdingsOfUser(reader, user).recalledAt;
  return id === never
    ? undefined
    : { session, directory: rootInodeId, id, keepsShared: false, user };
}

/** Returns whether any session other than `session` has a lease. */
export function hasOtherHolders(reader: PointReader, session: SessionId | undefined): boolean {
  const { sessions } = leaseSummaryOf(reader);
  if (sessions !== 1) return sessions > 1;
  return session === undefined || holdingsOf(reader, session).all === 0;
}

export function leasesOn(reader: PointReader, directory: InodeId): DirectoryLease[] {
  return [...leaseSet.values(reader, directoryLeasesKey(directory))];
}

type LeaseName = Pick<DirectoryLease, "directory" | "session">;

export function leaseOf(
  reader: PointReader,
  { directory, session }: LeaseName,
): DirectoryLease | undefined {
  return leaseSet.get(reader, directoryLeasesKey(directory), session);
}

export function leasesHeldBy(
  reader: PointReader,
  session: SessionId,
  which: "all" | "exclusive" = "all",
): DirectoryLease[] {
  if (holdingsOf(reader, session)[which] === 0) return [];
  return [...heldSet.values(reader, heldDirectoriesKey(session))]
    .filter(({ isExclusive }) => isExclusive || which === "all")
    .map(({ directory }) => leaseOf(reader, { directory, session })!);
}

/** Returns true if the session has certainly been asked to release all its leases, if it has any. */
export function isFullyRecalled(reader: PointReader, session: SessionId): boolean {
  const { all, recalled, exclusive } = holdingsOf(reader, session);
  // The recall of an exclusive lease may only ask for a downgrade.
  return recalled === all && exclusive === 0;
}

/** Returns the session's leases that it has not been asked to release. */
export function unrecalledLeasesOf(reader: PointReader, session: SessionId): DirectoryLease[] {
  if (isFullyRecalled(reader, session)) return [];
  return leasesHeldBy(reader, session).filter(({ recall }) => recall !== "release");
}

/**
 * Returns whether so many recalls are open that those for which no request waits should be put off.
 * Every master keeps a timer for each, and a network failure can leave millions of leases behind.
 */
export function hasRecallBacklog(reader: PointReader): boolean {
  return leaseSummaryOf(reader).recalled >= 32_768;
}

export function isInClass(
  lease: Pick<DirectoryLease, "isExclusive" | "isUntrusted" | "isWide">,
  which: LeaseClass,
): boolean {
  if (which === "exclusive") return lease.isExclusive;
  if (which === "wide") return lease.isWide === true;
  return which === "all" || lease.isUntrusted === (which === "untrusted");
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
 * no longer exclusive. A user recall is complete once it has timed out, or the user has no leases.
 */
export function isAnswered(reader: PointReader, recall: LeaseRecall): boolean {
  if (recall.user !== undefined) {
    const { recalledAt, endedAt } = holdingsOfUser(reader, recall.user);
    return recalledAt !== recall.id || endedAt === recall.id;
  }
  const lease = leaseOf(reader, recall);
  return lease?.id !== recall.id || (recall.keepsShared && !lease.isExclusive);
}

export function countsOfLease(lease: DirectoryLease | undefined): LeaseCounts {
  if (lease === undefined) return noCounts;
  const [untrusted, exclusive] = [Number(lease.isUntrusted), Number(lease.isExclusive)];
  const recalled = Number(lease.recall !== undefined);
  const wide = Number(lease.isWide === true);
  return { all: 1, trusted: 1 - untrusted, untrusted, wide, exclusive, recalled };
}

/**
 * Adds, replaces or (with undefined) deletes a lease. `uid` is given if an ordinary user acquires it.
 * The session's first lease decides its user.
 */
export function putLease(
  state: StateWriter,
  { directory, session }: LeaseName,
  lease: DirectoryLease | undefined,
  uid?: number,
): void {
  const before = countsOfLease(leaseOf(state, { directory, session }));
  const after = countsOfLease(lease);
  const changed = (counts: LeaseCounts): LeaseCounts => ({
    all: counts.all + after.all - before.all,
    trusted: counts.trusted + after.trusted - before.trusted,
    untrusted: counts.untrusted + after.untrusted - before.untrusted,
    wide: counts.wide + after.wide - before.wide,
    exclusive: counts.exclusive + after.exclusive - before.exclusive,
    recalled: counts.recalled + after.recalled - before.recalled,
  });
  const change = changed(noCounts);
  leaseSet.put(state, directoryLeasesKey(directory), session, lease);
  putCounts(state, directory, changed(countsOn(state, directory)));
  if (change.all !== 0 || change.exclusive !== 0) {
    const item = lease && { directory, isExclusive: lease.isExclusive };
    heldSet.put(state, heldDirectoriesKey(session), directory, item);
  }
  const held = state.read(holdings, holdingsKey(session));
  const [counts, user] = [changed(held?.counts ?? noCounts), held === undefined ? uid : held.user];
  if (counts.all === 0) state.delete(holdingsKey(session));
  else state.write(holdings, holdingsKey(session), { counts, user });

  const added = ({ count, sessions }: LeaseSummary | UserHoldings) => ({
    count: count + change.all,
    sessions: sessions + Number(counts.all > 0) - Number(held !== undefined),
  });
  const old = leaseSummaryOf(state);
  const summary = { ...added(old), recalled: old.recalled + change.recalled };
  if (summary.count === 0) state.delete(leaseSummaryKey);
  else state.write(leaseSummary, leaseSummaryKey, summary);
  if (user === undefined) return;
  const own = holdingsOfUser(state, user);
  const heldSince = own.count === 0 ? lease!.id : own.heldSince;
  if (uid !== undefined)
    putMark(state, directory, { user, after: Math.max(own.recalledAt, heldSince) as Position });
  if (change.all === 0 && change.exclusive === 0) return;
  const ofUser = { ...own, ...added(own), heldSince, exclusive: own.exclusive + change.exclusive };
  if (ofUser.sessions !== own.sessions)
    sessionSet.put(state, userSessionsKey(user), session, counts.all > 0 ? session : undefined);
  if (ofUser.count === 0) state.delete(userHoldingsKey(user));
  else state.write(userHoldings, userHoldingsKey(user), ofUser);
}
