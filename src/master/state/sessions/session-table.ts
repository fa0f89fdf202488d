/**
 * Exactly once: which requests of a session were executed, and what they answered.
 *
 * Invariants
 * 1. The results of a session are those of executed sequences in [prunedBelow, prunedBelow + window), and of a few below
 *    that share a row with them. The shared row names every one of them: without results where they have their own row.
 * 2. A sequence below `prunedBelow` is never executed again: it is refused.
 * 3. No sequence from `executedBelow` on has results.
 */
import type { Position, SessionId } from "../../../lib/ids.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { Request } from "../../../rpc/protocol/commands.ts";
import type { PointReader, StateWriter } from "../../metastore/types.ts";
import { answersKey, isFirstOfRow, nextAnswersRow, resultKey, sessionKey } from "../core/keys.ts";
import { type Session, session, storedAnswers, storedResults } from "../core/model.ts";
import { sessionOf } from "../core/queries.ts";

/** Sequences that a session may have beyond the oldest unacknowledged one. */
export const sequenceWindow = 4096;

/** No sequence may be this or more: so everything that is counted from one stays an integer that can be stored. */
export const sequenceEnd = 2 ** 53 - 8192;

/** An answer to so many commands shares a row with others; a longer one has a row of its own. */
const maxSharedResults = 8;

/** When a session that was heard of at a cluster time may be closed. */
export function expiryOf(clusterTimeMs: number, timeoutMs: number): number {
  return Math.min(clusterTimeMs + timeoutMs, Number.MAX_SAFE_INTEGER);
}

/** What is to be done with a request. */
export type Admission =
  | { readonly kind: "execute" }
  | {
      readonly kind: "replay";
      readonly position: Position;
      readonly results: readonly CommandResult[];
    }
  | { readonly kind: "refuse"; readonly result: Extract<CommandResult, { ok: false }> };

function refusal(code: Extract<CommandResult, { ok: false }>["code"], detail: string): Admission {
  return { kind: "refuse", result: { ok: false, code, detail } };
}

const execute: Admission = { kind: "execute" };

/** Decides about a request; prunes what its client has the answers of. */
export function admit(state: StateWriter, request: Request, clusterTimeMs: number): Admission {
  if (request.session === 0) return execute;
  const found = sessionOf(state, request.session);
  if (found === undefined || found.closing) {
    return refusal("SessionExpired", `session ${request.session} is over`);
  }
  if (request.sequence < found.prunedBelow) {
    return refusal(
      "SequenceForgotten",
      `the answer to sequence ${request.sequence} was acknowledged`,
    );
  }
  if (request.sequence >= sequenceEnd) {
    return refusal(
      "InvalidArgument",
      `sequence ${request.sequence}, wanted one below ${sequenceEnd}`,
    );
  }
  // Most requests come in the order of their sequences: then there is nothing to look for.
  const isFirst = request.sequence >= found.executedBelow;
  const known = isFirst ? undefined : answerOf(state, request);
  if (known !== undefined) {
    return { kind: "replay", position: known.position as Position, results: known.results };
  }
  // The own sequence is not acknowledged, whatever the client says.
  const prunedBelow = Math.max(
    found.prunedBelow,
    Math.min(request.acknowledgedBelow, request.sequence),
  );
  if (request.sequence >= prunedBelow + sequenceWindow) {
    return refusal(
      "Busy",
      `sequence ${request.sequence} is beyond the window of ${sequenceWindow} from ${prunedBelow}`,
    );
  }
  prune(state, found, request.session, prunedBelow);
  const expiresAtMs = Math.max(found.expiresAtMs, expiryOf(clusterTimeMs, found.timeoutMs));
  state.write(session, sessionKey(request.session), {
    clientName: found.clientName,
    timeoutMs: found.timeoutMs,
    expiresAtMs,
    prunedBelow,
    closing: false,
    executedBelow: isFirst ? request.sequence + 1 : found.executedBelow,
    waits: found.waits,
  });
  return execute;
}

/** Whether `admit` will not execute a request, whatever it asks for: it was executed before, or its session refuses it. */
export function isDecided(state: PointReader, request: Request): boolean {
  if (request.session === 0) return false;
  const found = sessionOf(state, request.session);
  if (found === undefined || found.closing || request.sequence < found.prunedBelow) return true;
  if (request.sequence >= found.executedBelow) return false;
  return answerOf(state, request) !== undefined;
}

interface Answer {
  readonly position: number;
  readonly results: readonly CommandResult[];
}

function answerOf(state: PointReader, request: Request): Answer | undefined {
  const answers = state.read(storedAnswers, answersKey(request.session, request.sequence));
  const answer = answers?.find(({ sequence }) => sequence === request.sequence);
  if (answer === undefined) return undefined;
  if (answer.results.length > 0) return answer;
  return state.read(storedResults, resultKey(request.session, request.sequence)) ?? answer;
}

/** Forgets rows of answers that are wholly below `prunedBelow`; in others they are out of reach. */
function prune(state: StateWriter, session: Session, id: SessionId, prunedBelow: number): void {
  const end = Math.min(prunedBelow, nextAnswersRow(session.prunedBelow + sequenceWindow - 1));
  for (let first = session.prunedBelow; nextAnswersRow(first) <= end; ) {
    const key = answersKey(id, first);
    for (const { sequence, results } of state.read(storedAnswers, key) ?? []) {
      if (results.length === 0) state.delete(resultKey(id, sequence));
    }
    state.delete(key);
    first = nextAnswersRow(first);
  }
}

/** Keeps the answer to an executed request. */
export function remember(
  state: StateWriter,
  request: Request,
  {
    position,
    results,
  }: { readonly position: Position; readonly results: readonly CommandResult[] },
): void {
  const { session: id, sequence } = request;
  if (id === 0) return;
  // Of the highest sequence so far nothing is there (invariant 3): it is not looked for, which may mean to wait for a disk.
  const isHighest = sessionOf(state, id)?.executedBelow === sequence + 1;
  const isShared = results.length <= maxSharedResults;
  if (!isShared) {
    const key = resultKey(id, sequence);
    const answer = { position, results };
    if (isHighest) state.add(storedResults, key, answer);
    else state.write(storedResults, key, answer);
  }
  const key = answersKey(id, sequence);
  const own = { sequence, position, results: isShared ? results : [] };
  if (isHighest && isFirstOfRow(sequence)) state.add(storedAnswers, key, [own]);
  else state.write(storedAnswers, key, [...(state.read(storedAnswers, key) ?? []), own]);
}
