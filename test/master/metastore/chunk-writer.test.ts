import assert from "node:assert/strict";
import { ChunkWriter, decodeChunk } from "../../../src/master/metastore/snapshot/chunk-codec.ts";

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
