/**
 * Locks on files, for the programs of all mounts: `lock/<inode>` has those that are held, and who waits for one. They are in the
 * state like everything else that must not be given away twice: a new leader knows them, and there is nothing to be claimed again.
 *
 * Invariants
 * 1. `locker/<session>/<inode>` exists exactly if the session has a lock on the inode or waits for one: they end with it.
 * 2. Who waits is held up by a lock that is there, or by `maxHeld` of them. Once he is not, he has his own, by the same
 *    command; who came first goes first.
 * 3. `waits` of a session has each wait of its owners for a range of bytes: so circles are found.
 */
import type { InodeId, SessionId } from "../../../lib/ids.ts";
import { permission } from "../../../rpc/posix/access.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import {
  type FileLock,
  isInWay,
  isSameOwner,
  isWhole,
  obstacleTo,
  partsWithin,
  withLock,
  withoutRange,
} from "../../../rpc/posix/locks.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, needInode, refuse } from "../core/context.ts";
import { lockerKey, lockKey, sessionKey } from "../core/keys.ts";
import { needFile } from "../content/leases.ts";
import {
  type Inode,
  type Locks,
  locks,
  presence,
  session as sessionRecord,
} from "../core/model.ts";
import { may, sessionOf, statusOf } from "../core/queries.ts";

type Of<K extends Command["kind"]> = Extract<Command, { kind: K }>;

/** Of one file: each lock and each unlock looks at all, and at each of those who wait. */
export const maxHeld = 1024;
const maxWaiting = 1024;
const longestOwner = 64;
/** A circle through more owners than these is not looked for. */
const maxOwnersAsked = 100;

const none: Locks = { held: [], waiting: [] };

export function locksOf(reader: PointReader, inode: InodeId): Locks {
  return reader.read(locks, lockKey(inode)) ?? none;
}

/** Result: the file as it is now; with `id` the lock is not there yet, and that is the wait for it. */
export function lock(context: Context, command: Of<"lock">): CommandResult {
  const { inode, family, owner, from, to, isExclusive, process } = command;
  const own = { session: context.session, family, owner, from, to, isExclusive, process };
  const node = needInode(context, inode);
  needLockable(context, node, own);
  const { held: before, waiting } = locksOf(context.state, inode);
  // flock(2): who wants his lock to be of the other kind lets it go first, whatever comes of it.
  const held = family === "flock" ? withoutRange(own, before) : before;
  const obstacle = obstacleTo(own, held);
  const status = statusOf(node);
  if (obstacle === undefined) {
    const after = withLock(own, held);
    if (!isSpaceFor(after, held)) refuse("TooManyLocks", `the file has ${held.length} locks`);
    settle(context, inode, { held: after, waiting }, partsWithin(own, before));
    return { ok: true, status };
  }
  if (!command.waits) {
    if (held.length < before.length) {
      settle(context, inode, { held, waiting }, partsWithin(own, before));
    }
    return { ok: false, code: "Locked", detail: `session ${obstacle.session} has a lock on it` };
  }
  if (waiting.length >= maxWaiting) {
    refuse("TooManyLocks", `${waiting.length} wait for a lock on it`);
  }
  if (family === "fcntl" && closesCircle(context.state, own, held)) {
    refuse("Deadlock", `session ${obstacle.session} has a lock on it, and waits for this one`);
  }
  const { position } = context;
  const after = { held, waiting: [...waiting, { position, lock: own }] };
  if (held.length < before.length) settle(context, inode, after, partsWithin(own, before));
  else put(context, inode, after);
  return { ok: true, id: position, status };
}

/** Whether a file may have the locks `after` in the place of `before`. */
function isSpaceFor(after: readonly FileLock[], before: readonly FileLock[]): boolean {
  return after.length <= Math.max(maxHeld, before.length);
}

function needLockable(
  context: Context,
  inode: Inode,
  { owner, from, to }: Pick<FileLock, "owner" | "from" | "to">,
): void {
  needFile(inode);
  if (context.session === 0) refuse("InvalidArgument", "a lock needs a session");
  if (owner.length > longestOwner) {
    refuse("InvalidArgument", `an owner of ${owner.length} bytes, wanted ${longestOwner} at most`);
  }
  if (from >= to) refuse("InvalidArgument", `bytes ${from} to ${to}, wanted one at least`);
  const { caller, state } = context;
  const mayOpen =
    caller === undefined ||
    caller.uid === inode.uid ||
    may(state, caller, inode, permission.read) ||
    may(state, caller, inode, permission.write);
  if (!mayOpen) refuse("PermissionDenied", `user ${caller.uid} may neither read nor write it`);
}

