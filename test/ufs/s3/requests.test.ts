import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { createServer, type Server, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { setImmediate as nextTurn } from "node:timers/promises";
import * as sdk from "@aws-sdk/client-s3";
import { Bucket } from "../../../src/ufs/s3/bucket.ts";
import { clientOf } from "../../../src/ufs/s3/client.ts";
import { bucketOptionsOf } from "../../../src/ufs/s3/options.ts";
import { controlled } from "../../../src/ufs/s3/requests.ts";

const key = "a (b)'s*!+&=%20?#;/../é";
const signing = { accessKey: "a", secretKey: "b", sessionToken: "c", region: "eu-west-3" };

describe("an S3 request", () => {
  let requests: { headers: Record<string, string>; body: string }[];
  /** Returns undefined if it has written the response itself. */
  let respond: (response: ServerResponse) => { status?: number; body?: string } | undefined;
  let counted: number;
  let server: Server;
  let client: sdk.S3Client;

  async function open(given: Record<string, string> = signing, clockOffsetMs = 0) {
    requests = [];
    counted = 0;
    respond = () => ({});
    server = createServer((request, response) => {
      void text(request).then((sent) => {
        requests.push({ headers: request.headers as Record<string, string>, body: sent });
        const answer = respond(response);
        if (answer === undefined) return;
        const { status = 200, body = "" } = answer;
        const date = new Date(Date.now() + clockOffsetMs).toUTCString();
        response.writeHead(status, { etag: '"e"', date, "content-length": body.length }).end(body);
      });
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
    const onRequest = () => counted++;
    client = await clientOf(sdk, { endpoint, ...given }, "s3://bucket", { onRequest });
    const warn = () => assert.fail("an unexpected warning");
    const connection = { sdk, client, bucket: "bucket", root: "", nowMs: Date.now, warn };
    return new Bucket(connection, bucketOptionsOf(given, "s3://bucket"));
  }
  afterEach(() => {
    client.destroy();
    server.close();
  });

  it("is not sent again in order to interpret its error", async () => {
    const bucket = await open();
    await bucket.head(key, "");
    respond = () => ({ status: 412, body: "<Error><Code>PreconditionFailed</Code></Error>" });
    await assert.rejects(bucket.putEmpty(key, {}, ""), { code: "Stale" });
    assert.deepEqual([requests.length, counted], [2, 2]);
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

  it("has a Content-MD5 in uploads once the bucket demands that for Object Lock", async () => {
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

  it("is signed with the correction for clock skew", async () => {
    const dayMs = 86_400_000;
    const bucket = await open(signing, 400 * dayMs);
    for (let i = 0; i < 2; i++) await bucket.putEmpty(key, {}, "");
    const signedAt = requests[1]!.headers["x-amz-date"]!;
    const signedMs = Date.parse(signedAt.replace(/(..)(..)T(..)(..)/, "-$1-$2T$3:$4:"));
    assert.equal(Math.round((signedMs - Date.now()) / dayMs), 400);
  });

  it("is not signed for anonymous access", async () => {
    const bucket = await open({ anonymous: "true" });
    for (let i = 0; i < 2; i++) await bucket.head(key, "");
    assert.equal(requests[1]!.headers["authorization"], undefined);
  });

  it("calls its own hooks, and not those of an earlier request", async () => {
    const bucket = await open();
    const written: string[] = [];
    for (const name of ["a", "b"]) await bucket.putEmpty(name, {}, "", () => written.push(name));
    assert.deepEqual(written, ["a", "b"]);
  });

  it("does not leave its body in the SDK's cache", async () => {
    await open();
    const command = new sdk.PutObjectCommand(controlled({ Bucket: "b", Key: key, Body: "x" }, {}));
    await client.send(command);
    await nextTurn();
    assert.deepEqual([requests[0]!.body, command.input.Body], ["x", undefined]);
  });

  it("fails in the turn of its cancellation, even between two attempts", async () => {
    const bucket = await open();
    const controller = new AbortController();
    const refused = new Promise((resolve) => {
      client.middlewareStack.add((next) => (args) => next(args).finally(() => resolve(undefined)), {
        step: "finalizeRequest",
        priority: "low",
      });
    });
    respond = () => ({ status: 503 });
    const outcome = bucket.head(key, "", controller.signal).catch(() => "failed");
    await refused;
    controller.abort();
    assert.equal(await Promise.race([outcome, nextTurn("waiting")]), "failed");
  });

  describe("for a short read", () => {
    const get = async (bucket: Bucket, signal?: AbortSignal) =>
      (await bucket.get(key, { offset: 0, length: 9, buffered: true, signal }))!.chunks;

    it("keeps a connection of its own after HEAD, and takes a repeated ETag once", async () => {
      const bucket = await open();
      let connections = 0;
      server.on("connection", () => connections++);
      await bucket.putEmpty(key, {}, "");
      respond = (response) =>
        void response.writeHead(200, { ETag: ["a", "b"], "content-length": 2 ** 30 }).end();
      for (let i = 0; i < 3; i++) {
        assert.equal((await bucket.head(key, ""))?.ETag, "a");
        await nextTurn();
      }
      assert.equal(connections, 2);
    });

    for (const framing of [
      "Content-Length: 9\r\n\r\n",
      "Transfer-Encoding: chunked\r\n\r\n9\r\n",
    ]) {
      it(`reports a reset if a body with ${framing.split(":")[0]} is cut off`, async () => {
        const bucket = await open();
        respond = ({ socket }) =>
          void socket!.end(`HTTP/1.1 200 OK\r\nConnection: close\r\n${framing}abc`);
        await assert.rejects(get(bucket).then(text), { code: "ECONNRESET" });
      });
    }

    it("can be cancelled before it is sent, and during its body", async () => {
      const bucket = await open();
      const closes: Promise<unknown>[] = [];
      respond = (response) => {
        closes.push(once(response, "close"));
        return void response.write("a");
      };
      await assert.rejects(get(bucket, AbortSignal.abort()), { name: "AbortError" });
      const controller = new AbortController();
      const reading = text(await get(bucket, controller.signal));
      controller.abort();
      await assert.rejects(reading);
      assert.deepEqual([(await Promise.all(closes)).length, counted], [1, 1]);
    });

    it("gives up on a body that is far too long", async () => {
      const bucket = await open();
      const pieces = new Array<Buffer>(65).fill(Buffer.alloc(1024 ** 2));
      respond = (response) => void Readable.from(pieces).pipe(response);
      await assert.rejects(text(await get(bucket)), { code: "UfsRejected" });
    });
  });
});
