import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { buffer } from "node:stream/consumers";
import * as fc from "fast-check";
import { createHasher } from "../../../../src/gateway/s3/checksums.ts";
import { S3Error } from "../../../../src/gateway/s3/errors.ts";
import { checksumAlgorithmOf, verifiedBody } from "../../../../src/gateway/s3/server/body.ts";

const streaming = {
  "x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
  "x-amz-trailer": "x-amz-checksum-sha1",
};
const chunkLists = fc.array(fc.stringMatching(/^[a0\r\n;]{1,20}$/));

function encode(chunks: string[]): string {
  const framed = chunks.map((chunk) => `${chunk.length.toString(16)}\r\n${chunk}\r\n`).join("");
  return `${framed}0\r\nx-amz-checksum-sha1:${hash("sha1", chunks.join(""), "base64")}\r\n\r\n`;
}

async function read(headers: Record<string, string>, ...packets: string[]): Promise<string> {
  const algorithm = checksumAlgorithmOf(headers, undefined);
  const open = () => packets.map((packet) => Buffer.from(packet));
  return String(await buffer(verifiedBody(open, { headers, algorithm, verifyChunk: undefined })));
}

describe("the body of an S3 request", () => {
  it("is decoded wherever the network splits it", () =>
    fc.assert(
      fc.property(chunkLists, fc.integer({ min: 1, max: 50 }), async (chunks, size) => {
        const packets = encode(chunks).match(new RegExp(`[^]{1,${size}}`, "g"))!;
        assert.equal(await read(streaming, ...packets), chunks.join(""));
      }),
    ));

  it("is refused if it is cut or changed at any byte", async () => {
    const text = encode(["first", "0\r\n", "last"]);
    for (let index = 0; index < text.trimEnd().length; index++) {
      const head = text.slice(0, index);
      await assert.rejects(read(streaming, head), S3Error);
      await assert.rejects(read(streaming, `${head}!${text.slice(index + 1)}`), S3Error);
    }
  });

  it("is refused if a line or the list of trailers is endless", async () => {
    await assert.rejects(read(streaming, "0".repeat(300)), /too long/);
    await assert.rejects(read(streaming, "0\r\n".repeat(20)), /too many/);
  });

  it("must match its length and each digest", async () => {
    const cases = [
      ["x-amz-content-sha256", hash("sha256", "good"), "XAmzContentSHA256Mismatch"],
      ["content-md5", hash("md5", "good", "base64"), "BadDigest"],
      ["x-amz-checksum-sha256", hash("sha256", "good", "base64"), "BadDigest"],
      ["x-amz-decoded-content-length", "4", "IncompleteBody"],
    ] as const;
    for (const [name, value, code] of cases) {
      await read({ [name]: value }, "good");
      for (const bad of ["bad", "worse"])
        await assert.rejects(read({ [name]: value }, bad), { code });
    }
  });

  it("has the standard check value for each CRC", async () => {
    const cases = [
      ["CRC32", "cbf43926"],
      ["CRC32C", "e3069283"],
      ["CRC64NVME", "ae8b14860a799888"],
    ] as const;
    const bytes = Buffer.from("123456789");
    for (const [algorithm, expected] of cases) {
      for (const split of bytes.keys()) {
        const hasher = createHasher(algorithm);
        hasher.update(bytes.subarray(0, split));
        hasher.update(bytes.subarray(split));
        assert.equal(Buffer.from(await hasher.digest()).toString("hex"), expected);
      }
    }
  });
});
