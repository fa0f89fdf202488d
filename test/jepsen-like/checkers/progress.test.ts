import assert from "node:assert/strict";
import { checkProgress, type Period } from "../../../jepsen-like/progress/checker.ts";

describe("the progress checker", () => {
  const idle = { task: "upload", requests: 100, bytes: 1000, seconds: 1 };
  const slow = { ...idle, requests: 130, bytes: 1300, seconds: 100 };
  const period = { fault: "busy-cpus", history: [], costs: [slow], elections: 2, lostWorkers: 0 };
  const check = (change: Partial<Period>) => checkProgress([idle], { ...period, ...change });
  const result = { kind: "unknown", code: "EIO" } as const;
  const failed = { client: 0, input: "read", result, calledNs: 0n, returnedNs: 1n };

  it("accepts a run that is only slow", () => {
    assert.deepEqual(check({}), []);
  });

  for (const [name, change] of Object.entries({
    "a failed call": { history: [failed] },
    "a lost worker": { lostWorkers: 1 },
    "a third election": { elections: 3 },
    "an unfinished task": { costs: [] },
    "too many requests in any run": { costs: [slow, { ...slow, requests: 131 }] },
    "too many bytes in any run": { costs: [{ ...slow, bytes: 1301 }, slow] },
  })) {
    it(`reports ${name}`, () => {
      assert.equal(check(change).length, 1);
    });
  }
});
