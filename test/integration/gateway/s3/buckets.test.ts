import assert from "node:assert/strict";
import { mkdir, readdir, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import {
  CreateBucketCommand,
  DeleteBucketCommand,
  DeleteObjectCommand,
  DeleteObjectsCommand,
  GetBucketLocationCommand,
  HeadBucketCommand,
  ListBucketsCommand,
  ListObjectsCommand,
  ListObjectsV2Command,
  type ListObjectsV2Request,
  ListObjectVersionsCommand,
  paginateListObjectsV2,
  PutObjectCommand,
} from "@aws-sdk/client-s3";
import { eventually } from "../../../support/eventually.ts";
import { assertS3Error, s3ClientOf, s3KeyOf } from "../../../support/s3-api.ts";
import { useS3Cluster } from "./s3-cluster.ts";

describe("S3 API: buckets, listings and deletion", function () {
  this.timeout(120_000);
  const parts = useS3Cluster();
  let count = 0;
  let Bucket: string;

  beforeEach(async () => {
    Bucket = `bucket-${++count}`;
    await parts.s3.send(new CreateBucketCommand({ Bucket }));
  });

  const put = (Key: string) =>
    parts.s3.send(
      new PutObjectCommand({ Bucket, Key, Body: Buffer.from(Key.endsWith("/") ? "" : Key) }),
    );
  const remove = (Key: string, IfMatch?: string) =>
    parts.s3.send(new DeleteObjectCommand({ Bucket, Key, IfMatch }));
  const removeBucket = () => parts.s3.send(new DeleteBucketCommand({ Bucket }));

  async function list(query: Partial<ListObjectsV2Request> = {}, pageSize = 1000) {
    const keys: string[] = [];
    const pages = paginateListObjectsV2({ client: parts.s3, pageSize }, { ...query, Bucket });
    for await (const { Contents = [], CommonPrefixes = [] } of pages) {
      keys.push(...Contents.map(({ Key }) => Key!), ...CommonPrefixes.map(({ Prefix }) => Prefix!));
    }
    return keys;
  }

  it("creates private buckets, and shows each user the readable ones", async () => {
    const { s3, admin, gateway, cluster } = parts;
    const CreateBucketConfiguration = { LocationConstraint: "eu-west-1" } as const;
    await s3.send(new CreateBucketCommand({ Bucket: "shared", CreateBucketConfiguration }));
    await admin.setAttributes("/shared", { mode: 0o755 });
    await s3.send(new CreateBucketCommand({ Bucket }));
    await assertS3Error(
      s3.send(new CreateBucketCommand({ Bucket: "A_" })),
      400,
      "InvalidBucketName",
    );
    await put("secret");
    const ann = s3ClientOf(gateway, await s3KeyOf(cluster, { uid: 1001 }));
    const { Buckets } = await ann.send(new ListBucketsCommand({}));
    assert.deepEqual(
      Buckets!.map(({ Name }) => Name),
      ["shared"],
    );
    const location = await ann.send(new GetBucketLocationCommand({ Bucket: "shared" }));
    assert.equal(location.LocationConstraint, "eu-west-1");
    await assertS3Error(ann.send(new CreateBucketCommand({ Bucket })), 409, "BucketAlreadyExists");
    await assertS3Error(ann.send(new HeadBucketCommand({ Bucket })), 403);
    await assertS3Error(ann.send(new ListObjectsV2Command({ Bucket })), 403);
    await assertS3Error(ann.send(new DeleteObjectCommand({ Bucket, Key: "secret" })), 403);
    await assertS3Error(ann.send(new DeleteBucketCommand({ Bucket: "shared" })), 403);
    ann.destroy();
  });

  it("lists keys in UTF-8 order, in all three formats", async () => {
    const keys = ["a <&>+%", "a-1/x", "a.txt", "a/", "a/b/c", "a0", "\uff5e", "\u{1f600}/x"];
    const stored = await Promise.all(keys.map(put));
    assert.deepEqual(await list({}, 1), keys);
    assert.deepEqual(await list({ Prefix: "a/", Delimiter: "/" }), ["a/", "a/b/"]);
    assert.deepEqual(await list({ StartAfter: "a.", Prefix: "a" }), keys.slice(2, 6));
    const { Contents } = await parts.s3.send(
      new ListObjectsCommand({ Bucket, EncodingType: "url" }),
    );
    assert.deepEqual(
      Contents!.map(({ Key, ETag }) => [decodeURIComponent(Key!), ETag]),
      keys.map((key, index) => [key, stored[index]!.ETag]),
    );
    const query = { Bucket, KeyMarker: "a.txt", MaxKeys: 1 };
    const { Versions, NextKeyMarker } = await parts.s3.send(new ListObjectVersionsCommand(query));
    assert.deepEqual(
      [Versions![0]!.VersionId, Versions![0]!.Size, NextKeyMarker],
      ["null", 0, "a/"],
    );
  });

  it("never leaves the bucket through a prefix or a symbolic link", async () => {
    await parts.admin.writeFile("/outside", Buffer.from("x"));
    await parts.admin.symlink("/", `/${Bucket}/link`);
    for (const Prefix of ["", "link/", "../", "/", "./", "\0/", "x".repeat(300)]) {
      assert.deepEqual(await list({ Prefix }), []);
    }
    await remove("link/outside");
    await assertS3Error(put("link/outside"), 409, "PathConflict");
    await assertS3Error(put("link/new/"), 409, "PathConflict");
    assert.equal((await parts.admin.stat("/outside")).size, 1);
  });

  it("removes a directory with its last object, unless it is a marker or came from mkdir", async () => {
    await parts.admin.mkdir(`/${Bucket}/made`);
    const files = ["implicit/a/1", "made/1", "marked/a/1", "unmarked/1"];
    await Promise.all([...files, "marked/a/", "unmarked/"].map(put));
    for (const key of ["unmarked/", "made/", "made", "made/1/", "missing/1"]) await remove(key);
    assert.deepEqual(await list(), [...files, "marked/a/"].sort());
    for (const key of files) await remove(key);
    assert.deepEqual(await list(), ["made/", "marked/a/"]);
    await assertS3Error(removeBucket(), 409, "BucketNotEmpty");
    await remove("marked/a/");
    assert.deepEqual(await list(), ["made/"]);
    await removeBucket();
    for (const request of [list, removeBucket, () => remove("a"), () => put("a/b")]) {
      await assertS3Error(request(), 404, "NoSuchBucket");
    }
  });

  it("shows no directory for an upload until it succeeds, and survives its removal", async () => {
    const beneath = `/${Bucket}`;
    await put("a/b/old");
    async function* content() {
      yield Buffer.from("new");
      await remove("a/b/old");
      assert.deepEqual(await list(), []);
    }
    await parts.admin.replaceFile(`${beneath}/a/b/c/new`, content(), { beneath });
    assert.deepEqual(await list(), ["a/b/c/new"]);
  });

  it("loses no object while others create and empty the same directories", async () => {
    async function churn(key: string) {
      for (let round = 0; round < 15; round++) {
        await put(key);
        assert.ok((await list()).includes(key));
        await remove(key);
      }
    }
    await Promise.all(["a/b/1", "a/b/2", "a/c/d/3"].map(churn));
    assert.deepEqual(await list(), []);
  });

  it("deletes conditionally, and reports each key of a batch", async () => {
    await parts.admin.mkdir(`/${Bucket}/d/e`, { parents: true });
    const [{ ETag }] = await Promise.all([put("kept"), put("d/e/ 1 ")]);
    await assertS3Error(remove("kept", '"other"'), 412, "PreconditionFailed");
    const good = ["d/", "d/e/", "d/e/ 1 ", "missing"].map((Key) => ({ Key }));
    const bad = [{ Key: "../x" }, { Key: "kept", Size: 1 }, { Key: "kept", VersionId: "7" }];
    const batch = new DeleteObjectsCommand({ Bucket, Delete: { Objects: [...good, ...bad] } });
    const { Deleted, Errors } = await parts.s3.send(batch);
    assert.deepEqual(Deleted, good);
    assert.deepEqual(
      Errors!.map(({ Code }) => Code),
      ["InvalidArgument", "PreconditionFailed", "NotImplemented"],
    );
    assert.deepEqual(await list(), ["kept"]);
    await remove("kept", ETag);
    assert.deepEqual(await list(), []);
  });

  it("follows a mounted UFS, and leaves no directory behind in it", async () => {
    const store = join(parts.cluster.directory, "store");
    async function plant(key: string) {
      await mkdir(dirname(join(store, key)), { recursive: true });
      await writeFile(join(store, key), key);
    }
    const keys = ["a.txt", "a/b/1", "a/log-1"];
    await Promise.all(keys.map(plant));
    Bucket = "mounted";
    await parts.admin.mounts.add(`/${Bucket}`, `file://${store}`, {
      options: { syncIntervalMs: "0" },
    });
    assert.deepEqual(await list({ StartAfter: "a-" }, 1), keys);
    await plant("a/log-2");
    const hasSynced = async () => (await list({ Prefix: "a/log" })).length === 2;
    await eventually("the new file to be listed", hasSynced);
    await put("x/y/1");
    await eventually("the write-back", async () =>
      (await readdir(join(store, "x/y"))).includes("1"),
    );
    await remove("x/y/1");
    await eventually("the deletion", async () => !(await readdir(store)).includes("x"));
    await assertS3Error(removeBucket(), 400, "InvalidRequest");
  });
});
