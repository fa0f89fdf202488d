/** Compares direct requests with the SDK's. A bucket's first request always goes through the SDK. */
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import * as sdk from "@aws-sdk/client-s3";
import { Bucket } from "../../../src/ufs/s3/bucket.ts";
import { clientOf } from "../../../src/ufs/s3/client.ts";
import { DirectSender } from "../../../src/ufs/s3/direct.ts";
import { putRequest } from "../../../src/ufs/s3/direct-requests.ts";
import { bucketOptionsOf } from "../../../src/ufs/s3/options.ts";

const key = "a (b)'s*!+&=%20?#;/../é";
const signing = { accessKey: "a", secretKey: "b", sessionToken: "c", region: "eu-west-3" };
const objectHeaders = {
  etag: '"e"',
  "last-modified": "Fri, 01 Jan 2021 00:00:01 GMT",
  "cache-control": "no-cache",
  "content-disposition": "inline",
  "content-encoding": "br",
  "content-language": "de",
  "content-type": "a/b",
  expires: "Sat, 02 Jan 2021 00:00:00 GMT",
  "x-amz-meta-a": "b",
  "x-amz-server-side-encryption": "aws:kms",
  "x-amz-server-side-encryption-aws-kms-key-id": "k",
  "x-amz-server-side-encryption-bucket-key-enabled": "true",
  "x-amz-storage-class": "GLACIER",
  "x-amz-tagging-count": "2",
  "x-amz-website-redirect-location": "/x",
};
const listingOf = (listed: string) =>
  `<?xml version="1.0"?>\n<ListBucketResult xmlns="x"><Prefix>p</Prefix><Delimiter/>
  <IsTruncated>true</IsTruncated><Contents><Key>${listed}</Key><ETag>&#34;e&quot;</ETag>
  <LastModified>2021-01-01T00:00:01.234Z</LastModified><Size>3</Size><Owner><ID>o</ID></Owner>
  </Contents><CommonPrefixes><Prefix>q/</Prefix></CommonPrefixes>
  <NextContinuationToken>t=</NextContinuationToken></ListBucketResult>`;
const without = (value: object, names: RegExp) =>
  Object.fromEntries(Object.entries(value).filter(([name]) => !names.test(name)));

