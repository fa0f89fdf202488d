import assert from "node:assert/strict";
import * as fc from "fast-check";
import {
  quoteJobOutput,
  shortenedWithJobOutput,
  withoutJobOutput,
} from "../../src/lib/job-output.ts";

describe("a job's output in an error message", () => {
  it("can still be removed after the message was shortened", async () => {
    const length = fc.integer({ min: 1, max: 3000 });
    await fc.assert(
      fc.property(length, length, (before, quoted) => {
        const message = "x".repeat(before) + quoteJobOutput("error", "§".repeat(quoted));
        const short = shortenedWithJobOutput(message, 1024);
        assert.ok(short.length <= 1024 && short.endsWith("§"));
        assert.doesNotMatch(withoutJobOutput(short), /§/);
      }),
    );
  });
});
