/**
 * Determines which TTL applies to an inode and when it starts. Pure: used both by the state machine
 * and by the leader's expiry scan.
 *
 * Copy and archive tools backdate the mtime, so it cannot show a file's age on its own. The TTL
 * starts at the latest of mtime, ctime, discovery in the UFS and the last move of an ancestor.
 */
import type { InodeId } from "../../../lib/ids.ts";
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import { laterOf } from "../../../rpc/inode-rules/relatime.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Inode } from "../core/model.ts";
import { ownPolicy, ttlAppliesTo, type Ttl } from "../core/path-policies.ts";
import { primaryLinkOf, inodeOf } from "../core/queries.ts";
import { hasElapsed } from "./ttl.ts";
import { sourceOf } from "../core/file-states.ts";

/** The TTL that applies to an inode, and where it was set. */
export interface Lifetime {
  readonly ttl: Ttl;
  /** The inode whose policy sets the TTL. */
  readonly source: InodeId;
  /**
   * When a directory between `source` and the inode was last moved, if ever. Such a move restarts
   * the TTL.
   */
  readonly movedAt: Timestamp | undefined;
}

/** Returns the TTL that entries of `directory` inherit, if any. */
export function lifetimeIn(reader: PointReader, directory: InodeId): Lifetime | undefined {
  const below = inodeOf(reader, directory);
  let movedAt: Timestamp | undefined;
  for (let at: InodeId | undefined = directory; at !== undefined;) {
    const inode = inodeOf(reader, at);
    if (inode === undefined || below === undefined) return undefined;
    const ttl = ownPolicy(reader, inode)?.ttl;
    if (ttl !== undefined)
      return ttlAppliesTo(ttl, inode, below) ? { ttl, source: at, movedAt } : undefined;
    if (inode.movedAt !== undefined) movedAt = laterOf(movedAt ?? inode.movedAt, inode.movedAt);
    at = primaryLinkOf(reader, at)?.parent;
  }
  return undefined;
}

/** Returns the lifetime for a TTL set on the inode itself. Moves of ancestors do not restart it. */
export function lifetimeOf({ id }: Pick<Inode, "id">, ttl: Ttl): Lifetime {
  return { ttl, source: id, movedAt: undefined };
}

type Aging = Pick<Inode, "mtime" | "ctime" | "movedAt" | "content">;

/** Returns whether the inode has expired at `now`. */
export function hasExpired(inode: Aging, lifetime: Lifetime, now: Timestamp): boolean {
  return hasElapsed(ttlStartOf(inode, lifetime), lifetime.ttl.seconds, now);
}

/** Returns the time from which the inode's TTL counts. */
export function ttlStartOf(inode: Aging, { movedAt }: Lifetime): Timestamp {
  let from = laterOf(inode.mtime, inode.ctime);
  const foundAt = sourceOf(inode)?.since;
  if (foundAt !== undefined) from = laterOf(from, { sec: foundAt, nsec: 0 });
  if (inode.movedAt !== undefined) from = laterOf(from, inode.movedAt);
  if (movedAt !== undefined) from = laterOf(from, movedAt);
  return from;
}

/**
 * Returns whether an expired, empty directory may be removed. A directory is kept if its owner
 * might lack permission to recreate it. That is assumed if it lies directly under the directory
 * that sets the TTL, or has a different owner than its parent.
 */
export function expiresWhenEmpty(
  inode: Pick<Inode, "uid">,
  parent: Pick<Inode, "id" | "uid">,
  { source }: Lifetime,
): boolean {
  return parent.id !== source && inode.uid === parent.uid;
}
