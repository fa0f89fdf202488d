/**
 * Session commands. A session never expires by itself: when it times out, the leader proposes
 * `closeSession`, so that all masters end it at the same log position.
 */
import type { SessionId } from "../../../lib/ids.ts";
import type { CommandOf, ResultOf } from "../../../rpc/protocol/commands.ts";
import { releaseHold } from "./content/writes.ts";
import { type Context, refuse } from "../context/context.ts";
import { abandonDraft } from "../content/drafts.ts";
import {
  responsesRange,
  draftRange,
  inodeAtEnd,
  leaseRange,
  lockerRange,
  resultRange,
  retainedRange,
  sessionCountKey,
  sessionKey,
} from "../core/keys.ts";
import { endLease } from "../content/leases.ts";
import { endLocksOf } from "../content/locks.ts";
import { count } from "../core/model.ts";
import { type Session, session } from "../core/records/sessions.ts";
import { sessionOf } from "../core/queries.ts";
import { expiryOf } from "../sessions/session-table.ts";
import { isEntryFull } from "../writeback/queue.ts";
import { endReservations } from "../sessions/reservations.ts";
import { endDirectoryLeases, recallSession } from "../directory-leases/commands.ts";
import { requireCompatible } from "../cluster/cluster-version.ts";

/** Maximum number of resources (leases, locks, cached responses, etc.) freed per `closeSession`. */
export const closeStepLimit = 1000;

/**
 * Prefix of a session's `owner` if the session belongs to a user. Only users are limited in how
 * many sessions they may open.
 */
export const userOwnerPrefix = "user:";
export const maxSessionsPerUser = 4096;

/** Opens a session and returns its id. */
export function openSession(
  context: Context,
  command: CommandOf<"openSession">,
): ResultOf<"openSession"> {
  const id = context.position as number as SessionId;
  const { clientName, timeoutMs, owner, hold, build } = command;
  requireCompatible(context, build, "client");
  countSession(context, owner, 1);
  putSession(context, id, {
    clientName,
    timeoutMs,
    expiresAtMs: expiryOf(context.clusterTimeMs, timeoutMs),
    prunedBelow: 0,
    closing: false,
    executedBelow: 0,
    owner,
    hold,
    build,
  });
  context.notes.events.push({ kind: "sessionOpened", session: id });
  return { session: id };
}

function countSession({ state }: Context, owner: string | undefined, change: 1 | -1): void {
  if (owner?.startsWith(userOwnerPrefix) !== true) return;
  const key = sessionCountKey(owner);
  const open = (state.read(count, key) ?? 0) + change;
  if (open > maxSessionsPerUser) {
    refuse("QuotaExceeded", `the user has ${maxSessionsPerUser} sessions; close unused clients`);
  }
  if (open > 0) state.write(count, key, open);
  else state.delete(key);
}

export function putSession(context: Pick<Context, "state">, id: SessionId, value: Session): void {
  context.state.write(session, sessionKey(id), value);
}

/** Renews the timeouts of the given sessions. The result's `count` is the number renewed. */
export function touchSessions(
  context: Context,
  command: CommandOf<"touchSessions">,
): ResultOf<"touchSessions"> {
  let touched = 0;
  for (const id of command.sessions) {
    const session = sessionOf(context.state, id);
    if (session === undefined || session.closing) continue;
    const expiresAtMs = Math.max(
      session.expiresAtMs,
      expiryOf(context.clusterTimeMs, session.timeoutMs),
    );
    const usedAtMs = context.clusterTimeMs;
    const heldSinceMs = command.isHold ? (session.heldSinceMs ?? usedAtMs) : undefined;
    const hold = session.hold && {
      ...session.hold,
      ...(command.isHold && { usedAtMs }),
      token: command.token ?? session.hold.token,
      isRevoked: command.isRevoked,
    };
    putSession(context, id, { ...session, expiresAtMs, hold, heldSinceMs });
    touched++;
  }
  return { count: touched };
}

/** Closes a session, freeing a limited number of its resources per call. */
export function closeSession(
  context: Context,
  command: CommandOf<"closeSession">,
): ResultOf<"closeSession"> {
  const id = command.session;
  const session = sessionOf(context.state, id);
  if (session === undefined) return { hasMore: false };
  endReservations(context, id);
  let left = closeStepLimit;
  const take = (range: ReturnType<typeof leaseRange>, end: (key: string) => void) => {
    const keys = context.state.scan({ ...range, limit: closeStepLimit }).slice(0, left);
    left -= keys.length;
    for (const [key] of keys) end(key);
  };
  take(leaseRange(id), (key) => {
    if (isEntryFull(context)) left = 0;
    else endLease(context, inodeAtEnd(key));
  });
  take(draftRange(id), (key) => {
    if (isEntryFull(context)) left = 0;
    else abandonDraft(context, inodeAtEnd(key));
  });
  take(lockerRange(id), (key) => endLocksOf(context, id, inodeAtEnd(key)));
  take(retainedRange(id), (key) => releaseHold(context, id, inodeAtEnd(key)));
  take(responsesRange(id), (key) => context.state.delete(key));
  take(resultRange(id), (key) => context.state.delete(key));
  if (!recallSession(context, id)) left = 0;
  if (left === 0) {
    // Read the session record again, because releasing its locks may have updated it.
    putSession(context, id, { ...sessionOf(context.state, id)!, closing: true });
    return { hasMore: true };
  }
  context.state.delete(sessionKey(id));
  countSession(context, session.owner, -1);
  context.notes.events.push({ kind: "sessionClosed", session: id });
  return { hasMore: false };
}

/**
 * Cleans up a session that a restarted client takes over. Releases its write leases and abandons
 * its partly written files, except those in `keptDrafts`.
 */
export function resumeSession(
  context: Context,
  command: CommandOf<"resumeSession">,
): ResultOf<"resumeSession"> {
  const { state, session } = context;
  const { build } = command;
  requireCompatible(context, build, "client");
  const resumed = sessionOf(state, session);
  if (resumed !== undefined) putSession(context, session, { ...resumed, build });
  endReservations(context, session);
  endDirectoryLeases(context, { session });
  const kept = new Set(command.keptDrafts);
  const leased = state.scan({ ...leaseRange(session), limit: closeStepLimit });
  const drafts = state.scan({ ...draftRange(session), limit: closeStepLimit + kept.size });
  const orphans = drafts.map(([key]) => inodeAtEnd(key)).filter((inode) => !kept.has(inode));
  const steps = [
    ...leased.map(([key]) => ({ end: endLease, inode: inodeAtEnd(key) })),
    ...orphans.map((inode) => ({ end: abandonDraft, inode })),
  ];
  for (const { end, inode } of steps.slice(0, closeStepLimit)) {
    if (isEntryFull(context)) return { hasMore: true };
    end(context, inode);
  }
  return { hasMore: steps.length >= closeStepLimit };
}
