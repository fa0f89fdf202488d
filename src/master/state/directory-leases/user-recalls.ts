/**
 * Recalls all leases of an ordinary user with one notification per session. A change of a whole tree
 * does this if the tree has too many such leases for one log entry. It then waits for one timeout,
 * and not for the release of each lease.
 *
 * Downgrades and the leases of trusted mounts are still recalled in rounds. Recalling all trusted
 * mounts instead would let any user empty their caches.
 *
 * Invariants
 * 1. No client trusts a lease that is older than its user's `endedAt`. The row of such a lease stays
 *    until it is released or recalled like any other.
 * 2. A user has at most one open recall, so that new ones cannot keep a request waiting.
 */
import type { SessionId } from "../../../lib/ids.ts";
import type { LeaseRecall } from "../../../rpc/protocol/directory-leases.ts";
import type { PointReader, StateWriter } from "../../metastore/types.ts";
import type { Context } from "../context/context.ts";
import { userHoldingsKey } from "../core/keys.ts";
import { type Claim, maxRecallsPerEntry, recallsFor } from "./claims.ts";
import { holdingsOfUser, isAnswered, sessionsOfUser, userHoldings, userRecallOf } from "./table.ts";
import { marksOn } from "./tree.ts";

/** Returns the leases, and the users as a whole, that are in the way of `claims`. */
export function conflictsOf(
  reader: PointReader,
  claims: readonly Claim[],
  own: SessionId | undefined,
): { recalls: LeaseRecall[]; users: number[] } {
  const recalls = recallsFor(reader, claims, own);
  if (recalls.length < maxRecallsPerEntry) return { recalls, users: [] };
  const isOfUsers = ({ isTree, against }: Claim) =>
    isTree && (against === "untrusted" || against === "all");
  const trees = claims.filter(isOfUsers);
  const ofUsers = trees.map((tree): Claim => ({ ...tree, against: "untrusted" }));
  if (recallsFor(reader, ofUsers, own).length < maxRecallsPerEntry) return { recalls, users: [] };
  const users = [...new Set(trees.map(({ directory }) => directory))]
    .flatMap((directory) => marksOn(reader, directory))
    .filter(({ user, after }) => {
      const { count, endedAt, heldSince } = holdingsOfUser(reader, user);
      return count > 0 && after >= Math.max(endedAt, heldSince);
    })
    .map(({ user }) => user);
  const others = claims.flatMap((claim): Claim[] => {
    if (!isOfUsers(claim)) return [claim];
    if (claim.against === "untrusted") return [];
    // An exclusive row that stayed could be acquired again, even if the new policy forbids that.
    return (["trusted", "exclusive"] as const).map((against) => ({ ...claim, against }));
  });
  return { recalls: recallsFor(reader, others, own), users: [...new Set(users)] };
}

/**
 * Starts a recall for each user who has none open, while the log entry has space. Returns one open
 * recall per user to wait for.
 */
export function recallUsers(
  { state, notes, position }: Context,
  users: readonly number[],
): LeaseRecall[] {
  const { leaseRecalls } = notes.changes;
  return users.flatMap((user) => {
    const held = holdingsOfUser(state, user);
    // The user's only leases were granted by the request, which has been rolled back since.
    if (held.count === 0) return [];
    if (held.recalledAt === held.endedAt) {
      if (leaseRecalls.length >= maxRecallsPerEntry) return [];
      state.write(userHoldings, userHoldingsKey(user), { ...held, recalledAt: position });
      for (const session of sessionsOfUser(state, user))
        leaseRecalls.push(userRecallOf(state, session)!);
    }
    const [session] = sessionsOfUser(state, user);
    return userRecallOf(state, session!)!;
  });
}

/** Records that a user recall has timed out. */
export function endUserRecall(state: StateWriter, recall: LeaseRecall): void {
  const { user, id } = recall;
  if (user === undefined || isAnswered(state, recall)) return;
  state.write(userHoldings, userHoldingsKey(user), { ...holdingsOfUser(state, user), endedAt: id });
}
