import assert from "node:assert/strict";
import { hash, randomBytes } from "node:crypto";
import { StreamHashes } from "../../../src/gateway/s3/stream-hashes.ts";

describe("StreamHashes", () => {
  it("hashes concurrent streams correctly, however they are split", async () => {
    const data = randomBytes(2_000_100);
    const check = async (bytes: Buffer, step: number) => {
      const hashes = new StreamHashes(["md5", "sha256"]);
      for (let offset = 0; offset < bytes.length; offset += step) {
        await hashes.update(bytes.subarray(offset, offset + step));
      }
      assert.deepEqual(await hashes.end(), [hash("md5", bytes), hash("sha256", bytes)]);
    };
    await Promise.all(
      [0, 1, 384 * 1024, 512 * 1024 + 1, 2_000_000].flatMap((size) =>
        [333, 65_536, 300_001, 2_000_000].map((step, i) => check(data.subarray(i, i + size), step)),
      ),
    );
  });
});
