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
import { listVersions } from "../../../src/ufs/s3/history/versions.ts";
import { bucketOptionsOf } from "../../../src/ufs/s3/options.ts";
import { controlled } from "../../../src/ufs/s3/requests.ts";
import { pinFingerprint } from "../../../src/lib/pinned-fingerprints.ts";
import { fingerprintOf } from "../../../src/ufs/object-store/responses.ts";

const key = "a (b)'s*!+&=%20?#;/../é";
const signing = { accessKey: "a", secretKey: "b", sessionToken: "c", region: "eu-west-3" };

describe("an S3 request", () => {
  let requests: { headers: Record<string, string>; body: string; url: string }[];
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
        const headers = request.headers as Record<string, string>;
        requests.push({ headers, body: sent, url: request.url! });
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

  describe("for a known version of a small object", () => {
    const get = async (bucket: Bucket, signal?: AbortSignal, fingerprint = "e") => {
      const wanted = { offset: 0, length: 3, fingerprint, buffered: true, signal };
      return text((await bucket.get(key, wanted))!.chunks);
    };
    const serve: typeof respond = (response) => {
      response.setHeader("content-range", "bytes 0-2/3");
      return { status: 206, body: "abc" };
    };
    const areDirect = () => requests.map(({ headers }) => !("amz-sdk-request" in headers));

    it("bypasses the SDK after the first, with the same address, condition and signer", async () => {
      const bucket = await open({ ...signing, requesterPays: "true" });
      respond = serve;
      const pinned = pinFingerprint("e", "v+/1");
      assert.deepEqual([await get(bucket), await get(bucket, undefined, pinned)], ["abc", "abc"]);
      assert.deepEqual([areDirect(), counted], [[false, true], 2]);
      const [first, second] = requests.map(({ url, headers }) => [
        url.split("?")[0],
        headers["authorization"]!.split(",")[0],
        ...["range", "if-match", "x-amz-security-token", "x-amz-request-payer"].map(
          (name) => headers[name],
        ),
      ]);
      assert.deepEqual(second, first);
      assert.equal(requests[1]!.url.split("?")[1], "versionId=v%2B%2F1");
    });

    it("fails with the server's error, and without another request", async () => {
      const bucket = await open();
      respond = serve;
      await get(bucket);
      respond = () => ({ status: 412, body: "<Error><Code>PreconditionFailed</Code></Error>" });
      await assert.rejects(get(bucket), { name: "PreconditionFailed" });
      assert.deepEqual([areDirect(), counted], [[false, true], 2]);
    });

    it("refuses another version from a server that ignores the condition", async () => {
      const bucket = await open();
      respond = serve;
      for (let i = 0; i < 2; i++)
        await assert.rejects(get(bucket, undefined, "other"), { code: "Stale" });
      assert.deepEqual(areDirect(), [false, true]);
    });

    const faults: Record<string, typeof respond> = {
      "an outage": () => ({ status: 503 }),
      "a lost connection": ({ socket }) => void socket!.destroy(),
      "a short body": ({ socket }) =>
        void socket!.end("HTTP/1.1 206 OK\r\nContent-Length: 3\r\n\r\nx"),
      "an endless body": (response) => void response.writeHead(206).write(Buffer.alloc(100_000)),
    };
    for (const [name, fault] of Object.entries(faults)) {
      it(`is repeated by the SDK after ${name}`, async () => {
        const bucket = await open();
        respond = (response) => (requests.length === 2 ? fault(response) : serve(response));
        for (let i = 0; i < 3; i++) assert.equal(await get(bucket), "abc");
        assert.deepEqual([areDirect(), counted], [[false, true, false, true], 4]);
      });
    }

    it("closes its connection when it is cancelled", async () => {
      const bucket = await open();
      respond = serve;
      await get(bucket);
      const controller = new AbortController();
      let closed: Promise<unknown> | undefined;
      respond = (response) => {
        closed = once(response, "close");
        controller.abort();
        return undefined;
      };
      await assert.rejects(get(bucket, controller.signal));
      await closed;
      assert.equal(requests.length, 2);
    });
  });

  describe("for a listing", () => {
    const object = (name: string, etag = "&quot;e-1&quot;", more = "") =>
      `<Contents><Key>${name}</Key><LastModified>2024-01-01T00:00:01.000Z</LastModified><ETag>${etag}</ETag>${more}<Size>7</Size><Owner><ID>x</ID></Owner></Contents>`;
    const usual =
      object("a+b%2Bc") + object("b", '"e-1"', "<ChecksumType>FULL_OBJECT</ChecksumType>");
    const documents = {
      "the usual forms": [usual, ["a b+c", "b"]],
      "an entity in a key": [usual + object("c&amp;d"), ["a b+c", "b", "c&d"]],
      "a line break": [object("a").replace("<Owner>", "\n<Owner>") + object("b"), ["a", "b"]],
      "an ETag without quotes": [object("a", "e-1") + object("b"), ["a", "b"]],
    } as const;

    for (const [name, [contents, keys]] of Object.entries(documents)) {
      it(`returns all objects of a response with ${name}`, async () => {
        const bucket = await open();
        const rest =
          "<EncodingType>url</EncodingType><IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>";
        const prefixes = "<CommonPrefixes><Prefix>z/</Prefix></CommonPrefixes>";
        respond = () => ({
          body: `<ListBucketResult>${rest}${contents}${prefixes}</ListBucketResult>`,
        });
        const page = await bucket.listPage({ prefix: "", limit: 9 }, "");
        assert.deepEqual(
          page.keys.map((each) => [each.key, each.size, +each.modified!, fingerprintOf(each.etag)]),
          keys.map((each) => [each, 7, Date.parse("2024-01-01T00:00:01Z"), "e-1"]),
        );
        assert.deepEqual([page.prefixes, page.token], [["z/"], "t"]);
      });
    }

    it("does not take a blank page or a web page for an empty bucket", async () => {
      const bucket = await open();
      const range = { prefix: "", limit: 9 };
      const refusal = { code: "UfsRejected", message: /not a listing/ };
      for (const body of ["", "<html><body>Sign in</body></html>"]) {
        respond = () => ({ body });
        await assert.rejects(bucket.list(range, ""), refusal);
        await assert.rejects(listVersions({ sdk, client, bucket: "bucket" }, range, ""), refusal);
      }
    });
  });

  describe("for a short read", () => {
    const range = { "content-range": "bytes 0-8/9" };
    const get = async (bucket: Bucket, signal?: AbortSignal) =>
      (await bucket.get(key, { offset: 0, length: 9, buffered: true, signal }))!.chunks;

    it("keeps its connection after HEAD, and takes a repeated ETag once", async () => {
      const bucket = await open();
      let connections = 0;
      server.on("connection", () => connections++);
      await bucket.putEmpty(key, {}, "");
      await nextTurn();
      respond = (response) =>
        void response.writeHead(200, { ETag: ["a", "b"], "content-length": 2 ** 30 }).end();
      for (let i = 0; i < 3; i++) {
        assert.equal((await bucket.head(key, ""))?.ETag, "a");
        await nextTurn();
      }
      assert.equal(connections, 1);
    });

    for (const framing of [
      "Content-Length: 9\r\n\r\n",
      "Transfer-Encoding: chunked\r\n\r\n9\r\n",
    ]) {
      it(`reports a reset if a body with ${framing.split(":")[0]} is cut off`, async () => {
        const bucket = await open();
        respond = ({ socket }) =>
          void socket!.end(
            `HTTP/1.1 206 OK\r\nContent-Range: bytes 0-8/9\r\nConnection: close\r\n${framing}abc`,
          );
        await assert.rejects(get(bucket).then(text), { code: "ECONNRESET" });
      });
    }

    it("can be cancelled before it is sent, and during its body", async () => {
      const bucket = await open();
      const closes: Promise<unknown>[] = [];
      respond = (response) => {
        closes.push(once(response, "close"));
        return void response.writeHead(206, range).write("a");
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
      respond = (response) => void Readable.from(pieces).pipe(response.writeHead(206, range));
      await assert.rejects(text(await get(bucket)), { code: "ProtocolError" });
    });
  });
});
