/**
 * Cluster-wide file locks. `lock/<inode>` stores the held locks and the waiters. Locks are
 * replicated, so clients need not reclaim them after a leader change.
 *
 * A blocking request also waits behind earlier waiters that it conflicts with, so that a stream of
 * readers cannot starve a writer. That does not apply to an owner who holds a lock on the file.
 *
 * Such a queue can deadlock where Linux would not. A script holds a shared lock, a writer waits for
 * it, and the script's child, which is another owner, asks for a shared lock. So once the same
 * holder has blocked a waiter for `passAfter`, others may pass that waiter until the holder is gone.
 * The time doubles whenever that happens, so readers that are merely slow cannot starve it either.
 *
 * A session that is alone in locking a file may get its *delegation*, and then grants the locks itself
 * (client/locks/delegations.ts).
 *
 * Invariants
 * 1. `locker/<session>/<inode>` exists exactly while the session holds or awaits a lock there, or has
 *    the delegation, so that a session's locks can be found and released when it ends.
 * 2. Every waiter is blocked by a held lock, an earlier waiter or the `maxHeld` limit. The command
 *    that unblocks waiters also grants their locks, in arrival order.
 * 3. A session's `waits` lists all its waits, for deadlock detection and for the leader's timer.
 * 4. A waiter's `blocker` names an owner who holds a conflicting lock.
 * 5. A file with a delegation has no waiters, and no locks of other sessions.
 */
import { backoffMs } from "../../../lib/retry/retry.ts";
import { addToGroup, addToSet } from "../../../lib/collections/groups.ts";
import type { InodeId, SessionId } from "../../../lib/ids.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import type { Failure } from "../../../rpc/protocol/command-result.ts";
import type { CommandOf, ResultOf } from "../../../rpc/protocol/commands.ts";
import {
  type FileLock,
  conflictsWithLock,
  isHeld,
  isSameOwner,
  isWhole,
  maxReturnedLocks,
  firstConflictingLock,
  partsWithin,
  withLock,
  withoutRange,
} from "../../../rpc/inode-rules/locks.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, refuse, requireAtMost, requireInode } from "../context/context.ts";
import { lockerKey, lockKey, sessionKey } from "../core/keys.ts";
import { requireFile } from "./leases.ts";
import { type Inode, presence } from "../core/model.ts";
import { type Locks, locks, session as sessionRecord } from "../core/records/sessions.ts";
import { may, sessionOf, statusOf } from "../core/queries.ts";

/** Maximum held locks per file. It is limited because every lock and unlock scans them all. */
export const maxHeld = 1024;
const maxWaiting = 1024;
const longestOwner = 64;
/** Maximum number of owners visited by deadlock detection. */
const maxOwnersVisited = 100;

/** How long one holder may block a waiter before others pass it. It doubles, so the waiter is served. */
const passAfter = { firstMs: 5000, maxMs: Infinity };

type Waiter = Locks["waiting"][number];

const none: Locks = { held: [], waiting: [] };

export function locksOf(reader: PointReader, inode: InodeId): Locks {
  return reader.read(locks, lockKey(inode)) ?? none;
}

/**
 * Acquires a lock and returns the file status. If the request is queued instead, the result's `id`
 * identifies the queued request.
 */
export function lock(context: Context, command: CommandOf<"lock">): ResultOf<"lock"> | Failure {
  const { inode, family, owner, from, to, isExclusive, process } = command;
  const own = { session: context.session, family, owner, from, to, isExclusive, process };
  const node = requireInode(context, inode);
  requireLockable(context, node);
  requireValidLock(own);
  const { held: before, waiting, delegation } = locksOf(context.state, inode);
  if (delegation !== undefined) refuse("Busy", `session ${delegation.session} has its delegation`);
  // flock(2) releases the existing lock before converting it, even if the conversion fails.
  const held = family === "flock" ? withoutRange(own, before) : before;
  const obstacle = firstConflictingLock(own, held);
  const status = statusOf(node);
  const isBehind =
    command.waits &&
    waiting.some((each) => blocksWaiter(each, own)) &&
    !before.some((each) => isSameOwner(each, own));
  if (obstacle === undefined && !isBehind) {
    const after = withLock(own, held);
    requireWithinLimit(after, held);
    settle(context, inode, { held: after, waiting }, partsWithin(own, before));
    return { status };
  }
  if (obstacle !== undefined && !command.waits) {
    if (held.length < before.length) {
      settle(context, inode, { held, waiting }, partsWithin(own, before));
    }
    return { ok: false, code: "Locked", detail: `session ${obstacle.session} has a lock on it` };
  }
  if (waiting.length >= maxWaiting) {
    refuse("TooManyLocks", `${waiting.length} lock requests are already waiting`);
  }
  if (obstacle !== undefined && family === "fcntl" && wouldDeadlock(context.state, own, held)) {
    refuse(
      "Deadlock",
      `session ${obstacle.session} has a lock on it, and waiting would cause a deadlock`,
    );
  }
  const { position } = context;
  const waiter = blockedBy(context, { position, lock: own }, obstacle);
  const after = { held, waiting: [...waiting, waiter] };
  settle(context, inode, after, held.length < before.length ? partsWithin(own, before) : []);
  return { wait: position, status };
}

