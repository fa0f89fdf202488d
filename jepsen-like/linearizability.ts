/**
 * Linearizability from the outside: whether there is any order of the operations, each at one moment between its call and its
 * return, that explains all answers. It believes nobody, the server's log positions neither, and pays for it with a search; so
 * it is for histories of objects that are used for a short while.
 *
 * Source: G. Lowe, Testing for linearizability (2017): the search of Wing and Gong, which does not look twice at a set of
 * operations that was done with the same outcome.
 */
import type { Operation } from "./history.ts";

/** What an object does when one uses it alone. Pure; states are values that are not changed. */
export interface Specification<State, Input, Output> {
  readonly initial: State;
  /**
   * The state behind an operation; undefined where it cannot be answered so in this state. An `output` of undefined was heard
   * by nobody: any will do.
   */
  readonly step: (state: State, input: Input, output: Output | undefined) => State | undefined;
  /** Equal for equal states alone. */
  readonly keyOf: (state: State) => string;
}

export interface Inexplicable<Input, Output> {
  /** `undecided`: there were too many orders to try. */
  readonly kind: "none" | "undecided";
  /** What the attempt that came furthest could not get past. */
  readonly operation: Operation<Input, Output>;
  /** What that attempt had done before, in its order. */
  readonly before: readonly Operation<Input, Output>[];
}

/** Steps of one search, some seconds. */
const maxSteps = 3_000_000;

/** A call or a return, in a list by time from which operations are taken out that are done. */
interface Moment<Input, Output> {
  readonly operation: Operation<Input, Output>;
  readonly bit: bigint;
  /** Of a call: absent when nobody heard an answer, and it may take effect at any time from then on, or never. */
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
    // What has not returned is all in front of the last return.
    const { operation, isCall, bit, returned } = moment!;
    if (isCall) {
      const { result } = operation;
      const after = step(state, operation.input, result.kind === "ok" ? result.output : undefined);
      // One that nobody heard of is done only where that makes a difference.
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
    // It has returned, and could not be done: something before it has to be done otherwise.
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

/** Calls and returns by time, behind a head that is none; what failed for certain is left out. */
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
    // At the same time calls come first: that allows more.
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

/** In the opposite order of taking them out. */
function putBack(call: Moment<unknown, unknown>): void {
  for (const moment of [call.returned, call]) {
    if (moment === undefined) continue;
    moment.before!.next = moment;
    if (moment.next !== undefined) moment.next.before = moment;
  }
}
