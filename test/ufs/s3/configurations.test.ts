import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type PutObjectCommandInput, S3 } from "@aws-sdk/client-s3";
import koffi from "koffi";
import { hasCode } from "../../../src/lib/errors.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { sendMetadataAsUtf8 } from "../../../src/ufs/s3/middleware.ts";
import { userMetadataOf } from "../../../src/ufs/object-store/properties.ts";
import { smallestPartBytes } from "../../../src/ufs/object-store/parts.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { UnionFileSystem } from "../../../src/ufs/union/union.ts";
import { chunksOf, put, readWhole } from "../../contract/ufs.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import {
  isChange,
  S3Tap,
  type TappedAnswer,
  type TappedRequest,
} from "../../support/servers/s3-tap.ts";

const guest = { accessKey: "weir-guest-key", secretKey: "weir-guest-secret" };
const decorations = {
  ACL: "public-read",
  CacheControl: "max-age=60",
  ContentDisposition: 'attachment; filename="a b.csv"',
  ContentEncoding: "identity",
  ContentLanguage: "de",
  ContentType: "text/x-custom",
  Expires: new Date(2_000_000_000_000),
  Metadata: { team: "blue", city: "Zürich 東京" },
  Tagging: "cost=a%20b%2Bc&stage=raw",
} as const;

