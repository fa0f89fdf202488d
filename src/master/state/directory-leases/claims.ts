/**
 * Finds the directory leases that conflict with an operation. The operation is described by claims,
 * each naming a directory and the kind of lease that must not exist on it.
 */
import type { InodeId, SessionId } from "../../../lib/ids.ts";
import type { LeaseRecall } from "../../../rpc/protocol/directory-leases.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Inode } from "../core/model.ts";
import { inodeOf, shownLinkOf } from "../core/queries.ts";
import { isInClass, leasesOn, recallOf } from "./table.ts";
import { countsOn, type LeaseClass, leaseClasses, leasedIn } from "./tree.ts";

/**
 * Maximum lease recalls per log entry. Limits the time to apply the entry and the size of the
 * notifications. A request that conflicts with more leases recalls them in several rounds.
 */
export const maxRecallsPerEntry = 4096;

export interface Claim {
  readonly directory: InodeId;
  /** Whether leases on the directory's descendants conflict too. */
  readonly isTree: boolean;
  readonly against: LeaseClass;
}

/** Returns the directory whose leases cover an inode's attributes, if there is one. */
export function coveringDirectory(inode: Inode | undefined): InodeId | undefined {
  return inode?.kind === "directory" ? inode.id : inode && shownLinkOf(inode)?.parent;
}

/**
 * Describes the leases that conflict with reading these inodes: exclusive leases on their
 * directories, whose holders may have uncommitted changes.
 */
export function readClaims(reader: PointReader, inodes: readonly InodeId[]): Claim[] {
  return inodes
    .flatMap((id) => coveringDirectory(inodeOf(reader, id)) ?? [])
    .map((directory) => ({ directory, isTree: false, against: "exclusive" }));
}

/** Describes a class of leases on a directory and its descendants. Empty for any other inode. */
export function treeClaims(inode: Inode | undefined, against: LeaseClass): Claim[] {
  return inode?.kind === "directory" ? [{ directory: inode.id, isTree: true, against }] : [];
}

/**
 * Returns up to `maxRecallsPerEntry` leases of sessions other than `own` that conflict with `claims`.
 * Leases that must be released are listed before leases that need only be downgraded to shared.
 */
export function recallsFor(
  reader: PointReader,
  claims: readonly Claim[],
  own: SessionId | undefined,
): LeaseRecall[] {
  const recalls: LeaseRecall[] = [];
  for (const which of leaseClasses) {
    for (const directory of leasedDirectories(reader, claims, which)) {
      for (const lease of leasesOn(reader, directory)) {
        if (lease.session === own || !isInClass(lease, which)) continue;
        if (recalls.push(recallOf(lease, which === "exclusive")) === maxRecallsPerEntry)
          return recalls;
      }
    }
  }
  return recalls;
}

/** Yields each directory that is claimed against a class of leases, and has any, once. */
function* leasedDirectories(reader: PointReader, claims: readonly Claim[], which: LeaseClass) {
  const [seen, roots] = [new Set<InodeId>(), new Set<InodeId>()];
  for (const { directory, isTree, against } of claims) {
    if (against !== which || roots.has(directory)) continue;
    if (isTree) roots.add(directory);
    else if (countsOn(reader, directory)[which] === 0) continue;
    for (const id of isTree ? leasedIn(reader, directory, which) : [directory]) {
      if (!seen.has(id)) yield id;
      seen.add(id);
    }
  }
}
