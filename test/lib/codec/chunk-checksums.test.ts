import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { crc32 } from "node:zlib";
import * as fc from "fast-check";
import { BlockChecksums } from "../../../src/blocks/block-checksums.ts";
import { checksummedBytes } from "../../../src/lib/codec/crc32.ts";
import {
  checksummed,
  partOf,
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

  it("are right for any part of a buffer at any position, and for blocks made of such parts", async () => {
    const all = randomBytes(5 * unitBytes);
    const near = fc.tuple(fc.nat(4), fc.oneof(fc.nat(2), fc.nat(unitBytes)));
    const offset = near.map(([units, bytes]) => Math.max(0, units * unitBytes + bytes - 1));
    await fc.assert(
      fc.property(fc.tuple(offset, offset, offset, offset), (offsets) => {
        const [start = 0, from = 0, to = 0, end = 0] = offsets.toSorted((a, b) => a - b);
        const whole = checksummed(all.subarray(start, end), start);
        const part = partOf(whole, from - start, to - start);
        const before = checksummedBytes();
        assert.equal(bufferChecksumOf(part), crc32(all.subarray(from, to)));
        const block = new BlockChecksums();
        block.add(all.subarray(0, from));
        block.add(part);
        assert.equal(checksummedBytes() - before, from, "only the uncached bytes are read");
        assert.deepEqual(block.info().crcs, chunkChecksumsOf(all.subarray(0, to)));
      }),
    );
  });

  it("are not reused at another position", () => {
    const bytes = checksummed(randomBytes(2 * unitBytes), 5);
    assert.deepEqual(chunkChecksumsOf(bytes), chunkChecksumsOf(bytes.subarray()));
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