/**
 * Whether someone in the way of `wanted` waits for its owner, be it by way of others. As in the kernel an owner counts as waiting
 * if one thread of it does. Each owner is asked once, the nearest first, and each lock is met once.
 */
function closesCircle(state: PointReader, wanted: FileLock, held: readonly FileLock[]): boolean {
  const owners = new Map<string, FileLock>();
  const met = new Set<FileLock>();
  const files = new Map<InodeId, WaitsOfFile>();
  const sessions = new Map<SessionId, ReadonlyMap<string, ReadonlySet<InodeId>>>();
  const meet = (each: FileLock) => {
    met.add(each);
    const name = nameOfOwner(each);
    if (!owners.has(name)) owners.set(name, each);
  };
  for (const each of held) if (isInWay(each, wanted)) meet(each);
  let asked = 0;
  // Who is met on the way is asked as well.
  for (const [name, { session, owner }] of owners) {
    if (asked++ === maxOwnersAsked) break;
    const waits = sessions.get(session) ?? waitsOfSession(state, session);
    sessions.set(session, waits);
    for (const inode of waits.get(owner) ?? []) {
      const there = files.get(inode) ?? waitsOf(locksOf(state, inode));
      files.set(inode, there);
      const awaited = there.byOwner.get(name) ?? [];
      for (const each of there.held) {
        if (met.has(each) || !awaited.some((own) => isInWay(each, own))) continue;
        if (isSameOwner(each, wanted)) return true;
        meet(each);
      }
    }
  }
  return false;
}

