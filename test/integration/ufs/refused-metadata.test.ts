import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { S3 } from "@aws-sdk/client-s3";
import { s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";
import { useS3Cluster } from "../gateway/s3/s3-cluster.ts";

describe("objects whose metadata S3 refuses to show [needs: s3]", function () {
  this.timeout(60_000);
  const parts = useS3Cluster();
  const real = ["1000 640", "1000 750", "7 644", "7 755"];
  let tap: S3Tap;
  let direct: S3;
  let root: string;
  let isRefused: boolean;

  beforeEach(async () => {
    const { endpoint, accessKey, secretKey } = await s3Server();
    const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
    direct = new S3({ endpoint, credentials, region: "us-east-1", forcePathStyle: true });
    const Bucket = `refused-${randomUUID()}`;
    await direct.createBucket({ Bucket });
    const put = (Key: string, Metadata = {}) =>
      direct.putObject({ Bucket, Key, Metadata, Body: Buffer.alloc(0) });
    await put("file", { "weir-uid": "1000", "weir-mode": "640" });
    await put("directory/", { "weir-uid": "1000", "weir-mode": "750" });
    await put("plain-file");
    await put("plain-directory/");
    isRefused = false;
    tap = await S3Tap.start(endpoint);
    tap.beforeCall = ({ method, path }) =>
      Promise.resolve(
        !(isRefused && method === "HEAD" && /(file|directory\/)$/.test(path)) || {
          status: 403,
          code: "AccessDenied",
        },
      );
    root = `/${Bucket}`;
    const options = { endpoint: tap.endpoint, accessKey, secretKey, pathStyle: "true", uid: "7" };
    await parts.admin.mounts.add(root, `s3://${Bucket}`, { options });
  });
  afterEach(async () => {
    await parts.admin.mounts.remove(root);
    direct.destroy();
    await tap.close();
  });

  const paths = () =>
    ["file", "directory", "plain-file", "plain-directory"].map((name) => `${root}/${name}`);
  async function rights() {
    const all = await Promise.all(paths().map((path) => parts.admin.stat(path)));
    return all.map(({ uid, mode }) => `${uid} ${(mode & 0o777).toString(8)}`);
  }

  for (const way of ["lookup", "listing"]) {
    it(`belong to the superuser until the refusal ends, if found by a ${way}`, async () => {
      isRefused = true;
      if (way === "listing") await parts.admin.sync(root);
      assert.deepEqual(await rights(), ["0 600", "0 700", "0 600", "0 700"]);
      isRefused = false;
      await parts.admin.sync(root);
      assert.deepEqual(await rights(), real);
    });
  }

  it("stay private if they replace a private file", async () => {
    assert.deepEqual(await rights(), real);
    await direct.putObject({ Bucket: root.slice(1), Key: "file", Body: Buffer.from("new") });
    for (isRefused of [true, false]) await parts.admin.sync(root);
    assert.equal((await rights())[0], "0 600");
  });

  it("keep the rights that Weir already knows", async () => {
    assert.deepEqual(await rights(), real);
    isRefused = true;
    for (const path of paths()) await parts.admin.sync(path);
    assert.deepEqual(await rights(), real);
  });
});