/** Returns whether a blocking request for `lock` must let an earlier waiter go first. */
function blocksWaiter(earlier: Waiter, lock: FileLock): boolean {
  return earlier.blocker?.isPassed !== true && conflictsWithLock(earlier.lock, lock);
}

/** Records that a waiter is now blocked by another holder than before, or by none. */
function blockedBy(context: Context, waiter: Waiter, obstacle: FileLock | undefined): Waiter {
  const sinceMs = context.clusterTimeMs;
  return {
    ...waiter,
    blocker: obstacle && { owner: nameOfOwner(obstacle), sinceMs, isPassed: false },
  };
}

function isStalled({ blocker, passCount = 0 }: Waiter, nowMs: number): boolean {
  return blocker?.isPassed === false && nowMs - blocker.sinceMs >= backoffMs(passAfter, passCount);
}

/** Returns whether the leader should send `passLockWaiters` at this cluster time. */
export function hasStalledQueue({ waiting }: Locks, nowMs: number): boolean {
  return (
    waiting.some(({ blocker }) => blocker === undefined) &&
    waiting.some((each) => isStalled(each, nowMs))
  );
}

/** Lets later requests pass the waiters that one holder has blocked for too long. */
export function passLockWaiters(context: Context, { inode }: CommandOf<"passLockWaiters">): void {
  const { held, waiting: before } = locksOf(context.state, inode);
  const waiting = before.map((each) => {
    if (!isStalled(each, context.clusterTimeMs)) return each;
    const blocker = { ...each.blocker!, isPassed: true };
    return { ...each, blocker, passCount: (each.passCount ?? 0) + 1 };
  });
  settle(context, inode, { held, waiting }, []);
}

/** Returns whether replacing `before` with `after` respects the per-file lock limit. */
function fitsLimit(after: readonly FileLock[], before: readonly FileLock[]): boolean {
  return after.length <= Math.max(maxHeld, before.length);
}

function requireValidLock({ owner, from, to }: FileLock): void {
  requireAtMost(owner.length, longestOwner, "bytes of lock owner id");
  if (from >= to) refuse("InvalidArgument", `the range from ${from} to ${to} is empty`);
}

function requireLockable(context: Context, inode: Inode): void {
  requireFile(inode);
  if (context.session === 0) refuse("InvalidArgument", "a lock needs a session");
  const { caller, state } = context;
  const mayOpen =
    caller === "superuser" ||
    caller.uid === inode.uid ||
    may(state, caller, inode, permission.read) ||
    may(state, caller, inode, permission.write);
  if (!mayOpen) refuse("PermissionDenied", `user ${caller.uid} may neither read nor write it`);
}

/**
 * Searches the wait-for graph breadth-first for a cycle through the owner of `requested`. As in
 * Linux, an owner counts as waiting if any of its threads is waiting. Only held locks form edges,
 * not the order of the queue.
 */
