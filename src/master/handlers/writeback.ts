/** RPC handlers for inspecting pending write-back. Only the leader knows its progress. */
import type { WritebackOpId } from "../../lib/ids.ts";
import type { WritebackEntry } from "../../rpc/protocol/master/storage.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { type Mount, type WritebackOp } from "../state/core/model.ts";
import {
  inodeOf,
  mountOf,
  mountsOf,
  pathOf,
  persistOpOf,
  statusOf,
  writebackOpOf,
} from "../state/core/queries.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import { pendingWritebackOpsPage } from "../reads/listings.ts";
import { pendingChangesAt } from "../writeback/pending-changes.ts";
import type { WritebackProgress } from "../writeback/queue.ts";
import { confirmedLeader, type MasterParts, type MasterServer, noInode } from "./context.ts";
import { treeBarrier } from "./lease-barrier.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import { requireAccess, requireSuperuser } from "../auth/read-permissions.ts";
import { WeirError } from "../../lib/errors.ts";
import type { RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { nearestValue } from "../state/core/path-policies.ts";

/**
 * A response lists at most `maxPageSize` operations. To fill it, the handler reads `pageLength`
 * rows at a time and gives up after `maxScanned` rows.
 */
const maxPageSize = 1000;
const pageLength = 500;
const maxScanned = 20_000;
/** Each pause adds to the latency of a conditional write. The client asks again after a second. */
const conditionalPoll: RetryPolicy = { firstMs: 5, maxMs: 5, attempts: 200 };

export function serveWriteback(server: MasterServer, parts: MasterParts): void {
  const { metastore, leadership } = parts;

  server.handle(masterApi.writeback, async (request, { signal }) => {
    const { after, onlyFailed, limit, caller } = request;
    requireSuperuser(caller, "Cannot list write-back operations");
    const { writeback: queue } = await confirmedLeader(parts, signal);
    const now = leadership.clusterTimeMs();
    const writeback: WritebackEntry[] = [];
    const max = Math.min(limit, maxPageSize);
    let left = maxScanned;
    // Sort by id so that mounts added between pages come last.
    const mounts = mountsOf(metastore).sort((a, b) => a.id - b.id);
    for (const mount of mounts) {
      if (after !== undefined && mount.id < after.mountId) continue;
      let last = after?.mountId === mount.id ? after.op : undefined;
      for (;;) {
        const page = await pendingWritebackOpsPage(metastore, mount.id, {
          after: last,
          limit: pageLength,
        });
        for (const op of page) {
          if (writeback.length >= max || left-- <= 0)
            return { writeback, next: { mountId: mount.id, op: last ?? (0 as WritebackOpId) } };
          last = op.id;
          if (onlyFailed && op.failed === undefined) continue;
          const at = pathOf(metastore, mount.root) ?? "/";
          writeback.push(
            pendingWritebackOf(op, { mount, at, now, progress: queue.progressOf(mount.id, op.id) }),
          );
        }
        if (page.length < pageLength) break;
      }
    }
    return { writeback, next: undefined };
  });

  server.handle(masterApi.awaitConditional, async ({ inode }, { signal }) => {
    await confirmedLeader(parts, signal);
    for (const retry = new Retry(conditionalPoll, { clock: parts.clock, signal }); ; ) {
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
    };
  });
}

function pendingWritebackOf(
  { id, action, failed, queuedMs }: WritebackOp,
  at: {
    readonly mount: Mount;
    readonly at: string;
    readonly now: number;
    readonly progress: WritebackProgress | undefined;
  },
): WritebackEntry {
  const { progress } = at;
  return {
    op: id,
    mountId: at.mount.id,
    mount: at.at,
    kind: action.kind,
    path: action.kind === "rename" ? action.from : action.path,
    to: action.kind === "rename" ? action.to : undefined,
    state: failed !== undefined ? "failed" : progress?.isInFlight === true ? "inFlight" : "waiting",
    attempts: failed?.attempts ?? progress?.attempts ?? 0,
    error: failed?.error ?? progress?.error,
    ageMs: queuedMs === undefined ? undefined : Math.max(0, at.now - queuedMs),
  };
}
