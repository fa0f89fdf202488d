/**
 * Tracks how many extents refer to each unpersisted block file and which workers must store it (its
 * holders). Queues unused block files and inodes for garbage collection.
 *
 * Invariants
 * 1. The key `kept/<worker>/<inode>/<writeId>` exists if and only if the worker is a holder.
 * 2. `short/<holder count>/<inode>/<writeId>` exists if and only if there are too few holders.
 * 3. A block file without references or a lease is in the garbage queue. So is an unlinked inode
 *    that no client has open, unless its content is already reclaimed and recorded jobs still name
 *    it as an input. Queued items are checked again before they are deleted.
 */
import { assert } from "../../../lib/assert.ts";
import type { InodeId, WorkerId, WriteId } from "../../../lib/ids.ts";
import { type Context, patchInternal, refuse } from "../context/context.ts";
import {
  blockFileKey,
  garbageKey,
  holderIndexKey,
  retainedKey,
  underReplicatedKey,
  wholeInode,
} from "../core/keys.ts";
import { type BlockFile, blockFile, type Inode, presence } from "../core/model.ts";
import { inodeOf, workerOf } from "../core/queries.ts";
import { blockFileOf, readingsOf, writerLeaseOf } from "../core/block-file-queries.ts";
import type { StagedObject } from "../../../rpc/protocol/types/layouts.ts";
import type { PointReader } from "../../metastore/types.ts";
import { startClearing } from "./clearing.ts";
import { draftOf } from "../core/file-states.ts";

/**
 * Fails unless `holders`, the workers that store the data, is a non-empty list of registered
 * workers.
 */
export function requireHolders(context: Context, holders: readonly WorkerId[]): void {
  if (holders.length === 0) refuse("InvalidArgument", "no worker holds the data");
  for (const holder of holders) {
    if (workerOf(context.state, holder) === undefined) {
      refuse("InvalidArgument", `no worker ${holder} is registered`);
    }
  }
}

/**
 * Checks the workers on which a writer stored new data. Fails with `Stale` if any is draining or
 * decommissioned, or if all are lost or suspect, so that the writer retries on other workers.
 */
export function requireActiveHolders(context: Context, holders: readonly WorkerId[]): void {
  const all = holders.map((holder) => workerOf(context.state, holder)!);
  const leaving = all.find(({ state, draining }) => state === "gone" || draining === true);
  if (leaving !== undefined) refuse("Stale", `worker ${leaving.id} no longer accepts new data`);
  if (all.every(({ state, isSuspect }) => state === "lost" || isSuspect)) {
    refuse("Stale", `worker ${holders.join(", ")} is lost or does not respond`);
  }
}

export interface BlockFileName {
  readonly inode: InodeId;
  readonly writeId: WriteId;
}

/** Each last holder enlarges the inode, and costs a request on a cache miss. */
const maxLastHolders = 4;

export function lastHoldersOf(holders: readonly WorkerId[]): WorkerId[] | undefined {
  return holders.length === 0 ? undefined : holders.slice(0, maxLastHolders);
}

interface HolderUpdate {
  readonly holders: readonly WorkerId[];
  /** Size of the block file in bytes. */
  readonly size: number;
  /** Desired number of replicas. Undefined keeps the current value. */
  readonly wanted?: number | undefined;
}

/**
 * Records a block file's size and the workers that store it. Returns how many bytes it has grown.
 */
export function setHolders(
  context: Context,
  { inode, writeId }: BlockFileName,
  { holders, size, wanted }: HolderUpdate,
): number {
  const before = blockFileOf(context.state, inode, writeId);
  deleteIndexRows(context, { inode, writeId }, before);
  const version = inodeOf(context.state, inode)?.version;
  const now: BlockFile = {
    references: before?.references ?? 0,
    size: Math.max(before?.size ?? 0, size),
    holders,
    since: before === undefined ? version : before.since,
    until: before?.until,
    wanted: wanted ?? before?.wanted,
  };
  for (const worker of holders) context.state.put(holderIndexKey(worker, inode, writeId), presence);
  if (isUnderReplicated(now))
    context.state.put(underReplicatedKey(holders.length, inode, writeId), presence);
  context.state.write(blockFile, blockFileKey(inode, writeId), now);
  return now.size - (before?.size ?? 0);
}

/**
 * Records that the block file was copied to a temporary (staging) object in the UFS. Workers may
 * then evict their replicas.
 */
export function markStaged(context: Context, name: BlockFileName, staged: StagedObject): void {
  const { inode, writeId } = name;
  const before = blockFileOf(context.state, inode, writeId)!;
  deleteIndexRows(context, name, before);
  context.state.write(blockFile, blockFileKey(inode, writeId), { ...before, holders: [], staged });
  context.notes.events.push({ kind: "holdersReleased", inode, writeId, holders: before.holders });
}

function isUnderReplicated({ holders, wanted = 1, staged }: BlockFile): boolean {
  return staged === undefined && holders.length < wanted;
}

/** Removes a block file from the per-worker index and from the index of under-replicated data. */
function deleteIndexRows(
  context: Context,
  { inode, writeId }: BlockFileName,
  record: BlockFile | undefined,
): void {
  if (record === undefined) return;
  for (const worker of record.holders) context.state.delete(holderIndexKey(worker, inode, writeId));
  if (isUnderReplicated(record))
    context.state.delete(underReplicatedKey(record.holders.length, inode, writeId));
}

