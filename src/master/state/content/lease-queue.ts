/**
 * The sessions that wait for a file's write lease, in arrival order. While the lease is held, it is
 * recalled. Once it is free, the first waiter has its turn: the change feed tells it to repeat its
 * request, and everybody else is refused, including the previous holder.
 *
 * The lease is not handed to the waiter, as a lock would be. Revoking a lease discards writes and so
 * takes long, but the turn of a paused or dead waiter can end after a few seconds.
 *
 * Invariants
 * 1. A session is in a file's queue at most once, and not while it holds the lease.
 * 2. `turnSinceMs` is set if and only if the file has waiters and no lease.
 * 3. A wait is reported as ended when its turn comes, or when it is removed before that.
 * 4. The row `recall/<inode>` exists if and only if the file has waiters or a recalled lease. The
 *    leader finds overdue leases and turns through it.
 */
import type { SessionId } from "../../../lib/ids.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import { type Context, patchInternal, Refusal } from "../context/context.ts";
import { recallKey } from "../core/keys.ts";
import { type Inode, presence } from "../core/model.ts";
import { inodeOf, isOpen } from "../core/queries.ts";
import type { PointReader } from "../../metastore/types.ts";

type Waiters = NonNullable<Inode["leaseQueue"]>["waiters"];

/** The queue is part of the inode's row. Further sessions poll for a place. */
const maxWaiters = 1024;

/** Returns whether the file needs a `recall/` row. */
export function isLeaseWanted({ lease, leaseQueue }: Inode): boolean {
  return leaseQueue !== undefined || lease?.recalledAtMs !== undefined;
}

/** Returns whether a waiter can still come. Session 0 is the leader, which publishes job outputs. */
export function mayReturn(reader: PointReader, session: SessionId): boolean {
  return session === 0 || isOpen(reader, session);
}

/**
 * Fails with `LeaseConflict`, and queues the session, if another open session holds the file's
 * lease or is ahead in its queue. Otherwise the caller must call `endTurn` afterwards.
 */
export function requireTurn(context: Context, { id, lease, leaseQueue }: Inode): void {
  const { state, session, position } = context;
  if (lease?.session === session) return;
  const isHeld = lease !== undefined && isOpen(state, lease.session);
  const waiters = leaseQueue?.waiters ?? [];
  const first = waiters.find((each) => mayReturn(state, each.session))?.session ?? session;
  if (!isHeld && first === session) return;
  const detail = isHeld
    ? `session ${lease.session} is writing the file`
    : `session ${first} is next to write the file`;
  const known = waiters.find((each) => each.session === session);
  const wait = known?.wait ?? (waiters.length < maxWaiters ? position : undefined);
  const enqueue = (after: Context) => {
    const file = inodeOf(after.state, id);
    if (file === undefined || wait === undefined) return;
    const queued = waitersOf(file);
    if (queued.every((each) => each.session !== session))
      store(after, file, [...queued, { session, wait }]);
  };
  throw new Refusal("LeaseConflict", detail, enqueue, wait && { inode: id, wait });
}

/** Removes the session from the queue, after a command for which it had the turn. */
export function endTurn(context: Context, before: Inode): void {
  if (before.leaseQueue === undefined) return;
  const others = waitersOf(before).filter(({ session }) => session !== context.session);
  store(context, before, others);
}

/**
 * Gives the turn to the first waiter, after the lease of `before` has ended. If the holder
 * `continues`, it only wants a new write id, and goes first.
 */
export function passTurn(context: Context, before: Inode, continues: boolean): void {
  if (!isLeaseWanted(before)) return;
  const waiters = waitersOf(before);
  const own = { session: context.session, wait: context.position };
  store(context, before, continues && waiters.length > 0 ? [own, ...waiters] : waiters);
}

/** Removes a waiter that has given up. The leader may remove any session's. */
export function endLeaseWait(context: Context, { inode, wait }: CommandOf<"endLeaseWait">): void {
  const file = inodeOf(context.state, inode);
  const waiter = file?.leaseQueue?.waiters.find((each) => each.wait === wait);
  if (file === undefined || waiter === undefined) return;
  if (context.session !== 0 && context.session !== waiter.session) return;
  // Other calls of the same client may share the wait.
  context.notes.changes.endedWait(wait, waiter.session);
  const others = waitersOf(file).filter((each) => each !== waiter);
  store(context, file, others);
}

/** Wakes the waiters of a file that is being deleted. */
export function forgetLeaseWaits(context: Context, file: Inode): void {
  if (file.leaseQueue === undefined) return;
  for (const { wait, session } of waitersOf(file)) context.notes.changes.endedWait(wait, session);
  store(context, file, []);
}

function waitersOf({ leaseQueue }: Inode): Waiters {
  return leaseQueue?.waiters ?? [];
}

/**
 * Stores a file's waiters, and recalls its lease or notifies the first of them. A further waiter
 * does not extend the deadline of either. `before` is the file before the command changed its lease.
 */
function store(context: Context, before: Inode, all: Waiters): void {
  const { state, notes, clusterTimeMs } = context;
  const { id, leaseQueue: old } = before;
  const start = all.findIndex(({ session }) => mayReturn(state, session));
  const waiters = start < 0 ? [] : all.slice(start);
  const [first] = waiters;
  let { lease } = inodeOf(state, id)!;
  let turnSinceMs: number | undefined;
  if (first !== undefined && lease === undefined) {
    turnSinceMs = old?.waiters[0]?.wait === first.wait ? old.turnSinceMs : undefined;
    if (turnSinceMs === undefined) notes.changes.endedWait(first.wait, first.session);
    turnSinceMs ??= clusterTimeMs;
  } else if (first !== undefined && lease !== undefined && lease.recalledAtMs === undefined) {
    lease = { ...lease, recalledAtMs: clusterTimeMs };
    notes.changes.recalled.push(id);
  }
  patchInternal(context, id, { lease, leaseQueue: first && { waiters, turnSinceMs } });
  if (isLeaseWanted(inodeOf(state, id)!)) state.put(recallKey(id), presence);
  else state.delete(recallKey(id));
}
