import assert from "node:assert/strict";
import * as fc from "fast-check";
import { pack } from "msgpackr";
import { countValues } from "../../../src/lib/codec/msgpack-limits.ts";

describe("countValues", () => {
  it("accepts plain values, and no prefix of them", async () => {
    const sized = fc
      .constantFrom(0, 31, 300, 70_000)
      .chain((size) =>
        fc.constantFrom<unknown>("x".repeat(size), Buffer.alloc(size), Array(size).fill(undefined)),
      );
    const values = fc.array(fc.oneof(fc.jsonValue({ maxDepth: 4 }), fc.integer(), sized), {
      maxLength: 3,
    });
    await fc.assert(
      fc.property(values, (value) => {
        assert(countValues(pack(value)) > value.length);
        assert.throws(() => countValues(pack(value).subarray(0, -1)), RangeError);
      }),
    );
  });

  it("rejects extensions, deep nesting and lists that are only announced", () => {
    for (const hex of ["d4724091a16101", "c7014200", "c1", `${"91".repeat(40)}00`, "dd01ffffff"]) {
      assert.throws(() => countValues(Buffer.from(hex, "hex")), RangeError, hex);
    }
  });
});
