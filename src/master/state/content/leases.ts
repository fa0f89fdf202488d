/**
 * Write leases. A lease gives one session the right to change a file under one write id.
 *
 * Invariants
 * 1. `lease/<session>/<inode>` exists if and only if that session has the inode's lease.
 * 2. `recall/<inode>` exists if and only if the lease is recalled, so any leader can expire it.
 */
import type { InodeId, WriteId } from "../../../lib/ids.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import { retireBlockFile, retireInode } from "./block-files.ts";
import { type Context, requireWritable, patchInternal, refuse } from "../core/context.ts";
import { leaseKey, recallKey } from "../core/keys.ts";
import { type Inode, presence } from "../core/model.ts";
import { inodeOf, isOpen } from "../core/queries.ts";
import { isEntryFull, persistByWriteType } from "../writeback/queue.ts";

/** Requires a regular file. */
export function requireFile(inode: Inode): void {
  if (inode.kind === "directory") refuse("IsDirectory", "directories have no content");
  if (inode.kind !== "file") refuse("InvalidArgument", `a ${inode.kind} has no content`);
}

/** Grants or reuses the session's lease. Fails with `LeaseConflict` if another session has it. */
export function grantLease(context: Context, id: InodeId): WriteId {
  const inode = inodeOf(context.state, id)!;
  const { session } = context;
  requireFile(inode);
  requireWritable(context, inode);
  if (session === 0) refuse("InvalidArgument", "a write lease needs a session");
  if (inode.lease?.session === session) return inode.lease.writeId;
  requireNoOtherLease(context, inode);
  if (inode.lease !== undefined) endLease(context, id);
  const writeId = context.position as number as WriteId;
  patchInternal(context, id, { lease: { session, writeId } });
  context.state.put(leaseKey(session, id), presence);
  return writeId;
}

/** Returns the initial lease of a new file. The caller must also store its `leaseKey`. */
export function firstLease(context: Context): NonNullable<Inode["lease"]> {
  const { session } = context;
  if (session === 0) refuse("InvalidArgument", "a write lease needs a session");
  return { session, writeId: context.position as number as WriteId };
}

/** Fails with `LeaseConflict`, and recalls the lease, if another open session holds it. */
export function requireNoOtherLease(context: Context, inode: Inode): void {
  const holder = inode.lease?.session;
  if (holder === undefined || holder === context.session || !isOpen(context.state, holder)) return;
  refuse("LeaseConflict", `session ${holder} is writing the file`, (after) => {
    recall(after, inode.id);
  });
}

/** Notifies the lease holder that another session is waiting. Keeps the first recall's time. */
function recall(context: Context, id: InodeId): void {
  const lease = inodeOf(context.state, id)?.lease;
  if (lease === undefined || lease.recalledAtMs !== undefined) return;
  patchInternal(context, id, { lease: { ...lease, recalledAtMs: context.clusterTimeMs } });
  context.state.put(recallKey(id), presence);
  context.notes.changes.recalled.push(id);
}

/**
 * Revokes a recalled lease that was not released in time. Does nothing if the lease has changed, or
 * if the log entry's work budget is spent; in that case the leader tries again.
 */
export function fenceLease(context: Context, command: CommandOf<"fenceLease">): CommandResult {
  if (isEntryFull(context)) return { ok: true };
  const lease = inodeOf(context.state, command.inode)?.lease;
  if (lease?.writeId === command.writeId && lease.recalledAtMs !== undefined) {
    endLease(context, command.inode);
  }
  return { ok: true };
}

/** Ends the lease. Committed data is persisted per the write type; the rest is discarded. */
export function endLease(
  context: Context,
  id: InodeId,
  { continues }: { readonly continues?: boolean | undefined } = {},
): void {
  const { lease } = inodeOf(context.state, id)!;
  if (lease === undefined) return;
  context.state.delete(leaseKey(lease.session, id));
  if (lease.recalledAtMs !== undefined) context.state.delete(recallKey(id));
  patchInternal(context, id, { lease: undefined });
  retireBlockFile(context, id, lease.writeId);
  if (continues !== true) persistByWriteType(context, id);
  retireInode(context, id);
}
