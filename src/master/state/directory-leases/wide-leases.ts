/**
 * A wide lease on a directory also covers its subdirectories, as if each had a shared lease. A reader
 * of a few files in each of many directories then needs one grant.
 *
 * It reaches only one level down. A change then checks one more row, and writers elsewhere in the
 * bucket never meet it. It leaves out mount points, and the subdirectories that writers use.
 *
 * Invariant: while a session has a wide lease, no other session's request ends the coverage of a
 * subdirectory without recalling that lease.
 */
import type { InodeId, SessionId } from "../../../lib/ids.ts";
import type { LeaseRecall } from "../../../rpc/protocol/directory-leases.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, patchInternal } from "../context/context.ts";
import type { Inode } from "../core/model.ts";
import { inodeOf } from "../core/queries.ts";
import { contendedClasses, mayHaveBans } from "./bans.ts";
import type { Claim } from "./claims.ts";
import { leaseOf, recallOf } from "./table.ts";
import { countsOn } from "./tree.ts";

/** Returns the directory whose wide leases cover this one. Those that writers use have none. */
export function wideParentOf(reader: PointReader, inode: Inode | undefined): InodeId | undefined {
  if (inode?.kind !== "directory" || inode.mountPoint) return undefined;
  if (inode.createdAtMs !== undefined || inode.isContended === true) return undefined;
  return countsOn(reader, inode.id).exclusive > 0 ? undefined : inode.link?.parent;
}

/** Returns whether a wide lease of a session other than `session` covers the directory. */
export function hasOtherWideHolders(
  reader: PointReader,
  inode: Inode,
  session: SessionId,
): boolean {
  const directory = wideParentOf(reader, inode);
  const count = directory === undefined ? 0 : countsOn(reader, directory).wide;
  if (count !== 1) return count > 1;
  return leaseOf(reader, { directory: directory!, session })?.isWide !== true;
}

/**
 * After a client's request has run, exempts the directories that it changed from future wide leases,
 * if those have just been recalled. A job that writes checkpoints beside its data recalls them once.
 */
export function exemptContended(context: Context, claims: readonly Claim[]): void {
  const { state, session, clusterTimeMs } = context;
  if (session === 0 || !mayHaveBans(state, clusterTimeMs)) return;
  for (const directory of changedDirectories(claims)) {
    const parent = wideParentOf(state, inodeOf(state, directory));
    if (parent === undefined || countsOn(state, parent).wide > 0) continue;
    if (contendedClasses(state, parent, clusterTimeMs).includes("wide"))
      patchInternal(context, directory, { isContended: true });
  }
}

/**
 * Returns recalls for the wide leases that a blocked request's session shares with others, since they
 * would prevent `exemptContended`. The request must not wait for them: their release may wait for it.
 */
export function ownWideRecalls(
  { state, session }: Context,
  claims: readonly Claim[],
): LeaseRecall[] {
  return claims.flatMap(({ directory, against }) => {
    const isShared = against === "wide" && countsOn(state, directory).wide > 1;
    const own = isShared ? leaseOf(state, { directory, session }) : undefined;
    return own?.isWide === true ? recallOf(own, false) : [];
  });
}

export function changedDirectories(claims: readonly Claim[]): Set<InodeId> {
  return new Set(claims.flatMap(({ directory, against }) => (against === "all" ? directory : [])));
}