function wouldDeadlock(
  state: PointReader,
  requested: FileLock,
  held: readonly FileLock[],
): boolean {
  const owners = new Map<string, FileLock>();
  const visited = new Set<FileLock>();
  const files = new Map<InodeId, WaitsOfFile>();
  const sessions = new Map<SessionId, ReadonlyMap<string, ReadonlySet<InodeId>>>();
  const visit = (each: FileLock) => {
    visited.add(each);
    const name = nameOfOwner(each);
    if (!owners.has(name)) owners.set(name, each);
  };
  for (const each of held) if (conflictsWithLock(each, requested)) visit(each);
  let asked = 0;
  // The loop also visits owners that are added during iteration.
  for (const [name, { session, owner }] of owners) {
    if (asked++ === maxOwnersVisited) break;
    const waits = sessions.get(session) ?? waitsOfSession(state, session);
    sessions.set(session, waits);
    for (const inode of waits.get(owner) ?? []) {
      const there = files.get(inode) ?? waitsOf(locksOf(state, inode));
      files.set(inode, there);
      const awaited = there.byOwner.get(name) ?? [];
      for (const each of there.held) {
        if (visited.has(each) || !awaited.some((own) => conflictsWithLock(each, own))) continue;
        if (isSameOwner(each, requested)) return true;
        visit(each);
      }
    }
  }
  return false;
}

/** Returns the files that each lock owner of a session is waiting for. */
function waitsOfSession(
  state: PointReader,
  session: SessionId,
): ReadonlyMap<string, ReadonlySet<InodeId>> {
  const owners = new Map<string, Set<InodeId>>();
  for (const { owner, inode } of sessionOf(state, session)?.waits ?? []) {
    addToSet(owners, owner, inode);
  }
  return owners;
}

interface WaitsOfFile {
  readonly held: readonly FileLock[];
  readonly byOwner: ReadonlyMap<string, readonly FileLock[]>;
}

function waitsOf({ held, waiting }: Locks): WaitsOfFile {
  return { held, byOwner: byOwner(waiting.map((each) => each.lock)) };
}

function byOwner(locks: readonly FileLock[]): Map<string, readonly FileLock[]> {
  return Map.groupBy(locks, nameOfOwner);
}

/**
 * Unlocks a range. Unlocking the whole file also cancels the owner's waits on it. Fails with
 * `TooManyLocks` if splitting a lock would exceed the limit.
 */
export function unlock(context: Context, command: CommandOf<"unlock">): void {
  const { inode, family, owner, from, to } = command;
  const own = { session: context.session, family, owner, from, to };
  const { held, waiting } = locksOf(context.state, inode);
  const isOver = isWhole(command) ? waiting.filter((each) => isSameOwner(each.lock, own)) : [];
  const left = withoutRange(own, held);
  requireWithinLimit(left, held);
  for (const { position } of isOver) context.notes.changes.endedWait(position, context.session);
  const after = { held: left, waiting: waiting.filter((each) => !isOver.includes(each)) };
  settle(context, inode, after, partsWithin(own, held));
}

/** Cancels a queued lock request. */
export function endLockWait(
  context: Context,
  command: CommandOf<"endLockWait">,
): ResultOf<"endLockWait"> {
  const { inode, wait } = command;
  const { held, waiting } = locksOf(context.state, inode);
  const left = waiting.filter(
    ({ position, lock: awaited }) => position !== wait || awaited.session !== context.session,
  );
  if (left.length === waiting.length) return { hasEnded: true };
  settle(context, inode, { held, waiting: left }, []);
  return { hasEnded: false };
}

/** Gives a file's delegation to the session. Its `wait` ends when the delegation is recalled. */
export function delegateLocks(
  context: Context,
  { inode, locks: known }: CommandOf<"delegateLocks">,
): ResultOf<"delegateLocks"> {
  const { session, position, state } = context;
  requireLockable(context, requireInode(context, inode));
  const before = locksOf(state, inode);
  if (before.waiting.length > 0 || [...lockersOf(before)].some((each) => each !== session))
    refuse("Busy", "its locks are contended");
  // One thread locks while another closes the file. The masters apply the lock and then the unlock,
  // but the client records them in the other order. Its return would bring that lock back.
  const isExact =
    known.length <= maxReturnedLocks &&
    known.length === before.held.length &&
    known.every((each) => isHeld(each, before.held)) &&
    before.held.every((each) => isHeld(each, known));
  if (!isExact) refuse("Busy", "the client has other locks on record");
  put(context, inode, { ...before, delegation: { session, position, isRecalled: false } });
  return { wait: position };
}

export function recallLocks(context: Context, { inode }: CommandOf<"recallLocks">): void {
  const before = locksOf(context.state, inode);
  const { delegation } = before;
  if (delegation === undefined) return;
  put(context, inode, { ...before, delegation: { ...delegation, isRecalled: true } });
  context.notes.changes.endedWait(delegation.position, delegation.session);
}

