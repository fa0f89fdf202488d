import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import type { IncomingHttpHeaders, IncomingMessage } from "node:http";
import { gzipSync } from "node:zlib";
import { type Bucket, CRC32C, type FileMetadata } from "@google-cloud/storage";
import { stagingPath } from "../../../src/lib/reserved-names.ts";
import { AclKeeper } from "../../../src/ufs/gcs/acls.ts";
import { JsonApi } from "../../../src/ufs/gcs/api.ts";
import { CompositeUploads } from "../../../src/ufs/gcs/composite-upload.ts";
import { HttpClient } from "../../../src/ufs/http/client.ts";
import { UploadMemory } from "../../../src/ufs/object-store/upload-memory.ts";
import { fingerprintAt, propertiesOf, resourceOf } from "../../../src/ufs/gcs/resources.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { describeControlKeys } from "../../contract/control-keys.ts";
import { describeSweepContract } from "../../contract/sweep.ts";
import { chunksOf, describeUfsContract, put, readWhole } from "../../contract/ufs.ts";
import { controlNames } from "../../support/control-names.ts";
import { type FakeGcs, startFakeGcs } from "../../support/servers/fake-gcs.ts";
import { isChange, S3Tap, type TappedRequest } from "../../support/servers/s3-tap.ts";

const mebibyte = 1024 ** 2;
const queryOf = ({ query }: TappedRequest) => Object.fromEntries(new URLSearchParams(query));
const answer = (status: number, json: object = {}) => ({
  status,
  code: "",
  body: JSON.stringify(json),
});

