/**
 * Block files of content that is in no store: how many extents name each, who keeps it, and when it becomes garbage. The
 * same for inodes that no name leads to.
 *
 * Invariants
 * 1. `kept/<worker>/<inode>/<writeId>` exists exactly for the holders in `blockFile/<inode>/<writeId>`.
 * 2. `short/<number of holders>/<inode>/<writeId>` exists exactly for those with fewer holders than wanted.
 * 3. A block file without references, whose write lease is over, has a garbage key; so has an inode without names, holds
 *    and lease, unless it is hollow and has readers. A garbage key alone proves nothing: reaping looks again.
 */
import type { InodeId, WorkerId, WriteId } from "../../../lib/ids.ts";
import { type Context, patchUnseen, refuse } from "../core/context.ts";
import {
  blockFileKey,
  garbageKey,
  keptKey,
  retainedKey,
  shortKey,
  wholeInode,
} from "../core/keys.ts";
import { type BlockFile, blockFile, type Inode, presence } from "../core/model.ts";
import { blockFileOf, inodeOf, readingsOf, workerOf } from "../core/queries.ts";
import type { StagedObject } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";

/** Refuses holders that are none: none at all, or workers that are not known. */
export function needHolders(context: Context, holders: readonly WorkerId[]): void {
  if (holders.length === 0) refuse("InvalidArgument", "no worker keeps the bytes");
  for (const holder of holders) {
    if (workerOf(context.state, holder) === undefined) {
      refuse("InvalidArgument", `no worker ${holder} is registered`);
    }
  }
}

/**
 * Refuses holders that leave, or that are all lost: who wrote there did not know it yet, and is to write to others (`Stale`).
 * So a worker that is drained gets no new duty, and nothing is acknowledged that nobody has.
 */
export function needStaying(context: Context, holders: readonly WorkerId[]): void {
  const all = holders.map((holder) => workerOf(context.state, holder)!);
  const leaving = all.find(({ state, draining }) => state === "gone" || draining === true);
  if (leaving !== undefined) refuse("Stale", `worker ${leaving.id} is to keep nothing new`);
  if (all.every(({ state }) => state === "lost")) {
    refuse("Stale", `worker ${holders.join(", ")} is lost`);
  }
}

export interface BlockFileName {
  readonly inode: InodeId;
  readonly writeId: WriteId;
}

interface Keeping {
  readonly holders: readonly WorkerId[];
  /** Bytes that they have. */
  readonly size: number;
  /** How many holders there are to be; undefined: as many as was said before. */
  readonly wanted?: number | undefined;
}

/** Says who keeps the block file from now on, and how long it is; makes its record if there is none. Answers by how many bytes it grew. */
export function setHolders(
  context: Context,
  { inode, writeId }: BlockFileName,
  { holders, size, wanted }: Keeping,
): number {
  const before = blockFileOf(context.state, inode, writeId);
  endDuties(context, { inode, writeId }, before);
  const version = inodeOf(context.state, inode)?.version;
  const now: BlockFile = {
    references: before?.references ?? 0,
    size: Math.max(before?.size ?? 0, size),
    holders,
    since: before === undefined ? version : before.since,
    until: before?.until,
    wanted: wanted ?? before?.wanted,
  };
  for (const worker of holders) context.state.put(keptKey(worker, inode, writeId), presence);
  if (isShort(now)) context.state.put(shortKey(holders.length, inode, writeId), presence);
  context.state.write(blockFile, blockFileKey(inode, writeId), now);
  return now.size - (before?.size ?? 0);
}

/** Ends the duty of the block file's holders: a staging object has its bytes. */
export function markStaged(context: Context, name: BlockFileName, staged: StagedObject): void {
  const { inode, writeId } = name;
  const before = blockFileOf(context.state, inode, writeId)!;
  endDuties(context, name, before);
  context.state.write(blockFile, blockFileKey(inode, writeId), { ...before, holders: [], staged });
  context.notes.events.push({ kind: "dutiesEnded", inode, writeId, holders: before.holders });
}

function isShort({ holders, wanted = 1, staged }: BlockFile): boolean {
  return staged === undefined && holders.length < wanted;
}

