/** RPC handlers that load files into worker caches before a client reads them. */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import {
  isPartitionSize,
  maxBulkLoadFiles,
  maxPartitionBytes,
  partitionSamples,
} from "../../rpc/protocol/bulk-reads.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import { requireAccess, requireReachable } from "../auth/read-permissions.ts";
import { partitionsAfter } from "../reads/partition-walk.ts";
import { mountOf, primaryLinkOf } from "../state/core/queries.ts";
import { existingInode, type MasterParts } from "./context.ts";

const partitionsPerCall = 12;
/**
 * Number of partitions that one worker is asked to prefetch at a time. A worker runs 16 loads at
 * once, so even two such batches leave capacity for reads that clients are waiting on.
 */
const partitionsPerWorker = 6;

export function servePrefetch(server: RpcServer, parts: MasterParts): void {
  const { metastore } = parts;

  server.handle(masterApi.prefetch, async ({ directory, inodes, near, caller }, { signal }) => {
    const operation = `Cannot prefetch files of directory ${directory}`;
    if (Math.max(inodes.length, near.length) > maxBulkLoadFiles) {
      const reason = `expected at most ${maxBulkLoadFiles} files and workers`;
      throw new WeirError("InvalidArgument", `${operation}: ${reason}`);
    }
    const { bulkLoader, layouts } = await parts.leader(signal);
    requireReachable(metastore, caller, directory, "any");
    const needed = permission.read | permission.execute;
    requireAccess(metastore, caller, existingInode(metastore, directory), needed, operation);
    const wanted = [...new Set(inodes)].filter(
      (inode) =>
        primaryLinkOf(metastore, inode)?.parent === directory &&
        layouts.cacheFlagsOf(inode).cache !== false,
    );
    const files = await bulkLoader.load(wanted, near, { caller, signal });
    return { loaded: files.map(({ id }) => id) };
  });

  server.handle(masterApi.prefetchPartitions, async (request, { signal }) => {
    const { samples, after, workers, caller } = request;
    if (samples.length !== partitionSamples || workers.length === 0) {
      const reason = `expected ${partitionSamples} samples and at least one worker`;
      throw new WeirError("InvalidArgument", `Cannot prefetch partitions: ${reason}`);
    }
    const { attributes, bulkLoader, layouts, loader } = await parts.leader(signal);
    for (const inode of [after, ...samples]) requireReachable(metastore, caller, inode, "first");
    const mount = mountOf(metastore, existingInode(metastore, after).mountId);
    // Do not prefetch from a local UFS: its latency is so low that prefetching gains little.
    if (mount === undefined || mount.uri.startsWith("file:")) return { loaded: [] };

    const load = (directory: InodeId) =>
      Promise.all([attributes.load([directory], signal), loader.loadFirstPage(directory, signal)]);
    const chosen: { inode: InodeId; size: number; worker: WorkerId }[] = [];
    const batchOf = (id: WorkerId) =>
      chosen.filter(({ worker }) => worker === id).map(({ inode }) => inode);
    let leftBytes = request.maxBytes;
    for await (const file of partitionsAfter({ reader: metastore, caller, load }, after, samples)) {
      const { id: inode, size } = file;
      if (!isPartitionSize(size) || !bulkLoader.isLoadable(file, maxPartitionBytes)) continue;
      if (samples.includes(inode) || layouts.cacheFlagsOf(inode).cache === false) continue;
      // Pick the worker by the same formula as clients do. A client's read then goes to this worker
      // and shares the load if it is still running.
      const worker = workers[inode % workers.length]!;
      leftBytes -= size;
      if (leftBytes < 0 || batchOf(worker).length === partitionsPerWorker) break;
      if (chosen.push({ inode, size, worker }) === partitionsPerCall) break;
    }
    const batches = [...new Set(chosen.map(({ worker }) => worker))].map((id) =>
      bulkLoader.load(batchOf(id), [id], { caller, signal, maxFileBytes: maxPartitionBytes }),
    );
    const loaded = new Set((await Promise.all(batches)).flat().map(({ id }) => id));
    return { loaded: chosen.filter(({ inode }) => loaded.has(inode)) };
  });
}
