/**
 * Tells a client which of its directory leases covers the result of a lookup, and until when the name
 * needs no comparison with the UFS. This takes no log entry, so any master can do it.
 *
 * Invariant: a cover is computed from the same state as the status that it comes with.
 */
import type { InodeId, SessionId } from "../../lib/ids.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import { type Cover, maxRenewedNames } from "../../rpc/protocol/directory-leases.ts";
import type { LookupCover } from "../../rpc/protocol/master/namespace.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import type { Principal } from "../../security/principal.ts";
import { isKnownOwner } from "./access/session-owners.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Inode } from "../state/core/model.ts";
import { inodeOf, lookup, may, statusOf } from "../state/core/queries.ts";
import { leaseOf } from "../state/directory-leases/table.ts";
import { wideParentOf } from "../state/directory-leases/wide-leases.ts";
import { withDataSet } from "../state/core/data-sets.ts";
import type { MasterParts } from "./context.ts";
import { isAudited, lifetimesOf } from "./directory-leases.ts";
import { isPersisted } from "../state/core/file-states.ts";

interface Lookup {
  readonly parent: InodeId;
  readonly name: string;
  readonly caller: Actor;
  readonly holder?: SessionId | undefined;
  readonly withCover?: { readonly expired: readonly string[] } | undefined;
  /** The client has not seen the directory, and needs its status to choose a lease. */
  readonly needsParent?: boolean;
}

/** Returns what a client needs to cache `inode`, which its lookup has found, under a lease. */
export function lookupCoverOf(
  parts: MasterParts,
  { parent, name, caller, holder, withCover, needsParent = false }: Lookup,
  inode: Inode,
  principal: Principal,
): LookupCover | undefined {
  if (withCover === undefined || holder === undefined || isAudited(parts)) return undefined;
  if (inode.link?.name !== name || !isKnownOwner(parts, principal, holder)) return undefined;
  const { metastore } = parts;
  const own = coverOf(parts, holder, inode);
  const directory = inodeOf(metastore, parent)!;
  if (own === undefined && !needsParent && leaseFor(metastore, holder, directory) === undefined)
    return undefined;
  // Only a caller who may list the directory above learns the parent's name.
  const above = directory.link && inodeOf(metastore, directory.link.parent);
  const isNamed = above && may(metastore, caller, above, permission.read | permission.execute);
  const ofParent = isNamed === true ? coverOf(parts, holder, directory) : undefined;
  return {
    own,
    parentStatus: withDataSet(metastore, statusOf(directory)),
    parentLink: ofParent && { ...directory.link!, cover: ofParent },
    renewed: withCover.expired.slice(0, maxRenewedNames).flatMap((each) => {
      const child = lookup(metastore, inode.id, each, caller);
      const cover = child.found ? coverOf(parts, holder, child.inode) : undefined;
      return cover === undefined ? [] : [{ name: each, cover }];
    }),
  };
}

function coverOf(parts: MasterParts, session: SessionId, inode: Inode): Cover | undefined {
  const { metastore } = parts;
  const { link } = inode;
  if (link === undefined || !isSettled(inode)) return undefined;
  const parent = inodeOf(metastore, link.parent);
  const isDirectory = inode.kind === "directory";
  // A loaded directory has its status cached with its listing, where the feed keeps it current.
  const isAboveOnly = isDirectory && inode.loaded;
  const lease = parent && leaseFor(metastore, session, isDirectory ? inode : parent, isAboveOnly);
  if (lease === undefined) return undefined;
  const { freshForMs } = lifetimesOf(parts, parent!, link.name);
  return freshForMs === 0 ? undefined : { lease, freshForMs };
}

/** Clients do not watch a covered inode, so it must not be about to change without a recall. */
function isSettled(inode: Inode): boolean {
  if (inode.attributesPending === true) return false;
  if (!isPersisted(inode)) return inode.mountPoint;
  return inode.kind === "directory" || (inode.nlink === 1 && inode.lease === undefined);
}

/** Returns where the session has a lease that covers `directory`. */
function leaseFor(
  reader: PointReader,
  session: SessionId,
  directory: Inode,
  isAboveOnly = false,
): InodeId | undefined {
  const heldOn = (id: InodeId | undefined) => {
    const lease = id === undefined ? undefined : leaseOf(reader, { directory: id, session });
    return lease?.recall === "release" ? undefined : lease;
  };
  const own = heldOn(isAboveOnly ? undefined : directory.id);
  if (own !== undefined) return own.directory;
  const above = heldOn(wideParentOf(reader, directory));
  return above?.isWide === true ? above.directory : undefined;
}