/** The files in which the owners of a session wait. */
function waitsOfSession(
  state: PointReader,
  session: SessionId,
): ReadonlyMap<string, ReadonlySet<InodeId>> {
  const owners = new Map<string, Set<InodeId>>();
  for (const { owner, inode } of sessionOf(state, session)?.waits ?? []) {
    const known = owners.get(owner);
    if (known === undefined) owners.set(owner, new Set([inode]));
    else known.add(inode);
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
  const owners = new Map<string, FileLock[]>();
  for (const each of locks) {
    const name = nameOfOwner(each);
    const known = owners.get(name);
    if (known === undefined) owners.set(name, [each]);
    else known.push(each);
  }
  return owners;
}

/**
 * Takes a range from its owner, if he has it. With the whole file he waits for nothing in it any more. `TooManyLocks`: what he
 * keeps on both sides would be one lock too many.
 */
export function unlock(context: Context, command: Of<"unlock">): CommandResult {
  const { inode, family, owner, from, to } = command;
  const own = { session: context.session, family, owner, from, to };
  const { held, waiting } = locksOf(context.state, inode);
  const isOver = isWhole(command) ? waiting.filter((each) => isSameOwner(each.lock, own)) : [];
  const left = withoutRange(own, held);
  if (!isSpaceFor(left, held)) refuse("TooManyLocks", `the file has ${held.length} locks`);
  for (const { position } of isOver) context.notes.changes.endedWaits.push(position);
  const after = { held: left, waiting: waiting.filter((each) => !isOver.includes(each)) };
  settle(context, inode, after, partsWithin(own, held));
  return { ok: true };
}

/** Result: `id` 1 where the wait was over before: then the lock is there. */
export function endLockWait(context: Context, command: Of<"endLockWait">): CommandResult {
  const { inode, wait } = command;
  const { held, waiting } = locksOf(context.state, inode);
  const left = waiting.filter(
    ({ position, lock: of }) => position !== wait || of.session !== context.session,
  );
  if (left.length === waiting.length) return { ok: true, id: 1 };
  put(context, inode, { held, waiting: left });
  return { ok: true, id: 0 };
}

/** Takes all from a session that it has on an inode. */
export function endLocksOf(context: Context, session: SessionId, inode: InodeId): void {
  const { held, waiting } = locksOf(context.state, inode);
  const after = {
    held: held.filter((each) => each.session !== session),
    waiting: waiting.filter((each) => each.lock.session !== session),
  };
  const freed = held.filter((each) => each.session === session);
  settle(context, inode, after, freed);
}

/** The inode goes for good. Who waits is told, and finds that out. */
export function forgetLocks(context: Context, inode: InodeId): void {
  for (const { position } of locksOf(context.state, inode).waiting) {
    context.notes.changes.endedWaits.push(position);
  }
  put(context, inode, none);
}

/**
 * Puts what is left, or new, after all who wait have what nobody holds. `freed`: locks that went, or became less. Who waits for
 * nothing of that is held up as before, and costs one look.
 */
function settle(context: Context, inode: InodeId, wanted: Locks, freed: readonly FileLock[]): void {
  const held = new HeldLocks(wanted.held);
  const free = [...freed];
  let { waiting } = wanted;
  // Some may have waited for nothing but room.
  let isFull = isNearlyFull(locksOf(context.state, inode).held.length);
  // Who gets a shared lock in the place of his exclusive one may make room for others before him.
  for (let [from, end] = [0, -1]; end !== free.length; ) {
    [from, end] = [Math.max(end, 0), free.length];
    isFull ||= isNearlyFull(held.size);
    waiting = waiting.filter(({ position, lock: own }) => {
      if (!isFull && !isAnyFor(own, free, from)) return true;
      const had = held.isHeldUp(own) ? undefined : held.add(own);
      if (had === undefined) return true;
      free.push(...had);
      context.notes.changes.endedWaits.push(position);
      return false;
    });
  }
  put(context, inode, { held: held.all, waiting });
}

/** Whether some may find no room: a lock in the middle of another one of its owner takes two places. */
function isNearlyFull(held: number): boolean {
  return held >= maxHeld - 1;
}

/** Whether any of the locks from a place on was in the way of `own`. */
function isAnyFor(own: FileLock, freed: readonly FileLock[], from: number): boolean {
  for (let i = from; i < freed.length; i++) if (isInWay(freed[i]!, own)) return true;
  return false;
}

/** The locks on a file while many are handed over. */
class HeldLocks {
  readonly #all: Set<FileLock>;
  readonly #exclusive: Set<FileLock>;
  readonly #byOwner: Map<string, readonly FileLock[]>;

  constructor(held: readonly FileLock[]) {
    this.#all = new Set(held);
    this.#exclusive = new Set(held.filter((each) => each.isExclusive));
    this.#byOwner = byOwner(held);
  }

  get size(): number {
    return this.#all.size;
  }

  get all(): readonly FileLock[] {
    return [...this.#all];
  }

  /** Whether any lock is in the way of `lock`. */
  isHeldUp(lock: FileLock): boolean {
    for (const each of lock.isExclusive ? this.#all : this.#exclusive) {
      if (isInWay(each, lock)) return true;
    }
    return false;
  }

  /** What its owner had in its place; undefined: there was no room for it. */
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
  const [had, has] = [sessionsIn(before), sessionsIn(after)];
  for (const session of had) if (!has.has(session)) state.delete(lockerKey(session, inode));
  for (const session of has) if (!had.has(session)) state.put(lockerKey(session, inode), presence);
  noteWaits(context, inode, before, after);
  if (after.held.length + after.waiting.length > 0) state.write(locks, lockKey(inode), after);
  else if (before !== none) state.delete(lockKey(inode));
}

function sessionsIn({ held, waiting }: Locks): ReadonlySet<SessionId> {
  return new Set([...held, ...waiting.map((each) => each.lock)].map(({ session }) => session));
}

/** Enters into the sessions which waits for ranges of bytes began and ended. */
function noteWaits({ state }: Context, inode: InodeId, before: Locks, after: Locks): void {
  const ended = waitsBeside(after, before);
  const begun = waitsBeside(before, after);
  for (const session of new Set([...ended.keys(), ...begun.keys()])) {
    const known = sessionOf(state, session);
    if (known === undefined) continue;
    const over = [...(ended.get(session) ?? [])];
    const waits = (known.waits ?? []).filter((each) => {
      const place = each.inode === inode ? over.indexOf(each.owner) : -1;
      if (place >= 0) over.splice(place, 1);
      return place < 0;
    });
    for (const owner of begun.get(session) ?? []) waits.push({ owner, inode });
    const left = waits.length === 0 ? undefined : waits;
    state.write(sessionRecord, sessionKey(session), { ...known, waits: left });
  }
}

/** The owners who wait for ranges of bytes in `one` and not in `other`, by their sessions. */
function waitsBeside(other: Locks, one: Locks): ReadonlyMap<SessionId, readonly string[]> {
  const known = new Set(other.waiting.map(({ position }) => position));
  const owners = new Map<SessionId, string[]>();
  for (const { position, lock: of } of one.waiting) {
    if (of.family !== "fcntl" || known.has(position)) continue;
    const there = owners.get(of.session);
    if (there === undefined) owners.set(of.session, [of.owner]);
    else there.push(of.owner);
  }
  return owners;
}
