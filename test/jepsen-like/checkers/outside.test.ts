import assert from "node:assert/strict";
import { checkOutside } from "../../../jepsen-like/outside/checker.ts";
import {
  type OutsideInput,
  type OutsideOperation,
  type OutsideOutput,
  outsider,
} from "../../../jepsen-like/outside/operations.ts";

type Step = readonly [client: number, OutsideInput["kind"], (OutsideOutput["kind"] | "unknown")?];

/** Judges consecutive operations on one name; each writes its index as its line. */
function judge(steps: readonly Step[], files: Record<string, string>): string {
  const history = steps.map(
    ([client, kind, outcome = "done"], i): OutsideOperation => ({
      client,
      calledNs: BigInt(2 * i),
      returnedNs: BigInt(2 * i + 1),
      input: { kind, directory: "/d", name: "shared", line: String(i) },
      result:
        outcome === "unknown"
          ? { kind: outcome, code: "Unavailable" }
          : { kind: "ok", position: 0, output: { kind: outcome } },
    }),
  );
  return checkOutside(history, new Map(Object.entries(files)))
    .map(({ explanation }) => explanation)
    .join();
}

describe("the checker of outside writes", () => {
  const ours: Step = [0, "append"];
  const theirs: Step = [outsider, "append"];

  it("requires both versions, under the name or in a conflict copy", () => {
    assert.match(judge([ours, theirs], { "/d/shared": "0\n" }), /"1" is lost/);
    assert.match(judge([ours, theirs], { "/d/shared": "1\n", "/d/own": "0\n" }), /"0" is lost/);
    assert.equal(judge([ours, theirs], { "/d/shared": "1\n", "/d/.shared.conflict-3": "0\n" }), "");
  });

  it("lets a removal destroy only what may have been written before it", () => {
    assert.equal(judge([theirs, [0, "remove"]], {}), "");
    assert.equal(judge([[0, "remove", "unknown"], theirs], {}), "");
    assert.match(judge([[0, "remove"], theirs], {}), /is lost/);
    assert.match(judge([theirs, [0, "remove", "refused"]], {}), /is lost/);
  });

  it("excuses a write between Weir's comparison and its action", () => {
    assert.equal(judge([ours, [outsider, "append", "inWindow"]], { "/d/shared": "0\n" }), "");
  });

  it("accepts a conflict copy of a directory only if both sides wrote in it", () => {
    const copy = { "/.d.conflict-3/shared": "0\n" };
    assert.equal(judge([ours, theirs], { ...copy, "/d/shared": "1\n" }), "");
    assert.match(judge([ours], copy), /without an outside write/);
  });

  it("finds a conflict on a name that only Weir wrote", () => {
    assert.match(judge([ours], { "/d/.shared.conflict-3": "0\n" }), /without an outside write/);
  });
});
