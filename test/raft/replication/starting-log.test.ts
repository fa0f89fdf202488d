import assert from "node:assert/strict";
import { startingLog } from "../../../src/raft/replication/starting-log.ts";
import type { Index, Term } from "../../../src/raft/types.ts";
import { entry } from "../support/core-cluster.ts";

const journal = {
  entries: [entry(6, 2), entry(7, 2), entry(8, 3)],
  baseIndex: 5 as Index,
  baseTerm: 1 as Term,
};

describe("a node's initial log", () => {
  it("comes from the journal if that holds the last applied entry", () => {
    for (const applied of [
      { index: 5, term: 1 },
      { index: 7, term: 2 },
      { index: 8, term: 3 },
    ]) {
      assert.deepEqual(startingLog(journal, applied), journal);
    }
  });

  it("is empty if a snapshot moved the state past the journal's end", () => {
    const log = startingLog(journal, { index: 9, term: 3 });
    assert.deepEqual(log, { entries: [], baseIndex: 9, baseTerm: 3 });
  });

  it("is empty if the journal conflicts with the last applied entry", () => {
    const log = startingLog(journal, { index: 7, term: 3 });
    assert.deepEqual(log, { entries: [], baseIndex: 7, baseTerm: 3 });
  });
});