describe("A Google Cloud Storage bucket as UFS", function () {
  this.timeout(600_000);
  let gcs: FakeGcs;
  let bucket: Bucket;
  let tap: S3Tap;
  let ufs: UnderFileSystem;
  let warnings: string[];
  const open = (more: Partial<Parameters<typeof openUfs>[0]> = {}) => {
    const options = { ...gcs.options, endpoint: tap.endpoint };
    return openUfs({ uri: `gs://${bucket.name}/data`, options, readOnly: false, ...more });
  };
  const object = (path: string) => bucket.file(`data/${path}`);
  const putOutside = (path: string, content: string | Buffer, metadata: FileMetadata = {}) =>
    object(path).save(content, { resumable: false, metadata });
  const metadataOf = async (path: string) => (await object(path).getMetadata())[0];
  const read = async (path: string) => String(await readWhole(ufs, path));
  const sent = (method: string) => tap.requests.filter((each) => each.method === method);

  before(async () => {
    gcs = await startFakeGcs();
  });
  after(() => gcs?.close());
  beforeEach(async () => {
    bucket = await gcs.createBucket(randomUUID());
    tap = await S3Tap.start(gcs.options.endpoint);
    warnings = [];
    ufs = await open({ warn: (message) => warnings.push(message) });
  });
  afterEach("every change and download had a precondition", async () => {
    await Promise.all([ufs.close(), tap.close()]);
    for (const request of tap.requests) {
      const { alt, upload_id, ifGenerationMatch = "" } = queryOf(request);
      if (upload_id !== undefined || !(isChange(request) || alt === "media")) continue;
      assert.match(ifGenerationMatch, /^\d+$/, `${request.method} ${request.path}`);
    }
  });

  /**
   * Lets another client write `path` just before Weir's next change reaches the server. Also checks
   * the preconditions on that object which the emulator ignores.
   */
  function interfere(path: string): void {
    let writing: Promise<unknown> | undefined;
    tap.beforeCall = async (request) => {
      if (!isChange(request)) return true;
      await (writing ??= putOutside(path, "theirs"));
      const { generation } = await metadataOf(path);
      const { ifGenerationMatch = generation, ifSourceGenerationMatch = generation } =
        queryOf(request);
      const fails =
        (request.path.endsWith(`/data/${path}`) && ifGenerationMatch !== generation) ||
        (request.path.includes(`/${path}/rewriteTo/`) && ifSourceGenerationMatch !== generation);
      return !fails || answer(412);
    };
  }

  function changeResponses(change: (headers: IncomingHttpHeaders) => void): void {
    tap.onForward = (_request, _body, onward) =>
      onward.on("response", ({ headers }: IncomingMessage) => change(headers));
  }

  describe("UFS contract", () => describeUfsContract({ open, encodedNames: /[\r\n]/ }));
  describe("sweep contract", () => describeSweepContract(open));
  describeControlKeys(
    async () => ({ ufs: await open(), putOutside }),
    // Unlike the emulator, the service refuses line breaks.
    controlNames.filter((name) => !/[\r\n]/.test(name)),
  );

  it("keeps an object that another client writes between the check and the change", async () => {
    const conflict = { code: "Conflict" };
    const write = (expected: string | null, size = 1) =>
      ufs.write("f", chunksOf(Buffer.alloc(size)), { size, expected });
    await put(ufs, "source", "ours");
    interfere("f");
    await assert.rejects(write(null), conflict);
    const changes: ((expected: string) => Promise<unknown>)[] = [
      (expected) => assert.rejects(write(expected), conflict),
      (expected) => assert.rejects(write(expected, 17 * mebibyte), conflict),
      (expected) => assert.rejects(ufs.rename("source", "f", { of: "file", expected }), conflict),
      (expected) => assert.rejects(ufs.setAttributes("f", { mode: 0o600 }, { expected }), conflict),
      (source) => assert.rejects(ufs.rename("f", "g", { of: "file", source }), { code: "Stale" }),
      (fingerprint) => ufs.delete("f", { of: "file", fingerprint }),
    ];
    for (const change of changes) {
      const base = await put(ufs, "f", "base");
      interfere("f");
      await change(base);
      assert.equal(await read("f"), "theirs");
    }
  });

  it("names the current generation in reads, attribute changes, copies and deletes", async () => {
    const fingerprint = await put(ufs, "f", "content");
    const { generation, metageneration } = await metadataOf("f");
    tap.requests.length = 0;
    await readWhole(ufs, "f", { offset: 1, length: 2, fingerprint });
    assert.deepEqual(tap.requests.map(queryOf), [{ alt: "media", ifGenerationMatch: generation }]);
    assert.equal(await ufs.setAttributes("f", { mode: 0o600 }), fingerprint);
    assert.deepEqual(tap.requests.filter(isChange).map(queryOf), [
      { ifGenerationMatch: generation, ifMetagenerationMatch: metageneration, projection: "noAcl" },
    ]);
    await ufs.rename("f", "g", { of: "file" });
    const { ifGenerationMatch, ifSourceGenerationMatch } = queryOf(sent("POST")[0]!);
    assert.deepEqual([ifGenerationMatch, ifSourceGenerationMatch], ["0", generation]);
    assert.deepEqual(sent("DELETE").map(queryOf), [{ ifGenerationMatch: generation }]);
    assert.notEqual(fingerprintAt("data/g", generation), fingerprint);
  });

  it("lists the rights of an object, whose change keeps its time, without asking for it", async () => {
    await put(ufs, "f", "content");
    await ufs.setAttributes("f", { mode: 0o600, uid: 7 });
    tap.requests.length = 0;
    const { entries } = await ufs.list("", { limit: 100 });
    const { mode, uid, attributesPending } = entries.find(({ name }) => name === "f")!;
    assert.deepEqual([mode, uid, attributesPending], [0o600, 7, undefined]);
    // The emulator ignores this parameter.
    assert.deepEqual(
      tap.requests.map((each) => /items\(.*\bmetadata\b.*\)/.test(queryOf(each)["fields"]!)),
      [true],
    );
  });

  it("uploads in chunks despite faults, with a checksum and only to its endpoint", async () => {
    const content = randomBytes(33 * mebibyte);
    const faults = [answer(503), answer(308), true, false, answer(408)];
    tap.beforeCall = async ({ method }) => method !== "PUT" || (faults.shift() ?? true);
    changeResponses((headers) => {
      headers.location &&= headers.location.replace(tap.endpoint, "http://127.0.0.1:1");
    });
    await ufs.write("f", chunksOf(content), { size: content.length });
    assert.equal(
      sent("PUT").at(-1)!.headers["x-goog-hash"],
      `crc32c=${(await metadataOf("f")).crc32c}`,
    );
    assert.ok(content.equals(await readWhole(ufs, "f")));
  });

  describe("with a large upload", () => {
    const content = Buffer.alloc(129 * mebibyte, randomBytes(1001));
    const write = (expected?: null) =>
      ufs.write("d/f", chunksOf(content), {
        size: content.length,
        expected,
        attributes: { mode: 0o600 },
      });
    const keys = async () => (await bucket.getFiles())[0].map(({ name }) => name);
    const isComponent = (request: TappedRequest) =>
      queryOf(request)["name"]?.startsWith("data/d/.weir-tmp-") === true;

    it("sends components concurrently, and composes them conditionally", async () => {
      const together = Promise.withResolvers<boolean>();
      tap.beforeCall = async (request) => {
        if (tap.requests.filter(isComponent).length === 4) together.resolve(true);
        return !isComponent(request) || together.promise;
      };
      const fingerprint = await write(null);
      const stat = await ufs.stat("d/f");
      assert.deepEqual([stat?.fingerprint, stat?.mode], [fingerprint, 0o600]);
      assert.equal(queryOf(sent("POST").at(-1)!)["ifGenerationMatch"], "0");
      assert.ok(content.equals(await readWhole(ufs, "d/f")));
      assert.deepEqual(await keys(), ["data/d/f"]);
    });

    it("keeps an object that arrives meanwhile, and deletes its components", async () => {
      tap.beforeCall = async ({ path }) =>
        !path.endsWith("/compose") || putOutside("d/f", "theirs").then(() => answer(412));
      await assert.rejects(write(null), { code: "Conflict" });
      assert.deepEqual([await read("d/f"), await keys()], ["theirs", ["data/d/f"]]);
    });

    it("uses chunks after the bucket has refused a component", async () => {
      tap.beforeCall = async (request) => !isComponent(request) || answer(403);
      await assert.rejects(write(), { code: "Busy" });
      await write();
      assert.deepEqual([sent("PUT").length, await keys()], [9, ["data/d/f"]]);
    });

    it("composes more than 32 components in two steps", async () => {
      const api = new JsonApi({
        http: await HttpClient.create(undefined),
        origin: tap.endpoint,
        bucket: bucket.name,
        authorize: async () => ({}),
      });
      const uploads = new CompositeUploads(api, (_key, _call, send) => send(0), assert.fail);
      const acls = new AclKeeper(assert.fail, assert.fail);
      const bytes = randomBytes(70);
      await uploads
        .upload({ key: "data/f", properties: {}, acls, ifGenerationMatch: 0 }, chunksOf(bytes), {
          size: bytes.length,
          partBytes: 1,
          memory: new UploadMemory(mebibyte),
          operation: "Cannot write",
        })
        .finally(() => api.close());
      assert.deepEqual([await readWhole(ufs, "f"), await keys()], [bytes, ["data/f"]]);
      assert.equal(tap.requests.filter(({ path }) => path.endsWith("/compose")).length, 4);
    });
  });

  it("sends 5 TiB in chunks of 16 MiB, repeats what was not kept, and cancels", async () => {
    await putOutside("f", "old", { storageClass: "NEARLINE" });
    const [size, abort, zeros] = [5 * 2 ** 40, new AbortController(), Buffer.alloc(mebibyte)];
    let readBytes = 0;
    async function* endless() {
      for (; ; readBytes += mebibyte) yield zeros;
    }
    tap.beforeCall = async ({ method }) => {
      if (sent("PUT").length === 2) abort.abort();
      return method !== "PUT" || { ...answer(308), headers: { range: "bytes=0-262143" } };
    };
    await assert.rejects(ufs.write("f", endless(), { size, signal: abort.signal }), {
      code: "Cancelled",
    });
    assert.deepEqual(
      sent("PUT").map(({ headers }) => headers["content-range"]),
      [`bytes 0-16777215/${size}`, `bytes 262144-16777215/${size}`],
    );
    assert.ok(readBytes <= 32 * mebibyte);
    assert.equal(sent("DELETE").length, 1);
  });

  it("keeps the old object if a large source fails after its last byte, or is too long", async () => {
    const content = Buffer.alloc(17 * mebibyte);
    async function* failing() {
      yield content;
      throw new Error("wrong checksum");
    }
    await put(ufs, "f", "old");
    for (const source of [failing(), chunksOf(content, "x")]) {
      await assert.rejects(ufs.write("f", source, { size: content.length }));
      assert.equal((await ufs.stat("f"))?.size, 3);
    }
  });

  it("does not retry a change after its lease has lapsed", async () => {
    tap.beforeCall = async (request) => !isChange(request);
    const permit = () => assert.ok(sent("POST").length === 0, "the lease has lapsed");
    await assert.rejects(ufs.write("f", chunksOf("x"), { size: 1, permit }), /lapsed/);
    assert.equal(sent("POST").length, 1);
  });

  it("gives up on a server that does not answer", async () => {
    tap.beforeCall = () => new Promise(() => undefined);
    const signal = AbortSignal.timeout(100);
    await assert.rejects(ufs.list("", { limit: 1, signal }), { code: "DeadlineExceeded" });
  });

  it("detects content that is damaged in either direction", async () => {
    await put(ufs, "f", "old");
    tap.onForward = (_request, body) =>
      body.on(
        "data",
        (chunk: Buffer) => chunk.includes("~") && chunk.write("!", chunk.indexOf("~")),
      );
    await assert.rejects(put(ufs, "f", "~"), /CRC32C/);
    assert.equal(await read("f"), "old");
    changeResponses((headers) => (headers["x-goog-hash"] = `crc32c=${new CRC32C(1).toString()}`));
    await assert.rejects(read("f"), /wrong checksum/);
  });

  it("reads ranges of a gzip-encoded object as they are stored", async () => {
    const stored = gzipSync("text ".repeat(1000));
    await putOutside("f", stored, { contentEncoding: "gzip" });
    const range = () => readWhole(ufs, "f", { offset: 5, length: 9 });
    const dropHeader = (name: string) => {
      tap.beforeCall = async ({ headers }) => Reflect.deleteProperty(headers, name);
    };
    assert.equal((await ufs.stat("f"))?.size, stored.length);
    assert.deepEqual([await readWhole(ufs, "f"), await range()], [stored, stored.subarray(5, 14)]);
    dropHeader("range");
    assert.deepEqual(await range(), stored.subarray(5, 14));
    dropHeader("accept-encoding");
    await assert.rejects(range(), { code: "ProtocolError" });
  });

  it("continues a copy that takes several requests", async () => {
    await put(ufs, "f", "content");
    tap.beforeCall = async ({ path, query }) =>
      !path.includes("rewriteTo") ||
      query.includes("rewriteToken=next") ||
      answer(200, { done: false, rewriteToken: "next", totalBytesRewritten: "1" });
    await ufs.rename("f", "g", { of: "file" });
    assert.equal(await read("g"), "content");
  });

  it("does not take an empty page for the end of a listing", async () => {
    await put(ufs, "d/f", "x");
    tap.beforeCall = async ({ path, query }) =>
      !path.endsWith("/o") || query.includes("pageToken") || answer(200, { nextPageToken: "a" });
    assert.equal((await ufs.stat("d"))?.kind, "directory");
  });

  it("keeps an object's properties through an edit", async () => {
    await putOutside("f", "old", {
      contentType: "text/x-own",
      storageClass: "NEARLINE",
      metadata: { By: "Zoë 山" },
    });
    await put(ufs, "f", "edited");
    const { contentType, storageClass, metadata } = await metadataOf("f");
    assert.deepEqual(
      [contentType, storageClass, metadata],
      ["text/x-own", "NEARLINE", { By: "Zoë 山" }],
    );
    // The emulator stores neither ACLs nor KMS keys.
    const acl = [{ entity: "user-ann", role: "READER" as const }];
    const properties = propertiesOf({ acl, kmsKeyName: "cryptoKeys/k/cryptoKeyVersions/2" });
    assert.deepEqual([resourceOf(properties).acl, properties.SSEKMSKeyId], [acl, "cryptoKeys/k"]);
  });

  it("makes an object private if its ACL is refused, and warns", async () => {
    await put(ufs, "f", "old");
    const faults = [answer(403)];
    tap.beforeCall = async (request) => !isChange(request) || (faults.shift() ?? true);
    await put(ufs, "f", "new");
    assert.deepEqual([await read("f"), warnings.length], ["new", 1]);
    assert.equal(queryOf(sent("POST").at(-1)!)["predefinedAcl"], "private");
  });

  for (const [title, hidden, wanted] of [
    ["makes an object private if its ACL cannot be read", /\/data\/(f)$/, "private"],
    ["sends no ACL to a bucket with uniform access", /\/data\/(.+)$/, undefined],
  ] as const) {
    it(title, async () => {
      await putOutside("f", "old");
      tap.beforeCall = async ({ path, query }) => {
        const name = query.includes("projection=full") && hidden.exec(path)?.[1];
        const found = name && (await metadataOf(name).catch(() => undefined));
        return !found || answer(200, { ...found, acl: undefined });
      };
      for (const size of [17 * mebibyte, 1])
        await ufs.write("f", chunksOf(Buffer.alloc(size)), { size });
      await ufs.rename("f", "g", { of: "file" });
      const acls = sent("POST")
        .map(queryOf)
        .filter(({ name = "data/f" }) => name === "data/f")
        .map(
          ({ predefinedAcl, destinationPredefinedAcl }) =>
            predefinedAcl ?? destinationPredefinedAcl,
        );
      assert.deepEqual([acls, warnings.length], [[wanted, wanted, wanted], wanted ? 1 : 0]);
    });
  }

  it("keeps the ACL of a file that leaves for another layer of a union and returns", async () => {
    await object("f").save("old", { resumable: false, predefinedAcl: "publicRead" });
    const properties = await ufs.propertiesOf!("f");
    await ufs.delete("f", { of: "file" });
    let bodies = "";
    tap.onForward = (_request, body) => body.on("data", (chunk) => (bodies += String(chunk)));
    await ufs.write("f", chunksOf("x"), { size: 1, properties });
    assert.ok(bodies.includes('"acl":[{"entity":"allUsers","role":"READER"}]'), bodies);
  });

  it("encrypts hidden objects", async () => {
    const key = randomBytes(32).toString("base64");
    await ufs.close();
    ufs = await open({ hiddenKey: async () => key });
    const [path, content] = [stagingPath(randomUUID(), "cluster"), "secret ".repeat(99)];
    await put(ufs, path, content);
    assert.equal(await read(path), content);
    assert.ok(!(await object(path).download())[0].includes("secret"));
  });

  it("never leaves its prefix, nor addresses the bucket itself", async () => {
    await bucket.file("secret").save("x", { resumable: false });
    await assert.rejects(read("%S3%%2E%2E/secret"), { code: "NotFound" });
    await ufs.close();
    ufs = await open({ uri: `gs://${bucket.name}` });
    await ufs.delete("%S3%%2E%2E", { of: "file" });
    assert.ok(tap.requests.every(({ path }) => path.includes(`/${bucket.name}/o`)));
  });
});
