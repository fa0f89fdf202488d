/**
 * RPC handlers that persist dirty data before a clean shutdown. See `rpc/flush.ts` for the client.
 */
import { waitAtMost } from "../../lib/clock.ts";
import pMap from "p-map";
import { type InodeId, type WorkerId, rootInodeId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { pollUntil } from "../../lib/retry/retry.ts";
import type { DirtyFiles, FlushProgress } from "../../rpc/protocol/durability.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import type { Inode } from "../state/core/model.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";
import {
  inodeOf,
  isMemoryOnlyFile,
  mountsOf,
  nextId,
  pathOf,
  sessionOf,
  workersOf,
} from "../state/core/queries.ts";
import { blockFileOf, liveHoldersOf } from "../state/core/block-file-queries.ts";
import { isQueuedBy } from "../state/core/op-queries.ts";
import type { StateReader } from "../metastore/types.ts";
import type { ListingSources } from "../writeback/status/listing.ts";
import { explainOp } from "../writeback/status/reasons.ts";
import { listingSourcesOf } from "./writeback.ts";
import {
  countObsoleteStaging,
  filesHeldBy,
  pendingWritebackOpsPage,
  sessionPages,
  stagedFiles,
} from "../reads/listings.ts";
import { type MasterParts, confirmedLeader } from "./context.ts";
import { partsOf } from "../replication/target-replicas.ts";
import { treeBarrier } from "./lease-barrier.ts";
import { isPersisted } from "../state/core/file-states.ts";

const filesPerEntry = 64;
/** Maximum write-back operations scanned per mount for a progress report, to keep polling cheap. */
const maxCounted = 2000;
const handOffConcurrency = 8;
/** Shorter than the deadline of the call. */
const hiddenFilesWaitMs = 5000;
const maxExamples = 5;
const sessionsPerPage = 1000;

export function serveFlush(server: RpcServer, parts: MasterParts): void {
  const { metastore, proposer, registry, locations } = parts;

  server.handle(masterApi.beginFlush, async ({ worker }, { signal }) => {
    const leader = await confirmedLeader(parts, signal);
    await treeBarrier(parts, rootInodeId, signal);
    await untilSessionsClosed(parts, signal);
    const batch: { kind: "persist"; inode: InodeId }[] = [];
    for await (const file of dirtyFilesOf(metastore, worker, signal)) {
      // A pending file with no active writer needs no `persist` command, because its write-back was
      // queued when the last write ended.
      const isQueued = file.writeback.kind === "queued" && file.lease === undefined;
      if (!isMemoryOnlyFile(file) && !isQueued) batch.push({ kind: "persist", inode: file.id });
      if (batch.length === filesPerEntry) await proposer.propose(batch.splice(0), signal);
    }
    // The results are ignored: if `persist` is rejected for a file, the file stays dirty and the
    // `dirtyFiles` RPC reports it.
    if (batch.length > 0) await proposer.propose(batch, signal);
    // Retry failed write-back operations now instead of waiting for their backoff.
    for (const { id } of mountsOf(metastore)) leader.writeback.retryNow(id);
    return { lastOp: nextId(metastore, "WritebackOp") - 1 };
  });

  server.handle(masterApi.flushProgress, async ({ lastOp = Infinity }, { signal }) => {
    const leader = await confirmedLeader(parts, signal);
    leader.hurryWriteback();
    return await progressOf(listingSourcesOf(parts, leader), lastOp);
  });

  server.handle(masterApi.dirtyFiles, async ({ worker }, { signal }) => {
    await confirmedLeader(parts, signal);
    // Respond to the waiting heartbeats now. The responses tell workers which replicas are already
    // persisted, so that they do not save those to disk when they shut down.
    registry.releasePolls();
    return await summarize(metastore, dirtyFilesOf(metastore, worker, signal));
  });

  server.handle(masterApi.obsoleteStaging, async (_request, { signal }) => {
    const { leftovers } = await confirmedLeader(parts, signal);
    const count = await countObsoleteStaging(metastore);
    // This is then the last call of a cluster's flush.
    if (count === 0) await waitAtMost(hiddenFilesWaitMs, leftovers.beforeStop(), parts.clock);
    return { count };
  });

  server.handle(masterApi.handOff, async ({ worker }, { signal }) => {
    const { replicas } = await confirmedLeader(parts, signal);
    const result = { copied: 0, failed: 0 };
    const handOff = async ({ id }: Inode) => {
      for (const part of await partsOf(metastore, locations, id)) {
        if (part.holders.some((holder) => holder !== worker)) continue;
        // Wait for any copy of this block file that the replicator has already started, for example
        // to a worker that just restarted.
        await replicas.copier.settled(id, part.writeId);
        const now = blockFileOf(metastore, id, part.writeId);
        const isNew = (holder: WorkerId) => holder !== worker && !part.leaving.includes(holder);
        if (now === undefined || liveHoldersOf(metastore, now).some(isNew)) continue;
        await replicas.copier.addHolder(id, part, { bytesPerSecond: undefined, signal }).then(
          () => result.copied++,
          () => result.failed++,
        );
      }
    };
    await pMap(dirtyFilesOf(metastore, worker, signal), handOff, {
      concurrency: handOffConcurrency,
    });
    return result;
  });
}

/**
 * Waits for sessions that are closing to finish. A session with many open files closes in several
 * steps, and each step may queue more write-back operations.
 */
async function untilSessionsClosed(
  { metastore: reader, clock }: MasterParts,
  signal: AbortSignal,
): Promise<void> {
  for await (const page of sessionPages(reader, sessionsPerPage)) {
    for (const { id } of page) {
      const isClosed = () => sessionOf(reader, id)?.closing !== true;
      await pollUntil(policies.localPoll, { clock, signal }, isClosed);
    }
  }
}

/**
 * Yields each unpersisted file that has data on `worker`. Without a worker, covers all workers and
 * the data spilled to the UFS.
 */
async function* dirtyFilesOf(
  reader: StateReader,
  worker: WorkerId | undefined,
  signal: AbortSignal,
): AsyncGenerator<Inode, void> {
  const seen = new Set<InodeId>();
  const sources =
    worker === undefined
      ? [...workersOf(reader).map(({ id }) => filesHeldBy(reader, id)), stagedFiles(reader)]
      : [filesHeldBy(reader, worker)];
  for (const files of sources) {
    for await (const inode of files) {
      signal.throwIfAborted();
      const file = inodeOf(reader, inode);
      if (file === undefined || isPersisted(file) || seen.has(inode)) continue;
      seen.add(inode);
      if (pathOf(reader, inode) !== undefined) yield file;
    }
  }
}

async function summarize(reader: StateReader, files: AsyncIterable<Inode>): Promise<DirtyFiles> {
  const none = () => ({ files: 0, bytes: 0, examples: [] as string[] });
  const summary = { unpersisted: none(), mustCache: none() };
  for await (const file of files) {
    const count = isMemoryOnlyFile(file) ? summary.mustCache : summary.unpersisted;
    count.files++;
    count.bytes = Math.min(count.bytes + file.size, Number.MAX_SAFE_INTEGER);
    if (count.examples.length < maxExamples) count.examples.push(pathOf(reader, file.id) ?? "");
  }
  return summary;
}

async function progressOf(sources: ListingSources, lastOp: number): Promise<FlushProgress> {
  const { reader, queue: writeback } = sources;
  let shown: WritebackOp | undefined;
  const total = { operations: 0, bytes: 0, more: false, isActive: false };
  let error: string | undefined;
  for (const mount of mountsOf(reader)) {
    if (mount.pendingOps === 0) continue;
    const page = await pendingWritebackOpsPage(reader, mount.id, {
      after: undefined,
      limit: maxCounted,
    });
    const ops = page.filter((op) => isQueuedBy(op, lastOp));
    total.more ||= ops.length === maxCounted;
    total.operations += ops.length === maxCounted ? mount.pendingOps : ops.length;
    for (const op of ops) {
      const { id, action, failed } = op;
      const progress = writeback.progressOf(mount.id, id);
      if (action.kind === "persist") total.bytes += action.size;
      total.isActive ||= progress?.isInFlight === true;
      const own = failed?.error ?? progress?.error;
      if (shown === undefined || (error === undefined && own !== undefined)) shown = op;
      error ??= own;
    }
  }
  const waitsFor = shown && `operation ${shown.id} ${explainOp(sources, shown).wait.detail}`;
  return { ...total, bytes: Math.min(total.bytes, Number.MAX_SAFE_INTEGER), error, waitsFor };
}