/** Takes away what says who keeps the block file, but its record. */
function endDuties(
  context: Context,
  { inode, writeId }: BlockFileName,
  usage: BlockFile | undefined,
): void {
  if (usage === undefined) return;
  for (const worker of usage.holders) context.state.delete(keptKey(worker, inode, writeId));
  if (isShort(usage)) context.state.delete(shortKey(usage.holders.length, inode, writeId));
}

/** Adds to the reference counts; what falls to 0 becomes garbage. The blocks of `source` are not counted. */
export function addReferences(
  context: Context,
  inode: InodeId,
  deltas: ReadonlyMap<WriteId, number>,
): void {
  for (const [writeId, delta] of deltas) {
    const before = blockFileOf(context.state, inode, writeId);
    if (before === undefined || delta === 0) continue;
    const references = before.references + delta;
    // The version that the command found may name it; where extents go in steps, that is later than need be.
    const until = references > 0 ? undefined : inodeOf(context.state, inode)!.version + 1;
    context.state.write(blockFile, blockFileKey(inode, writeId), { ...before, references, until });
    retireBlockFile(context, inode, writeId);
  }
}

/** Whether nothing names or writes the block file any more. */
function isUnused(owner: Inode | undefined, writeId: WriteId, usage: BlockFile): boolean {
  return usage.references === 0 && owner?.lease?.writeId !== writeId;
}

/** Makes the block file garbage if it is unused. */
export function retireBlockFile(context: Context, inode: InodeId, writeId: WriteId): void {
  const usage = blockFileOf(context.state, inode, writeId);
  if (usage === undefined || !isUnused(inodeOf(context.state, inode), writeId, usage)) return;
  putGarbage(context, inode, writeId);
}

/** Makes the inode garbage if no name, hold or lease keeps it. */
export function retireInode(context: Context, id: InodeId): void {
  if (isInodeUnused(inodeOf(context.state, id))) putGarbage(context, id, wholeInode);
}

/** Holds an inode beyond its last name for the session, once. */
export function holdInode(context: Context, inode: InodeId): void {
  const key = retainedKey(context.session, inode);
  if (context.state.get(key) !== undefined) return;
  context.state.put(key, presence);
  patchUnseen(context, inode, { holds: inodeOf(context.state, inode)!.holds + 1 });
}

export function isInodeUnused(inode: Inode | undefined): boolean {
  return (
    inode?.nlink === 0 &&
    inode.holds === 0 &&
    inode.lease === undefined &&
    inode.draft === undefined
  );
}

function putGarbage(context: Context, inode: InodeId, writeId: WriteId): void {
  const key = garbageKey({ retiredAtMs: context.clusterTimeMs, inode, writeId });
  context.state.put(key, presence);
  const { events } = context.notes;
  if (events[events.length - 1]?.kind !== "garbageAdded") events.push({ kind: "garbageAdded" });
}

/** Takes the record away if the block file is unused; while somebody reads a version that names it, it is garbage anew. */
export function reapBlockFile(context: Context, inode: InodeId, writeId: WriteId): void {
  const usage = blockFileOf(context.state, inode, writeId);
  const owner = inodeOf(context.state, inode);
  if (usage === undefined || !isUnused(owner, writeId, usage)) return;
  if (owner !== undefined && isRead(context.state, owner, usage))
    putGarbage(context, inode, writeId);
  else dropBlockFile(context, inode, writeId);
}

/** Whether a session reads one of the versions that name the block file. */
export function isRead(
  reader: PointReader,
  owner: Inode,
  { since = 0, until }: BlockFile,
): boolean {
  if (owner.holds === 0) return false;
  const end = until ?? Number.MAX_SAFE_INTEGER;
  return readingsOf(reader, owner.id).some(({ version }) => version >= since && version < end);
}

/** Takes the record away, and with it the duty of the holders: their copies are mere caches, or nothing. */
export function dropBlockFile(context: Context, inode: InodeId, writeId: WriteId): void {
  const usage = blockFileOf(context.state, inode, writeId);
  if (usage === undefined) return;
  endDuties(context, { inode, writeId }, usage);
  context.notes.events.push({ kind: "dutiesEnded", inode, writeId, holders: usage.holders });
  context.state.delete(blockFileKey(inode, writeId));
}
