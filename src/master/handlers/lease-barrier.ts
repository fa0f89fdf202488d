/**
 * A client with an exclusive directory lease may have changes that it has not sent to the masters
 * yet. This module makes other clients' reads recall the lease and wait for those changes. Only the
 * leader can recall a lease, so a follower throws `NotLeader` when a recall is needed.
 */
import type { InodeId, SessionId } from "../../lib/ids.ts";
import type { LeaseRecall } from "../../rpc/protocol/directory-leases.ts";
import type { CallContext } from "../../rpc/tcp/calls.ts";
import { abortable } from "../runtime/signals.ts";
import { maxRecallsPerEntry, readClaims, recallsFor } from "../state/directory-leases/claims.ts";
import { hasOtherHolders } from "../state/directory-leases/table.ts";
import { type MasterParts, withLateBarrier, withReadBarrier } from "./context.ts";
import { undefinedOn } from "../../lib/errors.ts";

interface Read {
  readonly consistency: "linearizable" | "stale";
  readonly holder?: SessionId | undefined;
}

/**
 * The inode being read, or a function that returns the inodes. A function is called again after
 * each lease recall, since a path may then resolve differently.
 */
type Target = InodeId | (() => readonly InodeId[]);

/**
 * Recalls other clients' exclusive directory leases that cover `target`, and waits for their
 * deferred changes. Returns undefined if there are no such leases. Call it after `readBarrier`.
 */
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
  // If the journal's disk is full, let the read proceed without the recall. The lease holder could
  // not commit its changes anyway.
  return recall(parts, recalls, true, call.signal).then(
    () => leaseBarrier(parts, request, target, call),
    undefinedOn("DiskFull"),
  );
}

/**
 * Calls `read` once this master is as up to date as the request demands, and other clients have
 * committed their deferred changes to the target. `isCold` predicts that it loads from the UFS.
 */
export function withBarriers<T>(
  parts: MasterParts,
  request: Read & { readonly target: Target; readonly isCold?: boolean },
  call: CallContext,
  read: () => T | Promise<T>,
): T | Promise<T> {
  const run = () => leaseBarrier(parts, request, request.target, call)?.then(read) ?? read();
  if (request.isCold === true && request.consistency !== "stale")
    return withLateBarrier(parts, call, run);
  return withReadBarrier(parts, request.consistency, call, run);
}

/**
 * Recalls the exclusive directory leases in a subtree, and waits until their holders have committed
 * their deferred changes.
 */
export async function treeBarrier(
  parts: MasterParts,
  directory: InodeId,
  signal: AbortSignal,
): Promise<void> {
  const claim = { directory, isTree: true, against: "exclusive" } as const;
  const recalls = recallsFor(parts.metastore, [claim], undefined);
  if (recalls.length > 0) await recall(parts, recalls, false, signal);
  if (recalls.length === maxRecallsPerEntry) await treeBarrier(parts, directory, signal);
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
