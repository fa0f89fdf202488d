import assert from "node:assert/strict";
import * as fc from "fast-check";
import {
  bytesOf,
  type Content,
  overwritten,
  resized,
  sizeOf,
  sliced,
  checksumsOf,
} from "../../../jepsen-like/bytes/content.ts";

const lengths = fc.oneof(fc.nat(200), fc.nat(1_200_000));
const pieces = fc.record({ noise: fc.nat(3), from: fc.nat(2_000_000), length: lengths });
const contents = fc.array(pieces, { maxLength: 4 });

describe("the content of files in fault runs", () => {
  it("is the same whether changes are applied to pieces or to raw bytes [slow]", async () => {
    await fc.assert(
      fc.property(contents, pieces, fc.nat(1_500_000), (content: Content, piece, at) => {
        const bytes = bytesOf(content);
        assert.equal(bytes.length, sizeOf(content));
        assert.ok(
          bytesOf(sliced(content, at, at + 70_000)).equals(bytes.subarray(at, at + 70_000)),
        );
        const cut = Buffer.alloc(at);
        bytes.copy(cut);
        assert.ok(bytesOf(resized(content, at)).equals(cut));
        if (piece.length === 0) return;
        const patched = Buffer.alloc(Math.max(bytes.length, at + piece.length));
        bytes.copy(patched);
        bytesOf([piece]).copy(patched, at);
        assert.ok(bytesOf(overwritten(content, at, piece)).equals(patched));
      }),
      { numRuns: 50 },
    );
  });

  it("differs between seeds and between offsets", () => {
    const checksums = [1, 2, 65].flatMap((noise) =>
      [0, 1, 65_536, 1_048_576].map(
        (from) => checksumsOf(bytesOf([{ noise, from, length: 1000 }]))[0],
      ),
    );
    assert.equal(new Set(checksums).size, checksums.length);
    assert.ok(bytesOf([{ noise: 0, from: 5, length: 9 }]).equals(Buffer.alloc(9)));
  });
});
