/**
 * Checks that retried requests execute exactly once. Each request swaps a pair of names. All
 * responses to one request must agree, different requests must have different log positions, and
 * the pair's state must match the number of requests.
 *
 * Every leader must know a session for `sessionTimeoutMs` after its last executed request.
 *
 * If a request never gets a response, later observations of its pair are ignored.
 */
import { type Operation, type Violation } from "../history.ts";

export type SessionsInput =
  /** One attempt of a request that swaps the names of two files. */
  | {
      readonly kind: "turn";
      readonly pair: string;
      readonly session: number;
      readonly sequence: number;
    }
  /** Reads whether the pair is swapped. */
  | { readonly kind: "see"; readonly pair: string };

export type SessionsOutput =
  | { readonly kind: "turned" }
  /** The masters have discarded the result and do not execute the request again. */
  | { readonly kind: "forgotten" }
  | { readonly kind: "seen"; readonly isTurned: boolean };

type Op = Operation<SessionsInput, SessionsOutput>;

/** The session timeout of the masters under test. */
export const sessionTimeoutMs = 30_000;

interface Turn {
  readonly operations: readonly Op[];
  readonly calledNs: bigint;
  /** Time of the first successful response, if any. */
  readonly doneNs: bigint | undefined;
}

export function checkExactlyOnce(history: readonly Op[]): Violation<Op>[] {
  const pairs = Map.groupBy(history, ({ input }) => input.pair);
  return [...positionsTwice(history), ...[...pairs.values()].flatMap(checkPair)];
}

/** Finds log positions claimed by more than one request. */
function positionsTwice(history: readonly Op[]): Violation<Op>[] {
  const first = new Map<number, Op>();
  const violations: Violation<Op>[] = [];
  for (const operation of history) {
    const { result } = operation;
    if (result.kind !== "ok" || result.output.kind !== "turned") continue;
    const { position } = result;
    const other = first.get(position);
    if (other === undefined) first.set(position, operation);
    else if (requestOf(other) !== requestOf(operation)) {
      const explanation = `two requests both returned position ${position}`;
      violations.push({ explanation, operations: [operation, other] });
    }
  }
  return violations;
}

function checkPair(history: readonly Op[]): Violation<Op>[] {
  const requests = Map.groupBy(history.filter(isTurn), requestOf);
  const violations: Violation<Op>[] = [];
  const turns: Turn[] = [];
  let aliveUntilNs = 0n;
  for (const operations of requests.values()) {
    const answers = operations.filter(isTurned);
    const positions = new Set(
      answers.map(({ result }) => (result.kind === "ok" ? result.position : undefined)),
    );
    if (positions.size > 1) {
      const explanation = `one request was answered with ${positions.size} positions`;
      violations.push({ explanation, operations: answers });
    }
    const forgotten = operations.find(
      ({ result, returnedNs }) =>
        result.kind !== "ok" && result.code === "SessionExpired" && returnedNs < aliveUntilNs,
    );
    if (forgotten !== undefined) {
      const explanation = "a recently used session has disappeared";
      violations.push({
        explanation,
        operations: [forgotten, ...(turns.at(-1)?.operations ?? [])],
      });
    }
    // A request that never reached a master had no effect.
    if (operations.every(({ result }) => result.kind === "failed")) continue;
    const calledNs = min(operations.map((each) => each.calledNs))!;
    // The request cannot have executed before its first attempt.
    if (answers.length > 0) aliveUntilNs = calledNs + BigInt(sessionTimeoutMs) * 1_000_000n;
    turns.push({
      operations,
      calledNs,
      doneNs: min(answers.map(({ returnedNs }) => returnedNs)),
    });
  }
  for (const operation of history) {
    const { result, calledNs, returnedNs } = operation;
    if (result.kind !== "ok" || result.output.kind !== "seen") continue;
    const before = turns.filter((turn) => turn.calledNs < returnedNs);
    if (before.some(({ doneNs }) => doneNs === undefined || doneNs >= calledNs)) continue;
    if ((before.length % 2 === 1) === result.output.isTurned) continue;
    const last = before.at(-1)?.operations ?? [];
    const explanation = `after ${before.length} requests the pair is ${result.output.isTurned ? "" : "not "}swapped`;
    violations.push({ explanation, operations: [operation, ...last] });
    // Later observations would repeat the same violation.
    break;
  }
  return violations;
}

type Turning = Op & { readonly input: { readonly kind: "turn" } };

function isTurn(operation: Op): operation is Turning {
  return operation.input.kind === "turn";
}

function isTurned({ result }: Op): boolean {
  return result.kind === "ok" && result.output.kind === "turned";
}

function requestOf({ input }: Op): string {
  return input.kind === "turn" ? `${String(input.session)} ${String(input.sequence)}` : "";
}

function min(all: readonly bigint[]): bigint | undefined {
  return all.reduce<bigint | undefined>(
    (found, each) => (found === undefined || each < found ? each : found),
    undefined,
  );
}
