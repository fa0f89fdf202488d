/**
 * A black-box linearizability checker. It searches for an order, with each operation between its
 * call and return, that explains all responses. It does not trust the server's log positions. The
 * search is expensive, so it suits only short histories.
 *
 * Source: G. Lowe, Testing for linearizability (2017): the Wing and Gong search with memoization.
 */
import type { Operation } from "./history.ts";

/** An object's sequential specification. Functions are pure and states are immutable. */
export interface Specification<State, Input, Output> {
  readonly initial: State;
  /**
   * Returns the next state, or undefined if the output is impossible in this state. An undefined
   * `output` is unknown and matches anything.
   */
  readonly step: (state: State, input: Input, output: Output | undefined) => State | undefined;
  /** Returns a key that uniquely identifies the state. */
  readonly keyOf: (state: State) => string;
}

export interface Inexplicable<Input, Output> {
  /** `undecided`: there were too many orders to try. */
  readonly kind: "none" | "undecided";
  /** The operation at which the longest attempt failed. */
  readonly operation: Operation<Input, Output>;
  /** The operations that this attempt had linearized, in order. */
  readonly before: readonly Operation<Input, Output>[];
}

/** Limits a search to a few seconds. */
const maxSteps = 3_000_000;

/** A call or return in a time-ordered list. Linearized operations are unlinked from it. */
interface Moment<Input, Output> {
  readonly operation: Operation<Input, Output>;
  readonly bit: bigint;
  /** A call's return. Absent if the outcome is unknown: it may take effect later or never. */
  readonly returned: Moment<Input, Output> | undefined;
  readonly isCall: boolean;
  before: Moment<Input, Output> | undefined;
  next: Moment<Input, Output> | undefined;
}

interface Done<State, Input, Output> {
  readonly call: Moment<Input, Output>;
  readonly stateBefore: State;
}

/** Undefined when the history is linearizable. */
export function checkLinearizable<State, Input, Output>(
  { initial, step, keyOf }: Specification<State, Input, Output>,
  history: readonly Operation<Input, Output>[],
): Inexplicable<Input, Output> | undefined {
  const head = momentsOf(history);
  const done: Done<State, Input, Output>[] = [];
  const tried = new Set<string>();
  let state = initial;
  let set = 0n;
  let furthest: Omit<Inexplicable<Input, Output>, "kind"> | undefined;
  let answersLeft = history.filter(({ result }) => result.kind === "ok").length;
  let moment = head.next;
  for (let steps = 0; answersLeft > 0; steps++) {
    // All pending calls precede the last return.
    const { operation, isCall, bit, returned } = moment!;
    if (isCall) {
      const { result } = operation;
      const after = step(state, operation.input, result.kind === "ok" ? result.output : undefined);
      // Linearize an operation with an unknown outcome only if it changes the state.
      const isOfUse =
        after !== undefined && (returned !== undefined || keyOf(after) !== keyOf(state));
      const key = isOfUse ? `${(set | bit).toString(36)} ${keyOf(after)}` : "";
      if (isOfUse && !tried.has(key)) {
        tried.add(key);
        done.push({ call: moment!, stateBefore: state });
        state = after;
        set |= bit;
        if (returned !== undefined) answersLeft--;
        takeOut(moment!);
        moment = head.next;
      } else moment = moment!.next;
      continue;
    }
    // The operation returned before it could be linearized, so backtrack.
    if (furthest === undefined || done.length > furthest.before.length) {
      furthest = { operation, before: done.map(({ call }) => call.operation) };
    }
    const last = done.pop();
    if (last === undefined) return { kind: "none", ...furthest };
    if (steps > maxSteps) return { kind: "undecided", ...furthest };
    const { call, stateBefore } = last;
    state = stateBefore;
    set ^= call.bit;
    if (call.returned !== undefined) answersLeft++;
    putBack(call);
    moment = call.next;
  }
  return undefined;
}

/** Builds the time-ordered list behind a sentinel head, omitting definite failures. */
function momentsOf<Input, Output>(
  history: readonly Operation<Input, Output>[],
): Pick<Moment<Input, Output>, "next"> {
  const moments = history
    .filter(({ result }) => result.kind !== "failed")
    .flatMap((operation, i) => {
      const common = { operation, bit: 1n << BigInt(i), before: undefined, next: undefined };
      const returned: Moment<Input, Output> = { ...common, returned: undefined, isCall: false };
      if (operation.result.kind === "unknown") return [{ ...returned, isCall: true }];
      return [{ ...common, returned, isCall: true }, returned];
    })
    // Calls come first on ties, which permits more orders.
    .toSorted((a, b) => Number(timeOf(a) - timeOf(b)) || Number(b.isCall) - Number(a.isCall));
  const head: Moment<Input, Output> = { ...moments[0]!, before: undefined };
  let last = head;
  for (const moment of moments) {
    last.next = moment;
    moment.before = last;
    last = moment;
  }
  return head;
}

function timeOf({ isCall, operation }: Moment<unknown, unknown>): bigint {
  return isCall ? operation.calledNs : operation.returnedNs;
}

function takeOut(call: Moment<unknown, unknown>): void {
  for (const moment of [call, call.returned]) {
    if (moment === undefined) continue;
    moment.before!.next = moment.next;
    if (moment.next !== undefined) moment.next.before = moment.before;
  }
}

/** Relinks an operation. Must be called in reverse order of removal. */
function putBack(call: Moment<unknown, unknown>): void {
  for (const moment of [call.returned, call]) {
    if (moment === undefined) continue;
    moment.before!.next = moment;
    if (moment.next !== undefined) moment.next.before = moment;
  }
}
