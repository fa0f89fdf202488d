import assert from "node:assert/strict";
import { describeListing, namesOf, whole } from "../../../jepsen-like/workloads/generations.ts";

describe("the check for half a directory", () => {
  it("accepts one complete generation, in any order", () => {
    assert.equal(describeListing(namesOf("7").reverse()), whole);
  });

  it("rejects an empty, partial or mixed directory", () => {
    const [old, next] = [namesOf("1"), namesOf("2")];
    for (const names of [[], old.slice(1), [...old, next[0]!], old.with(5, next[5]!)]) {
      assert.notEqual(describeListing(names), whole);
    }
  });
});
