import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { crc32 } from "node:zlib";
import {
  rememberChunkChecksums,
  bufferChecksumOf,
  unitBytes,
  chunkChecksumsOf,
} from "../../../src/lib/codec/chunk-checksums.ts";

describe("chunk checksums", () => {
  it("combine into the CRC-32 of the whole input, for any length", () => {
    for (const length of [0, 1, unitBytes - 1, unitBytes, unitBytes + 1, 7 * unitBytes, 500_000]) {
      const bytes = randomBytes(length);
      const checksums = chunkChecksumsOf(bytes);
      assert.equal(checksums.length, Math.ceil(length / unitBytes));
      rememberChunkChecksums(bytes, checksums);
      assert.equal(bufferChecksumOf(bytes), crc32(bytes), `${String(length)} bytes`);
    }
  });

  it("are reused when already known", () => {
    const [bytes, others] = [randomBytes(3 * unitBytes), randomBytes(3 * unitBytes)];
    rememberChunkChecksums(bytes, chunkChecksumsOf(others));
    assert.equal(bufferChecksumOf(bytes), crc32(others));
  });

  it("are not reused for other bytes in the same buffer", () => {
    const buffer = randomBytes(2 * unitBytes);
    const before = [bufferChecksumOf(buffer), ...chunkChecksumsOf(buffer)];
    buffer.fill(7);
    assert.notDeepEqual([bufferChecksumOf(buffer), ...chunkChecksumsOf(buffer)], before);
    assert.equal(bufferChecksumOf(buffer), crc32(buffer));
  });
});
