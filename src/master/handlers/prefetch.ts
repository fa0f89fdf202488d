/** The RPC handler that loads files into worker caches before a client reads them. */
import type { Infer } from "../../lib/codec/schema.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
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
import { requireAccess, requireReachable } from "../auth/read-permissions.ts";
import { hasAtMost, partitionsAfter } from "../reads/partition-walk.ts";
import type { Inode } from "../state/core/model.ts";
import { inodeOf, may, mountOf, primaryLinkOf, workerOf } from "../state/core/queries.ts";
import { type Authorized, existingInode, type MasterParts, type MasterServer } from "./context.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";

const partitionsPerCall = 32;
const partitionBytesPerCall = 128 * 1024 * 1024;

type Request = Authorized<Infer<typeof masterApi.prefetch.request>>;

export function servePrefetch(server: MasterServer, parts: MasterParts): void {
  const { metastore } = parts;

  server.handle(masterApi.prefetch, async (request, { signal }) => {
    const { files, workers, caller } = request;
    const { bulkLoader, layouts } = await parts.leader(signal);
    const maxFileBytes = files === undefined ? maxPartitionBytes : maxBulkFileBytes;
    const zone = workers[0] && workerOf(metastore, workers[0])?.cacheZone;
    const load = { caller, signal, maxFileBytes, isPrefetch: true, zone };
    const isAllowed = (inode: InodeId) => {
      const file = inodeOf(metastore, inode);
      if (file === undefined) return false;
      const mayRead =
        file.attributesPending === true || may(metastore, caller, file, permission.read);
      return mayRead && layouts.cacheFlagsOf(inode).cache !== false;
    };
    const wantedOf = (inodes: readonly InodeId[]) =>
      bulkLoader.uncached(inodes.filter(isAllowed), load);
    const chosen = files
      ? await wantedOf(smallFilesOf(parts, files, caller))
      : await partitionsOf(parts, request, wantedOf, signal);
    if (chosen === undefined) return { loaded: [], isDeclined: false, isSparse: true };
    const done = new Set((await bulkLoader.load(chosen, load)).map(({ id }) => id));
    const loaded = chosen
      .filter(({ id }) => done.has(id))
      .map(({ id, size }) => ({ inode: id, size }));
    // Readers may have loaded the others meanwhile.
    const others = chosen.flatMap(({ id }) => (done.has(id) ? [] : id));
    const isMost = ({ length }: readonly unknown[]) => length > chosen.length / 2;
    return {
      loaded,
      isDeclined: isMost(others) && isMost(await wantedOf(others)),
      isSparse: false,
    };
  });
}

function smallFilesOf(
  { metastore }: MasterParts,
  { directory, inodes }: NonNullable<Request["files"]>,
  caller: Actor,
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
  wantedOf: (inodes: readonly InodeId[]) => Promise<Inode[]>,
  signal: AbortSignal,
): Promise<Inode[] | undefined> {
  if (partitions?.samples.length !== partitionSamples) {
    const reason = `expected files or ${partitionSamples} samples`;
    throw new WeirError("InvalidArgument", `Cannot prefetch: ${reason}`);
  }
  const { metastore } = parts;
  const { samples, after, reads, maxBytes } = partitions;
  const { observer } = await parts.leader(signal);
  for (const inode of [after, ...samples]) requireReachable(metastore, caller, inode, "first");
  const mount = mountOf(metastore, existingInode(metastore, after).mountId);
  // Do not prefetch from a local UFS: its latency is so low that prefetching gains little.
  if (mount === undefined || mount.uri.startsWith("file:")) return [];
  const load = (directory: InodeId) =>
    Promise.all([
      observer.loadAttributes([directory], signal),
      observer.loadFirstPage(directory, signal),
    ]);
  const walk = { reader: metastore, caller, load };
  if (!(await hasAtMost(walk, samples, reads * filesPerRead))) return undefined;
  const chosen: Inode[] = [];
  let leftBytes = Math.min(maxBytes, partitionBytesPerCall);
  const candidates: InodeId[] = [];
  let candidateBytes = 0;
  /** Returns false once the call's limits are reached. */
  const choose = async () => {
    candidateBytes = 0;
    for (const file of await wantedOf(candidates.splice(0))) {
      if ((leftBytes -= file.size) < 0 || chosen.push(file) === partitionsPerCall) return false;
    }
    return true;
  };
  for await (const { id, size } of partitionsAfter(walk, after, samples)) {
    if (!isPartitionSize(size) || samples.includes(id)) continue;
    // Walk no further than necessary, because the walk lists directories in the UFS.
    candidateBytes += size;
    const isEnough = chosen.length + candidates.push(id) >= partitionsPerCall;
    if ((isEnough || candidateBytes > leftBytes) && !(await choose())) return chosen;
  }
  await choose();
  return chosen;
}
