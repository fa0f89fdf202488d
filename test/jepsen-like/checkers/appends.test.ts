import assert from "node:assert/strict";
import { checkAppends } from "../../../jepsen-like/checkers/appends.ts";
import type { Transaction } from "../../../jepsen-like/checkers/transactions.ts";

type Part = readonly ["append" | "read", string, ...string[]];

/** Builds a transaction from call and return times. No return time means an unknown outcome. */
function transaction(
  client: number,
  [called, returned]: readonly [number, number?],
  ...parts: readonly Part[]
): Transaction {
  const of = (wanted: string) =>
    parts.flatMap(([kind, key, ...elements]) => (kind === wanted ? [{ key, elements }] : []));
  return {
    client,
    calledNs: BigInt(called),
    returnedNs: BigInt(returned ?? called + 1),
    outcome: returned === undefined ? "unknown" : "ok",
    appends: of("append"),
    reads: of("read"),
  };
}

const found = (...history: Transaction[]) => checkAppends(history).map(({ name }) => name);

describe("the list-append checker", () => {
  it("accepts a history that one serial order explains", () => {
    assert.deepEqual(found(), []);
    assert.deepEqual(
      found(
        transaction(0, [0, 10], ["append", "x", "1", "2"]),
        transaction(1, [0, 10], ["append", "x", "3"]),
        transaction(2, [1, 9], ["read", "x", "3"]),
        transaction(2, [11, 12], ["read", "x", "3", "1", "2"]),
      ),
      [],
    );
  });

  it("allows a transaction of unknown outcome to apply late or never", () => {
    const lost = transaction(0, [0], ["append", "x", "1"]);
    const empty = transaction(1, [5, 6], ["read", "x"]);
    assert.deepEqual(found(lost, empty), []);
    assert.deepEqual(found(lost, empty, transaction(1, [7, 8], ["read", "x", "1"])), []);
    assert.deepEqual(
      found(
        lost,
        transaction(1, [5, 6], ["read", "x", "1"]),
        transaction(2, [7, 8], ["read", "x"]),
      ),
      ["G-single-realtime"],
    );
  });

  it("reports G0: two lists order the appends of two transactions differently", () => {
    const history = [
      transaction(0, [0, 10], ["append", "x", "1"], ["append", "y", "1"]),
      transaction(1, [0, 10], ["append", "x", "2"], ["append", "y", "2"]),
      transaction(2, [11, 12], ["read", "x", "1", "2"], ["read", "y", "2", "1"]),
    ];
    assert.deepEqual(found(...history), ["G0"]);
    assert.deepEqual(checkAppends(history)[0]!.transactions.length, 2);
  });

  it("reports real-time G0: an append precedes one that had already returned", () => {
    assert.deepEqual(
      found(
        transaction(0, [0, 1], ["append", "x", "1"]),
        transaction(1, [2, 3], ["append", "x", "2"]),
        transaction(2, [2, 9], ["read", "x", "2", "1"]),
      ),
      ["G0-realtime"],
    );
  });

  it("reports G1a, G1b and G1c: aborted reads, intermediate reads and circular information flow", () => {
    const failed = { ...transaction(0, [0, 1], ["append", "x", "1"]), outcome: "failed" } as const;
    assert.deepEqual(found(failed, transaction(1, [2, 3], ["read", "x", "1"])), ["G1a"]);
    assert.deepEqual(
      found(
        transaction(0, [0, 9], ["append", "x", "1", "2"]),
        transaction(1, [2, 3], ["read", "x", "1"]),
      ),
      // The intermediate read also misses the rest of the transaction.
      ["G1b", "G-single"],
    );
    assert.deepEqual(
      found(
        transaction(0, [0, 9], ["append", "x", "1"], ["read", "y", "1"]),
        transaction(1, [0, 9], ["append", "y", "1"], ["read", "x", "1"]),
      ),
      ["G1c"],
    );
  });

  it("reports G-single: a stale read, a lost append and read skew", () => {
    const one = transaction(0, [0, 1], ["append", "x", "1"]);
    assert.deepEqual(found(one, transaction(1, [2, 3], ["read", "x"])), ["G-single-realtime"]);
    const both = transaction(0, [0, 9], ["append", "x", "1"], ["append", "y", "1"]);
    assert.deepEqual(found(both, transaction(1, [0, 9], ["read", "x", "1"], ["read", "y"])), [
      "G-single",
    ]);
  });

  it("reports G2: two transactions that miss each other's writes", () => {
    assert.deepEqual(
      found(
        transaction(0, [0, 9], ["read", "x"], ["append", "y", "1"]),
        transaction(1, [0, 9], ["read", "y"], ["append", "x", "1"]),
      ),
      ["G2"],
    );
  });

  it("rejects reads that match no version order, and non-monotonic reads", () => {
    const all = transaction(0, [0, 99], ["append", "x", "1"], ["append", "x", "2"]);
    const lists = [
      { read: ["3"], name: "garbage" },
      { read: ["1", "1"], name: "duplicate" },
    ];
    for (const { read, name } of lists) {
      assert(found(all, transaction(1, [1, 2], ["read", "x", ...read])).includes(name));
    }
    const one = transaction(0, [0, 99], ["append", "x", "1"]);
    const two = transaction(2, [0, 99], ["append", "x", "2"]);
    assert(
      found(
        ...[one, two, transaction(1, [1, 2], ["read", "x", "1", "2"])],
        transaction(3, [1, 2], ["read", "x", "2"]),
      ).includes("incompatible order"),
    );
    assert(
      found(
        ...[one, transaction(1, [1, 2], ["read", "x", "1"])],
        transaction(1, [3, 4], ["read", "x"]),
      ).includes("non-monotonic read"),
    );
  });

  it("finds one stale read among thousands of operations [slow]", () => {
    const history = Array.from({ length: 4000 }, (_, i) => {
      const key = String(i >> 7);
      const first = (i >> 7) << 7;
      const seen = Array.from({ length: (i - first) >> 1 }, (_, j) => String(first + 2 * j));
      const when = [2 * i, 2 * i + 3] as const;
      const isStale = i === 2001;
      return i % 2 === 0
        ? transaction(i % 5, when, ["append", key, String(i)])
        : transaction(5, when, ["read", key, ...(isStale ? seen.slice(0, -3) : seen)]);
    });
    const names = found(...history);
    assert(names.includes("G-single-realtime"), names.join());
  });
});
