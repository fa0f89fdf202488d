import assert from "node:assert/strict";
import { errorLines } from "../../../src/cli/format/error-text.ts";
import { quoteJobOutput } from "../../../src/lib/job-output.ts";

describe("An error on a terminal", () => {
  it("stays one line, whatever name it quotes", () => {
    assert.deepEqual(errorLines('Cannot remove "/a:\nforged\u001b[2J": it is busy'), [
      String.raw`Cannot remove "/a:\nforged\033[2J": it is busy`,
    ]);
  });

  it("keeps the lines of a list", () => {
    const lines = ['Cannot use "weir.yaml":', '  "a" is not a key', '  "b" is not a key'];
    assert.deepEqual(errorLines(lines.join("\n")), lines);
  });

  it("indents the output of a job", () => {
    assert.deepEqual(errorLines(`Cannot run "a\nb"${quoteJobOutput("error", "x\n y\u001b\nz")}`), [
      String.raw`Cannot run "a\nb"; its standard error ended with: x`,
      String.raw`   y\033`,
      "  z",
    ]);
  });
});
