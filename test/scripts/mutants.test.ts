import assert from "node:assert/strict";
import { join } from "node:path";
import { allMutants } from "../mutation/all.ts";
import { misplaced, unjudged } from "../mutation/mutant.ts";
import { plantedBugs } from "../../jepsen-like/planted/bugs.ts";
import { patch } from "../../jepsen-like/upgrade/patch.ts";

const root = join(import.meta.dirname, "../..");

describe("planted bugs", () => {
  it("match the current sources and test files (npm run mutants)", () => {
    assert.deepEqual(
      [
        ...allMutants.flatMap((mutant) => [...misplaced(root, mutant), ...unjudged(root, mutant)]),
        ...plantedBugs.flatMap(({ bug }) => misplaced(root, bug)),
      ],
      [],
    );
  });

  it("have unique names", () => {
    assert.equal(new Set(allMutants.map(({ name }) => name)).size, allMutants.length);
  });
});

describe("the patch of the upgrade workload", () => {
  it("matches the current sources", () => {
    assert.deepEqual(
      patch.flatMap((edit) => misplaced(root, edit)),
      [],
    );
  });
});
