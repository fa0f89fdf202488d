/** RPC handlers that report capacity and usage, and free cached data. */
import { WeirError } from "../../../lib/errors.ts";
import { type InodeId, rootInodeId } from "../../../lib/ids.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { Actor, WriteType } from "../../../rpc/protocol/namespace.ts";
import { inodeCount, inodeOf, mountOf, workersOf } from "../../state/core/queries.ts";
import { garbageSize } from "../../gc/garbage-size.ts";
import { tightestQuotas } from "../../state/policies/quotas.ts";
import { surplusReplicas } from "../../replication/target-replicas.ts";
import { existingInode, type MasterParts, type MasterServer, readBarrier } from "../context.ts";
import { dropReplicas, dropUnlessSilent } from "../../replication/cached-replicas.ts";
import { describeFile, requireReachable, requireAccess } from "../../auth/read-permissions.ts";
import { nearestValue } from "../../state/core/path-policies.ts";
import { isPersisted } from "../../state/core/file-states.ts";
import { loadAttributes } from "./loading.ts";

const noQuotas: ReturnType<typeof tightestQuotas> = { bytes: undefined, inodes: undefined };

export function serveSpace(server: MasterServer, parts: MasterParts): void {
  const { metastore } = parts;

  server.handle(masterApi.free, async ({ inode, caller }, { signal }) => {
    await readBarrier(parts, "linearizable", { signal });
    if (caller !== "superuser") await loadAttributes(parts, [inode], signal);
    const node = existingInode(metastore, inode);
    requireAccess(metastore, caller, node, permission.write, `Cannot free inode ${inode}`);
    const blockFiles = await dropCached(parts, caller, inode, signal);
    return { blockFiles };
  });

  server.handle(masterApi.statFs, async ({ inode, caller, writeType }, { signal }) => {
    await readBarrier(parts, "linearizable", { signal });
    if (inode !== undefined) requireReachable(metastore, caller, inode, "any");
    const { bytes, inodes } = inode === undefined ? noQuotas : tightestQuotas(metastore, inode);
    const space =
      bytes === undefined
        ? await spaceAt(parts, { inode, writeType }, signal)
        : { capacityBytes: bytes.limit, usedBytes: bytes.used };
    return {
      ...space,
      cache: inode === undefined ? await cacheContents(parts) : undefined,
      inodes: inodes?.used ?? inodeCount(metastore),
      freeInodes: inodes && Math.max(0, inodes.limit - inodes.used),
      freeQuotaBytes: bytes && Math.max(0, bytes.limit - bytes.used),
    };
  });
}

/** Drops a file's surplus cached replicas and returns how many were dropped. */
async function dropCached(
  parts: MasterParts,
  caller: Actor,
  inode: InodeId,
  signal: AbortSignal,
): Promise<number> {
  const { metastore } = parts;
  const file = existingInode(metastore, inode);
  if (file.kind !== "file") return 0;
  if (!isPersisted(file)) {
    throw new WeirError(
      "InvalidArgument",
      `Cannot free ${describeFile(metastore, caller, inode)}: its content is not in the UFS yet`,
    );
  }
  const leader = await parts.leader(signal);
  return await dropUnlessSilent(
    (replicas) => dropReplicas(leader.dispatcher, replicas, signal),
    parts.registry,
    await surplusReplicas(leader.caches, file),
  );
}

async function cacheContents({ metastore, registry }: MasterParts) {
  const sum = { pinnedBytes: 0, dirtyBytes: 0, cachedBytes: 0 };
  const live = workersOf(metastore).flatMap(({ id, state }) => (state === "live" ? id : []));
  for (const id of live) {
    for (const [index, { pinnedBytes, dirtyBytes }] of registry.heldBytes(id).entries()) {
      sum.pinnedBytes += pinnedBytes;
      sum.dirtyBytes += dirtyBytes;
      sum.cachedBytes += Math.max(0, registry.usedBytes(id)[index]! - pinnedBytes - dirtyBytes);
    }
  }
  if (sum.dirtyBytes === 0) return { ...sum, deletedBytes: 0, hasMoreDeleted: false };
  // A worker learns that data was deleted only once its grace period is over.
  const garbage = await garbageSize(metastore);
  const garbageBytes = live.reduce((total, id) => total + (garbage.bytes.get(id) ?? 0), 0);
  const deletedBytes = Math.min(garbageBytes, sum.dirtyBytes);
  const dirtyBytes = sum.dirtyBytes - deletedBytes;
  return { ...sum, dirtyBytes, deletedBytes, hasMoreDeleted: garbage.isPartial && dirtyBytes > 0 };
}

/**
 * Returns capacity and usage for statfs. Only data that cannot be evicted counts as used. The
 * capacity is that of the workers' tiers, unless files written at `inode` can overflow to a UFS; it
 * is then based on the free space of that UFS.
 */
async function spaceAt(
  parts: MasterParts,
  {
    inode,
    writeType,
  }: { readonly inode: InodeId | undefined; readonly writeType: WriteType | undefined },
  signal: AbortSignal,
): Promise<{ capacityBytes: number; usedBytes: number }> {
  const { metastore, registry } = parts;
  const tiers = { capacityBytes: 0, usedBytes: 0 };
  for (const worker of workersOf(metastore).filter(({ state }) => state === "live")) {
    for (const { quotaBytes } of worker.tiers) tiers.capacityBytes += quotaBytes;
    tiers.usedBytes += registry.dirtyBytes(worker.id);
  }
  // Report no usage if all files are persisted. Any dirty bytes that workers still report belong to
  // superseded versions, which are reclaimed when the space is needed.
  const dirtyBytes = inodeOf(metastore, rootInodeId)?.usage?.unpersistedBytes ?? 0;
  if (dirtyBytes === 0) tiers.usedBytes = 0;
  const at = inode === undefined ? undefined : inodeOf(metastore, inode);
  const mount = at && mountOf(metastore, at.mountId);
  if (at === undefined || mount === undefined) return tiers;
  if ((nearestValue(metastore, at.id, "writeType") ?? writeType) === "MUST_CACHE") return tiers;
  const usedBytes = Math.min(tiers.usedBytes, dirtyBytes);
  const { ufsFreeSpace } = await parts.leader(signal);
  return { capacityBytes: Math.max(usedBytes, await ufsFreeSpace.bytesOf(mount)), usedBytes };
}
