import assert from "node:assert/strict";
import { join } from "node:path";
import { allMutants } from "../mutation/all.ts";
import { misplaced, unjudged } from "../mutation/mutant.ts";
import { plantedBugs } from "../../jepsen-like/planted/bugs.ts";
import { soakRuns } from "../../jepsen-like/planted/tight.ts";
import { checkers } from "../../jepsen-like/soak/tight/checkers.ts";

const root = join(import.meta.dirname, "../..");

describe("planted bugs", () => {
  it("match the current sources and test files (npm run mutants)", () => {
    assert.deepEqual(
      [
        ...allMutants.flatMap((mutant) => [...misplaced(root, mutant), ...unjudged(root, mutant)]),
        ...plantedBugs.flatMap(({ bug }) => misplaced(root, bug)),
        ...soakRuns.flatMap(({ bugs }) => bugs).flatMap((bug) => misplaced(root, bug)),
      ],
      [],
    );
  });

  it("cover every checker of the tight soak", () => {
    const covered = soakRuns.flatMap(({ bugs }) => bugs).map(({ checker }) => checker);
    assert.deepEqual(new Set(covered), new Set(checkers));
  });

  it("have unique names", () => {
    assert.equal(new Set(allMutants.map(({ name }) => name)).size, allMutants.length);
  });
});
