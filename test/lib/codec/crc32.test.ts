import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { crc32 as zlibs } from "node:zlib";
import { crc32c } from "@node-rs/crc32";
import { crc32 } from "../../../src/lib/codec/crc32.ts";

describe("CRC checksums", () => {
  it("match the specifications", () => {
    const digits = Buffer.from("123456789");
    assert.equal(crc32(digits), 0xcbf43926);
    assert.equal(crc32c(digits), 0xe3069283);
    assert.equal(crc32c(new Uint8Array(32)), 0x8a9136aa);
    assert.equal(crc32c(digits.subarray(4), crc32c(digits.subarray(0, 4))), 0xe3069283);
  });

  it("match zlib for any length and alignment, also incrementally", () => {
    const memory = randomBytes(70_000);
    for (const length of [0, 1, 511, 512, 513, 4096, 65_537]) {
      for (const start of [0, 1, 7]) {
        const bytes = new Uint8Array(memory.buffer, memory.byteOffset + start, length);
        assert.equal(
          crc32(bytes),
          zlibs(bytes),
          `${String(length)} bytes from ${String(start)} on`,
        );
        const cut = Math.floor(length / 3);
        assert.equal(crc32(bytes.subarray(cut), crc32(bytes.subarray(0, cut))), crc32(bytes));
      }
    }
  });
});
