/**
 * Sessions as commands of the leader. A session lives until `closeSession`: its timeout, in cluster time, only tells the
 * leader when to propose that. So all masters end it at the same place of the log.
 */
import type { SessionId } from "../../../lib/ids.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import { releaseHold } from "../content/commands.ts";
import type { Context } from "../core/context.ts";
import { abandonDraft } from "../writeback/drafts.ts";
import {
  answersRange,
  draftRange,
  inodeAtEnd,
  leaseRange,
  lockerRange,
  resultRange,
  retainedRange,
  sessionKey,
} from "../core/keys.ts";
import { endLease } from "../content/leases.ts";
import { endLocksOf } from "./locks.ts";
import { type Session, session } from "../core/model.ts";
import { sessionOf } from "../core/queries.ts";
import { expiryOf } from "./session-table.ts";
import { isEntryFull } from "../writeback/queue.ts";

type Of<K extends Command["kind"]> = Extract<Command, { kind: K }>;

/** Most leases, holds, files with locks and results that one `closeSession` ends. */
export const closeStepLimit = 1000;

/** Result: `id` is the session. */
export function openSession(context: Context, command: Of<"openSession">): CommandResult {
  const id = context.position as number as SessionId;
  const { clientName, timeoutMs } = command;
  putSession(context, id, {
    clientName,
    timeoutMs,
    expiresAtMs: expiryOf(context.clusterTimeMs, timeoutMs),
    prunedBelow: 0,
    closing: false,
    executedBelow: 0,
  });
  context.notes.events.push({ kind: "sessionOpened", session: id });
  return { ok: true, id };
}

export function putSession(context: Pick<Context, "state">, id: SessionId, value: Session): void {
  context.state.write(session, sessionKey(id), value);
}

/** Result: `id` is the number of sessions that are open and were extended. */
export function touchSessions(context: Context, command: Of<"touchSessions">): CommandResult {
  let touched = 0;
  for (const id of command.sessions) {
    const session = sessionOf(context.state, id);
    if (session === undefined || session.closing) continue;
    const expiresAtMs = Math.max(
      session.expiresAtMs,
      expiryOf(context.clusterTimeMs, session.timeoutMs),
    );
    putSession(context, id, { ...session, expiresAtMs });
    touched++;
  }
  return { ok: true, id: touched };
}

/** Result: `id` 1 while more is to do: then the same command is to be proposed again. */
export function closeSession(context: Context, command: Of<"closeSession">): CommandResult {
  const id = command.session;
  const session = sessionOf(context.state, id);
  if (session === undefined) return { ok: true, id: 0 };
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
  take(lockerRange(id), (key) => {
    endLocksOf(context, id, inodeAtEnd(key));
  });
  take(retainedRange(id), (key) => {
    releaseHold(context, id, inodeAtEnd(key));
  });
  take(answersRange(id), (key) => {
    context.state.delete(key);
  });
  take(resultRange(id), (key) => {
    context.state.delete(key);
  });
  if (left === 0) {
    // Its waits may have changed by what was ended.
    putSession(context, id, { ...sessionOf(context.state, id)!, closing: true });
    return { ok: true, id: 1 };
  }
  context.state.delete(sessionKey(id));
  context.notes.events.push({ kind: "sessionClosed", session: id });
  return { ok: true, id: 0 };
}

/** Result: `id` 1 while more is to do. */
export function resumeSession(context: Context, command: Of<"resumeSession">): CommandResult {
  const { state, session } = context;
  const kept = new Set(command.keptDrafts);
  const leased = state.scan({ ...leaseRange(session), limit: closeStepLimit });
  const drafts = state.scan({ ...draftRange(session), limit: closeStepLimit + kept.size });
  const orphans = drafts.map(([key]) => inodeAtEnd(key)).filter((inode) => !kept.has(inode));
  const steps = [
    ...leased.map(([key]) => ({ end: endLease, inode: inodeAtEnd(key) })),
    ...orphans.map((inode) => ({ end: abandonDraft, inode })),
  ];
  for (const { end, inode } of steps.slice(0, closeStepLimit)) {
    if (isEntryFull(context)) return { ok: true, id: 1 };
    end(context, inode);
  }
  return { ok: true, id: steps.length >= closeStepLimit ? 1 : 0 };
}
