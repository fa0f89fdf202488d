import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { S3 } from "@aws-sdk/client-s3";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { put } from "../../contract/ufs.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";

describe("the markers of a renamed directory [needs: s3]", function () {
  this.timeout(600_000);
  const Bucket = `weir-order-${randomUUID()}`;
  const directories = ["", "/a", "/a/deep", "/b"];
  const files = directories.flatMap((directory) => [`${directory}/f`, `${directory}/z`]);
  let direct: S3;
  let tap: S3Tap;
  let ufs: UnderFileSystem;

  before(async () => {
    const { endpoint, accessKey, secretKey } = await s3Server();
    const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
    direct = new S3({ endpoint, region: "us-east-1", forcePathStyle: true, credentials });
    await direct.createBucket({ Bucket });
    tap = await S3Tap.start(endpoint);
    const options = { endpoint: tap.endpoint, accessKey, secretKey };
    ufs = await openUfs({ uri: `s3://${Bucket}`, readOnly: false, options });
  });
  after(async () => {
    direct.destroy();
    await Promise.all([ufs.close(), tap.close()]);
  });

  const keysOf = async (top: string) =>
    (await direct.listObjectsV2({ Bucket, Prefix: `${top}/` })).Contents?.map(({ Key }) => Key!) ??
    [];

  // A refusal stops the rename at that request, as a crash would, while the others go on.
  for (const [method, suffix] of [
    ["PUT", "to/"],
    ["PUT", "to/a/"],
    ["DELETE", "from/a/deep/"],
    ["POST", ""],
  ] as const) {
    it(`surround their content if "${method} ${suffix}" fails, and a retry finishes`, async () => {
      const top = randomUUID();
      const [from, to] = [`${top}/from`, `${top}/to`];
      for (const each of directories) await ufs.mkdir(from + each, { mode: 0o700 });
      for (const each of files) await put(ufs, from + each, "secret");
      const isFileDelete = (request: { method: string; path: string }) =>
        request.method === "POST" || (request.method === "DELETE" && !request.path.endsWith("/"));
      tap.beforeCall = async (request) => {
        const isRefused =
          method === "POST"
            ? isFileDelete(request)
            : request.method === method && request.path.endsWith(suffix);
        return isRefused ? { status: 403, code: "AccessDenied" } : true;
      };
      const rename = () => ufs.rename(from, to, { of: "directory" });
      await assert.rejects(rename(), { code: "PermissionDenied" });
      const keys = await keysOf(top);
      for (const key of keys) {
        const marker = key.replace(/[^/]+\/?$/, "");
        assert.ok(marker === `${top}/` || keys.includes(marker), `${key} lacks its marker`);
      }
      tap.beforeCall = async () => true;
      await rename();
      const expected = [...directories.map((each) => `${each}/`), ...files].map(
        (each) => to + each,
      );
      assert.deepEqual(await keysOf(top), expected.sort());
    });
  }
});
