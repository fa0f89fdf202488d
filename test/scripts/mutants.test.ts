import assert from "node:assert/strict";
import { join } from "node:path";
import { allMutants } from "../mutation/all.ts";
import { misplaced, unjudged } from "../mutation/mutant.ts";
import { plantedBugs } from "../../jepsen-like/planted/bugs.ts";

const root = join(import.meta.dirname, "../..");

describe("planted bugs", () => {
  it("fit the sources: code that changes takes its planted bugs along (npm run mutants)", () => {
    assert.deepEqual(
      [
        ...allMutants.flatMap((mutant) => [...misplaced(root, mutant), ...unjudged(root, mutant)]),
        ...plantedBugs.flatMap(({ bug }) => misplaced(root, bug)),
      ],
      [],
    );
  });

  it("have names of their own", () => {
    assert.equal(new Set(allMutants.map(({ name }) => name)).size, allMutants.length);
  });
});
