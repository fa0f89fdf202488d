/**
 * Makes reads wait until exclusive holders have committed what they deferred. Only the leader can
 * recall a lease, so a follower throws `NotLeader` if one is in the way.
 */
import type { InodeId, SessionId } from "../../lib/ids.ts";
import type { LeaseRecall } from "../../rpc/protocol/directory-leases.ts";
import type { CallContext } from "../../rpc/transport/server.ts";
import { abortable } from "../runtime/signals.ts";
import { readClaims, recallsFor } from "../state/directory-leases/claims.ts";
import { hasOtherHolders } from "../state/directory-leases/table.ts";
import { type MasterParts, withReadBarrier } from "./context.ts";
import { undefinedOn } from "../../lib/errors.ts";

interface Read {
  readonly consistency: "linearizable" | "stale";
  readonly holder?: SessionId | undefined;
}

/** An inode, or a function for inodes that can change when a holder commits, such as a path's. */
type Target = InodeId | (() => readonly InodeId[]);

/** Call this after the read barrier. Returns undefined if there is nothing to wait for. */
export function leaseBarrier(
  parts: MasterParts,
  request: Read,
  target: Target,
  call: Pick<CallContext, "signal">,
): Promise<void> | undefined {
  const { metastore } = parts;
  const { consistency, holder } = request;
  if (consistency === "stale" || !hasOtherHolders(metastore, holder)) return undefined;
  const claims = readClaims(metastore, typeof target === "function" ? target() : [target]);
  const recalls = recallsFor(metastore, claims, holder);
  if (recalls.length === 0) return undefined;
  // Reads continue while the journal is full. The holder could not commit anything then.
  return recall(parts, recalls, true, call.signal).then(
    () => leaseBarrier(parts, request, target, call),
    undefinedOn("DiskFull"),
  );
}

/** Calls `read` behind the read barrier and the lease barrier. */
export function withBarriers<T>(
  parts: MasterParts,
  request: Read & { readonly target: Target },
  call: CallContext,
  read: () => T | Promise<T>,
): T | Promise<T> {
  return withReadBarrier(
    parts,
    request.consistency,
    call,
    () => leaseBarrier(parts, request, request.target, call)?.then(read) ?? read(),
  );
}

/** Waits for the commit of everything that was deferred in a subtree before the read barrier. */
export async function treeBarrier(
  parts: MasterParts,
  directory: InodeId,
  signal: AbortSignal,
): Promise<void> {
  const claim = { directory, isTree: true, against: "exclusive" } as const;
  const recalls = recallsFor(parts.metastore, [claim], undefined);
  if (recalls.length > 0) await recall(parts, recalls, false, signal);
}

async function recall(
  parts: MasterParts,
  recalls: readonly LeaseRecall[],
  isContended: boolean,
  signal: AbortSignal,
): Promise<void> {
  const { leases, leaderTerm } = await parts.leader(signal);
  await abortable(leases.recall(recalls, isContended), signal, "Cannot recall a directory lease");
  if (leaderTerm.signal.aborted) throw parts.leadership.error();
}
