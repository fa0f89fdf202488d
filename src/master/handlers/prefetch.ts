/** The RPC handler that loads files into worker caches before a client reads them. */
import { byRendezvous } from "../../lib/rendezvous.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import {
  filesPerRead,
  isPartitionSize,
  maxBulkFileBytes,
  maxBulkLoadFiles,
  maxPartitionBytes,
  partitionSamples,
} from "../../rpc/protocol/bulk-reads.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import { requireAccess, requireReachable } from "../auth/read-permissions.ts";
import { hasAtMost, partitionsAfter } from "../reads/partition-walk.ts";
import { inodeOf, may, mountOf, primaryLinkOf } from "../state/core/queries.ts";
import { existingInode, type MasterParts } from "./context.ts";

const partitionsPerCall = 32;
const partitionBytesPerCall = 128 * 1024 * 1024;

type Request = Infer<typeof masterApi.prefetch.request>;

export function servePrefetch(server: RpcServer, parts: MasterParts): void {
  const { metastore } = parts;

  server.handle(masterApi.prefetch, async (request, { signal }) => {
    const { files, workers, caller } = request;
    const { bulkLoader, layouts } = await parts.leader(signal);
    const maxFileBytes = files === undefined ? maxPartitionBytes : maxBulkFileBytes;
    const isWanted = (inode: InodeId) => {
      const file = inodeOf(metastore, inode);
      if (file === undefined || !bulkLoader.isLoadable(file, maxFileBytes)) return false;
      const mayRead =
        file.attributesPending === true || may(metastore, caller, file, permission.read);
      return mayRead && layouts.cacheFlagsOf(inode).cache !== false;
    };
    const chosen = files
      ? smallFilesOf(parts, files, caller).filter(isWanted)
      : await partitionsOf(parts, request, isWanted, signal);
    if (chosen === undefined) return { loaded: [], isDeclined: false, isSparse: true };
    const batches = new Map<WorkerId | undefined, InodeId[]>();
    for (const inode of chosen) {
      const [worker] = byRendezvous(workers, inode, 0);
      batches.set(worker, [...(batches.get(worker) ?? []), inode]);
    }
    const load = { caller, signal, maxFileBytes, isPrefetch: true };
    const results = await Promise.all(
      Array.from(batches, ([id, inodes]) => bulkLoader.load(inodes, id ? [id] : [], load)),
    );
    const sizes = new Map(results.flat().map(({ id, size }) => [id, size]));
    const loaded = chosen
      .filter((id) => sizes.has(id))
      .map((inode) => ({ inode, size: sizes.get(inode)! }));
    return {
      loaded,
      isDeclined: chosen.filter(isWanted).length > chosen.length / 2,
      isSparse: false,
    };
  });
}

function smallFilesOf(
  { metastore }: MasterParts,
  { directory, inodes }: NonNullable<Request["files"]>,
  caller: Request["caller"],
): InodeId[] {
  const operation = `Cannot prefetch files of directory ${directory}`;
  if (inodes.length > maxBulkLoadFiles) {
    const reason = `expected at most ${maxBulkLoadFiles} files`;
    throw new WeirError("InvalidArgument", `${operation}: ${reason}`);
  }
  requireReachable(metastore, caller, directory, "any");
  const needed = permission.read | permission.execute;
  requireAccess(metastore, caller, existingInode(metastore, directory), needed, operation);
  return [...new Set(inodes)].filter((id) => primaryLinkOf(metastore, id)?.parent === directory);
}

/** Returns the next partitions, or undefined if the client has read too little of the data set. */
async function partitionsOf(
  parts: MasterParts,
  { partitions, caller }: Request,
  isWanted: (inode: InodeId) => boolean,
  signal: AbortSignal,
): Promise<InodeId[] | undefined> {
  if (partitions?.samples.length !== partitionSamples) {
    const reason = `expected files or ${partitionSamples} samples`;
    throw new WeirError("InvalidArgument", `Cannot prefetch: ${reason}`);
  }
  const { metastore } = parts;
  const { samples, after, reads, maxBytes } = partitions;
  const { attributes, loader } = await parts.leader(signal);
  for (const inode of [after, ...samples]) requireReachable(metastore, caller, inode, "first");
  const mount = mountOf(metastore, existingInode(metastore, after).mountId);
  // Do not prefetch from a local UFS: its latency is so low that prefetching gains little.
  if (mount === undefined || mount.uri.startsWith("file:")) return [];
  const load = (directory: InodeId) =>
    Promise.all([attributes.load([directory], signal), loader.loadFirstPage(directory, signal)]);
  const walk = { reader: metastore, caller, load };
  if (!(await hasAtMost(walk, samples, reads * filesPerRead))) return undefined;
  const chosen: InodeId[] = [];
  let leftBytes = Math.min(maxBytes, partitionBytesPerCall);
  for await (const { id, size } of partitionsAfter(walk, after, samples)) {
    if (!isPartitionSize(size) || samples.includes(id) || !isWanted(id)) continue;
    if ((leftBytes -= size) < 0 || chosen.push(id) === partitionsPerCall) break;
  }
  return chosen;
}
