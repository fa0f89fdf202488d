import assert from "node:assert/strict";
import { operations } from "../../../../src/gateway/s3/operations.ts";
import { objectPath } from "../../../../src/gateway/s3/paths.ts";
import { route } from "../../../../src/gateway/s3/server/route.ts";
import { requestOf } from "./requests.ts";

const nameOf = (line: string, headers = {}) => route(operations, requestOf(line, headers)).name;
const pathOf = (url: string, host = "gateway") => objectPath(requestOf(`GET ${url}`, { host }));

describe("S3 routing", () => {
  it("selects the most specific operation", () => {
    const copy = { "x-amz-copy-source": "b/other" };
    assert.equal(nameOf("PUT /b/k?x-id=PutObject", { "x-amz-acl": "private" }), "PutObject");
    assert.equal(nameOf("PUT /b/k", copy), "CopyObject");
    assert.equal(nameOf("PUT /b/k?uploadId=1&partNumber=1", copy), "UploadPartCopy");
    assert.equal(nameOf("DELETE /b/k?versionId=null"), "DeleteObject");
  });

  it("never treats an unsupported request as a plain write or deletion", () => {
    const refused = { code: "NotImplemented" };
    const lines = ["PUT /b/k?acl", "PUT /b/k?partNumber=1", "DELETE /b/k?versionId=3"];
    for (const line of [...lines, "PUT /b?versioning", "DELETE /b?policy", "POST /b"]) {
      assert.throws(() => nameOf(line), refused);
    }
    const names = ["x-amz-acl", "x-amz-server-side-encryption", "x-amz-write-offset-bytes"];
    for (const name of [...names, "content-range", "if-unmodified-since"]) {
      assert.throws(() => nameOf("PUT /b/k", { [name]: "1" }), refused);
    }
    assert.throws(() => nameOf("PUT /b/k?x-amz-acl=public-read"), refused);
  });

  it("ignores the headers that S3 ignores", () => {
    for (const name of ["x-amz-metadata-directive", "x-amz-tagging-directive", "x-amz-unknown"]) {
      assert.equal(nameOf("PUT /b/k", { [name]: "REPLACE" }), "PutObject");
      assert.equal(nameOf("POST /b/k?uploads", { [name]: "REPLACE" }), "CreateMultipartUpload");
    }
    const stray = { "x-amz-meta-a": "1", "x-amz-acl": "public-read", "x-amz-storage-class": "X" };
    for (const line of ["GET /b/k", "DELETE /b/k", "PUT /b/k?uploadId=1&partNumber=1"]) {
      assert.equal(nameOf(line, stray), nameOf(line));
    }
  });

  it("takes the bucket from the path or from a virtual host", () => {
    assert.equal(pathOf("/b/a+%20%C3%A9", "s3.amazonaws.com"), "/b/a+ \xc3\xa9");
    assert.equal(pathOf("/dir/k", "my.data.S3.amazonaws.com:80"), "/my.data/dir/k");
  });

  it("refuses keys that leave the bucket or alias another key", () => {
    for (const key of ["../k", "%2e%2e%2fk", "a/./k", "a//k", "/k", "a//", "%00", ".weir-tmp-1"]) {
      assert.throws(() => pathOf(`/b/${key}`), { code: "InvalidArgument" });
    }
    assert.throws(() => pathOf("/../k"), { code: "InvalidBucketName" });
    assert.throws(() => pathOf("/k", "a/b.s3.amazonaws.com"), { code: "InvalidBucketName" });
    assert.throws(() => pathOf("/b/%ff"), { code: "InvalidURI" });
    assert.throws(() => pathOf(`/b/${"%C3%A9".repeat(128)}`), { code: "KeyTooLongError" });
  });
});