describe("buckets as they are configured in practice [needs: s3]", function () {
  this.timeout(60_000);
  let tap: S3Tap;
  let s3: S3;
  let owner: { accessKey: string; secretKey: string };
  let Bucket: string;
  let directory: string;
  let warnings: string[];
  const stores: UnderFileSystem[] = [];
  const environment = { ...process.env };

  before(async function () {
    this.timeout(600_000);
    const { endpoint, ...keys } = await s3Server();
    owner = keys;
    tap = await S3Tap.start(endpoint);
    s3 = new S3({
      endpoint,
      region: "us-east-1",
      forcePathStyle: true,
      credentials: { accessKeyId: keys.accessKey, secretAccessKey: keys.secretKey },
      requestChecksumCalculation: "WHEN_REQUIRED",
    });
    sendMetadataAsUtf8(s3);
  });
  after(async () => {
    s3.destroy();
    await tap.close();
  });
  beforeEach(async () => {
    Bucket = `weir-${randomUUID()}`;
    await s3.createBucket({ Bucket });
    directory = mkdtempSync(join(tmpdir(), "weir-buckets-"));
    warnings = [];
    tap.requests.length = 0;
    answer(() => true);
  });
  afterEach(async () => {
    for (const name of ["AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE"]) {
      Reflect.deleteProperty(process.env, name);
    }
    Object.assign(process.env, environment);
    await Promise.all(stores.splice(0).map((ufs) => ufs.close()));
    const { Contents = [] } = await s3.listObjectsV2({ Bucket });
    await Promise.all(Contents.map(({ Key }) => s3.deleteObject({ Bucket, Key })));
    rmSync(directory, { recursive: true });
  });

  function answer(decide: (request: TappedRequest) => true | TappedAnswer): void {
    tap.beforeCall = (request) => Promise.resolve(decide(request));
  }

  async function open(given: Record<string, string> = owner, prefix = "", readOnly = false) {
    const options = { endpoint: tap.endpoint, ...given };
    const warn = (message: string) => warnings.push(message);
    const ufs = await openUfs({ uri: `s3://${Bucket}/${prefix}`, readOnly, options, warn });
    stores.push(ufs);
    return ufs;
  }

  function openLocal(name: string) {
    mkdirSync(join(directory, name));
    const hiddenKey = () => Promise.resolve("key");
    return openUfs({ uri: `file://${directory}/${name}`, readOnly: false, options: {}, hiddenKey });
  }

  function unionOf(named: Record<string, UnderFileSystem>) {
    const layers = Object.entries(named).map(([name, ufs]) => ({ name, ufs }));
    return new UnionFileSystem({ uri: "union", layers, writeLayer: layers[0]!.name });
  }

  async function propertiesAt(Key: string) {
    const head = await s3.headObject({ Bucket, Key });
    const { Grants = [] } = await s3.getObjectAcl({ Bucket, Key });
    return {
      headers: [
        head.CacheControl,
        head.ContentDisposition,
        head.ContentEncoding,
        head.ContentLanguage,
        head.ExpiresString,
      ],
      type: head.ContentType,
      metadata: userMetadataOf(head),
      tags: (await s3.getObjectTagging({ Bucket, Key })).TagSet,
      grants: Grants.map(
        ({ Grantee: to, Permission }) => `${to?.URI ?? to?.ID} ${Permission}`,
      ).sort(),
    };
  }

  async function putOutside(Key: string, more: Partial<PutObjectCommandInput> = decorations) {
    await s3.putObject({ Bucket, Key, Body: Buffer.from("old"), ...more });
    return propertiesAt(Key);
  }

  /** Lets the guest list the prefix `team/`, and do `actions` below it. */
  async function allowGuest(...actions: string[]) {
    const allow = { Effect: "Allow", Principal: { AWS: ["arn:aws:iam:::user/guest"] } };
    const arn = `arn:aws:s3:::${Bucket}`;
    const Condition = { StringLike: { "s3:prefix": "team/*" } };
    const Statement = [
      { ...allow, Action: "s3:ListBucket", Resource: arn, Condition },
      { ...allow, Action: actions.map((each) => `s3:${each}`), Resource: `${arn}/team/*` },
    ];
    await s3.putBucketPolicy({
      Bucket,
      Policy: JSON.stringify({ Version: "2012-10-17", Statement }),
    });
  }

  /** The second read runs the SDK's cached middleware. */
  async function readTwice(ufs: UnderFileSystem, path: string) {
    for (let i = 0; i < 2; i++) assert.equal(String(await readWhole(ufs, path)), "old");
  }

  describe("credentials", () => {
    it("reads a public bucket without signing", async () => {
      await s3.putBucketAcl({ Bucket, ACL: "public-read" });
      await putOutside("f");
      const ufs = await open({ anonymous: "true" });
      assert.equal((await ufs.list("", { limit: 10 })).entries.length, 1);
      await readTwice(ufs, "f");
      assert.deepEqual(
        tap.requests.map(({ headers }) => headers.authorization),
        [undefined, undefined, undefined],
      );
    });

    it("works below a prefix where a missing key gives 403, also as a layer", async () => {
      await allowGuest("GetObject", "PutObject", "DeleteObject");
      const plain = await open(guest, "team");
      for (const ufs of [plain, unionOf({ plain, local: await openLocal("a") })]) {
        assert.equal(await ufs.stat("f"), undefined);
        await assert.rejects(readWhole(ufs, "f"), { code: "NotFound" });
        await ufs.mkdir("d");
        await put(ufs, "d/f", "old");
        await ufs.rename("d/f", "d/g", { of: "file" });
        await ufs.rename("d", "e", { of: "directory" });
        await ufs.setAttributes("e/g", { mode: 0o600 });
        await readTwice(ufs, "e/g");
        await ufs.delete("e/g", { of: "file" });
        await ufs.delete("e", { of: "emptyDirectory" });
        assert.deepEqual((await ufs.list("", { limit: 10 })).entries, []);
      }
    });

    it("never takes a forbidden object for a missing one", async () => {
      await allowGuest("PutObject");
      await putOutside("team/f", {});
      const ufs = await open(guest, "team");
      assert.equal((await ufs.stat("f"))?.mode, 0o600);
      await assert.rejects(readWhole(ufs, "f"), { code: "PermissionDenied" });
      await assert.rejects(put(ufs, "f", "new"), { code: "PermissionDenied" });
    });

    it("keeps a directory private if its marker is forbidden, also as a layer", async () => {
      await allowGuest("PutObject");
      await (await open(owner, "team")).mkdir("d", { mode: 0o700 });
      const [local, plain] = [await openLocal("a"), await open(guest, "team")];
      await local.mkdir("d", { mode: 0o750 });
      for (const ufs of [plain, unionOf({ local, plain }), unionOf({ plain, local })]) {
        const { mode, hasDefaultRights = false } = (await ufs.stat("d"))!;
        assert.deepEqual([mode, hasDefaultRights], [0o700, false]);
      }
      const above = unionOf({ empty: await openLocal("b"), plain });
      await assert.rejects(put(above, "d/f", "new"), { code: "PermissionDenied" });
    });

    it("warns once and continues when tags and ACLs cannot be read", async () => {
      await allowGuest("GetObject", "PutObject");
      const ufs = await open(guest, "team");
      for (const name of ["f", "g"]) {
        await putOutside(`team/${name}`, { ...decorations, ACL: undefined });
        await put(ufs, name, "new");
      }
      assert.match(warnings.sort().join("\n"), /^Cannot read the ACL.*\nCannot read the tags.*$/);
      assert.equal((await ufs.propertiesOf!("g"))?.metadata?.["team"], "blue");
    });

    it("keeps the tags and warns when the ACL cannot be written", async () => {
      const { tags } = await putOutside("f");
      answer(
        ({ headers }) => !("x-amz-grant-read" in headers) || { status: 403, code: "AccessDenied" },
      );
      await put(await open(), "f", "new");
      assert.deepEqual((await propertiesAt("f")).tags, tags);
      assert.match(warnings.join("\n"), /^Cannot write the ACL.*$/);
    });

    it("leaves the former owner access to an object that another account rewrites", async () => {
      await allowGuest("*");
      const before = await putOutside("team/f", {});
      await put(await open(guest, "team"), "f", "new");
      assert.deepEqual(await propertiesAt("team/f"), before);
    });

    const sources: Record<string, (keys: typeof guest) => void> = {
      "a credentials file": ({ accessKey, secretKey }) => {
        const text = `[p]\naws_access_key_id=${accessKey}\naws_secret_access_key=${secretKey}\n`;
        writeFileSync(`${directory}/credentials`, text);
      },
      "a credential process": ({ accessKey: AccessKeyId, secretKey: SecretAccessKey }) => {
        writeFileSync(
          `${directory}/config`,
          `[profile p]\ncredential_process=cat ${directory}/keys\n`,
        );
        const keys = {
          Version: 1,
          AccessKeyId,
          SecretAccessKey,
          Expiration: "2999-01-01T00:00:00Z",
        };
        writeFileSync(`${directory}/keys`, JSON.stringify(keys));
      },
    };
    for (const [source, publish] of Object.entries(sources)) {
      it(`follows rotated keys in ${source} without a failed call`, async () => {
        process.env["AWS_SHARED_CREDENTIALS_FILE"] = `${directory}/credentials`;
        process.env["AWS_CONFIG_FILE"] = `${directory}/config`;
        await allowGuest("*");
        await putOutside("team/f");
        const rotateTo = (keys: typeof guest, refusal: TappedAnswer) => {
          publish(keys);
          answer(({ headers }) => headers.authorization!.includes(keys.accessKey) || refusal);
        };
        publish(owner);
        const ufs = await open({ profile: "p" }, "team");
        await readTwice(ufs, "f");
        rotateTo(guest, { status: 400, code: "ExpiredToken" });
        await readTwice(ufs, "f");
        tap.requests.length = 0;
        await readTwice(ufs, "f");
        assert.equal(tap.requests.length, 2);
        rotateTo(owner, { status: 403, code: "InvalidAccessKeyId" });
        await put(ufs, "f", "new");
        assert.deepEqual(warnings, []);
      });
    }
  });

  it("spares another program's object after versioning is turned on for a mounted bucket", async () => {
    const ufs = await open();
    const create = (path: string) => ufs.write(path, chunksOf("new"), { size: 3, expected: null });
    await create("before");
    await s3.putBucketVersioning({ Bucket, VersioningConfiguration: { Status: "Enabled" } });
    await putOutside("f", {});
    await assert.rejects(create("f"), { code: "Conflict" });
  });

  describe("mount options", () => {
    it("sends requesterPays with every request, and the storage class with uploads", async () => {
      const ufs = await open({ ...owner, requesterPays: "true", storageClass: "STANDARD" });
      await put(ufs, "f", "old");
      await readTwice(ufs, "f");
      await ufs.rename("f", "g", { of: "file" });
      assert(tap.requests.every(({ headers }) => headers["x-amz-request-payer"] === "requester"));
      assert.equal(tap.requests.find(isChange)?.headers["x-amz-storage-class"], "STANDARD");
    });

    it("asks for encryption of every kind of new object", async () => {
      await putOutside("f");
      const ufs = await open({ ...owner, sseKmsKeyId: "alias/k" });
      const size = smallestPartBytes + 1;
      // The test server has no key service, so only the requests can be checked.
      for (const create of [
        () => put(ufs, "g", "new"),
        () => ufs.write("g", chunksOf(Buffer.alloc(size)), { size }),
        () => ufs.rename("f", "g", { of: "file" }),
        () => ufs.setAttributes("f", { mode: 0o600 }),
        () => ufs.mkdir("d"),
        () => ufs.symlink("l", "f"),
      ]) {
        answer((request) => !isChange(request) || { status: 400, code: "InvalidRequest" });
        await assert.rejects(create());
        const { headers } = tap.requests.splice(0).find(isChange)!;
        assert.equal(headers["x-amz-server-side-encryption"], "aws:kms");
        assert.equal(headers["x-amz-server-side-encryption-aws-kms-key-id"], "alias/k");
      }
    });

    it("passes the mount-time probe if a policy demands encryption of every part", async () => {
      const header = "x-amz-server-side-encryption";
      // The test server cannot encrypt, so the proxy plays the whole upload.
      answer(({ method, headers }) =>
        method === "DELETE" || header in headers
          ? { status: 200, code: "", more: "<UploadId>1</UploadId>", root: "Result" }
          : { status: 403, code: "AccessDenied" },
      );
      const ufs = await open({ ...owner, sse: "AES256" });
      for (let i = 0; i < 2; i++) await ufs.checkWritable!();
      const parts = tap.requests.filter(({ query }) => query.includes("partNumber"));
      const sent = parts.map(({ headers }) => headers[header]);
      assert.deepEqual(sent, [undefined, "AES256", "AES256"]);
    });

    it("finds at mount time that the server lacks the storage class or the key", async () => {
      for (const options of [{ storageClass: "COLD" }, { sseKmsKeyId: "k" }]) {
        await assert.rejects((await open({ ...owner, ...options })).checkWritable!(), {
          code: "InvalidArgument",
          message: /storageClass, sse/,
        });
      }
      await (await open({ ...owner, storageClass: "STANDARD" })).checkWritable!();
    });

    it("reports an invalid option and the expected value", async () => {
      const invalid: Record<string, string>[] = [
        { anonymous: "yes" },
        { anonymous: "true", ...guest },
        { requesterPays: "true", anonymous: "true" },
        { attributes: "" },
        { uid: "ann" },
        { gid: "4294967295" },
        { sse: "kms" },
        { sseKmsKeyId: "k", sse: "AES256" },
        { sseKmsKeyId: "" },
        { storageClass: "COLD" },
        { storageClass: "GLACIER" },
        { sessionToken: "t" },
      ];
      for (const options of invalid) {
        await assert.rejects(openUfs({ uri: "s3://bucket", readOnly: false, options }), {
          code: "InvalidArgument",
          message: new RegExp(`${Object.keys(options)[0]}.*expected`),
        });
      }
    });
  });

  describe("headers, metadata, tags and ACLs", () => {
    for (const size of [3 * 1024 ** 2, smallestPartBytes + 1]) {
      it(`survive overwrite, chmod and renames of ${size} bytes`, async () => {
        const [file, marker] = [
          await putOutside("d/f"),
          await putOutside("d/", { ...decorations, Body: Buffer.alloc(0) }),
        ];
        const ufs = await open();
        const keeps = (await ufs.stat("d/f"))!.fingerprint;
        const fingerprint = await ufs.write("d/f", chunksOf(Buffer.alloc(size)), { size, keeps });
        assert.deepEqual(await propertiesAt("d/f"), file);
        await ufs.setAttributes("d/f", { mode: 0o600, uid: 7 });
        await ufs.setAttributes("d", { mode: 0o700 });
        assert.deepEqual(await propertiesAt("d/f"), file);
        await ufs.rename("d/f", "d/g.html", { of: "file" });
        await ufs.rename("d", "e", { of: "directory" });
        assert.deepEqual(
          [await propertiesAt("e/g.html"), await propertiesAt("e/")],
          [file, marker],
        );
        assert.equal((await readWhole(ufs, "e/g.html", { fingerprint })).length, size);
        assert.deepEqual(warnings, []);
      });
    }

    it("survive saving through a temporary file, unless that has its own", async () => {
      const before = await putOutside("f");
      const ufs = await open();
      await put(ufs, "sedXYZ", "new");
      await ufs.rename("sedXYZ", "f", { of: "file" });
      assert.deepEqual(await propertiesAt("f"), before);
      const other = await putOutside("g", { Metadata: { team: "red" } });
      await ufs.rename("g", "f", { of: "file" });
      assert.deepEqual(await propertiesAt("f"), other);
    });

    for (const readOnly of [false, true]) {
      it(`survive sed -i on a ${readOnly ? "read-only" : "writable"} lower layer`, async () => {
        const before = await putOutside("b/f");
        const union = unionOf({ a: await open(owner, "a"), b: await open(owner, "b", readOnly) });
        await put(union, "sedXYZ", "new");
        await union.rename("sedXYZ", "f", { of: "file" });
        const grants = readOnly ? ["weir FULL_CONTROL"] : before.grants;
        assert.deepEqual(await propertiesAt("a/f"), { ...before, grants });
      });
    }

    it("survive a rename onto an object with the same bytes and metadata", async () => {
      const before = await putOutside("f");
      await putOutside("g", { Metadata: decorations.Metadata });
      await (await open()).rename("f", "g", { of: "file" });
      assert.deepEqual(await propertiesAt("g"), before);
    });

    it("survive a rename on a server that cannot copy the object", async () => {
      const before = await putOutside("f");
      answer(
        ({ copiedFrom }) => copiedFrom === undefined || { status: 501, code: "NotImplemented" },
      );
      const ufs = await open();
      await ufs.rename("f", "g", { of: "file" });
      assert.deepEqual(await propertiesAt("g"), before);
      await readTwice(ufs, "g");
    });

    it("survive moves between layers, also through a local one", async () => {
      const before = await putOutside("b/f");
      const union = unionOf({
        a: await open(owner, "a"),
        b: await open(owner, "b"),
        local: await openLocal("c"),
      });
      await union.relocate("f", { from: "b", to: "local" });
      await union.relocate("f", { from: "local", to: "b" });
      await put(union, "f", "new");
      assert.deepEqual(await propertiesAt("a/f"), before);
    });

    it("do not publish the edited copy of a read-only layer's public object", async () => {
      const before = await putOutside("b/f");
      await put(
        unionOf({ a: await open(owner, "a"), b: await open(owner, "b", true) }),
        "f",
        "new",
      );
      assert.deepEqual(await propertiesAt("a/f"), { ...before, grants: ["weir FULL_CONTROL"] });
    });

    it("survive as extended attributes of a replaced local file", async () => {
      const ufs = await openLocal("a");
      await put(ufs, "f", "old");
      const set = koffi.load(null).func("int setxattr(str, str, void *, size_t, int)");
      const xattrs = new Map([["user.team", Buffer.from("blue")]]);
      for (const [name, value] of xattrs)
        assert.equal(set(`${directory}/a/f`, name, value, value.length, 0), 0);
      await put(ufs, "f", "new");
      const after = (await ufs.propertiesOf!("f"))?.xattrs;
      for (const [name, value] of xattrs) assert.deepEqual(after?.get(name), value);
    });

    it("include a type by extension for new objects", async () => {
      const ufs = await open();
      for (const name of ["a.HTML", "json", ".b.png.Xy12Zq"]) await put(ufs, name, "x");
      await ufs.rename(".b.png.Xy12Zq", "b.png", { of: "file" });
      const all = await Promise.all(["a.HTML", "json", "b.png"].map(propertiesAt));
      assert.deepEqual(
        all.map(({ type }) => type),
        ["text/html", "application/octet-stream", "image/png"],
      );
    });
  });

  describe("mode, owner and mtime", () => {
    it("ignores setuid, setgid, device bits and impossible owners", async () => {
      await putOutside("f", { Metadata: { "weir-mode": "66750", "weir-uid": "9999999999" } });
      const { kind, mode, uid } = (await (await open()).stat("f"))!;
      assert.deepEqual({ kind, mode, uid }, { kind: "file", mode: 0o750, uid: 0 });
    });

    it("keeps an object readable by its fingerprint when chmod stops after the copy", async () => {
      const { UploadId } = await s3.createMultipartUpload({ Bucket, Key: "f" });
      const upload = { Bucket, Key: "f", UploadId };
      const { ETag } = await s3.uploadPart({ ...upload, PartNumber: 1, Body: "old" });
      await s3.completeMultipartUpload({
        ...upload,
        MultipartUpload: { Parts: [{ ETag, PartNumber: 1 }] },
      });
      const ufs = await open();
      const { fingerprint, mtime } = (await ufs.stat("f"))!;
      const permit = () => assert(tap.requests.every(({ copiedFrom }) => copiedFrom === undefined));
      // This server keeps the etag in a copy; AWS does not.
      tap.afterCall = async ({ copiedFrom }) => {
        if (copiedFrom === undefined) return;
        const { Metadata } = await s3.headObject({ Bucket, Key: "f" });
        await putOutside("f", { Metadata });
        tap.etag = "f".repeat(32);
      };
      await assert.rejects(ufs.setAttributes("f", { mode: 0o600 }, { permit }));
      tap.afterCall = () => Promise.resolve();
      tap.etag = undefined;
      assert.equal(String(await readWhole(ufs, "f", { fingerprint })), "old");
      assert.deepEqual((await ufs.stat("f"))?.mtime, mtime);
      await putOutside("f", { Body: "new" });
      await assert.rejects(readWhole(ufs, "f", { fingerprint }), (error) =>
        hasCode(error, "Stale"),
      );
    });
  });

  it("gives objects and prefixes without an owner to the mount's uid and gid", async () => {
    await s3.putObject({ Bucket, Key: "d/plain", Body: "x" });
    await s3.putObject({ Bucket, Key: "owned", Body: "x", Metadata: { "weir-uid": "0" } });
    const ownerOf = (stat?: { uid: number; gid: number }) => `${stat?.uid}:${stat?.gid}`;
    const ufs = await open({ ...owner, uid: "7", gid: "8" });
    const stats = await Promise.all(["d", "d/plain", "owned"].map((path) => ufs.stat(path)));
    assert.deepEqual(stats.map(ownerOf), ["7:8", "7:8", "0:8"]);
    const uniform = await open({ ...owner, uid: "7", gid: "8", attributes: "false" });
    assert.deepEqual((await uniform.list("", { limit: 9 })).entries.map(ownerOf), ["7:8", "7:8"]);
  });
});
