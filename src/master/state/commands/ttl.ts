/**
 * Deletes files whose TTL has expired. TTLs use wall time, so a wrong clock could delete live data.
 * If wall time jumps relative to the cluster's monotonic clock, deletion stops until an operator
 * accepts the new time.
 *
 * Invariants
 * 1. An entry is removed only if its own or inherited TTL has the action "delete" and has expired
 *    at the log entry's wall time. This is checked again here, because the leader's scan may be
 *    stale.
 * 2. Nothing is removed after a clock jump that has not been accepted.
 */
import type { CommandOf, ResultOf } from "../../../rpc/protocol/commands.ts";
import { maxExpired } from "../../../rpc/protocol/leader-commands.ts";
import {
  type Context,
  refuse,
  requireAtMost,
  requireDirectory,
  requireWritableMount,
} from "../context/context.ts";
import type { PointReader } from "../../metastore/types.ts";
import { isMarkedImmutable } from "../context/immutable.ts";
import { ttlClockKey } from "../core/keys.ts";
import { dropFileLink } from "../namespace/links.ts";
import { type Inode, type Link, type StateClock, stateClock } from "../core/model.ts";
import { dropDirectory } from "./namespace/entries.ts";
import { expiresWhenEmpty, hasExpired, lifetimeIn, lifetimeOf } from "../policies/lifetimes.ts";
import { ownPolicy } from "../core/path-policies.ts";
import { edgeOf, inodeOf, isOpen, isReachable, mountOf } from "../core/queries.ts";
import { isClockTrusted } from "../policies/ttl.ts";
import { unremovableReason } from "../context/frozen.ts";
import { draftOf } from "../core/file-states.ts";

/** Removes the named files and empty directories that have expired. */
export function expire(context: Context, command: CommandOf<"expire">): ResultOf<"expire"> {
  const { names } = command;
  requireAtMost(names.length, maxExpired, "names");
  const directory = requireDirectory(context, command.directory);
  requireWritableMount(context, directory);
  if (!isReachable(context.state, directory.id)) {
    refuse("NotFound", `directory ${directory.id} was removed`);
  }
  if (!isClockTrusted(context.state.read(stateClock, ttlClockKey), context)) {
    refuse("Unavailable", "the wall clock has jumped; an operator must accept the new time");
  }
  const inherited = lifetimeIn(context.state, directory.id);
  let removed = 0;
  for (const name of names) {
    const found = edgeOf(context.state, directory.id, name);
    if (found === undefined) continue;
    const child = inodeOf(context.state, found.child)!;
    const own = ownPolicy(context.state, child)?.ttl;
    const lifetime = own === undefined ? inherited : lifetimeOf(child, own);
    if (lifetime?.ttl.action !== "delete" || !hasExpired(child, lifetime, context.wallTime))
      continue;
    if (!isExpendable(context.state, child)) continue;
    const isKept = child.kind === "directory" && !expiresWhenEmpty(child, directory, lifetime);
    if (isKept) continue;
    const link: Link = { parent: directory.id, name };
    if (child.kind === "directory") dropDirectory(context, child, link);
    else dropFileLink(context, child, link);
    removed++;
  }
  return { count: removed };
}

/**
 * Returns whether TTL expiry may delete the inode. It must not be read-only or immutable. A file must have no
 * writer, and a directory must be empty and have no policy of its own.
 */
export function isExpendable(reader: PointReader, inode: Inode): boolean {
  if (mountOf(reader, inode.mountId)?.readOnly !== false || isMarkedImmutable(reader, inode))
    return false;
  if (unremovableReason(reader, inode) !== undefined) return false;
  if (inode.kind !== "directory") {
    if (draftOf(inode) !== undefined) return false;
    return inode.lease === undefined || !isOpen(reader, inode.lease.session);
  }
  return (
    inode.childCount === 0 && inode.loaded && !inode.mountPoint && inode.policies === undefined
  );
}

/**
 * Records the current wall time and cluster time as the baseline for detecting clock jumps. The
 * leader does this periodically, so that small drift does not add up. After a clock jump, the
 * command fails unless `accept` is set.
 */
export function setTtlClock(context: Context, { accept }: CommandOf<"setTtlClock">): void {
  const before = context.state.read(stateClock, ttlClockKey);
  if (before !== undefined && !accept && !isClockTrusted(before, context)) {
    refuse("Unavailable", "the wall clock has jumped; an operator must accept the new time");
  }
  const { clusterTimeMs, wallTime } = context;
  const now: StateClock = { clusterTimeMs, wallTime };
  context.state.write(stateClock, ttlClockKey, now);
}
