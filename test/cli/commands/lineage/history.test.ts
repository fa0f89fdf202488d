import assert from "node:assert/strict";
import { diffText, logTable } from "../../../../src/cli/commands/lineage/history.ts";

describe("The text of weir lineage log and diff", () => {
  const escape = "\u001B[2J";

  it("has no control characters from a job's parameters or metrics", () => {
    const values = { [escape]: escape };
    const run = {
      id: 1,
      finishedAtMs: 0,
      durationMs: 1,
      argv: [],
      tags: [],
      keptFor: [],
      copies: [],
      upstream: [],
    };
    const log = logTable([{ ...run, params: values, metrics: values, outputs: "kept" }]);
    const changes = [{ name: escape, from: "a", to: escape }];
    const files = { code: [], inputs: [], outputs: [], upstream: [], packages: [] };
    const diff = diffText({ from: 1, to: 2, ...files, parameters: changes, metrics: changes });
    for (const text of [log, diff]) assert.equal(text.split("\\033[2J").length, 5);
  });
});
