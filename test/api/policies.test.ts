import assert from "node:assert/strict";
import { progressOf } from "../../src/api/policies.ts";

describe("The progress of a data job", () => {
  it("never has more finished files than selected ones", () => {
    const counts = { scanned: 0, matched: 0, done: 250, failed: 1 };
    const removal = { ...counts, state: "done", startedAt: 0, failures: [], samples: [] };
    assert.equal(progressOf(removal as never).matched, 251);
  });
});
