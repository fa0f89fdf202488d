import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { Readable } from "node:stream";
import { CreateBucketCommand } from "@aws-sdk/client-s3";
import { openUfs } from "../../../src/ufs/open.ts";
import { latin1Of } from "../../../src/ufs/paths.ts";
import { put } from "../../contract/ufs.ts";
import { s3ClientOf } from "../../support/s3-api.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap, slowDown } from "../../support/servers/s3-tap.ts";

describe("unusual headers in an S3 bucket [needs: s3]", function () {
  this.timeout(600_000);
  const Bucket = randomUUID();
  const text = latin1Of("é  日本");
  before(async () => {
    const { endpoint, accessKey, secretKey } = await s3Server();
    const s3 = s3ClientOf(
      { s3Url: endpoint },
      { accessKeyId: accessKey, secretAccessKey: secretKey },
    );
    await s3.send(new CreateBucketCommand({ Bucket })).finally(() => s3.destroy());
  });

  async function assertKept(endpoint: string, headers: Record<string, string>, size: number) {
    const options = { ...(await s3Server()), endpoint };
    const ufs = await openUfs({ uri: `s3://${Bucket}/${size}`, options, readOnly: false });
    try {
      const clientProperties = { headers: { "content-type": "x/y", ...headers }, tags: {} };
      await ufs.write("f", Readable.from([Buffer.alloc(size)]), { size, clientProperties });
      await put(ufs, "f", "edited");
      await ufs.rename("f", "g", { of: "file" });
      assert.deepEqual((await ufs.clientPropertiesOf!("g", "file"))?.properties, clientProperties);
    } finally {
      await ufs.close();
    }
  }

  it("keeps UTF-8 and invalid dates through uploads, edits and renames", async () => {
    const { endpoint } = await s3Server();
    const headers = { "content-disposition": text, "x-amz-meta-a": text, expires: "0" };
    for (const size of [0, 3, 3_000_000]) await assertKept(endpoint, headers, size);
  });

  it("keeps empty values and odd names", async () => {
    const headers = { "x-amz-meta-1.a": "", "content-language": '"a  b"', "cache-control": ",;" };
    await assertKept((await s3Server()).endpoint, headers, 1);
  });

  it("sends a valid Content-MD5 with objects and parts once it is demanded", async () => {
    const tap = await S3Tap.start((await s3Server()).endpoint);
    const more = "<Message>Content-MD5 HTTP header is required</Message>";
    let refusals = 0;
    tap.beforeCall = async ({ method, headers, copiedFrom }) => {
      if (method !== "PUT" || (copiedFrom ?? headers["content-md5"]) !== undefined) return true;
      refusals++;
      return { status: 400, code: "InvalidRequest", more };
    };
    await assertKept(tap.endpoint, {}, 17_000_000).finally(() => tap.close());
    assert.ok(refusals > 0);
  });

  it("reports no object, rather than no tags, if it leaves between the two requests", async () => {
    const tap = await S3Tap.start((await s3Server()).endpoint);
    const options = { ...(await s3Server()), endpoint: tap.endpoint };
    const ufs = await openUfs({ uri: `s3://${Bucket}/leaving`, options, readOnly: false });
    try {
      const clientProperties = { headers: {}, tags: { k: "v" } };
      await ufs.write("f", Readable.from([Buffer.alloc(1)]), { size: 1, clientProperties });
      tap.beforeCall = async ({ query }) => {
        if (!query.includes("tagging")) return true;
        tap.beforeCall = async () => true;
        await ufs.rename("f", "g", { of: "file" });
        return true;
      };
      assert.equal(await ufs.clientPropertiesOf!("f", "file"), undefined);
    } finally {
      await ufs.close();
      await tap.close();
    }
  });

  it("sends them again when it retries", async () => {
    const tap = await S3Tap.start((await s3Server()).endpoint);
    let puts = 0;
    tap.beforeCall = ({ method }) => Promise.resolve(method !== "PUT" || ++puts > 1 || slowDown);
    await assertKept(tap.endpoint, { "x-amz-meta-a": text }, 2).finally(() => tap.close());
  });
});
