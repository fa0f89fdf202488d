/** The signatures are the worked examples of the S3 API reference. */
import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { buffer } from "node:stream/consumers";
import { checksumAlgorithmOf, verifiedBody } from "../../../../src/gateway/s3/server/body.ts";
import { parseSignatureV2 } from "../../../../src/gateway/s3/auth/signature-v2.ts";
import { parseSignatureV4 } from "../../../../src/gateway/s3/auth/signature-v4.ts";
import { requestOf } from "../server/requests.ts";

const secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
const credential = "AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request";
const signedAtMs = Date.UTC(2013, 4, 24);
const host = "examplebucket.s3.amazonaws.com";
const mismatch = { code: "SignatureDoesNotMatch" };

function signed(signature: string, given: Record<string, string>) {
  const headers = { "x-amz-date": "20130524T000000Z", ...given };
  const names = Object.keys(headers).sort().join(";");
  const fields = `Credential=${credential},SignedHeaders=${names},Signature=${signature}`;
  return { ...headers, authorization: `AWS4-HMAC-SHA256 ${fields}` };
}

function verify(line: string, headers: Record<string, string>, ageMinutes = 0) {
  return parseSignatureV4(requestOf(line, headers), signedAtMs + ageMinutes * 60_000).verify(
    secret,
  );
}

describe("S3 signatures", () => {
  const get = signed("f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41", {
    host,
    range: "bytes=0-9",
    "x-amz-content-sha256": hash("sha256", ""),
  });
  const presigned =
    `GET /test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=${credential}` +
    "&X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400&X-Amz-SignedHeaders=host" +
    "&X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404";

  it("cover the method, path, query and signed headers", () => {
    verify("GET /test.txt", get);
    verify("GET /%74est.txt", get);
    for (const line of ["PUT /test.txt", "GET /other", "GET /test.txt?tagging"]) {
      assert.throws(() => verify(line, get), mismatch);
    }
    for (const change of [{ range: "bytes=0-10" }, { host: `other${host}` }]) {
      assert.throws(() => verify("GET /test.txt", { ...get, ...change }), mismatch);
    }
  });

  it("expire", () => {
    for (const minutes of [-16, 16]) {
      assert.throws(() => verify("GET /test.txt", get, minutes), { code: "RequestTimeTooSkewed" });
    }
    verify(presigned, { host }, 1439);
    assert.throws(() => verify(presigned, { host }, 1440), { code: "AccessDenied" });
    assert.throws(() => verify(presigned.replace("86400", "86401"), { host }), mismatch);
  });

  it("do not last longer than seven days by being dated in the future", () => {
    verify(presigned, { host }, -14);
    assert.throws(() => verify(presigned, { host }, -16), { code: "RequestTimeTooSkewed" });
    const forWeek = presigned.replace("86400", "604800");
    assert.throws(() => verify(forWeek, { host }, -14), /more than seven days/);
    // The time of a slightly fast clock is accepted. The signature is that of the original URL.
    assert.throws(() => verify(forWeek, { host }, -0.5), mismatch);
  });

  it("do not let the holder of a URL add a header", () => {
    const headers = { host, "x-amz-copy-source": "/private/file" };
    assert.throws(() => verify(presigned, headers), { code: "AccessDenied" });
    assert.throws(() => verify(`${presigned}&x-amz-copy-source=a/b`, { host }), mismatch);
  });

  it("of version 2 work in an unchanged URL for at most seven days", () => {
    const line =
      "GET /johnsmith/photos/puppy.jpg?AWSAccessKeyId=AKIAIOSFODNN7EXAMPLE" +
      "&Signature=NpgCjnDzrM%2BWFzoENXmpNDUsSn8%3D&Expires=1175139620";
    const weekBeforeMs = 1175139620_000 - 604_800_000;
    const check = (suffix: string, headers = {}, nowMs = weekBeforeMs) =>
      parseSignatureV2(requestOf(line + suffix, headers), nowMs)!.verify(secret);
    check("");
    assert.throws(() => check("", {}, weekBeforeMs - 1), /more than seven days/);
    assert.throws(() => check("", {}, 1175139620_000), { code: "AccessDenied" });
    assert.throws(() => check("", { "x-amz-copy-source": "a/b" }), mismatch);
    for (const suffix of ["&tagging", "&X-Amz-Copy-Source=a/b"]) {
      assert.throws(() => check(suffix), mismatch);
    }
  });

  describe("of chunks", () => {
    const line = "PUT /examplebucket/chunkObject.txt";
    const common = {
      host: "s3.amazonaws.com",
      "content-encoding": "aws-chunked",
      "x-amz-decoded-content-length": "66560",
      "x-amz-storage-class": "REDUCED_REDUNDANCY",
    };
    const chunks = (first: string, second: string, last: string) =>
      `10000;chunk-signature=${first}\r\n${"a".repeat(65536)}\r\n` +
      `400;chunk-signature=${second}\r\n${"a".repeat(1024)}\r\n0;chunk-signature=${last}\r\n`;
    const read = (headers: Record<string, string>, text: string) => {
      const algorithm = checksumAlgorithmOf(headers, undefined);
      const options = { headers, algorithm, verifyChunk: verify(line, headers) };
      return buffer(verifiedBody(() => [Buffer.from(text)], options));
    };

    it("cover the data", async () => {
      const headers = signed("4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9", {
        ...common,
        "content-length": "66824",
        "x-amz-content-sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD",
      });
      const text = `${chunks(
        "ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648",
        "0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497",
        "b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9",
      )}\r\n`;
      assert.equal(String(await read(headers, text)), "a".repeat(66560));
      await assert.rejects(read(headers, text.replace("aaaa", "aaab")), mismatch);
      await assert.rejects(read(headers, text.replace(/;chunk-signature=\w+/g, "")), mismatch);
    });

    it("cover the trailer", async () => {
      const headers = signed("106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e", {
        ...common,
        "x-amz-content-sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER",
        "x-amz-trailer": "x-amz-checksum-crc32c",
      });
      const data = chunks(
        "b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2",
        "1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7",
        "2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992",
      );
      const unsigned = `${data}x-amz-checksum-crc32c:sOO8/Q==\r\n`;
      const signature = "d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435";
      await read(headers, `${unsigned}x-amz-trailer-signature:${signature}\r\n\r\n`);
      await assert.rejects(read(headers, `${unsigned}\r\n`), mismatch);
      await assert.rejects(read(headers, `${data}\r\n`), { code: "MalformedTrailerError" });
    });
  });
});
