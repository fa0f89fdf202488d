import assert from "node:assert/strict";
import * as fc from "fast-check";
import {
  ChunkWriter,
  decodeChunk,
  encodeChunk,
} from "../../../../src/master/metastore/snapshot/chunk-codec.ts";

const latin1 = fc.string({
  unit: fc.integer({ min: 0, max: 255 }).map((c) => String.fromCharCode(c)),
});

const row = fc.tuple(latin1, fc.uint8Array({ maxLength: 40 }));

describe("chunks of a snapshot", () => {
  it("round-trip", async () => {
    await fc.assert(
      fc.property(fc.array(row), (rows) => {
        const back = decodeChunk(encodeChunk(rows));
        assert.deepEqual(back, rows);
      }),
    );
  });

  it("are refused when any byte is damaged or missing", () => {
    const chunk = encodeChunk([
      ["a/\xff", new Uint8Array([1, 2, 3])],
      ["b", new Uint8Array(0)],
    ]);
    for (let at = 0; at < chunk.length; at++) {
      const damaged = chunk.slice();
      damaged[at] = damaged[at]! ^ 0x40;
      assert.throws(() => decodeChunk(damaged), { code: "Corrupt" });
      assert.throws(() => decodeChunk(chunk.slice(0, at)), { code: "Corrupt" });
    }
  });
});

describe("the chunk writer", () => {
  it("copies rows and never modifies a returned chunk", () => {
    const writer = new ChunkWriter();
    const value = new Uint8Array(1000);
    const chunks = [1, 2].map((byte) => {
      writer.add(["key", value.fill(byte)]);
      value.fill(0);
      assert.deepEqual([writer.rows, writer.weight], [1, 1003]);
      return writer.take();
    });
    const wanted = [1, 2].map((byte) => [["key", new Uint8Array(1000).fill(byte)]]);
    assert.deepEqual(chunks.map(decodeChunk), wanted);
  });
});
