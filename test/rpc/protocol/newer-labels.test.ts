/** Tests that this release can show the diagnoses of a newer one. */
import assert from "node:assert/strict";
import { Results } from "../../../src/cli/doctor/report.ts";
import { finding } from "../../../src/rpc/protocol/fsck-items.ts";
import { problem } from "../../../src/rpc/protocol/problems.ts";

describe("a label from a newer release", () => {
  it("is reported as an error if it is the kind of a problem", () => {
    const results = new Results();
    results.problem(problem.fromWire(["newKind", "It is broken", "Fix it", 1, []], "problem"));
    const { findings } = results.report();
    assert.deepEqual(
      findings.map(({ kind, severity, message }) => [kind, severity, message]),
      [["newKind", "error", "It is broken"]],
    );
  });

  it("is kept if it names a check of fsck", () => {
    const wire = ["newCheck", null, null, "subject", "is", "wanted", "hint"];
    assert.equal(finding.fromWire(wire, "finding").check, "newCheck");
  });
});
