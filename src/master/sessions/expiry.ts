/** Closes the sessions, and revokes the write leases, of clients that have stopped responding. */
import { batchesOf } from "../../lib/collections/batches.ts";
import { type Lru, lru } from "../../lib/collections/lru.ts";
import { mayReturn } from "../state/content/lease-queue.ts";
import { hasStalledQueue, locksOf } from "../state/content/locks.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { recalledPage, sessionPages } from "../reads/listings.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import type { Leadership } from "../runtime/leadership.ts";
import type { Session } from "../state/core/records/sessions.ts";
import { clusterOf, inodeOf, isHeldAfterRevocation, sessionOf } from "../state/core/queries.ts";
import { incompatibility } from "../../lib/codec/format-version.ts";

const pageLimit = 500;
/**
 * Maximum sessions closed, and leases revoked, by one log entry. The limits are small because
 * applying an entry blocks the event loop.
 */
const sessionsPerEntry = 16;
const leasesPerEntry = 64;
/** How long a client that keeps renewing its session may take to give up a write lease. */
const slowHolderMs = 300_000;
/**
 * How long a free write lease is kept for the first waiter. The time doubles with each turn that it
 * has missed. Otherwise a client that is always slower than this would never get the lease.
 */
const turnMs = 3000;
const maxTurnMs = 24_000;

/** The number of missed turns, by session and file. A new leader starts again at zero. */
export function newMissedTurns(): Lru<string, number> {
  return lru(4096);
}

export interface ExpiryContext extends LeaderContext {
  readonly leadership: Pick<Leadership, "clusterTimeMs">;
}

/**
 * Closes the sessions that were not renewed in time, those whose closing is unfinished, and those
 * that a forced upgrade has left too old. The same pass over the sessions checks their lock waits.
 */
export async function closeExpiredSessions(context: ExpiryContext): Promise<void> {
  const { reader, leadership, leaderTerm } = context;
  const now = leadership.clusterTimeMs();
  const isTooOld = ({ build }: Session) =>
    build && incompatibility(build, "client", clusterOf(reader)!.version) !== undefined;
  const isExpired = (session: Session | undefined) =>
    session !== undefined && (session.closing || session.expiresAtMs <= now || isTooOld(session));
  for await (const page of sessionPages(reader, pageLimit)) {
    const expired = page.filter(({ session }) => isExpired(session)).map(({ id }) => id);
    for (const ids of batchesOf(expired, sessionsPerEntry)) {
      // Recheck: a session may have been renewed while earlier batches were closed.
      const batch = ids.filter((id) => isExpired(sessionOf(reader, id)));
      await context.propose(
        batch.map((session) => ({ kind: "closeSession", session })),
        leaderTerm.signal,
      );
    }
    await passStalledLockWaiters(context, page);
  }
}

/** Unblocks the lock requests of these sessions that wait behind a stalled waiter. */
async function passStalledLockWaiters(
  context: ExpiryContext,
  sessions: readonly { readonly session: Session }[],
): Promise<void> {
  const { reader, leadership, leaderTerm } = context;
  const now = leadership.clusterTimeMs();
  const awaited = sessions.flatMap(({ session }) => session.waits ?? []).map(({ inode }) => inode);
  for (const inode of new Set(awaited)) {
    if (hasStalledQueue(locksOf(reader, inode), now))
      await context.propose([{ kind: "passLockWaiters", inode }], leaderTerm.signal);
  }
}

/**
 * Returns the cluster time at which a recalled write lease is revoked. That discards its holder's
 * uncommitted writes, so a holder that is only slow gets much longer than a silent one. The time in
 * which it waits for a token does not count, up to the grace period, unless its token was revoked.
 */
export function revokeAtMs(
  recalledAtMs: number,
  holder: Pick<Session, "expiresAtMs" | "timeoutMs" | "hold" | "heldSinceMs">,
): number {
  const { expiresAtMs, timeoutMs, hold } = holder;
  const silentHolderMs = Math.min(timeoutMs / 2, slowHolderMs);
  if (isHeldAfterRevocation(holder)) return recalledAtMs + silentHolderMs;
  if (hold?.usedAtMs !== undefined && hold.usedAtMs > recalledAtMs) {
    return Math.min(hold.usedAtMs, recalledAtMs + hold.graceMs) + slowHolderMs;
  }
  const hasResponded = expiresAtMs - timeoutMs > recalledAtMs;
  return recalledAtMs + (hasResponded ? slowHolderMs : silentHolderMs);
}

/** Revokes the recalled write leases that were not given up in time, and ends unused turns. */
export async function revokeOverdueLeases(
  context: ExpiryContext,
  missedTurns = newMissedTurns(),
): Promise<void> {
  const { reader, leadership, leaderTerm, logger } = context;
  const now = leadership.clusterTimeMs();
  const commands: Command[] = [];
  for (const inode of await recalledPage(reader, pageLimit)) {
    const { lease, leaseQueue } = inodeOf(reader, inode) ?? {};
    if (leaseQueue?.turnSinceMs !== undefined) {
      const { session, wait } = leaseQueue.waiters[0]!;
      const missed = missedTurns.get(`${session} ${inode}`) ?? 0;
      const endMs = leaseQueue.turnSinceMs + Math.min(turnMs << missed, maxTurnMs);
      if (endMs > now && mayReturn(reader, session)) continue;
      if (turnMs << missed < maxTurnMs) missedTurns.set(`${session} ${inode}`, missed + 1);
      commands.push({ kind: "endLeaseWait", inode, wait });
    }
    if (lease?.recalledAtMs === undefined) continue;
    const holder = sessionOf(reader, lease.session);
    if (holder !== undefined && revokeAtMs(lease.recalledAtMs, holder) > now) continue;
    logger.info(
      { inode, session: lease.session },
      "revoking a recalled lease that was not released",
    );
    commands.push({ kind: "fenceLease", inode, writeId: lease.writeId });
  }
  for (const batch of batchesOf(commands, leasesPerEntry))
    await context.propose(batch, leaderTerm.signal);
}
