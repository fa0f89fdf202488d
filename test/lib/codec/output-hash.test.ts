import assert from "node:assert/strict";
import { createOutputHash } from "../../../src/lib/codec/output-hash.ts";

describe("the hash of job outputs", () => {
  it("is BLAKE3, however the bytes are divided", () => {
    const empty = "af1349b9f5f9a1a6a0404dea36dcc9499bcb25c9adc112b7cc9a93cae41f3262";
    assert.equal(createOutputHash().digest("hex"), empty);
    const bytes = Buffer.alloc(100_000, "abcdefg");
    assert.equal(
      createOutputHash().update(bytes.subarray(0, 5)).update(bytes.subarray(5)).digest("hex"),
      createOutputHash().update(new Uint8Array(bytes)).digest("hex"),
    );
  });
});
