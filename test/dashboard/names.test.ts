import assert from "node:assert/strict";
import * as fc from "fast-check";
import { cursorBefore } from "../../dashboard/lib/names.ts";
import { fromApiPath, toApiPath } from "../../src/api/paths.ts";

describe("The dashboard's jump to a name", () => {
  it("starts between the name and the one before it, whatever its bytes are", async () => {
    const unit = fc.constantFrom("a", "0", "\n", "\x80", "\xff", "\xc3\x80", "\xf0\x9f\x98\x80");
    const property = fc.property(fc.string({ unit, minLength: 1 }), (name) => {
      const cursor = fromApiPath(cursorBefore(toApiPath(name))!);
      const earlier = `${name.slice(0, -1)}${String.fromCharCode(name.charCodeAt(name.length - 1) - 1)}zzz`;
      assert.ok(earlier < cursor && cursor < name);
    });
    await fc.assert(property);
  });
});
