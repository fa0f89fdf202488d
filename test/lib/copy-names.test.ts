import assert from "node:assert/strict";
import { copyName } from "../../src/lib/copy-names.ts";

describe("the name of a conflict copy", () => {
  it("begins with a dot, which Spark skips even in a partition's name", () => {
    assert.equal(copyName("table/part-1.csv", "partial", 7), ".part-1.csv.partial-7");
    assert.equal(copyName("table/day=1", "conflict", 7), ".day=1.conflict-7");
  });

  it("is none that Weir reserves", () => {
    assert.equal(copyName("weir-tmp-a", "conflict", 7), "._weir-tmp-a.conflict-7");
  });

  it("fits into 255 bytes without cutting a character", () => {
    const name = Buffer.from("€".repeat(85)).toString("latin1");
    assert.equal(
      Buffer.from(copyName(name, "conflict", 17), "latin1").toString(),
      `.${"€".repeat(80)}.conflict-17`,
    );
  });

  it("does not lengthen a path that may be at the limit of a bucket", () => {
    assert.equal(copyName(`${"d/".repeat(500)}${"f".repeat(24)}`, "conflict", 7).length, 24);
  });
});
