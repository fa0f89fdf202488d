import assert from "node:assert/strict";
import * as fc from "fast-check";
import { createHasher, digestText } from "../../../src/gateway/s3/checksums.ts";
import { multipartChecksum } from "../../../src/gateway/s3/multipart/digests.ts";

describe("the full-object checksum of a multipart upload", () => {
  for (const algorithm of ["CRC32", "CRC32C", "CRC64NVME"] as const) {
    it(`equals the ${algorithm} of the concatenated parts`, async () => {
      const checksumOf = async (bytes: Uint8Array) => {
        const hasher = createHasher(algorithm);
        hasher.update(bytes);
        return { algorithm, value: await digestText(hasher) };
      };
      await fc.assert(
        fc.property(fc.array(fc.uint8Array({ size: "large" })), async (pieces) => {
          const parts = await Promise.all(
            pieces.map(async (each) => ({ size: each.length, checksum: await checksumOf(each) })),
          );
          const combined = await multipartChecksum({ algorithm, type: "FULL_OBJECT" }, parts);
          assert.deepEqual(combined, await checksumOf(Buffer.concat(pieces)));
        }),
      );
    });
  }
});
