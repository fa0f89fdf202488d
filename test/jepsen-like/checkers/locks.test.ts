import assert from "node:assert/strict";
import {
  checkLocks,
  type LocksInput,
  type LocksOutput,
  type WantedLock,
} from "../../../jepsen-like/checkers/locks.ts";
import { operation } from "./operations.ts";

const exclusive: WantedLock = {
  file: "x",
  family: "fcntl",
  isExclusive: true,
  from: 0,
  to: 10,
};
const done: LocksOutput = { kind: "done" };

/** Builds a lock and an unlock operation, each taking one time unit. */
function stay(
  hold: string,
  [from, to]: readonly [number, number],
  { end = done, ...wanted }: Partial<WantedLock> & { end?: LocksOutput | string } = {},
) {
  const input = { kind: "lock", hold, ...exclusive, ...wanted } as const;
  const client = Number(hold);
  return [
    operation<LocksInput, LocksOutput>(client, [from, from + 1], input, done),
    operation<LocksInput, LocksOutput>(client, [to, to + 1], { kind: "unlock", hold }, end),
  ];
}

const isRight = (...stays: ReturnType<typeof stay>[]) => checkLocks(stays.flat()).length === 0;

describe("the lock checker", () => {
  it("accepts sequential holders, concurrent readers and disjoint ranges", () => {
    assert(isRight(stay("1", [0, 5]), stay("2", [5, 9])));
    const shared = { isExclusive: false };
    assert(isRight(stay("1", [0, 5], shared), stay("2", [1, 9], shared)));
    assert(isRight(stay("1", [0, 5]), stay("2", [1, 9], { from: 10, to: 20 })));
    assert(isRight(stay("1", [0, 5]), stay("2", [1, 9], { family: "flock" })));
  });

  it("rejects two conflicting holders", () => {
    assert(!isRight(stay("1", [0, 5]), stay("2", [2, 9])));
    assert(!isRight(stay("1", [0, 9]), stay("2", [2, 4])));
    assert(!isRight(stay("1", [0, 5]), stay("2", [2, 9], { isExclusive: false, from: 9, to: 20 })));
  });

  it("treats a lock as held only until its session's last activity", () => {
    assert(isRight(stay("1", [0, 5], { end: "SessionExpired" }), stay("2", [2, 9])));
  });
});
