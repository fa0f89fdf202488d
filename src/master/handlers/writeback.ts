/** RPC handlers for inspecting pending write-back. Only the leader knows its progress. */
import type { InodeId } from "../../lib/ids.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { LeaderServices } from "../leader/leader-services.ts";
import { inodeOf, mountOf, mountsOf, statusOf } from "../state/core/queries.ts";
import { persistOpOf, writebackOpOf } from "../state/core/op-queries.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import { pendingChangesAt } from "../writeback/pending-changes.ts";
import { oldestChangeMs } from "../writeback/status/backlog-age.ts";
import { describeWait, type ListingSources, listWriteback } from "../writeback/status/listing.ts";
import { confirmedLeader, type MasterParts, type MasterServer, noInode } from "./context.ts";
import { treeBarrier } from "./lease-barrier.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import { requireAccess, requireReachable, requireSuperuser } from "../auth/read-permissions.ts";
import { WeirError } from "../../lib/errors.ts";
import type { RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { nearestValue } from "../state/core/path-policies.ts";

/** Each pause adds to the latency of a conditional write. The client asks again after a second. */
const conditionalPoll: RetryPolicy = { firstMs: 5, maxMs: 5, attempts: 200 };

export function serveWriteback(server: MasterServer, parts: MasterParts): void {
  const { metastore, leadership } = parts;

  const topOf = (inode: InodeId, caller: Actor) => {
    const top = inodeOf(metastore, inode);
    if (top === undefined) throw noInode(inode);
    requireReachable(metastore, caller, inode, "first");
    return top;
  };

  server.handle(masterApi.writeback, async (request, { signal }) => {
    requireSuperuser(request.caller, "Cannot list write-back operations");
    const sources = listingSourcesOf(parts, await confirmedLeader(parts, signal));
    return await listWriteback(sources, { ...request, top: undefined });
  });

  server.handle(masterApi.writebackAt, async (request, { signal }) => {
    const { inode, caller, after } = request;
    const leader = await confirmedLeader(parts, signal);
    topOf(inode, caller);
    if (after === undefined) await treeBarrier(parts, inode, signal);
    const top = topOf(inode, caller);
    return await listWriteback(listingSourcesOf(parts, leader), { ...request, top });
  });

  server.handle(masterApi.writebackWait, async ({ inode, caller }, { signal }) => {
    const sources = listingSourcesOf(parts, await confirmedLeader(parts, signal));
    return { waitsFor: await describeWait(sources, { top: topOf(inode, caller), caller }) };
  });

  server.handle(masterApi.writebackBacklog, async (_request, { signal }) => {
    const { writeback } = await confirmedLeader(parts, signal);
    return {
      count: mountsOf(metastore).reduce((sum, { pendingOps }) => sum + pendingOps, 0),
      oldestMs: await oldestChangeMs(metastore, parts.clock.wallMs(), writeback),
    };
  });

  server.handle(masterApi.awaitConditional, async ({ inode }, { signal }) => {
    await confirmedLeader(parts, signal);
    for (const retry = new Retry(conditionalPoll, { clock: parts.clock, signal }); ;) {
      const file = inodeOf(metastore, inode);
      if (file?.conditional === undefined) throw noInode(inode);
      const outcome = file.conditional;
      if (outcome.state !== "pending" || retry.isLast) {
        return { appliedIndex: metastore.appliedIndex, status: statusOf(file), outcome };
      }
      await retry.pause();
      signal.throwIfAborted();
    }
  });

  server.handle(masterApi.pendingChanges, async (request, { signal }) => {
    const leader = await confirmedLeader(parts, signal);
    const { inode, lastOp, name, caller } = request;
    // A path would reveal names in directories that the caller may not search.
    if (name?.includes("/") === true) {
      throw new WeirError("InvalidArgument", `Cannot use "${name}": expected a name, not a path`);
    }
    const directory = name === undefined ? undefined : inodeOf(metastore, inode);
    if (directory !== undefined) {
      requireAccess(metastore, caller, directory, permission.execute, `Cannot use inode ${inode}`);
    } else if (lastOp === undefined) await treeBarrier(parts, inode, signal);
    leader.hurryWriteback();
    return await pendingChangesAt(metastore, leader.writeback, inode, lastOp, name);
  });

  server.handle(masterApi.persistProgress, async ({ inode }, { signal }) => {
    const leader = await confirmedLeader(parts, signal);
    leader.hurryWriteback(inode);
    const queue = leader.writeback;
    const node = inodeOf(metastore, inode);
    // Callers take a missing file for deleted, which counts as success.
    const isUnstored = node?.kind === "file" && node.persistedVersion !== node.version;
    if (isUnstored && mountOf(metastore, node.mountId) === undefined)
      throw new WeirError(
        "Lost",
        `Cannot persist inode ${inode}: a forced unmount has discarded it`,
      );
    // The inode of a recursively deleted file may still exist, but it has no UFS path.
    if (node === undefined || ufsPathOf(metastore, node) === undefined) throw noInode(inode);
    const { mountId, persistedVersion: storedVersion } = node;
    const op = persistOpOf(metastore, node);
    if (op !== undefined) queue.expedite(op);
    const progress = op && queue.progressOf(mountId, op.id);
    const ageMs = Math.max(0, leadership.clusterTimeMs() - (op?.queuedMs ?? 0));
    const isThrottled = parts.leading()?.rateLimits.isThrottled(mountId) === true;
    const tagging = node.properties?.op && writebackOpOf(metastore, node.properties.op);
    return {
      appliedIndex: metastore.appliedIndex,
      status: statusOf(node),
      storedVersion,
      error: op?.failed?.error ?? (progress?.isInFlight === true ? undefined : progress?.error),
      refusal: op?.failed?.code ?? (progress?.isInFlight === true ? undefined : progress?.refusal),
      quietMs: op === undefined || isThrottled ? 0 : Math.min(ageMs, queue.quietMs(mountId)),
      policyWriteType:
        node.kind === "directory" ? nearestValue(metastore, inode, "writeType") : undefined,
      tagging: tagging && {
        writeType: node.writeType ?? nearestValue(metastore, inode, "writeType"),
        failure: tagging.failed?.error,
      },
      lacksWorker: op && (progress?.errorCode === "Lost" || leader.dispatcher.lacksWorker(op.id)),
    };
  });
}

export function listingSourcesOf(parts: MasterParts, leader: LeaderServices): ListingSources {
  const unsent = leader.dispatcher.unsentOps();
  return {
    reader: parts.metastore,
    queue: leader.writeback,
    lacksWorker: (op) => unsent.has(op),
    isThrottled: (mount) => leader.rateLimits.isThrottled(mount),
    // A listing reads pages, and the reasons are those of the moment at which it reaches each.
    get nowMs() {
      return parts.clock.monotonicMs();
    },
    wallMs: parts.clock.wallMs(),
  };
}
