/** Loads from the UFS the metadata that a namespace read depends on. */
import type { InodeId } from "../../../lib/ids.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import type { CallContext } from "../../../rpc/tcp/calls.ts";
import type { Found } from "../../state/core/queries.ts";
import type { PathToLoad } from "../../ufs-sync/paths/load.ts";
import { findLoading, pendingIn } from "../../ufs-sync/resolve.ts";
import type { PathOptions } from "../../state/namespace/path-walk.ts";
import { hasPendingAttributes } from "../../state/writeback/pending-attributes.ts";
import { existingInode, freshSinceOf, type MasterParts, noInode, waitForUfs } from "../context.ts";
import { nameOfCleanFile } from "../../ufs-sync/write-checks.ts";

export function isForWriting(access = 0): boolean {
  return (access & permission.write) !== 0;
}

/**
 * Syncs a file with the UFS before it is opened for writing.
 * @throws WeirError `NotFound` if the sync unlinked it; the caller must look up the path again
 */
export async function revalidateOpened(
  parts: MasterParts,
  inode: InodeId,
  signal: AbortSignal,
): Promise<void> {
  if (nameOfCleanFile(parts.metastore, inode) === undefined) return;
  const { observer } = await parts.leader(signal);
  if (!(await waitForUfs(parts, signal, observer.writeChecks.checkOpened(inode, signal))))
    throw noInode(inode);
}

/** Loads the UFS metadata that `find` depends on, then passes its result to `respond`. */
export function whenLoaded<T>(
  parts: MasterParts,
  find: () => Found,
  call: CallContext,
  respond: (found: Found) => T,
  whole?: PathToLoad & PathOptions,
): T | Promise<T> {
  const found = find();
  if (isLoaded(found)) return respond(found);
  return waitForUfs(parts, call.signal, known(parts, find, call.signal, whole)).then(respond);
}

export function known(
  parts: MasterParts,
  find: () => Found,
  signal: AbortSignal,
  whole?: PathToLoad & PathOptions,
): Promise<Found> {
  const sources = {
    observer: async () => (await parts.leader(signal)).observer,
    freshSinceMs: (id: InodeId) => freshSinceOf(parts, existingInode(parts.metastore, id)),
  };
  return findLoading(sources, find, signal, whole);
}

function isLoaded(found: Found): boolean {
  return pendingIn(found) === undefined && (found.found || found.unloaded === undefined);
}

export function isColdAtLeader(parts: MasterParts, find: () => Found): boolean {
  return parts.leading() !== undefined && !isLoaded(find());
}

/** Loads the inodes' missing attributes from the UFS. Only the leader can load them. */
export async function loadAttributes(
  parts: MasterParts,
  inodes: readonly InodeId[],
  signal: AbortSignal,
): Promise<void> {
  if (!inodes.some((inode) => hasPendingAttributes(parts.metastore, inode))) return;
  await waitForUfs(
    parts,
    signal,
    (await parts.leader(signal)).observer.loadAttributes(inodes, signal),
  );
}