/** Ends the session's delegation, and stores the locks that it has granted and not released. */
export function returnLocks(
  context: Context,
  { inode, locks: given }: CommandOf<"returnLocks">,
): ResultOf<"returnLocks"> {
  const { session, state } = context;
  const { delegation } = locksOf(state, inode);
  if (delegation?.session !== session) return { isRecalled: false };
  // A refusal would leave the file delegated for good, so locks that cannot be stored are dropped.
  let held: FileLock[] = [];
  for (const each of given.slice(0, maxReturnedLocks)) {
    const own = { ...each, session };
    const isValid = own.owner.length <= longestOwner && own.from < own.to;
    if (isValid && firstConflictingLock(own, held) === undefined) held = withLock(own, held);
  }
  put(context, inode, { held, waiting: [] });
  return { isRecalled: delegation.isRecalled };
}

/** Removes all of a session's locks and waits on an inode, and its delegation. */
export function endLocksOf(context: Context, session: SessionId, inode: InodeId): void {
  const { held, waiting, delegation } = locksOf(context.state, inode);
  if (delegation?.session === session) {
    put(context, inode, none);
    return;
  }
  const after = {
    held: held.filter((each) => each.session !== session),
    waiting: waiting.filter((each) => each.lock.session !== session),
  };
  const freed = held.filter((each) => each.session === session);
  settle(context, inode, after, freed);
}

/** Drops the locks of a deleted inode and wakes its waiters. */
export function forgetLocks(context: Context, inode: InodeId): void {
  for (const { position, lock: awaited } of locksOf(context.state, inode).waiting) {
    context.notes.changes.endedWait(position, awaited.session);
  }
  put(context, inode, none);
}

/**
 * Grants locks to unblocked waiters and stores the result. `freed` lists the released or downgraded
 * locks; of the waiters that a holder blocks, only those that conflicted with them need a check.
 */
function settle(
  context: Context,
  inode: InodeId,
  requested: Locks,
  freed: readonly FileLock[],
): void {
  const held = new HeldLocks(requested.held);
  const free = [...freed];
  let { waiting } = requested;
  // Repeat, because granting a downgrade to a shared lock may unblock earlier waiters. A chain of
  // downgrades takes many passes, so only the first and the last check those that no holder blocks.
  for (let [from, isThorough] = [0, true]; ;) {
    const end = free.length;
    const left: Waiter[] = [];
    /** The earlier waiters, except those that only the lock limit blocks. */
    const ahead: Waiter[] = [];
    for (let waiter of waiting) {
      const { lock: own, blocker } = waiter;
      const isSkipped = blocker === undefined && !isThorough && !held.hasOwner(own);
      const isUnchanged =
        blocker !== undefined &&
        (!conflictsWithFreed(own, free, from) || held.isBlockedBy(blocker.owner, own));
      if (!isSkipped && !isUnchanged) waiter = blockedBy(context, waiter, held.obstacleTo(own));
      const mustWait =
        isSkipped ||
        waiter.blocker !== undefined ||
        (!held.hasOwner(own) && ahead.some((each) => blocksWaiter(each, own)));
      const had = mustWait ? undefined : held.add(own);
      if (mustWait) ahead.push(waiter);
      if (had === undefined) {
        left.push(waiter);
        continue;
      }
      free.push(...had);
      context.notes.changes.endedWait(waiter.position, own.session);
    }
    // One thread waits behind a writer while another thread of its process is granted a later request.
    // The owner now holds a lock, so the first may pass the queue.
    const mayPass = ({ lock, blocker }: Waiter) => blocker === undefined && held.hasOwner(lock);
    const isStable = free.length === end && !(left.length < waiting.length && left.some(mayPass));
    waiting = left;
    if (isThorough && isStable) break;
    [from, isThorough] = [end, isStable];
  }
  const { delegation } = locksOf(context.state, inode);
  put(context, inode, { held: held.all, waiting, delegation });
}

/** Returns whether `own` conflicts with any of the released locks in `freed.slice(from)`. */
function conflictsWithFreed(own: FileLock, freed: readonly FileLock[], from: number): boolean {
  for (let i = from; i < freed.length; i++) if (conflictsWithLock(freed[i]!, own)) return true;
  return false;
}

/** A file's held locks, indexed for granting many waiters at once. */
class HeldLocks {
  readonly #all: Set<FileLock>;
  readonly #exclusive: Set<FileLock>;
  readonly #byOwner: Map<string, readonly FileLock[]>;

