import assert from "node:assert/strict";
import type { MasterView } from "../../src/client/monitoring/cluster-view.ts";
import { bestSource } from "../../src/cli/source-master.ts";

function master(
  name: string,
  role: MasterView["role"],
  appliedIndex: number | undefined,
): MasterView {
  const unknown = { term: 1, stateHash: undefined, hashIndex: undefined, error: undefined };
  return { ...unknown, name, address: `${name}:1`, role, appliedIndex };
}

describe("the master chosen for reading the full state", () => {
  for (const [what, masters, wanted] of [
    [
      "a follower that is not behind",
      [master("a", "leader", 5000), master("b", "follower", 3999), master("c", "follower", 4000)],
      "c",
    ],
    [
      "the leader where all others are behind or gone",
      [
        master("a", "unreachable", undefined),
        master("b", "leader", 5000),
        master("c", "learner", 9),
      ],
      "b",
    ],
    ["nobody where none answers", [master("a", "unreachable", undefined)], undefined],
  ] as const) {
    it(`is ${what}`, () => assert.equal(bestSource(masters)?.name, wanted));
  }
});
