/** The RPC handler that loads files into worker caches before a client reads them. */
import type { Infer } from "../../lib/codec/schema.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import {
  creditRatio,
  filesPerRead,
  isPartitionSize,
  maxBulkFileBytes,
  maxBulkLoadFiles,
  maxPartitionBytes,
  minCreditRatio,
  partitionSamples,
} from "../../rpc/protocol/bulk-reads.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { requireAccess, requireReachable } from "../auth/read-permissions.ts";
import { partitionsAfter, spanOf } from "../reads/partition-walk.ts";
import type { Inode } from "../state/core/model.ts";
import { inodeOf, may, mountOf, primaryLinkOf, workerOf } from "../state/core/queries.ts";
import {
  type Authorized,
  existingInode,
  type MasterParts,
  type MasterServer,
  readBarrier,
} from "./context.ts";
import { listedLayouts } from "./access/block-tokens.ts";
import { leaseBarrier } from "./lease-barrier.ts";
import type { CallContext } from "../../rpc/tcp/calls.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import { cacheFlagsOf } from "../reads/layouts.ts";

const partitionsPerCall = 32;
const partitionBytesPerCall = 128 * 1024 * 1024;

type Request = Authorized<Infer<typeof masterApi.prefetch.request>>;

interface Choice {
  readonly chosen: Inode[];
  readonly isLimited?: boolean;
}

export function servePrefetch(server: MasterServer, parts: MasterParts): void {
  const { metastore } = parts;

  server.handle(masterApi.prefetch, async (request, call) => {
    const { signal } = call;
    const { files, workers, caller } = request;
    const { bulkLoader } = await parts.leader(signal);
    const maxFileBytes = files === undefined ? maxPartitionBytes : maxBulkFileBytes;
    const zone = workers[0] && workerOf(metastore, workers[0])?.cacheZone;
    const load = { caller, signal, maxFileBytes, isPrefetch: true, zone };
    const isAllowed = (inode: InodeId) => {
      const file = inodeOf(metastore, inode);
      if (file === undefined) return false;
      const mayRead =
        file.attributesPending === true || may(metastore, caller, file, permission.read);
      return mayRead && cacheFlagsOf(metastore, inode).cache !== false;
    };
    const wantedOf = (inodes: readonly InodeId[], options?: { isExact: boolean }) =>
      bulkLoader.uncached(inodes.filter(isAllowed), load, options);
    const { chosen, isLimited = false }: Choice = files
      ? { chosen: await wantedOf(smallFilesOf(parts, files, caller)) }
      : await partitionsOf(parts, request, wantedOf, signal);
    const done = new Set((await bulkLoader.load(chosen, load)).map(({ id }) => id));
    const loaded = chosen
      .filter(({ id }) => done.has(id))
      .map(({ id, size }) => ({ inode: id, size }));
    // Readers may have loaded the others meanwhile.
    const others = chosen.flatMap(({ id }) => (done.has(id) ? [] : id));
    const isMost = ({ length }: readonly unknown[]) => length > chosen.length / 2;
    return {
      loaded,
      isDeclined: isMost(others) && isMost(await wantedOf(others, { isExact: true })),
      isLimited,
      located: await locate(parts, request, call),
    };
  });
}

/** Returns the attributes and layouts of the small files, which saves the client a listing. */
async function locate(parts: MasterParts, { files, caller, holder }: Request, call: CallContext) {
  // With these, a client could read the files without a trace in the audit log.
  if (files === undefined || parts.config.security.audit.fileOperations) return undefined;
  const read = { consistency: "linearizable", caller, holder } as const;
  await readBarrier(parts, read.consistency, call);
  await leaseBarrier(parts, read, files.directory, call);
  const { appliedIndex } = parts.metastore;
  // Check again, because rights and names may have changed during the load.
  const entries = smallFilesOf(parts, files, caller).map((inode) => ({
    status: { inode, kind: existingInode(parts.metastore, inode).kind },
  }));
  return { appliedIndex, ...(await listedLayouts(parts, entries, read, call)) };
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

/** Returns the next partitions, unless the client has read too little of the data set. */
async function partitionsOf(
  parts: MasterParts,
  { partitions, caller }: Request,
  wantedOf: (inodes: readonly InodeId[]) => Promise<Inode[]>,
  signal: AbortSignal,
): Promise<Choice> {
  if (partitions?.samples.length !== partitionSamples) {
    const reason = `expected files or ${partitionSamples} samples`;
    throw new WeirError("InvalidArgument", `Cannot prefetch: ${reason}`);
  }
  const { metastore } = parts;
  const { samples, after, reads, readBytes, unreadBytes, maxBytes } = partitions;
  const { observer } = await parts.leader(signal);
  for (const inode of [after, ...samples]) requireReachable(metastore, caller, inode, "first");
  const mount = mountOf(metastore, existingInode(metastore, after).mountId);
  // Do not prefetch from a local UFS: its latency is so low that prefetching gains little.
  if (mount === undefined || capabilitiesOf(mount).usesSystemCalls) return { chosen: [] };
  const load = (directory: InodeId) =>
    Promise.all([
      observer.loadAttributes([directory], signal),
      observer.loadFirstPage(directory, signal),
    ]);
  const loadTree = (top: InodeId) => observer.loadTree(top, caller, signal);
  const walk = { reader: metastore, caller, load, loadTree };
  const span = await spanOf(walk, samples, reads * filesPerRead);
  if (span === undefined) return { chosen: [] };
  const ratio = span.isInOrder ? minCreditRatio : creditRatio({ reads, files: span.files });
  const chosen: Inode[] = [];
  let leftBytes = Math.min(maxBytes, ratio * readBytes - unreadBytes, partitionBytesPerCall);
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
    if ((isEnough || candidateBytes > leftBytes) && !(await choose())) break;
  }
  await choose();
  return { chosen, isLimited: leftBytes < 0 };
}
