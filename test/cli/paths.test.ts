import assert from "node:assert/strict";
import * as fc from "fast-check";
import { parsePath, showMessage, showPath } from "../../src/cli/paths.ts";

describe("command-line paths", () => {
  it("round-trip through the namespace encoding", async () => {
    await fc.assert(
      fc.property(fc.array(fc.string({ minLength: 1, unit: "grapheme" })), (names) => {
        const clean = names.filter((name) => !/[/\0]|^\.{1,2}$/.test(name));
        const path = `/${clean.join("/")}`;
        assert.equal(showPath(parsePath(path)), path);
      }),
    );
  });

  it("use one character per byte internally", () => {
    assert.equal(parsePath("/ü").length, 3);
    assert.equal(parsePath("//a/./b/"), "/a/b");
    assert.throws(() => parsePath("/a/../b"), /contains "\.\."/);
  });

  it("show invalid UTF-8 as escapes", () => {
    assert.equal(showPath("/a\u00ff"), "/a\\xff");
    assert.equal(showMessage("Cannot read “x”…"), "Cannot read “x”…");
  });
});
