/**
 * What time to live holds somewhere, and since when it counts. Pure: apply decides by it, and the leader looks by it for what to
 * propose.
 *
 * Programs that copy and unpack set the mtime of what they make back to what it was elsewhere. So that alone says nothing of how long
 * a file has been here: what nobody can set back does, the time of the last change of its attributes, that at which it was found in
 * a store, and that of the last move of a directory that it came with.
 */
import type { InodeId } from "../../../lib/ids.ts";
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import { laterOf } from "../../../rpc/posix/relatime.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Inode } from "../core/model.ts";
import { ownPolicy, reachesTo, type Ttl } from "./path-policies.ts";
import { firstLinkOf, inodeOf } from "../core/queries.ts";
import { isOver } from "./ttl.ts";

/** What is inherited from a directory. */
export interface Lifetime {
  readonly ttl: Ttl;
  /** The inode that says it. */
  readonly source: InodeId;
  /** When the last of the directories up to the one that says it came to where it is; undefined: all were made there. */
  readonly movedAt: Timestamp | undefined;
}

/** What holds for names in `directory` that say nothing themselves; undefined: they live for ever. */
export function lifetimeIn(reader: PointReader, directory: InodeId): Lifetime | undefined {
  const below = inodeOf(reader, directory);
  let movedAt: Timestamp | undefined;
  for (let at: InodeId | undefined = directory; at !== undefined; ) {
    const inode = inodeOf(reader, at);
    if (inode === undefined || below === undefined) return undefined;
    const ttl = ownPolicy(reader, inode)?.ttl;
    if (ttl !== undefined)
      return reachesTo(ttl, inode, below) ? { ttl, source: at, movedAt } : undefined;
    if (inode.movedAt !== undefined) movedAt = laterOf(movedAt ?? inode.movedAt, inode.movedAt);
    at = firstLinkOf(reader, at)?.parent;
  }
  return undefined;
}

/** What an inode says itself: it takes that along wherever it moves. */
export function lifetimeOf({ id }: Pick<Inode, "id">, ttl: Ttl): Lifetime {
  return { ttl, source: id, movedAt: undefined };
}

/** Whether the time of `of` is over at `now`. */
export function hasEnded(
  inode: Pick<Inode, "mtime" | "ctime" | "movedAt" | "source">,
  { ttl, movedAt }: Lifetime,
  now: Timestamp,
): boolean {
  let from = laterOf(inode.mtime, inode.ctime);
  const foundAt = inode.source?.since;
  if (foundAt !== undefined) from = laterOf(from, { sec: foundAt, nsec: 0 });
  if (inode.movedAt !== undefined) from = laterOf(from, inode.movedAt);
  if (movedAt !== undefined) from = laterOf(from, movedAt);
  return isOver(from, ttl.seconds, now);
}

/**
 * Whether a directory in `above` ends once it is empty. Those stay that somebody may have been given and could not make again: the
 * ones in the directory that says it, and the ones of another owner than what they are in.
 */
export function endsWhenEmpty(
  inode: Pick<Inode, "uid">,
  above: Pick<Inode, "id" | "uid">,
  { source }: Lifetime,
): boolean {
  return above.id !== source && inode.uid === above.uid;
}
