import assert from "node:assert/strict";
import * as fc from "fast-check";
import type { Operation } from "../../jepsen-like/history.ts";
import { checkLinearizable, type Specification } from "../../jepsen-like/linearizability.ts";

/** A register of small numbers: an input of undefined reads it. */
type Input = number | undefined;
type Op = Operation<Input, number>;

const register: Specification<number, Input, number> = {
  initial: 0,
  step: (state, input, output) => {
    if (input !== undefined) return input;
    return output === undefined || output === state ? state : undefined;
  },
  keyOf: String,
};

const answered = (input: Input, output: number, called: number, returned: number): Op => ({
  client: 0,
  calledNs: BigInt(called),
  returnedNs: BigInt(returned),
  input,
  result: { kind: "ok", output, position: 0 },
});
const write = (value: number, called: number, returned: number) =>
  answered(value, value, called, returned);
const read = (value: number, called: number, returned: number) =>
  answered(undefined, value, called, returned);
const unanswered = (kind: "unknown" | "failed", value: number, called: number): Op => ({
  client: 0,
  calledNs: BigInt(called),
  returnedNs: BigInt(called + 1),
  input: value,
  result: { kind, code: "DeadlineExceeded" },
});

const isLinearizable = (...history: Op[]) => checkLinearizable(register, history) === undefined;

/**
 * Checks by brute force: tries all orders of all subsets that contain every completed operation.
 */
function isByDefinition(history: readonly Op[]): boolean {
  const possible = history.filter(({ result }) => result.kind !== "failed");
  const endOf = ({ result, returnedNs }: Op) =>
    result.kind === "unknown" ? Number.POSITIVE_INFINITY : Number(returnedNs);
  const continues = (left: readonly Op[], state: number): boolean =>
    left.every(({ result }) => result.kind === "unknown") ||
    left.some((operation) => {
      if (left.some((each) => endOf(each) < Number(operation.calledNs))) return false;
      const { result, input } = operation;
      const after = register.step(state, input, result.kind === "ok" ? result.output : undefined);
      return (
        after !== undefined &&
        continues(
          left.filter((each) => each !== operation),
          after,
        )
      );
    });
  return continues(possible, register.initial);
}

describe("the black-box linearizability checker", () => {
  it("accepts reads and writes that overlap, in whatever order explains them", () => {
    assert(isLinearizable());
    assert(isLinearizable(write(1, 0, 10), read(0, 1, 2), read(1, 3, 4)));
    assert(isLinearizable(write(1, 0, 10), write(2, 0, 10), read(1, 11, 12)));
  });

  it("refuses a stale read, and two readers who disagree about the order", () => {
    assert(!isLinearizable(write(1, 0, 1), read(0, 2, 3)));
    assert(!isLinearizable(write(1, 0, 10), read(1, 1, 2), read(0, 3, 4)));
  });

  it("allows an operation of unknown outcome to apply at any time, and a failed one never", () => {
    const lost = unanswered("unknown", 1, 0);
    assert(isLinearizable(lost, read(0, 5, 6), read(1, 7, 8)));
    assert(isLinearizable(lost, read(0, 5, 6)));
    assert(!isLinearizable(lost, read(1, 5, 6), read(0, 7, 8)));
    assert(!isLinearizable(unanswered("failed", 1, 0), read(1, 5, 6)));
  });

  it("reports the unexplained response and the operations before it", () => {
    const found = checkLinearizable(register, [write(1, 0, 1), write(2, 2, 3), read(1, 4, 5)]);
    assert.equal(found?.kind, "none");
    assert.deepEqual(found.operation, read(1, 4, 5));
    assert.deepEqual(found.before, [write(1, 0, 1), write(2, 2, 3)]);
  });

  it("agrees with the definition on every small history [slow]", async () => {
    const times = fc.tuple(fc.nat(12), fc.nat(6));
    const operation = fc
      .tuple(
        fc.constantFrom("write", "read", "unknown", "failed"),
        fc.integer({ min: 0, max: 2 }),
        times,
      )
      .map(([kind, value, [called, took]]) => {
        if (kind === "write") return write(value, called, called + took);
        if (kind === "read") return read(value, called, called + took);
        return unanswered(kind, value, called);
      });
    const seen = { good: 0, bad: 0 };
    await fc.assert(
      fc.property(fc.array(operation, { maxLength: 6 }), (history) => {
        const isGood = isByDefinition(history);
        seen[isGood ? "good" : "bad"]++;
        assert.equal(isLinearizable(...history), isGood);
      }),
      { numRuns: 2000 },
    );
    assert(seen.good > 200 && seen.bad > 200, JSON.stringify(seen));
  });
});
