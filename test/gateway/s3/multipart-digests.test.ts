import assert from "node:assert/strict";
import fc from "fast-check";
import { createHasher } from "../../../src/gateway/s3/checksums.ts";
import { multipartChecksum } from "../../../src/gateway/s3/multipart/digests.ts";

describe("the full-object checksum of a multipart upload", () => {
  for (const algorithm of ["CRC32", "CRC32C", "CRC64NVME"] as const) {
    it(`equals the ${algorithm} of the concatenated parts`, () => {
      const checksumOf = (bytes: Uint8Array) => {
        const hasher = createHasher(algorithm);
        hasher.update(bytes);
        return { algorithm, value: hasher.digest().toString("base64") };
      };
      fc.assert(
        fc.property(fc.array(fc.uint8Array({ size: "large" })), (pieces) => {
          const parts = pieces.map((each) => ({ size: each.length, checksum: checksumOf(each) }));
          const combined = multipartChecksum({ algorithm, type: "FULL_OBJECT" }, parts);
          assert.deepEqual(combined, checksumOf(Buffer.concat(pieces)));
        }),
      );
    });
  }
});
