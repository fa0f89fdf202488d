import assert from "node:assert/strict";
import * as fc from "fast-check";

describe("the test set-up", () => {
  it("lets generators reach the maximum length that they state", async () => {
    const samples = await fc.sample(fc.array(fc.nat(), { maxLength: 300 }), {
      seed: 1,
      numRuns: 100,
    });
    assert(samples.some(({ length }) => length > 250));
  });
});
