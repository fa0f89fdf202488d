import assert from "node:assert/strict";
import { hash, randomBytes } from "node:crypto";
import {
  CompleteMultipartUploadCommand,
  CopyObjectCommand,
  type CopyObjectCommandInput,
  CreateMultipartUploadCommand,
  DeleteObjectsCommand,
  DeleteObjectTaggingCommand,
  GetObjectAttributesCommand,
  GetObjectCommand,
  type GetObjectCommandInput,
  GetObjectTaggingCommand,
  HeadObjectCommand,
  ListObjectsCommand,
  ListObjectsV2Command,
  paginateListObjectsV2,
  PutObjectCommand,
  type PutObjectCommandInput,
  PutObjectTaggingCommand,
  UploadPartCommand,
} from "@aws-sdk/client-s3";
import { digestXattr } from "../../../../src/rpc/inode-rules/xattr.ts";
import { controlNames } from "../../../support/control-names.ts";
import { assertS3Error, s3ClientOf, s3KeyOf } from "../../../support/s3-api.ts";
import { useS3Cluster } from "./s3-cluster.ts";

describe("S3 objects", () => {
  const parts = useS3Cluster();
  const Bucket = "objects";
  const md5 = (data: string | Buffer) => `"${hash("md5", data)}"`;
  const put = (Key: string, Body: string | Buffer, more: Partial<PutObjectCommandInput> = {}) =>
    parts.s3.send(new PutObjectCommand({ Bucket, Key, Body, ...more }));
  const head = (Key: string) => parts.s3.send(new HeadObjectCommand({ Bucket, Key }));
  const copy = (from: string, Key: string, more: Partial<CopyObjectCommandInput> = {}) => {
    const CopySource = encodeURIComponent(`${Bucket}/${from}`);
    return parts.s3.send(new CopyObjectCommand({ Bucket, Key, CopySource, ...more }));
  };
  const get = async (Key: string, more: Partial<GetObjectCommandInput> = {}) => {
    const response = await parts.s3.send(new GetObjectCommand({ Bucket, Key, ...more }));
    const bytes = Buffer.from(await response.Body!.transformToByteArray());
    return { ...response, bytes, text: bytes.toString() };
  };
  const tags = async (Key: string) =>
    (await parts.s3.send(new GetObjectTaggingCommand({ Bucket, Key }))).TagSet;
  const listedEtag = async (Prefix: string, s3 = parts.s3) =>
    (await s3.send(new ListObjectsV2Command({ Bucket, Prefix }))).Contents![0]!.ETag;

  before(() => parts.admin.mkdir("/objects"));

  it("stores, copies, lists and deletes keys with control characters", async () => {
    const list = async (Prefix: string) => {
      const keys: string[] = [];
      const request = { Bucket, Prefix, EncodingType: "url" } as const;
      for await (const page of paginateListObjectsV2({ client: parts.s3, pageSize: 1 }, request)) {
        keys.push(...(page.Contents ?? []).map(({ Key }) => decodeURIComponent(Key!)));
      }
      return keys;
    };
    for (const name of controlNames) {
      const keys = [`control/${name}`, `control/${name}2/${name}`] as const;
      await put(keys[0], name);
      await copy(...keys);
      assert.equal((await get(keys[1])).text, name);
      assert.deepEqual(await list(keys[0]), keys);
      const Objects = keys.map((Key) => ({ Key }));
      await parts.s3.send(new DeleteObjectsCommand({ Bucket, Delete: { Objects } }));
    }
    assert.deepEqual(await list("control"), []);
  });

  it("keeps characters that XML 1.0 forbids out of encoded listings and errors", async () => {
    const request = { Bucket, Prefix: "a\x01\uffff", EncodingType: "url" } as const;
    assert.equal((await parts.s3.send(new ListObjectsCommand(request))).Prefix, "a%01%EF%BF%BF");
    await assert.rejects(get("a\x01"), { name: "NoSuchKey", message: /a\ufffd/ });
  });

  it("keeps the ETag, checksum and metadata through write-back, eviction and sync", async () => {
    const data = randomBytes(3_000_000);
    await put("a/kept", data, {
      Metadata: { a: "1" },
      ContentType: "x/y",
      ChecksumAlgorithm: "SHA1",
    });
    await parts.admin.replicas.persist("/objects/a", { wait: true });
    await parts.admin.replicas.free("/objects/a");
    await parts.admin.sync("/objects/a");
    const { bytes, ETag, Metadata, ContentType, ChecksumSHA1 } = await get("a/kept");
    assert(bytes.equals(data));
    assert.deepEqual([ETag, Metadata, ContentType], [md5(data), { a: "1" }, "x/y"]);
    assert.equal(ChecksumSHA1, hash("sha1", data, "base64"));
    assert.equal(await listedEtag("a/kept"), ETag);
    const attributes = await parts.s3.send(
      new GetObjectAttributesCommand({ Bucket, Key: "a/kept", ObjectAttributes: ["Checksum"] }),
    );
    assert.equal(attributes.Checksum?.ChecksumSHA1, ChecksumSHA1);
  });

  it("drops the digests and metadata of a file that is changed in place", async () => {
    await put("edited", "old", { Metadata: { mtime: "1" } });
    await get("edited");
    await parts.admin.writeFile("/objects/edited", Buffer.from("new"));
    const { text, ETag, ChecksumCRC32, Metadata } = await get("edited");
    assert.deepEqual([text, ChecksumCRC32, Metadata], ["new", undefined, {}]);
    assert.match(ETag!, /^"[\da-f]{32}-1"$/);
    assert.equal(await listedEtag("edited"), ETag);
    await assertS3Error(put("edited", "x", { IfMatch: md5("old") }), 412);
    await put("edited", "x", { IfMatch: ETag });
  });

  it("shows the old metadata with the old content during an overwrite", async () => {
    await put("rewritten", "old", { Metadata: { a: "1" } });
    const { inode } = await parts.admin.stat("/objects/rewritten");
    const file = await parts.admin.inodes.open(inode, { read: false, write: true, truncate: true });
    const { text, Metadata } = await get("rewritten").finally(() => file.close());
    assert.deepEqual([text, Metadata], ["old", { a: "1" }]);
  });

  it("ignores forged attributes", async () => {
    await put("forged", "data");
    for (const headers of [{ "x-amz-version-id": "7" }, { "x-amz-meta-a": "\r\nb: c" }]) {
      const forging = parts.admin.replaceFile("/objects/forged", [], {
        properties: { headers, tags: {} },
      });
      await assert.rejects(forging, { code: "InvalidArgument" });
    }
    await parts.admin.update("/objects/forged", {
      kind: "setXattr",
      name: digestXattr,
      value: Buffer.from("garbage"),
      how: "set",
    });
    assert.equal((await get("forged")).text, "data");
  });

  it("serves ranges and conditional reads", async () => {
    const { ETag } = await put("digits", "0123456789");
    const { text, ContentRange } = await get("digits", { Range: "bytes=-3", IfMatch: ETag });
    assert.deepEqual([text, ContentRange], ["789", "bytes 7-9/10"]);
    await get("digits", { IfMatch: ETag!.slice(1, -1) });
    await assertS3Error(get("digits", { Range: "bytes=10-" }), 416, "InvalidRange");
    await assertS3Error(get("digits", { IfNoneMatch: ETag }), 304);
    await assertS3Error(get("digits", { IfMatch: md5("") }), 412, "PreconditionFailed");
  });

  it("serves the parts of a multipart object by number", async () => {
    const { s3 } = parts;
    const { Key, UploadId } = await s3.send(
      new CreateMultipartUploadCommand({ Bucket, Key: "mp" }),
    );
    const upload = { Bucket, Key, UploadId };
    const bodies = [randomBytes(5 * 1024 * 1024), randomBytes(100)];
    const Parts = [];
    for (const [index, Body] of bodies.entries()) {
      const PartNumber = index + 1;
      const { ETag } = await s3.send(new UploadPartCommand({ ...upload, PartNumber, Body }));
      Parts.push({ PartNumber, ETag });
    }
    await s3.send(new CompleteMultipartUploadCommand({ ...upload, MultipartUpload: { Parts } }));
    for (const [index, body] of bodies.entries()) {
      const { bytes, PartsCount } = await get("mp", { PartNumber: index + 1 });
      assert.deepEqual([md5(bytes), PartsCount], [md5(body), 2]);
    }
    await assertS3Error(get("mp", { PartNumber: 3 }), 400, "InvalidPart");
  });

  it("lets exactly one of several conditional writers win", async () => {
    const race = async (round: string, condition: Partial<PutObjectCommandInput>) => {
      const write = async (body: string) => {
        const pending = put("log/0.json", body, condition);
        return pending.then(
          () => [body],
          () => assertS3Error(pending, 412).then(() => []),
        );
      };
      const winners = await Promise.all(Array.from({ length: 8 }, (_, i) => write(`${round}${i}`)));
      const { text, ETag } = await get("log/0.json");
      assert.deepEqual(winners.flat(), [text]);
      return ETag;
    };
    await race("second", { IfMatch: await race("first", { IfNoneMatch: "*" }) });
    await assertS3Error(put("absent", "x", { IfMatch: "*" }), 404, "NoSuchKey");
  });

  it("returns the content and metadata of one version while an object is replaced", async () => {
    const write = (text: string) => put("busy", text, { Metadata: { text } });
    await write("first");
    for (let round = 0; round < 20; round++) {
      const written = write(String(round));
      for (let read = 0; read < 5; read++) {
        const { text, ETag, Metadata } = await get("busy");
        assert.deepEqual([ETag, Metadata], [md5(text), { text }]);
      }
      await written;
    }
  });

  it("copies or replaces metadata and tags", async () => {
    await put("é +?", "data", { Metadata: { a: "1" }, Tagging: "k=v" });
    await assertS3Error(copy("é +?", "copy", { CopySourceIfMatch: md5("") }), 412);
    await copy("é +?", "copy");
    assert.deepEqual((await head("copy")).Metadata, { a: "1" });
    await assertS3Error(copy("copy", "copy"), 400, "InvalidRequest");
    await copy("copy", "copy", { MetadataDirective: "REPLACE", Metadata: { b: "2" } });
    const { text, ETag, Metadata } = await get("copy");
    assert.deepEqual([text, ETag, Metadata], ["data", md5("data"), { b: "2" }]);
    assert.deepEqual(await tags("copy"), [{ Key: "k", Value: "v" }]);
  });

  it("changes tags without changing the ETag", async () => {
    const Key = "tagged";
    const { ETag } = await put(Key, "data");
    const TagSet = [{ Key: "__proto__", Value: "<é>" }];
    await parts.s3.send(new PutObjectTaggingCommand({ Bucket, Key, Tagging: { TagSet } }));
    assert.deepEqual([await tags(Key), (await head(Key)).ETag], [TagSet, ETag]);
    await parts.s3.send(new DeleteObjectTaggingCommand({ Bucket, Key }));
    assert.deepEqual(await tags(Key), []);
  });

  it("stores a marker as a directory, and refuses to give it content", async () => {
    await put("dir/", Buffer.alloc(0), { Metadata: { a: "1" } });
    await put("dir/file", "x");
    await copy("dir/", "other/");
    const { text, ETag, Metadata } = await get("other/");
    assert.deepEqual([text, ETag, Metadata], ["", md5(""), { a: "1" }]);
    for (const key of ["dir", "dir/file/", "dir/file/x"]) await assertS3Error(head(key), 404);
    await assertS3Error(put("dir/", Buffer.alloc(0), { IfNoneMatch: "*" }), 412);
    await assertS3Error(put("full/", "data"), 400, "InvalidArgument");
  });

  it("never follows a symbolic link", async () => {
    await parts.admin.writeFile("/outside", Buffer.from("secret"));
    await parts.admin.symlink("/outside", "/objects/link");
    await parts.admin.symlink("..", "/objects/up");
    for (const key of ["link", "up/outside"]) {
      await assertS3Error(get(key), 404, "NoSuchKey");
      await assertS3Error(copy(key, "stolen"), 404, "NoSuchKey");
      await assertS3Error(put(key, "x"), 409, "PathConflict");
    }
  });

  it("hides the MD5 and content from a user who may not read the file", async () => {
    await put("private", "pin");
    await get("private");
    await parts.admin.setAttributes("/objects/private", { mode: 0o600 });
    const s3 = s3ClientOf(parts.gateway, await s3KeyOf(parts.cluster, { uid: 2001 }));
    try {
      assert.notEqual(await listedEtag("private", s3), md5("pin"));
      await assertS3Error(s3.send(new GetObjectCommand({ Bucket, Key: "private" })), 403);
    } finally {
      s3.destroy();
    }
  });

  it("computes a job's output instead of serving its empty placeholder", async () => {
    const job = { argv: ["echo", "hi"], captureStdout: true, environment: {}, timeoutMs: 60_000 };
    await parts.admin.lineages.record({ inputs: [], outputs: ["/objects/output"], job });
    assert.equal((await get("output")).text, "hi\n");
  });
});
