import assert from "node:assert/strict";
import { parseTimeLeft } from "../../../src/cli/slurm/time-limit.ts";

describe("a Slurm job's remaining time", () => {
  it("is read in each of squeue's formats", () => {
    const texts = ["0:07", "1:00:00", "2-00:01:00", "UNLIMITED", "INVALID", "squeue: error"];
    const expected = [7000, 3_600_000, 172_860_000, Infinity, 0, undefined];
    assert.deepEqual(texts.map(parseTimeLeft), expected);
  });
});
