/**
 * Write leases. A lease gives one session the exclusive right to change a file, and a write id that
 * identifies the data it writes. If another session wants to write, it joins the file's queue
 * (lease-queue.ts) and the lease is recalled: its holder is asked to release it.
 *
 * Invariant: the row `lease/<session>/<inode>` exists if and only if that session has the inode's
 * lease.
 */
import type { InodeId, WriteId } from "../../../lib/ids.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import { retireBlockFile, retireInode } from "../extents/block-files.ts";
import {
  type Context,
  requireWritable,
  patchInternal,
  refuse,
  patchInode,
  transition,
} from "../context/context.ts";
import { draftOf } from "../core/file-states.ts";
import { leaseKey, uploadLeaseKey } from "../core/keys.ts";
import { type Inode, presence } from "../core/model.ts";
import { inodeOf } from "../core/queries.ts";
import { blockFileInodeOf, blockFileOf } from "../core/block-file-queries.ts";
import { isEntryFull, persistByWriteType } from "../writeback/queue.ts";
import { nearestValue } from "../core/path-policies.ts";
import { patchPrevious, previousOf } from "../extents/previous-content.ts";
import { indexPartLease, requireLeasable } from "../multipart/parts.ts";
import { endTurn, passTurn, requireTurn } from "./lease-queue.ts";
import { noteAbandoned } from "../cluster/abandoned-writes.ts";

/** Rejects the command unless the inode is a regular file. */
export function requireFile(inode: Inode): void {
  if (inode.kind === "directory") refuse("IsDirectory", "directories have no content");
  if (inode.kind !== "file") refuse("InvalidArgument", `a ${inode.kind} has no content`);
}

export function refuseRolledBack(): never {
  return refuse("Stale", "a failed overwrite was rolled back meanwhile; open the file again");
}

export function refuseMerged(): never {
  return refuse("Stale", "it has turned out to be a hard link of another file; open it again");
}

/** Grants or reuses the session's lease. Fails as `requireTurn` does. */
export function grantLease(context: Context, id: InodeId): WriteId {
  const inode = inodeOf(context.state, id)!;
  const { session } = context;
  requireFile(inode);
  requireWritable(context, inode);
  requireLeasable(context, inode);
  if (inode.isRolledBack === true) refuseRolledBack();
  if (inode.isMerged === true) refuseMerged();
  if (session === 0) refuse("InvalidArgument", "a write lease needs a session");
  if (inode.lease?.session === session) return inode.lease.writeId;
  requireTurn(context, inode);
  if (inode.lease !== undefined) endLease(context, id);
  const writeId = context.position as number as WriteId;
  patchInternal(context, id, {
    lease: { session, writeId },
  });
  context.state.put(leaseKey(session, id), presence);
  // The close of an overwritten file was not its last.
  if (draftOf(inode)?.closedVersion !== undefined && draftOf(inode)?.session === session)
    transition(context, id, { kind: "draftClosed", closedVersion: undefined });
  endTurn(context, inode);
  indexPartLease(context, inode, writeId);
  if (inode.writeType === undefined && context.usage.tree.defaults > 0) {
    // A file from the UFS has no write type yet. It must keep being written back.
    const writeType = nearestValue(context.state, id, "writeType");
    if (writeType === "CACHE_THROUGH" || writeType === "THROUGH")
      patchInode(context, id, { writeType });
  }
  return writeId;
}

/** Returns the initial lease of a new file. The caller must also store its `leaseKey`. */
export function firstLease(context: Context): NonNullable<Inode["lease"]> {
  const { session } = context;
  if (session === 0) refuse("InvalidArgument", "a write lease needs a session");
  return { session, writeId: context.position as number as WriteId };
}

/** Guards a command that changes a file without taking its lease. Fails as `requireTurn` does. */
export function requireNoOtherLease(context: Context, inode: Inode): void {
  requireTurn(context, inode);
  endTurn(context, inode);
}

/**
 * Revokes a lease whose holder was asked to release it and did not do so in time. Does nothing if
 * the lease has changed since. Also does nothing if the current log entry has already queued too
 * many write-back operations; the leader then sends the command again.
 */
export function fenceLease(context: Context, command: CommandOf<"fenceLease">): void {
  if (isEntryFull(context)) return;
  const lease = inodeOf(context.state, command.inode)?.lease;
  if (lease?.writeId === command.writeId && lease.recalledAtMs !== undefined) {
    endLease(context, command.inode);
  }
}

/**
 * Ends a file's write lease. Uncommitted data is discarded. Committed data is queued for write-back
 * as the file's write type requires, unless `continues` says that the writer has more to write.
 */
export function endLease(
  context: Context,
  id: InodeId,
  { continues }: { readonly continues?: boolean | undefined } = {},
): void {
  const file = inodeOf(context.state, id)!;
  const { lease } = file;
  if (lease === undefined) return;
  context.state.delete(leaseKey(lease.session, id));
  patchInternal(context, id, { lease: undefined });
  passTurn(context, file, continues === true);
  if (previousOf(file) !== undefined) patchPrevious(context, id, { flushedAt: context.wallTime });
  const { writeId, sealedOn: holders } = lease;
  const inode = blockFileInodeOf(file);
  if (inode !== id) context.state.delete(uploadLeaseKey(inode, writeId));
  if (lease.session !== context.session) {
    const size = blockFileOf(context.state, inode, writeId)?.size ?? 0;
    noteAbandoned(context, writeId, { inode, size });
  }
  retireBlockFile(context, inode, writeId);
  // Workers keep a leased block file even if it has spilled.
  if (holders) context.notes.events.push({ kind: "holdersReleased", inode, writeId, holders });
  if (continues !== true) persistByWriteType(context, id);
  retireInode(context, id);
}
