import assert from "node:assert/strict";
import {
  type Bookmark,
  bookmarkOf,
  type ClusterHistory,
  continuityOf,
  maxTerms,
} from "../../src/rpc/protocol/cluster-history.ts";

/** Terms are given as pairs of log index and start time. */
function historyOf(terms: readonly [number, number][], appliedIndex: number, restoredAt = 0) {
  const starts = terms.map(([index, startedMs], i) => ({ term: i + 1, index, startedMs }));
  return { clusterId: "a", restoredAt, terms: starts, appliedIndex } satisfies ClusterHistory;
}

describe("a cluster's history", () => {
  const first: [number, number] = [2, 1000];
  const second: [number, number] = [50, 2000];
  const seen: Bookmark = bookmarkOf(historyOf([first, second], 80));
  const kindOf = (history: ClusterHistory) => continuityOf(history, seen).kind;

  it("continues through later terms, and on a follower that lags within the term", () => {
    assert.equal(kindOf(historyOf([first, second, [81, 3000]], 90)), "continuous");
    assert.equal(kindOf(historyOf([first, second], 60)), "continuous");
  });

  it("is behind on a follower that lacks the term", () => {
    assert.equal(kindOf(historyOf([first], 40)), "behind");
  });

  it("belongs to one cluster id", () => {
    assert.equal(kindOf({ ...historyOf([first, second], 80), clusterId: "b" }), "otherCluster");
  });

  it("was rolled back if a later term began too early, however long its log has become", () => {
    assert.equal(kindOf(historyOf([first, second, [80, 3000]], 900)), "rolledBack");
    assert.equal(kindOf(historyOf([first, [50, 3000]], 900)), "rolledBack");
  });

  it("was rolled back if the masters from before a restore return", () => {
    const restored = bookmarkOf(historyOf([first, [5001, 3000]], 5010, 5000));
    assert.equal(continuityOf(historyOf([first, second], 80), restored).kind, "rolledBack");
  });

  it("reuses ids after a restore only if the backup came from a rollback", () => {
    const plain = historyOf([first, [5001, 3000]], 5010, 5000);
    assert.deepEqual(continuityOf(plain, seen), { kind: "restored", reusedFrom: undefined });
    const mixed = historyOf([first, second, [70, 3000], [5001, 4000]], 5010, 5000);
    assert.deepEqual(continuityOf(mixed, seen), { kind: "restored", reusedFrom: 70 });
  });

  it("accepts a process that was away for more terms than the masters remember", () => {
    const terms = Array.from({ length: maxTerms }, (_, i): [number, number] => [100 + i, 3000 + i]);
    assert.equal(kindOf(historyOf(terms, 900)), "continuous");
  });
});
