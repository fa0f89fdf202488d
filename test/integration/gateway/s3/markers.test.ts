import assert from "node:assert/strict";
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { noPolicy } from "../../../../src/rpc/protocol/path-policy.ts";
import { assertS3Error, s3KeyOf } from "../../../support/s3-api.ts";
import { keysOf, useRealBuckets } from "./real-buckets.ts";

describe("S3 API: directory markers and prefixes [needs: s3]", () => {
  const parts = useRealBuckets();
  let Bucket: string;

  beforeEach(async () => {
    Bucket = await parts.newBucket();
  });

  const at = (path: string) => `/${Bucket}/${path}`;
  const put = (Key: string, s3 = parts.weir) => s3.putObject({ Bucket, Key, Body: Buffer.of() });
  const remove = (Key: string, s3 = parts.weir) => s3.deleteObject({ Bucket, Key });
  const plant = (...keys: string[]) => Promise.all(keys.map((key) => put(key, parts.direct)));
  const sync = () => parts.admin.sync(`/${Bucket}`, { recursive: true });
  const mount = (options = {}) =>
    parts.admin.mounts.add(`/${Bucket}`, `s3://${Bucket}`, {
      options: { ...parts.server, ...options },
    });
  const clientOf = async (uid: number) =>
    parts.connect(parts.gateway.s3Url, await s3KeyOf(parts.cluster, { uid }));

  async function remount() {
    await parts.writtenBack();
    await parts.admin.mounts.remove(`/${Bucket}`);
    await mount();
  }

  async function rightsOf(path: string) {
    const { mode, uid, gid } = (await parts.admin.resolve(at(path))).status;
    return `${mode.toString(8)} ${uid}:${gid}`;
  }

  async function assertKeys(...keys: string[]) {
    assert.deepEqual(await keysOf(parts.weir, Bucket), keys, "through Weir");
    await parts.writtenBack();
    assert.deepEqual(await keysOf(parts.direct, Bucket), keys, "in the bucket");
    await sync();
    assert.deepEqual(await keysOf(parts.weir, Bucket), keys, "after a sync");
  }

  for (const options of [{}, { attributes: "false" }, { syncIntervalMs: "0" }]) {
    it(`keeps exactly the markers that were written, with ${JSON.stringify(options)}`, async () => {
      await plant("found/a/1", "kept/", "kept/1", "marked/1", "unmarked/", "unmarked/1");
      await mount(options);
      await assertS3Error(parts.weir.headObject({ Bucket, Key: "found/a/" }), 404);
      await parts.weir.headObject({ Bucket, Key: "kept/" });
      for (const key of ["new/a/1", "marked/", "x/y/"]) await put(key);
      for (const key of ["found/a/1", "unmarked/"]) await remove(key);
      await assertKeys("kept/", "kept/1", "marked/", "marked/1", "new/a/1", "unmarked/1", "x/y/");
      for (const key of ["kept/1", "marked/1", "new/a/1", "unmarked/1", "x/y/"]) await remove(key);
      await assertKeys("kept/", "marked/");
      assert.equal((await parts.admin.resolve(`/${Bucket}`)).status.size, 2);
    });
  }

  it("writes no marker to the write layer of a union", async () => {
    const lower = join(parts.cluster.directory, "lower");
    await mkdir(lower);
    const layers = [
      { name: "upper", uri: `s3://${Bucket}`, options: { ...parts.server }, readOnly: false },
      { name: "lower", uri: `file://${lower}`, options: {}, readOnly: true },
    ];
    await parts.admin.mounts.addUnion(`/${Bucket}`, { layers, writeLayer: "upper" });
    for (const key of ["a/b/1", "c/d/", "c/d/1"]) await put(key);
    await assertKeys("a/b/1", "c/d/", "c/d/1");
    for (const key of ["a/b/1", "c/d/"]) await remove(key);
    await assertKeys("c/d/1");
  });

  it("follows outside changes, and never deletes a marker that it has not seen", async () => {
    await plant("a/", "a/1", "b/1", "c/1", "d/1", "d/2");
    await mount();
    await remove("d/1");
    await assertKeys("a/", "a/1", "b/1", "c/1", "d/2");
    await plant("b/", "c/");
    for (const key of ["a/", "d/2"]) await remove(key, parts.direct);
    await remove("c/1");
    await parts.writtenBack();
    await sync();
    await assertKeys("a/1", "b/", "b/1", "c/");
    assert.equal(await parts.admin.exists(at("d")), false);
  });

  for (const options of [{}, { attributes: "false" }]) {
    it(`writes and deletes the markers that the bucket has now, with ${JSON.stringify(options)}`, async () => {
      await plant("a/1", "b/1", "c/", "c/1");
      await mount(options);
      await assertKeys("a/1", "b/1", "c/", "c/1");
      for (const path of ["a", "b", "c"]) await rightsOf(path);
      await plant("a/", "b/");
      await remove("c/", parts.direct);
      await remove("a/");
      const create = (Key: string) =>
        parts.weir.putObject({ Bucket, Key, Body: Buffer.of(), IfNoneMatch: "*" });
      await assertS3Error(create("b/"), 412);
      await create("c/");
      await assertKeys("a/1", "b/", "b/1", "c/", "c/1");
    });
  }

  it("keeps directories from mkdir, and none from failed or aborted uploads", async () => {
    const { admin, weir } = parts;
    await mount();
    await admin.mkdir(at("made"));
    await put("made/a/1");
    await remove("made/a/1");
    const object = { Bucket, Key: "a/b/c" };
    const ContentMD5 = Buffer.alloc(16).toString("base64");
    await assertS3Error(weir.putObject({ ...object, Body: "x", ContentMD5 }), 400);
    const { UploadId } = await weir.createMultipartUpload(object);
    await weir.uploadPart({ ...object, UploadId, PartNumber: 1, Body: "x" });
    await weir.abortMultipartUpload({ ...object, UploadId });
    await admin.policies.set(at("made"), { ...noPolicy, quota: { bytes: undefined, inodes: 2 } });
    await assertS3Error(put("made/a/b/c/"), 403, "QuotaExceeded");
    await assertKeys("made/");
  });

  it("lets users who share a directory write and delete under each other's prefixes", async () => {
    const [ann, bob] = [await clientOf(3001), await clientOf(3002)];
    await mount();
    await parts.admin.mkdir(at("team"));
    await parts.admin.setAttributes(at("team"), { mode: 0o1770, uid: 3001, gid: 3002 });
    await put("team/a/b/1", bob);
    await put("team/c/", ann);
    await assertKeys("team/", "team/a/b/1", "team/c/");
    assert.equal(await rightsOf("team/a/b"), "1770 3001:3002");
    await put("team/a/b/2", ann);
    await put("team/c/2", bob);
    await remove("team/a/b/2", ann);
    await remove("team/a/b/1", bob);
    await remove("team/c/", ann);
    await assertKeys("team/", "team/c/2");
    assert.equal(await parts.admin.exists(at("team/a")), false);
  });

  it("opens no prefix when the bucket is mounted again", async () => {
    const { admin } = parts;
    await mount();
    for (const name of ["home", "unmarked"]) {
      await admin.mkdir(at(name));
      await admin.setAttributes(at(name), { mode: 0o710, uid: 3001, gid: 3002 });
    }
    for (const path of ["home/a/b", "home/moved", "home/touched", "unmarked"])
      await put(`${path}/1`);
    await admin.rename(at("home/moved"), at("moved"));
    await admin.setAttributes(at("home/touched"), { mtime: { sec: 1, nsec: 0 } });
    await remove("unmarked/");
    await assertS3Error(parts.weir.headObject({ Bucket, Key: "unmarked/" }), 404);
    await remount();
    for (const path of ["home/a/b", "moved", "home/touched", "unmarked"]) {
      assert.equal(await rightsOf(path), "710 3001:3002", path);
    }
    for (const key of await keysOf(parts.weir, Bucket)) await remove(key);
    await assertKeys();
  });

  it("keeps the rights of prefixes when their parent is given away or opened", async () => {
    const { admin } = parts;
    await plant("given/a/b/1");
    await mount();
    await admin.setAttributes(at("given"), { uid: 3001 });
    assert.equal(await rightsOf("given/a/b"), "755 0:0");
    await admin.mkdir(at("opened"));
    await admin.setAttributes(at("opened"), { mode: 0o700, uid: 3001, gid: 3002 });
    await put("opened/a/b/1");
    await admin.setAttributes(at("opened"), { mode: 0o755 });
    await remount();
    assert.equal(await rightsOf("given/a/b"), "755 0:0");
    assert.equal(await rightsOf("opened/a/b"), "700 3001:3002");
  });

  it("acknowledges conditional and write-through changes of markers after the bucket", async () => {
    const { admin, weir, direct } = parts;
    const assertStored = async (...keys: string[]) => {
      assert.equal(await admin.writeback.count(), 0);
      assert.deepEqual(await keysOf(direct, Bucket), keys.sort());
    };
    await plant("a/1");
    await mount();
    for (const Key of ["a/", "b/c/"]) {
      const { ETag } = await weir.putObject({ Bucket, Key, Body: Buffer.of(), IfNoneMatch: "*" });
      await assertStored(Key, "a/1");
      await weir.deleteObject({ Bucket, Key, IfMatch: ETag });
      await assertStored("a/1");
    }
    await admin.policies.set(`/${Bucket}`, { ...noPolicy, writeType: "CACHE_THROUGH" });
    await put("a/");
    await assertStored("a/", "a/1");
    await put("d/");
    await assertStored("a/", "a/1", "d/");
  });

  it("does not share the existing prefixes of a directory that is made writable", async () => {
    await plant("a/b/1");
    await mount();
    await parts.admin.setAttributes(at("a"), { mode: 0o777 });
    assert.equal(await rightsOf("a/b"), "755 0:0");
  });
});
