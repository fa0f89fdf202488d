/**
 * Requests that are sent again and again, and turn something over each time they are executed. Each must be executed once: all
 * its answers are one, no two have the same, and what is turned over lies as often turned as there were requests.
 *
 * A session whose requests are executed lives on for `sessionTimeoutMs`: within that time the masters must know it, whoever leads.
 *
 * Once a request has no answer at all, nobody knows how its pair lies: what is seen of that pair from then on says nothing.
 */
import { groupBy, type Operation, type Violation } from "../history.ts";

export type SessionsInput =
  /** One sending of a request that exchanges the names of a pair of files. */
  | {
      readonly kind: "turn";
      readonly pair: string;
      readonly session: number;
      readonly sequence: number;
    }
  /** Whether the pair lies turned. */
  | { readonly kind: "see"; readonly pair: string };

export type SessionsOutput =
  | { readonly kind: "turned" }
  /** The masters know that they have forgotten the result: it is not executed. */
  | { readonly kind: "forgotten" }
  | { readonly kind: "seen"; readonly isTurned: boolean };

type Op = Operation<SessionsInput, SessionsOutput>;

/** Of the masters that the history is of. */
export const sessionTimeoutMs = 30_000;

interface Turn {
  readonly operations: readonly Op[];
  readonly calledNs: bigint;
  /** When somebody first heard that it was done; undefined: never. */
  readonly doneNs: bigint | undefined;
}

export function checkExactlyOnce(history: readonly Op[]): Violation<Op>[] {
  const pairs = groupBy(history, ({ input }) => input.pair);
  return [...positionsTwice(history), ...[...pairs.values()].flatMap(checkPair)];
}

/** Each position in the log is that of one request. */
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
      const explanation = `two requests were answered that they took position ${position}`;
      violations.push({ explanation, operations: [operation, other] });
    }
  }
  return violations;
}

function checkPair(history: readonly Op[]): Violation<Op>[] {
  const requests = groupBy(history.filter(isTurn), requestOf);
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
      const explanation = "a session is gone that was in use a moment ago";
      violations.push({
        explanation,
        operations: [forgotten, ...(turns.at(-1)?.operations ?? [])],
      });
    }
    // A request that was never heard of by a master did nothing.
    if (operations.every(({ result }) => result.kind === "failed")) continue;
    const calledNs = min(operations.map((each) => each.calledNs))!;
    // It was executed after its first call.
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
    const explanation = `after ${before.length} requests the pair lies ${result.output.isTurned ? "" : "not "}turned`;
    violations.push({ explanation, operations: [operation, ...last] });
    // All that is seen later is wrong by the same.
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
