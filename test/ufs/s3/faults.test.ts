import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import {
  CreateBucketCommand,
  CreateMultipartUploadCommand,
  ListMultipartUploadsCommand,
  PutObjectCommand,
  S3Client,
} from "@aws-sdk/client-s3";
import { hasCode, WeirError } from "../../../src/lib/errors.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { unlinkedPath } from "../../../src/lib/reserved-names.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { openS3 } from "../../../src/ufs/s3/s3.ts";
import { failureClassOf } from "../../../src/lib/ufs-failures.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { chunksOf, put, readWhole, removeTree } from "../../contract/ufs.ts";
import { eventually } from "../../support/eventually.ts";
import { type S3Server, s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap, slowDown, type TappedAnswer } from "../../support/servers/s3-tap.ts";

const mebibyte = 1024 ** 2;
const partBytes = 16 * mebibyte;

describe("a bucket with server or network faults [needs: s3]", function () {
  this.timeout(60_000);
  const bucket = `weir-faults-${crypto.randomUUID()}`;
  let server: S3Server;
  let direct: S3Client;
  let tap: S3Tap;
  let ufs: UnderFileSystem;
  let top: string;

  before(async function () {
    this.timeout(600_000);
    server = await s3Server();
    direct = new S3Client({
      endpoint: server.endpoint,
      region: "us-east-1",
      forcePathStyle: true,
      credentials: { accessKeyId: server.accessKey, secretAccessKey: server.secretKey },
      requestChecksumCalculation: "WHEN_REQUIRED",
    });
    await direct.send(new CreateBucketCommand({ Bucket: bucket }));
  });
  after(() => (direct as S3Client | undefined)?.destroy());

  const keys = () => ({ accessKey: server.accessKey, secretKey: server.secretKey });
  const openBy = (options: Readonly<Record<string, string>>) =>
    openUfs({ uri: `s3://${bucket}/${top}`, readOnly: false, options });
  const at = (key: string) => `/${bucket}/${top}/${key}`;
  const putDirectly = (key: string, Body: string) =>
    direct.send(new PutObjectCommand({ Bucket: bucket, Key: `${top}/${key}`, Body }));

  beforeEach(async () => {
    top = randomUUID();
    tap = await S3Tap.start(server.endpoint);
    ufs = await openBy({ endpoint: tap.endpoint, ...keys() });
  });
  afterEach(async () => {
    await ufs.close();
    await tap.close();
  });

  async function* large(size: number): AsyncIterable<Uint8Array> {
    for (let offset = 0; offset < size; offset += mebibyte) {
      yield Buffer.alloc(Math.min(mebibyte, size - offset), 1 + (offset % 251));
    }
  }

  it("retries transient errors and broken connections", async () => {
    const troubles: (false | TappedAnswer)[] = [
      { status: 503, code: "SlowDown" },
      false,
      { status: 500, code: "InternalError" },
      { status: 503, code: "ServiceUnavailable" },
    ];
    const failed = new Map<string, number>();
    let next = 0;
    tap.beforeCall = ({ method, path, query }) => {
      const id = `${method} ${path} ${query}`;
      const times = failed.get(id) ?? 0;
      failed.set(id, times + 1);
      return Promise.resolve(times > 0 || troubles[next++ % troubles.length]!);
    };
    await put(ufs, "d/f", "content");
    assert.equal((await readWhole(ufs, "d/f")).toString(), "content");
    assert.equal((await ufs.list("d", { limit: 9 })).entries[0]?.name, "f");
    await ufs.rename("d/f", "d/g", { of: "file" });
    await removeTree(ufs, "d");
    assert.equal(await ufs.stat("d"), undefined);
    assert.ok(next > troubles.length);
  });

  it("treats a 503 without a body as throttling, and not as an outage", async () => {
    await putDirectly("f", "x");
    tap.beforeCall = () => Promise.resolve(slowDown);
    await assert.rejects(ufs.stat("f", "file"), { code: "Busy" });
  });

  it("treats an unknown 400 as a refusal, but not one that another attempt can avoid", async () => {
    const classOf = (code: string) => {
      tap.beforeCall = async ({ method }) => method !== "PUT" || { status: 400, code };
      return put(ufs, "f", "x").then(() => assert.fail("it was stored"), failureClassOf);
    };
    assert.equal(await classOf("InvalidRequest"), "refused");
    assert.equal(await classOf("BadDigest"), undefined);
    // Write-back keeps retrying denials, which outlasts the renewal of an expired token.
    tap.beforeCall = async () => ({ status: 400, code: "ExpiredToken" });
    await assert.rejects(put(ufs, "f", "x"), { code: "PermissionDenied" });
  });

  it("reads successive objects with one request each, and retries errors", async () => {
    let gets = 0;
    let refusals: (true | TappedAnswer)[] = [];
    tap.beforeCall = ({ method }) => {
      if (method !== "GET") return Promise.resolve(true);
      gets++;
      return Promise.resolve(refusals.shift() ?? true);
    };
    const names = ["first", "a (b)'s*!", "+&=%20?#;", "last"];
    for (const name of names) await putDirectly(name, name);
    for (const name of names) assert.equal((await readWhole(ufs, name)).toString(), name);
    assert.equal(gets, 4);

    gets = 0;
    refusals = [
      { status: 503, code: "SlowDown" },
      { status: 500, code: "InternalError" },
    ];
    assert.equal((await readWhole(ufs, "first")).toString(), "first");
    assert.equal(gets, 3);
    await assert.rejects(readWhole(ufs, "no such"), (thrown) => hasCode(thrown, "NotFound"));
  });

  it("A7: waits for a slow server's response to an aborted write, so it cannot land after a delete", async () => {
    const ending = new AbortController();
    let isAnswered = false;
    tap.beforeCall = async ({ method }) => {
      if (method === "PUT") ending.abort();
      return true;
    };
    tap.afterCall = async ({ method }) => {
      isAnswered ||= method === "PUT";
    };
    const options = { size: 1, signal: ending.signal };
    await ufs.write("f", chunksOf("x"), options).catch(() => undefined);
    assert.ok(isAnswered);
  });

  it("eventually abandons an aborted write if the server never responds", async function () {
    this.timeout(20_000);
    const ending = new AbortController();
    tap.beforeCall = () => {
      ending.abort();
      return new Promise(() => undefined);
    };
    const source = async function* () {
      yield Buffer.from("x");
    };
    const written = ufs.write("f", source(), { size: 1, signal: ending.signal });
    await assert.rejects(written, (thrown) => hasCode(thrown, "Cancelled"));
  });

  for (const etag of ["", `${"0".repeat(32)}-1`]) {
    it(`A14: distinguishes objects that all have the etag "${etag}"`, async () => {
      tap.etag = etag;
      const fingerprint = await put(ufs, "f", "former");
      const [listed] = (await ufs.list("", { limit: 9 })).entries;
      assert.equal(listed?.fingerprint, fingerprint);
      assert.equal((await ufs.stat("f"))?.fingerprint, fingerprint);
      assert.equal((await readWhole(ufs, "f", { fingerprint: etag })).toString(), "former");
      await putDirectly("f", "changed");
      assert.notEqual((await ufs.stat("f"))?.fingerprint, fingerprint);
      await assert.rejects(readWhole(ufs, "f", { fingerprint }), (error) =>
        hasCode(error, "Stale"),
      );
      await ufs.delete("f", { of: "file", fingerprint });
      assert.equal((await readWhole(ufs, "f")).toString(), "changed");

      await put(ufs, "g", "another");
      await ufs.rename("f", "g", { of: "file" });
      assert.equal((await readWhole(ufs, "g")).toString(), "changed");
      await put(ufs, "from/x", "moved on");
      await put(ufs, "to/x", "in place");
      await ufs.rename("from", "to", { of: "directory" });
      assert.equal((await readWhole(ufs, "to/x")).toString(), "moved on");
      assert.equal(await ufs.stat("from"), undefined);
    });
  }

  it("A14: distinguishes replaced or removed objects from newer ones without usable etags", async () => {
    tap.etag = "";
    const first = await put(ufs, "h", "replaced");
    const write = (text: string, keeps: string) =>
      ufs.write("h", chunksOf(text), { size: text.length, keeps });
    const second = await write("2nd text", first);
    const old = async (fingerprint: string) =>
      (await readWhole(ufs, "h", { fingerprint })).toString();
    assert.equal(await old(first), "replaced");
    await write("3rd text", second);
    await assert.rejects(old(first), (error) => hasCode(error, "Stale"), "two versions behind");
    assert.equal(await old(second), "2nd text");

    const removed = await put(ufs, "i", "removed");
    const unlinked = { path: unlinkedPath(7 as InodeId, "cluster"), must: true };
    await ufs.delete("i", { of: "file", unlinked });
    const kept = await readWhole(ufs, unlinked.path, { fingerprint: removed });
    assert.equal(kept.toString(), "removed");
  });

  it("works although the clock of the worker is wrong by an hour", async () => {
    const now = Date.now;
    Date.now = () => now() + 3_600_000;
    try {
      await put(ufs, "f", "late");
      assert.equal((await readWhole(ufs, "f")).toString(), "late");
    } finally {
      Date.now = now;
    }
  });

  it("goes to the region that a bucket is in, and remembers it", async () => {
    for (const refusal of [
      { status: 301, code: "PermanentRedirect", headers: { "x-amz-bucket-region": "eu-west-3" } },
      { status: 400, code: "AuthorizationHeaderMalformed", more: "<Region>eu-west-3</Region>" },
    ]) {
      const fresh = await openBy({ endpoint: tap.endpoint, ...keys() });
      let refused = 0;
      tap.beforeCall = ({ headers }) => {
        if (headers.authorization?.includes("/eu-west-3/s3/") === true)
          return Promise.resolve(true);
        refused++;
        return Promise.resolve(refusal);
      };
      assert.deepEqual((await fresh.list("", { limit: 1 })).entries, []);
      assert.equal(await fresh.stat("f"), undefined);
      assert.equal(refused, 1, refusal.code);
      await fresh.close();
    }
  });

  it("trusts the CA in caFile, and suggests the option when it is missing", async () => {
    const file = (name: string) => join(import.meta.dirname, "../../support/tls", name);
    const [key, cert] = [readFileSync(file("local-key.pem")), readFileSync(file("local.pem"))];
    const secure = await S3Tap.start(server.endpoint, { key, cert });
    const options = { endpoint: secure.endpoint, ...keys() };
    const stranger = await openBy(options);
    await assert.rejects(stranger.stat("f"), (thrown) => {
      assert.ok(hasCode(thrown, "Unavailable"));
      assert.match(thrown.message, /option caFile/);
      return true;
    });
    const trusting = await openBy({ ...options, caFile: file("authority.pem") });
    await put(trusting, "f", "x");
    assert.equal((await ufs.stat("f"))?.size, 1);
    for (const caFile of ["/no/such/file", file("local-key.pem")]) {
      await assert.rejects(openBy({ ...options, caFile }), (thrown) =>
        hasCode(thrown, "InvalidArgument"),
      );
    }
    await Promise.all([stranger.close(), trusting.close()]);
    await secure.close();
  });

  it("takes credentials from the environment, or from the role of the machine", async () => {
    const given = {
      Code: "Success",
      AccessKeyId: server.accessKey,
      SecretAccessKey: server.secretKey,
      Token: "",
      Expiration: new Date(Date.now() + 3_600_000).toISOString(),
    };
    const machine = createServer(({ method, url }, to) => {
      if (method === "PUT") to.end("session");
      else to.end(url?.endsWith("/weir-worker") === true ? JSON.stringify(given) : "weir-worker");
    }).listen(0, "127.0.0.1");
    await once(machine, "listening");
    const { port } = machine.address() as AddressInfo;
    const before = process.env;
    try {
      for (const environment of [
        { AWS_ACCESS_KEY_ID: server.accessKey, AWS_SECRET_ACCESS_KEY: server.secretKey },
        {
          AWS_EC2_METADATA_DISABLED: "false",
          AWS_EC2_METADATA_SERVICE_ENDPOINT: `http://127.0.0.1:${String(port)}`,
        },
      ]) {
        process.env = { ...before, ...environment };
        const ours = await openBy({ endpoint: tap.endpoint });
        await put(ours, "f", "x");
        await ours.close();
      }
    } finally {
      process.env = before;
      machine.close();
    }
  });

  describe("and concurrent writers of one key", () => {
    /** Grants one permit, as if the operation were then reassigned. */
    const permitOnce = () => {
      let permits = 0;
      return () => {
        if (++permits > 1)
          throw new WeirError("Cancelled", "Cannot go on: it is not ours any more");
      };
    };

    it("requests a new permit rather than overwrite a newer object", async () => {
      for (const isNew of [true, false]) {
        const name = `f-${String(isNew)}`;
        if (!isNew) await put(ufs, name, "old");
        let isLate = true;
        tap.beforeCall = async ({ method, path }) => {
          if (method === "PUT" && path === at(name) && isLate) {
            isLate = false;
            await putDirectly(name, "newer");
          }
          return true;
        };
        const source = async function* () {
          yield Buffer.from("late");
        };
        const late = ufs.write(name, source(), { size: 4, permit: permitOnce() });
        await assert.rejects(late, (thrown) => hasCode(thrown, "Cancelled"));
        assert.equal((await readWhole(ufs, name)).toString(), "newer");
        isLate = true;
        // A writer that still has its permit overwrites the external object.
        await put(ufs, name, "ours");
        assert.equal((await readWhole(ufs, name)).toString(), "ours");
      }
    });

    it("completes a large upload, and deletes, under the same condition", async () => {
      const size = partBytes + 1;
      const conditions: unknown[] = [];
      tap.beforeCall = ({ method, query, headers, path }) => {
        const isCompletion = method === "POST" && query.includes("uploadId");
        if (!isCompletion && !(method === "DELETE" && path === at("f")))
          return Promise.resolve(true);
        conditions.push(headers["if-match"] ?? headers["if-none-match"]);
        // Respond like a server with conditional writes after another writer has won.
        const isFirst = conditions.length === 1;
        return Promise.resolve(isFirst ? { status: 412, code: "PreconditionFailed" } : true);
      };
      const fingerprint = await ufs.write("f", large(size), { size });
      await ufs.delete("f", { of: "file", fingerprint });
      assert.deepEqual(conditions, ["*", "*", fingerprint]);
      assert.equal(await ufs.stat("f"), undefined);
    });

    it("writes unconditionally if the server does not support conditions", async () => {
      tap.beforeCall = ({ method, headers }) => {
        const isConditional = headers["if-match"] ?? headers["if-none-match"];
        const refusal = { status: 501, code: "NotImplemented" };
        return Promise.resolve(method === "PUT" && isConditional !== undefined ? refusal : true);
      };
      await put(ufs, "f", "1");
      await put(ufs, "f", "2");
      assert.equal((await readWhole(ufs, "f")).toString(), "2");
    });
  });

  describe("and a large upload", () => {
    const uploads = async () => {
      const { Uploads = [] } = await direct.send(
        new ListMultipartUploadsCommand({ Bucket: bucket, Prefix: `${top}/` }),
      );
      return Uploads.map(({ Key }) => Key!.slice(top.length + 1)).sort();
    };

    it("succeeds if it completed but the response was lost", async () => {
      const size = partBytes + 1;
      let lost = 0;
      tap.afterCall = ({ method, query }) =>
        method === "POST" && query.includes("uploadId") && lost++ === 0
          ? Promise.reject(new Error("The connection is cut"))
          : Promise.resolve();
      const fingerprint = await ufs.write("f", large(size), { size });
      assert.ok(lost > 1);
      assert.equal((await ufs.stat("f"))?.fingerprint, fingerprint);
    });

    it("is aborted a day after its worker was killed, unlike foreign uploads", async () => {
      const foreign = { Bucket: bucket, Key: `${top}/foreign` };
      await direct.send(new CreateMultipartUploadCommand(foreign));
      let isDead = false;
      let isRecorded = false;
      tap.beforeCall = () => Promise.resolve(!isDead);
      tap.afterCall = async ({ path }) => void (isRecorded ||= path.includes("weir-tmp-uploads/"));
      const size = 3 * partBytes;
      async function* killed() {
        let given = 0;
        for await (const chunk of large(size)) {
          given += chunk.length;
          if (given > 2 * partBytes && !isDead) {
            await eventually("the upload's record", () => isRecorded);
            isDead = true;
          }
          yield chunk;
        }
      }
      await assert.rejects(ufs.write("f", killed(), { size }));
      isDead = false;
      assert.deepEqual(await uploads(), ["f", "foreign"]);
      assert.deepEqual((await ufs.list("", { limit: 9 })).entries, []);
      const options = { endpoint: tap.endpoint, ...keys() };
      for (const [hours, left] of [
        [23, ["f", "foreign"]],
        [25, ["foreign"]],
      ] as const) {
        const later = () => Date.now() + hours * 3_600_000;
        const other = await openS3({ bucket, prefix: top }, options, later);
        tap.takeChanges();
        const swept = () => tap.requests.some(({ query }) => query.includes("weir-tmp-uploads"));
        await put(other, "small", "x");
        await eventually(`only ${String(left)} after ${String(hours)} hours`, async () => {
          assert.ok(swept());
          assert.deepEqual(await uploads(), left);
          return true;
        });
        await other.close();
      }
    });
  });
});
