/**
 * Exactly-once execution: caches each session's responses by request sequence number.
 *
 * Invariants
 * 1. Every executed request in [prunedBelow, prunedBelow + sequenceWindow) has a stored response.
 *    Consecutive responses share a row, which is deleted once all their sequence numbers are below
 *    `prunedBelow`. A large response gets its own row and leaves an empty placeholder in the shared
 *    one.
 * 2. A request numbered below `prunedBelow` is rejected and never executed again.
 * 3. No request numbered `executedBelow` or higher has a response.
 */
import type { Position, SessionId } from "../../../lib/ids.ts";
import type { CommandResult, Failure } from "../../../rpc/protocol/command-result.ts";
import type { Request } from "../../../rpc/protocol/commands.ts";
import type { PointReader, StateWriter } from "../../metastore/types.ts";
import {
  responsesKey,
  isFirstOfRow,
  nextResponsesRow,
  resultKey,
  sessionKey,
} from "../core/keys.ts";
import { type Session, session, storedResponses, storedResults } from "../core/records/sessions.ts";
import { sessionOf } from "../core/queries.ts";

/**
 * How far a request's sequence number may run ahead of the oldest request whose response the client
 * has not acknowledged.
 */
export const sequenceWindow = 4096;

/** Exclusive limit on sequence numbers, which keeps arithmetic on them within safe integers. */
export const sequenceEnd = 2 ** 53 - 8192;

/** A response with more results than this gets its own row. */
const maxSharedResults = 8;

/** Returns the expiry time of a session that was last active at `clusterTimeMs`. */
export function expiryOf(clusterTimeMs: number, timeoutMs: number): number {
  return Math.min(clusterTimeMs + timeoutMs, Number.MAX_SAFE_INTEGER);
}

/** Whether to execute a request, replay its response or reject it. */
export type Admission =
  | { readonly kind: "execute" }
  | {
      readonly kind: "replay";
      readonly position: Position;
      readonly results: readonly CommandResult[];
    }
  | { readonly kind: "refuse"; readonly result: Failure };

function refusal(code: Failure["code"], detail: string): Admission {
  return { kind: "refuse", result: { ok: false, code, detail } };
}

const execute: Admission = { kind: "execute" };

/** Decides how to handle a request, and prunes the responses that its client has acknowledged. */
export function admit(state: StateWriter, request: Request, clusterTimeMs: number): Admission {
  if (request.session === 0) return execute;
  const found = sessionOf(state, request.session);
  if (found === undefined || found.closing) {
    return refusal("SessionExpired", `session ${request.session} has ended`);
  }
  if (request.sequence < found.prunedBelow) {
    return refusal(
      "SequenceForgotten",
      `the response to sequence ${request.sequence} was acknowledged`,
    );
  }
  if (request.sequence >= sequenceEnd) {
    return refusal(
      "InvalidArgument",
      `sequence ${request.sequence}, expected one below ${sequenceEnd}`,
    );
  }
  // A sequence number above all executed ones cannot be a retry, so skip the lookup of a cached
  // response. This is the common case.
  const isFirst = request.sequence >= found.executedBelow;
  const known = isFirst ? undefined : responseOf(state, request);
  if (known !== undefined) {
    return { kind: "replay", position: known.position as Position, results: known.results };
  }
  // Never prune past this request's own sequence number, whatever the client acknowledges, because
  // its response must stay cached for retries.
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
    owner: found.owner,
    reservations: found.reservations,
    hold: found.hold,
    heldSinceMs: undefined,
    build: found.build,
  });
  return execute;
}

/** Returns whether `admit` will replay or reject the request regardless of its commands. */
export function isDecided(state: PointReader, request: Request): boolean {
  if (request.session === 0) return false;
  const found = sessionOf(state, request.session);
  if (found === undefined || found.closing || request.sequence < found.prunedBelow) return true;
  if (request.sequence >= found.executedBelow) return false;
  return responseOf(state, request) !== undefined;
}

interface CachedResponse {
  readonly position: number;
  readonly results: readonly CommandResult[];
}

function responseOf(state: PointReader, request: Request): CachedResponse | undefined {
  const responses = state.read(storedResponses, responsesKey(request.session, request.sequence));
  const response = responses?.find(({ sequence }) => sequence === request.sequence);
  if (response === undefined) return undefined;
  if (response.results.length > 0) return response;
  return state.read(storedResults, resultKey(request.session, request.sequence)) ?? response;
}

/** Deletes the response rows that lie entirely below `prunedBelow`. */
function prune(state: StateWriter, session: Session, id: SessionId, prunedBelow: number): void {
  const end = Math.min(prunedBelow, nextResponsesRow(session.prunedBelow + sequenceWindow - 1));
  for (let first = session.prunedBelow; nextResponsesRow(first) <= end;) {
    const key = responsesKey(id, first);
    for (const { sequence, results } of state.read(storedResponses, key) ?? []) {
      if (results.length === 0) state.delete(resultKey(id, sequence));
    }
    state.delete(key);
    first = nextResponsesRow(first);
  }
}

/** Caches the response to an executed request. */
export function cacheResponse(
  state: StateWriter,
  request: Request,
  { position, results }: CachedResponse,
): void {
  const { session: id, sequence } = request;
  if (id === 0) return;
  // The session's highest-numbered request cannot have a stored response yet, so use `add`, which
  // skips reading the old row from disk.
  const isHighest = sessionOf(state, id)?.executedBelow === sequence + 1;
  const isShared = results.length <= maxSharedResults;
  if (!isShared) {
    const key = resultKey(id, sequence);
    const response = { position, results };
    if (isHighest) state.add(storedResults, key, response);
    else state.write(storedResults, key, response);
  }
  const key = responsesKey(id, sequence);
  const own = { sequence, position, results: isShared ? results : [] };
  if (isHighest && isFirstOfRow(sequence)) state.add(storedResponses, key, [own]);
  else state.write(storedResponses, key, [...(state.read(storedResponses, key) ?? []), own]);
}
