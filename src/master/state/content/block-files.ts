/**
 * Containers of content that is in no store: how many extents name each, who keeps it, and when it becomes garbage. The
 * same for inodes that no name leads to.
 *
 * Invariants
 * 1. `kept/<worker>/<inode>/<writeId>` exists exactly for the keepers in `container/<inode>/<writeId>`.
 * 2. `short/<number of keepers>/<inode>/<writeId>` exists exactly for those with fewer keepers than wanted.
 * 3. A container without references, whose write lease is over, has a garbage key; so has an inode without names, holds
 *    and lease, unless it is hollow and has readers. A garbage key alone proves nothing: reaping looks again.
 */
import type { InodeId, WorkerId, WriteId } from "../../../lib/ids.ts";
import { type Context, patchUnseen, refuse } from "../core/context.ts";
import {
  containerKey,
  garbageKey,
  keptKey,
  retainedKey,
  shortKey,
  wholeInode,
} from "../core/keys.ts";
import { type Container, container, type Inode, presence } from "../core/model.ts";
import { containerOf, inodeOf, readingsOf, workerOf } from "../core/queries.ts";
import type { StagedObject } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";

/** Refuses keepers that are none: none at all, or workers that are not known. */
export function needKeepers(context: Context, keepers: readonly WorkerId[]): void {
  if (keepers.length === 0) refuse("InvalidArgument", "no worker keeps the bytes");
  for (const keeper of keepers) {
    if (workerOf(context.state, keeper) === undefined) {
      refuse("InvalidArgument", `no worker ${keeper} is registered`);
    }
  }
}

/**
 * Refuses keepers that leave, or that are all lost: who wrote there did not know it yet, and is to write to others (`Stale`).
 * So a worker that is drained gets no new duty, and nothing is acknowledged that nobody has.
 */
export function needStaying(context: Context, keepers: readonly WorkerId[]): void {
  const all = keepers.map((keeper) => workerOf(context.state, keeper)!);
  const leaving = all.find(({ state, draining }) => state === "gone" || draining === true);
  if (leaving !== undefined) refuse("Stale", `worker ${leaving.id} is to keep nothing new`);
  if (all.every(({ state }) => state === "lost")) {
    refuse("Stale", `worker ${keepers.join(", ")} is lost`);
  }
}

export interface ContainerName {
  readonly inode: InodeId;
  readonly writeId: WriteId;
}

interface Keeping {
  readonly keepers: readonly WorkerId[];
  /** Bytes that they have. */
  readonly size: number;
  /** How many keepers there are to be; undefined: as many as was said before. */
  readonly wanted?: number | undefined;
}

/** Says who keeps the container from now on, and how long it is; makes its record if there is none. Answers by how many bytes it grew. */
export function setKeepers(
  context: Context,
  { inode, writeId }: ContainerName,
  { keepers, size, wanted }: Keeping,
): number {
  const before = containerOf(context.state, inode, writeId);
  endDuties(context, { inode, writeId }, before);
  const version = inodeOf(context.state, inode)?.version;
  const now: Container = {
    references: before?.references ?? 0,
    size: Math.max(before?.size ?? 0, size),
    keepers,
    since: before === undefined ? version : before.since,
    until: before?.until,
    wanted: wanted ?? before?.wanted,
  };
  for (const worker of keepers) context.state.put(keptKey(worker, inode, writeId), presence);
  if (isShort(now)) context.state.put(shortKey(keepers.length, inode, writeId), presence);
  context.state.write(container, containerKey(inode, writeId), now);
  return now.size - (before?.size ?? 0);
}

/** Ends the duty of the container's keepers: a staging object has its bytes. */
export function markStaged(context: Context, name: ContainerName, staged: StagedObject): void {
  const { inode, writeId } = name;
  const before = containerOf(context.state, inode, writeId)!;
  endDuties(context, name, before);
  context.state.write(container, containerKey(inode, writeId), { ...before, keepers: [], staged });
  context.notes.events.push({ kind: "dutiesEnded", inode, writeId, keepers: before.keepers });
}

function isShort({ keepers, wanted = 1, staged }: Container): boolean {
  return staged === undefined && keepers.length < wanted;
}

/** Takes away what says who keeps the container, but its record. */
function endDuties(
  context: Context,
  { inode, writeId }: ContainerName,
  of: Container | undefined,
): void {
  if (of === undefined) return;
  for (const worker of of.keepers) context.state.delete(keptKey(worker, inode, writeId));
  if (isShort(of)) context.state.delete(shortKey(of.keepers.length, inode, writeId));
}

/** Adds to the reference counts; what falls to 0 becomes garbage. The blocks of `source` are not counted. */
export function addReferences(
  context: Context,
  inode: InodeId,
  deltas: ReadonlyMap<WriteId, number>,
): void {
  for (const [writeId, delta] of deltas) {
    const before = containerOf(context.state, inode, writeId);
    if (before === undefined || delta === 0) continue;
    const references = before.references + delta;
    // The version that the command found may name it; where extents go in steps, that is later than need be.
    const until = references > 0 ? undefined : inodeOf(context.state, inode)!.version + 1;
    context.state.write(container, containerKey(inode, writeId), { ...before, references, until });
    retireContainer(context, inode, writeId);
  }
}

/** Whether nothing names or writes the container any more. */
function isUnused(owner: Inode | undefined, writeId: WriteId, of: Container): boolean {
  return of.references === 0 && owner?.lease?.writeId !== writeId;
}

/** Makes the container garbage if it is unused. */
export function retireContainer(context: Context, inode: InodeId, writeId: WriteId): void {
  const of = containerOf(context.state, inode, writeId);
  if (of === undefined || !isUnused(inodeOf(context.state, inode), writeId, of)) return;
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

export function isInodeUnused(of: Inode | undefined): boolean {
  return of?.nlink === 0 && of.holds === 0 && of.lease === undefined && of.draft === undefined;
}

function putGarbage(context: Context, inode: InodeId, writeId: WriteId): void {
  const key = garbageKey({ retiredAtMs: context.clusterTimeMs, inode, writeId });
  context.state.put(key, presence);
  const { events } = context.notes;
  if (events[events.length - 1]?.kind !== "garbageAdded") events.push({ kind: "garbageAdded" });
}

/** Takes the record away if the container is unused; while somebody reads a version that names it, it is garbage anew. */
export function reapContainer(context: Context, inode: InodeId, writeId: WriteId): void {
  const of = containerOf(context.state, inode, writeId);
  const owner = inodeOf(context.state, inode);
  if (of === undefined || !isUnused(owner, writeId, of)) return;
  if (owner !== undefined && isRead(context.state, owner, of)) putGarbage(context, inode, writeId);
  else dropContainer(context, inode, writeId);
}

/** Whether a session reads one of the versions that name the container. */
export function isRead(
  reader: PointReader,
  owner: Inode,
  { since = 0, until }: Container,
): boolean {
  if (owner.holds === 0) return false;
  const end = until ?? Number.MAX_SAFE_INTEGER;
  return readingsOf(reader, owner.id).some(({ version }) => version >= since && version < end);
}

/** Takes the record away, and with it the duty of the keepers: their copies are mere caches, or nothing. */
export function dropContainer(context: Context, inode: InodeId, writeId: WriteId): void {
  const of = containerOf(context.state, inode, writeId);
  if (of === undefined) return;
  endDuties(context, { inode, writeId }, of);
  context.notes.events.push({ kind: "dutiesEnded", inode, writeId, keepers: of.keepers });
  context.state.delete(containerKey(inode, writeId));
}
