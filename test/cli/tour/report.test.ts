import assert from "node:assert/strict";
import { outputTo } from "../../../src/cli/format/output.ts";
import { failedRecord, stepText, summaryText } from "../../../src/cli/tour/report.ts";
import { StepFailure } from "../../../src/cli/tour/step.ts";

const plain = outputTo({ write: () => undefined }, { json: false, environment: {} });

describe("the tour's output", () => {
  const step = { number: 2, title: "A real tree, read back", durationMs: 8420 };

  it("shows each step's number, status, title, duration and measurements", () => {
    const record = { ...step, passed: true, figures: ["4,367 files", "no difference"] };
    assert.equal(
      stepText(record, plain),
      " 2 ✓ A real tree, read back             8.42 s\n     4,367 files\n     no difference\n",
    );
  });

  it("shows the expected value, actual value and log of a failed step", () => {
    const text = stepText(failedRecord(step, new StepFailure("a", "b"), "/logs"), plain);
    assert.match(text, /^ 2 ✗ A real tree, read back/);
    assert.match(text, /\n {5}expected {2}a\n {5}got {7}b\n {5}log {7}\/logs\n$/);
  });

  it("shows any other error that a step throws", () => {
    const text = stepText(failedRecord(step, new Error("no such thing"), "/logs"), plain);
    assert.match(text, /expected {2}no error\n {5}got {7}no such thing\n {5}log {7}\/logs\n/);
  });

  it("summarizes failed steps, and gives advice only if the cluster keeps running", () => {
    const good = { ...step, passed: true, figures: [] };
    const bad = failedRecord({ ...step, title: "Leader killed" }, new Error("x"), "/logs");
    const about = { number: 3, logs: "/logs", mount: "/mnt", leftOut: [] as string[] };
    const failed = summaryText(
      [good, bad],
      { ...about, once: true, leftOut: ["the mount"] },
      plain,
    );
    assert.match(
      failed,
      /^ 3 ✗ Summary .*\n {5}1 passed, 1 failed: Leader killed\n {5}logs \/logs\n {5}left out: the mount\n$/,
    );
    const gone = summaryText([good], { ...about, once: true }, plain);
    assert.match(gone, /all 1 steps passed\n {5}logs and state are removed\n$/);
    const passed = summaryText([good], { ...about, once: false }, plain);
    assert.match(passed, /^ 3 ✓ Summary .*\n {5}all 1 steps passed/);
    assert.match(passed, /npx weir status/);
  });
});