  constructor(held: readonly FileLock[]) {
    this.#all = new Set(held);
    this.#exclusive = new Set(held.filter((each) => each.isExclusive));
    this.#byOwner = byOwner(held);
  }

  get all(): readonly FileLock[] {
    return [...this.#all];
  }

  /** Returns the oldest held lock that conflicts with `lock`. */
  obstacleTo(lock: FileLock): FileLock | undefined {
    for (const each of lock.isExclusive ? this.#all : this.#exclusive) {
      if (conflictsWithLock(each, lock)) return each;
    }
    return undefined;
  }

  isBlockedBy(owner: string, lock: FileLock): boolean {
    return this.#byOwner.get(owner)?.some((each) => conflictsWithLock(each, lock)) === true;
  }

  hasOwner(lock: FileLock): boolean {
    return this.#byOwner.has(nameOfOwner(lock));
  }

  /** Adds a lock. Returns the owner's replaced locks, or undefined if the limit is reached. */
  add(lock: FileLock): readonly FileLock[] | undefined {
    const name = nameOfOwner(lock);
    const own = this.#byOwner.get(name) ?? [];
    const after = withLock(lock, own);
    const size = this.#all.size + after.length - own.length;
    if (size > Math.max(maxHeld, this.#all.size)) return undefined;
    const stay = new Set(after);
    for (const each of own) {
      if (stay.has(each)) continue;
      this.#all.delete(each);
      this.#exclusive.delete(each);
    }
    for (const each of after) {
      this.#all.add(each);
      if (each.isExclusive) this.#exclusive.add(each);
    }
    this.#byOwner.set(name, after);
    return partsWithin(lock, own);
  }
}

function nameOfOwner({ session, family, owner }: FileLock): string {
  return `${session} ${family} ${owner}`;
}

function put(context: Context, inode: InodeId, after: Locks): void {
  const { state } = context;
  const before = locksOf(state, inode);
  const [had, has] = [lockersOf(before), lockersOf(after)];
  for (const session of had) if (!has.has(session)) state.delete(lockerKey(session, inode));
  for (const session of has) if (!had.has(session)) state.put(lockerKey(session, inode), presence);
  noteWaits(context, inode, before, after);
  if (has.size > 0) state.write(locks, lockKey(inode), after);
  else if (before !== none) state.delete(lockKey(inode));
}

/** Returns the sessions that have a `locker/` row for the file. */
export function lockersOf({ held, waiting, delegation }: Locks): ReadonlySet<SessionId> {
  const all = [...held, ...waiting.map((each) => each.lock), ...(delegation ? [delegation] : [])];
  return new Set(all.map(({ session }) => session));
}

/** Updates each session's list of blocked lock requests. */
function noteWaits({ state }: Context, inode: InodeId, before: Locks, after: Locks): void {
  const ended = waitsMissingFrom(after, before);
  const begun = waitsMissingFrom(before, after);
  for (const session of new Set([...ended.keys(), ...begun.keys()])) {
    const known = sessionOf(state, session);
    if (known === undefined) continue;
    const over = [...(ended.get(session) ?? [])];
    const waits = (known.waits ?? []).filter((each) => {
      const index = each.inode === inode ? over.indexOf(each.owner) : -1;
      if (index >= 0) over.splice(index, 1);
      return index < 0;
    });
    for (const owner of begun.get(session) ?? []) waits.push({ owner, inode });
    const left = waits.length === 0 ? undefined : waits;
    state.write(sessionRecord, sessionKey(session), { ...known, waits: left });
  }
}

/**
 * Returns the owners of the blocked lock requests that are in `one` but not in `other`,
 * grouped by session.
 */
function waitsMissingFrom(other: Locks, one: Locks): ReadonlyMap<SessionId, readonly string[]> {
  const known = new Set(other.waiting.map(({ position }) => position));
  const owners = new Map<SessionId, string[]>();
  for (const { position, lock: awaited } of one.waiting) {
    if (known.has(position)) continue;
    addToGroup(owners, awaited.session, awaited.owner);
  }
  return owners;
}

function requireWithinLimit(after: readonly FileLock[], held: readonly FileLock[]): void {
  if (fitsLimit(after, held)) return;
  const reason = `the file has ${held.length} locks, and this request would exceed the limit`;
  refuse("TooManyLocks", reason);
}
