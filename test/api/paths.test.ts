import assert from "node:assert/strict";
import * as fc from "fast-check";
import { fromText } from "../../src/client/path-names.ts";
import { fromApiPath, toApiPath } from "../../src/api/paths.ts";

describe("paths in the REST API", () => {
  it("carry any bytes through a URL", async () => {
    const piece = fc.oneof(
      fc.nat(255).map((byte) => String.fromCharCode(byte)),
      fc.constantFrom("\xef\xbf\xbd", "\xef\xbb\xbf", "E9", "\xed\xa0\x80", "\xc0\xaf", "\xc3\xa9"),
    );
    await fc.assert(
      fc.property(fc.string({ unit: piece }), (bytes) => {
        assert.equal(fromApiPath(decodeURIComponent(encodeURIComponent(toApiPath(bytes)))), bytes);
      }),
      { numRuns: 2000 },
    );
  });

  it("show UTF-8 names unchanged", () => {
    const path = "/café/日本/😀 100%41\\\ufffd.txt";
    assert.equal(toApiPath(fromText(path)), path);
  });
});
