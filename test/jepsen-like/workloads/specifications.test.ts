import assert from "node:assert/strict";
import type { Operation } from "../../../jepsen-like/history.ts";
import { checkLinearizable } from "../../../jepsen-like/linearizability.ts";
import {
  type BankInput,
  type BankOutput,
  bankSpecification,
} from "../../../jepsen-like/workloads/bank.ts";
import {
  type MountsInput,
  type MountsOutput,
  mountsSpecification,
} from "../../../jepsen-like/workloads/mounts.ts";
import {
  type RegisterInput,
  type RegisterOutput,
  registerSpecification,
} from "../../../jepsen-like/workloads/register.ts";
import { operation } from "../checkers/operations.ts";

const refused = (code: string) => ({ kind: "refused", code }) as const;
const done = { kind: "done" } as const;

/** Each operation is called when the one before has returned. */
function oneByOne<Input, Output extends object>(
  ...steps: readonly (readonly [Input, Output | string])[]
): Operation<Input, Output>[] {
  return steps.map(([input, output], i) => operation(0, [2 * i, 2 * i + 1], input, output));
}

describe("workload specifications", () => {
  it("register: compare-and-set requires the current value", () => {
    const isRight = (...steps: readonly (readonly [RegisterInput, RegisterOutput | string])[]) =>
      checkLinearizable(registerSpecification, oneByOne(...steps)) === undefined;
    const create = { kind: "create", value: "1" } as const;
    const swap = { kind: "swap", from: "1", to: "2" } as const;
    const read = { kind: "read", by: "names" } as const;
    const values = (...all: string[]) => ({ kind: "values", values: all }) as const;
    assert(isRight([swap, refused("NoData")], [create, done], [swap, done], [read, values("2")]));
    assert(isRight([create, "?"], [read, values()], [create, refused("AlreadyExists")]));
    assert(!isRight([create, done], [create, done]));
    assert(!isRight([create, done], [swap, done], [swap, done]));
    assert(!isRight([create, done], [swap, done], [read, values("1", "2")]));
  });

  it("bank: a coin is in one account", () => {
    const isRight = (...steps: readonly (readonly [BankInput, BankOutput | string])[]) =>
      checkLinearizable(bankSpecification, oneByOne(...steps)) === undefined;
    const move = { kind: "move", coin: 0, from: "a", to: "b" } as const;
    const look = (account: string) => ({ kind: "look", account }) as const;
    const coins = (...all: number[]) => ({ kind: "coins", coins: all }) as const;
    assert(isRight([look("a"), coins(0, 3)], [move, done], [look("b"), coins(0, 1, 4)]));
    assert(isRight([move, "?"], [look("a"), coins(0, 3)], [look("b"), coins(0, 1, 4)]));
    assert(!isRight([move, done], [look("a"), coins(0, 3)]));
    assert(!isRight([look("b"), coins(0, 1, 4)]));
    assert(!isRight([move, "?"], [look("b"), coins(0, 1, 4)], [look("a"), coins(0, 3)]));
    assert(!isRight([move, done], [move, done]));
  });

  it("mounts: names and UFSs map one to one", () => {
    const isRight = (...steps: readonly (readonly [MountsInput, MountsOutput | string])[]) =>
      checkLinearizable(mountsSpecification, oneByOne(...steps)) === undefined;
    const mount = (name: string, store: string) => ({ kind: "mount", name, store }) as const;
    const unmount = { kind: "unmount", name: "m" } as const;
    const look = { kind: "look", name: "m" } as const;
    const list = { kind: "list" } as const;
    const store = { kind: "store", store: "1" } as const;
    assert(isRight([mount("m", "1"), done], [mount("n", "1"), refused("Busy")], [look, store]));
    assert(isRight([mount("m", "1"), done], [unmount, done], [look, refused("NotFound")]));
    assert(!isRight([mount("m", "1"), done], [mount("n", "1"), done]));
    assert(!isRight([mount("m", "2"), done], [look, store]));
    assert(
      !isRight([mount("m", "1"), done], [unmount, done], [list, { kind: "names", names: ["m"] }]),
    );
  });
});