describe("a direct S3 request", () => {
  let requests: { method: string; url: string; headers: Record<string, string>; body: string }[];
  let respond: () => { status?: number; body?: string };
  let server: Server;
  let client: sdk.S3Client;

  async function open(given: Record<string, string> = signing, clockOffsetMs = 0) {
    requests = [];
    respond = () => ({});
    server = createServer((request, response) => {
      void text(request).then((sent) => {
        const { method = "", url = "" } = request;
        requests.push({
          method,
          url,
          headers: request.headers as Record<string, string>,
          body: sent,
        });
        const { status = method === "DELETE" ? 204 : 200, body = "" } = respond();
        const date = new Date(Date.now() + clockOffsetMs).toUTCString();
        response
          .writeHead(status, { ...objectHeaders, date, "content-length": body.length })
          .end(body);
      });
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
    client = await clientOf(sdk, { endpoint, ...given }, "s3://bucket");
    const connection = {
      sdk,
      client,
      bucket: "bucket",
      root: "",
      nowMs: Date.now,
      warn: () => assert.fail("an unexpected warning"),
    };
    return new Bucket(connection, bucketOptionsOf(given, "s3://bucket"));
  }
  afterEach(() => {
    client.destroy();
    server.close();
  });

  async function assertSame(call: () => Promise<unknown>): Promise<void> {
    const expected = await call();
    assert.deepEqual(await call(), expected);
    assert.deepEqual(
      requests.map(({ headers }) => "amz-sdk-request" in headers),
      [true, false],
    );
    const varying = /^amz-sdk|^x-amz-(date|user-agent)|^authorization/;
    const [first, second] = requests.map((each) => ({
      ...each,
      headers: without(each.headers, varying),
    }));
    assert.deepEqual(second, first);
  }

  it("equals the SDK's HEAD", async () => {
    const bucket = await open({ ...signing, requesterPays: "true" });
    await assertSame(async () => without((await bucket.head(key, ""))!, /^(\$metadata|Expires)$/));
  });

  for (const buffered of [false, true]) {
    it(`equals the SDK's GET, ${buffered ? "buffered" : "streamed"}`, async () => {
      const bucket = await open();
      respond = () => ({ status: 206, body: "x" });
      await assertSame(async () => {
        const found = await bucket.get(key, { offset: 1, length: 1, fingerprint: "e", buffered });
        const head = without(found!.head!, /^(\$metadata|Expires|Body)$/);
        return { ...found, head, chunks: await text(Readable.from(found!.chunks)) };
      });
    });
  }

  it("equals the SDK's DELETE", async () => {
    const bucket = await open();
    await assertSame(() => bucket.delete(key, "", "e"));
  });

  it("equals the SDK's PUT with the mount's encryption", async () => {
    const bucket = await open({ ...signing, sse: "aws:kms", sseKmsKeyId: "k" });
    await assertSame(() => bucket.putEmpty(key, { Name: "a  b" }, ""));
  });

  it("equals the SDK's conditional PUT, and leaves other fields to the SDK", async () => {
    await open();
    const direct = new DirectSender(client);
    const fields = { IfMatch: "e", IfNoneMatch: "*", ContentType: "a/b", ExpiresString: "0" };
    const input = { Bucket: "bucket", Key: key, Body: Buffer.from("x"), ...fields };
    const command = () => new sdk.PutObjectCommand(input);
    await assertSame(async () => (await direct.send(putRequest(input, {}), command)).ETag);
    for (const other of [{ Tagging: "a=b" }, { Metadata: { a: "é" } }])
      assert.equal(putRequest({ ...input, ...other }, {}), undefined);
  });

  for (const listed of ["a+%C3%A9", "a&amp;b", "<![CDATA[<Size>]]>"]) {
    it(`equals the SDK's listing of ${listed}`, async () => {
      const bucket = await open();
      respond = () => ({ body: listingOf(listed) });
      const range = { prefix: "", delimiter: "/", startAfter: key, token: "t+=", limit: 5 };
      await assertSame(() => bucket.list(range, ""));
    });
  }

  it("is not sent again in order to interpret its error", async () => {
    const bucket = await open();
    await bucket.head(key, "");
    respond = () => ({ status: 412, body: "<Error><Code>PreconditionFailed</Code></Error>" });
    await assert.rejects(bucket.putEmpty(key, {}, ""), { code: "Stale" });
    assert.equal(requests.length, 2);
  });

  it("is repeated if another request has renewed its rejected credentials", async () => {
    const bucket = await open();
    await bucket.head(key, "");
    respond = () => {
      client.config.credentials = async () => ({ accessKeyId: "new", secretAccessKey: "b" });
      return { status: requests.length === 2 ? 403 : 200 };
    };
    await bucket.putEmpty(key, {}, "");
    assert.equal(requests.length, 3);
  });

  it("gives way to uploads with Content-MD5 once the bucket demands that for Object Lock", async () => {
    const bucket = await open();
    await bucket.putEmpty(key, {}, "");
    const refusal = `<Error><Code>InvalidRequest</Code><Message>Content-MD5 OR x-amz-checksum- HTTP
      header is required for Put Object requests with Object Lock parameters</Message></Error>`;
    const hasMd5 = ({ headers, body }: (typeof requests)[number]) =>
      headers["content-md5"] === createHash("md5").update(body).digest("base64");
    respond = () => ({ status: 400, body: "<Error><Code>InvalidRequest</Code></Error>" });
    await assert.rejects(bucket.putEmpty(key, {}, ""), { code: "UfsRejected" });
    assert.deepEqual(requests.splice(0).map(hasMd5), [false, false]);

    respond = () => (hasMd5(requests.at(-1)!) ? {} : { status: 400, body: refusal });
    await Promise.all(["a", "b", "c"].map((each) => bucket.putEmpty(each, {}, "")));
    assert.equal(requests.splice(0).length, 6);

    const object = { Bucket: "bucket", Key: key };
    const part = { ...object, UploadId: "u", PartNumber: 1, Body: Buffer.alloc(3_000_000, "abc") };
    await bucket.putEmpty(key, {}, "");
    await client.send(new sdk.PutObjectCommand({ ...object, Body: "é" }));
    await client.send(new sdk.UploadPartCommand(part));
    assert.deepEqual(requests.map(hasMd5), [true, true, true]);
  });

  it("is signed as the SDK would sign it, with its correction for clock skew", async () => {
    const dayMs = 86_400_000;
    const bucket = await open(signing, 400 * dayMs);
    await assertSame(() => bucket.putEmpty("a b", {}, ""));
    const { method, url, headers } = requests[1]!;
    const signingDate = new Date(
      headers["x-amz-date"]!.replace(/(..)(..)T(..)(..)/, "-$1-$2T$3:$4:"),
    );
    assert.equal(Math.round((signingDate.getTime() - Date.now()) / dayMs), 400);
    const { pathname: path, searchParams, protocol, hostname } = new URL(url, "http://host");
    const query = Object.fromEntries(searchParams);
    const request = { method, protocol, hostname, path, query, headers };
    const expected = await (await client.config.signer()).sign(request, { signingDate });
    assert.equal(headers["authorization"], expected.headers["authorization"]);
  });

  it("is not signed for anonymous access", async () => {
    const bucket = await open({ anonymous: "true" });
    await assertSame(async () => (await bucket.head(key, ""))?.ETag);
    assert.equal(requests[1]!.headers["authorization"], undefined);
  });
});