/**
 * Adjusts the reference counts of block files and marks those that reach 0 as garbage. References
 * to the UFS object are not counted.
 */
export function addReferences(
  context: Context,
  inode: InodeId,
  deltas: ReadonlyMap<WriteId, number>,
): void {
  for (const [writeId, delta] of deltas) {
    const before = blockFileOf(context.state, inode, writeId);
    if (before === undefined || delta === 0) continue;
    const references = before.references + delta;
    assert(references >= 0, "a block file loses more references than it has");
    // When the last reference is removed, record the first file version that does not use the block
    // file. Only readers of earlier versions can then delay its deletion.
    const until = references > 0 ? undefined : inodeOf(context.state, inode)!.version + 1;
    context.state.write(blockFile, blockFileKey(inode, writeId), { ...before, references, until });
    if (references === 0) retireBlockFile(context, inode, writeId);
  }
}

/** Returns whether the block file has neither references nor a writer. */
function isUnused(reader: PointReader, name: BlockFileName, record: BlockFile, owner?: Inode) {
  return record.references === 0 && writerLeaseOf(reader, name, owner) === undefined;
}

/** Marks the block file as garbage if it is unused. */
export function retireBlockFile(context: Context, inode: InodeId, writeId: WriteId): void {
  const record = blockFileOf(context.state, inode, writeId);
  if (record === undefined || !isUnused(context.state, { inode, writeId }, record)) return;
  putGarbage(context, inode, writeId);
}

/**
 * Queues the inode for garbage collection if it has no links and no client is still reading or
 * writing it.
 */
export function retireInode(context: Context, id: InodeId): void {
  const inode = inodeOf(context.state, id);
  if (inode === undefined || !isInodeUnused(inode)) return;
  putGarbage(context, id, wholeInode);
  // Nobody reads a part, so its block files need not wait for a second grace period.
  if (inode.multipart?.kind === "part" && inode.extentCount > 0) {
    patchInternal(context, id, { cleared: startClearing(context, inode, 0), extentCount: 0 });
  }
}

/** Records that the session has the inode open, so that it survives being unlinked. Idempotent. */
export function holdInode(context: Context, inode: InodeId): void {
  // Only the end of its session would release the hold of a client that has crashed.
  if (context.session === 0) refuse("InvalidArgument", "only a client session can retain a file");
  const key = retainedKey(context.session, inode);
  if (context.state.get(key) !== undefined) return;
  context.state.put(key, presence);
  patchInternal(context, inode, { holds: inodeOf(context.state, inode)!.holds + 1 });
}

export function isInodeUnused(inode: Inode | undefined): boolean {
  return (
    inode?.nlink === 0 &&
    inode.holds === 0 &&
    inode.conditional?.state !== "pending" &&
    inode.lease === undefined &&
    draftOf(inode) === undefined
  );
}

function putGarbage(context: Context, inode: InodeId, writeId: WriteId): void {
  const key = garbageKey({ retiredAtMs: context.clusterTimeMs, inode, writeId });
  context.state.put(key, presence);
  const { events } = context.notes;
  if (events[events.length - 1]?.kind !== "garbageAdded") events.push({ kind: "garbageAdded" });
}

/**
 * Deletes an unreferenced block file. If a client still reads an old file version that needs it,
 * puts it back in the garbage queue instead.
 */
export function reapBlockFile(context: Context, inode: InodeId, writeId: WriteId): void {
  const record = blockFileOf(context.state, inode, writeId);
  const owner = inodeOf(context.state, inode);
  if (record === undefined || !isUnused(context.state, { inode, writeId }, record, owner)) return;
  if (owner !== undefined && isRead(context.state, owner, record))
    putGarbage(context, inode, writeId);
  else dropBlockFile(context, inode, writeId);
}

/** Returns whether a session is reading a version that references the block file. */
export function isRead(
  reader: PointReader,
  owner: Inode,
  { since = 0, until }: BlockFile,
): boolean {
  if (owner.holds === 0) return false;
  const end = until ?? Number.MAX_SAFE_INTEGER;
  return readingsOf(reader, owner.id).some(({ version }) => version >= since && version < end);
}

/**
 * Deletes the block file's record. The workers that store it may then evict their replicas.
 * `isAdopted` means that the file's UFS object takes its write id, so cached data stays valid.
 */
export function dropBlockFile(
  context: Context,
  inode: InodeId,
  writeId: WriteId,
  { isAdopted = false } = {},
): void {
  const record = blockFileOf(context.state, inode, writeId);
  if (record === undefined) return;
  if (record.references > 0) {
    const owner = inodeOf(context.state, inode);
    if (isAdopted) assert(owner?.lease?.writeId !== writeId, "write-back releases an open write");
    else assert(isInodeUnused(owner), "a block file in use is deleted");
  }
  deleteIndexRows(context, { inode, writeId }, record);
  context.notes.events.push({ kind: "holdersReleased", inode, writeId, holders: record.holders });
  if (record.staged && !isAdopted)
    context.notes.events.push({ kind: "objectDropped", inode, writeId });
  context.state.delete(blockFileKey(inode, writeId));
}
