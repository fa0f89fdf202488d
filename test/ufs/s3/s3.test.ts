import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { type AddressInfo, connect, createServer } from "node:net";
import { text } from "node:stream/consumers";
import {
  type CompletedPart,
  CompleteMultipartUploadCommand,
  CreateBucketCommand,
  CreateMultipartUploadCommand,
  DeleteObjectCommand,
  HeadObjectCommand,
  ListMultipartUploadsCommand,
  ListObjectsV2Command,
  PutObjectCommand,
  S3Client,
  UploadPartCommand,
} from "@aws-sdk/client-s3";
import pMap from "p-map";
import { BaseChecks } from "../../../src/worker/writeback/base-checks.ts";
import { hasCode, WeirError } from "../../../src/lib/errors.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { unlinkedPath } from "../../../src/lib/reserved-names.ts";
import { digestOf } from "../../../src/ufs/object-store/names.ts";
import { openUfs, validateUri } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { putProvenance } from "../../../src/ufs/union/whiteouts.ts";
import { UnionFileSystem } from "../../../src/ufs/union/union.ts";
import { describeControlKeys } from "../../contract/control-keys.ts";
import { chunksOf, describeUfsContract, put, readWhole, removeTree } from "../../contract/ufs.ts";
import { type S3Server, s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap, type TappedRequest } from "../../support/servers/s3-tap.ts";

const mebibyte = 1024 ** 2;

describe("a bucket as UFS [needs: s3]", function () {
  this.timeout(60_000);
  const bucket = `weir-contract-${crypto.randomUUID()}`;
  let server: S3Server;
  let direct: S3Client;
  let opened = 0;
  const options = () => ({
    endpoint: server.endpoint,
    accessKey: server.accessKey,
    secretKey: server.secretKey,
  });
  const open = (uri = `s3://${bucket}/run-${opened++}/below`) =>
    openUfs({ uri, readOnly: false, options: options() });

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
  // Undefined when the server did not start: that failure is the one to show.
  after(() => (direct as S3Client | undefined)?.destroy());

  describe("UFS contract", () => {
    describeUfsContract({ open: () => open() });
  });

  describeControlKeys(async () => {
    const root = `control-${opened++}`;
    return {
      ufs: await open(`s3://${bucket}/${root}`),
      putOutside: (key, Body) =>
        direct.send(new PutObjectCommand({ Bucket: bucket, Key: `${root}/${key}`, Body })),
    };
  });

  /** Repeats a random mebibyte, each time with another first byte. */
  async function* large(size: number): AsyncIterable<Uint8Array> {
    for (let offset = 0; offset < size; offset += pattern.length) {
      const piece = Buffer.from(pattern.subarray(0, Math.min(pattern.length, size - offset)));
      piece[0] = offset / mebibyte;
      yield piece;
    }
  }
  const pattern = randomBytes(mebibyte);

  it("writes holes as zeros and rejects a file over the mount's hole limit", async () => {
    const uri = `s3://${bucket}/holes`;
    const ufs = await openUfs({
      uri,
      readOnly: false,
      options: { ...options(), maxHoleBytes: "100" },
    });
    const zeros = () => chunksOf(Buffer.alloc(200));
    await ufs.write("few", zeros(), { size: 200, holeBytes: async () => 100 });
    assert.equal((await readWhole(ufs, "few")).length, 200);
    await assert.rejects(
      ufs.write("many", zeros(), { size: 200, holeBytes: async () => 101 }),
      (error) => hasCode(error, "TooLarge"),
    );
    assert.equal(await ufs.stat("many"), undefined);
  });

  it("signs the direct GETs of small objects with any name", async () => {
    const ufs = await open();
    for (const name of ["first", "a%20b", "a+b c", "a?b=&#", "(it's)*!~", "\xc3\xa9"]) {
      const fingerprint = await ufs.write(name, chunksOf(Buffer.from("abc")), { size: 3 });
      const read = ufs.read(name, { offset: 1, length: 2, fingerprint, buffered: true });
      assert.equal(await text(read), "bc");
    }
  });

  it("renames a large file whose name looks like a part of a URL", async () => {
    const ufs = await open();
    const size = 16 * mebibyte + 1;
    for (const name of ["a%20b", "a+b c", "a?b"]) {
      const fingerprint = await ufs.write(name, large(size), { size });
      await ufs.rename(name, "moved", { of: "file" });
      assert.equal((await readWhole(ufs, "moved", { fingerprint, offset: size - 1 })).length, 1);
      await ufs.delete("moved", { of: "file" });
    }
  });

  it("uploads large files in parts, reads ranges across them, and keeps the fingerprint through a rename", async () => {
    const ufs = await open();
    const size = 40 * mebibyte + 7;
    const fingerprint = await ufs.write("big", large(size), {
      size,
      attributes: { mode: 0o640 },
    });
    assert.match(fingerprint, /-3$/);
    assert.equal((await ufs.stat("big"))?.size, size);
    await ufs.rename("big", "moved", { of: "file" });
    const stat = await ufs.stat("moved");
    assert.equal(stat?.fingerprint, fingerprint);
    assert.equal(stat.mode, 0o640);
    const offset = 31 * mebibyte + 5;
    const part = await readWhole(ufs, "moved", { offset, length: 2 * mebibyte, fingerprint });
    const whole: Uint8Array[] = [];
    for await (const piece of large(size)) whole.push(piece);
    assert.equal(
      Buffer.compare(part, Buffer.concat(whole).subarray(offset, offset + 2 * mebibyte)),
      0,
    );
    assert.equal((await readWhole(ufs, "moved")).length, size);
    await ufs.close();
  });

  describe("A24: sends no mutation twice", () => {
    let tap: S3Tap;
    let ufs: UnderFileSystem;
    let top: string;

    beforeEach(async () => {
      tap = await S3Tap.start(server.endpoint);
      top = `once-${String(opened++)}`;
      const options = { endpoint: tap.endpoint, ...keys() };
      ufs = await openUfs({ uri: `s3://${bucket}/${top}`, readOnly: false, options });
    });
    afterEach(async () => {
      await ufs.close();
      await tap.close();
    });

    const keys = () => ({ accessKey: server.accessKey, secretKey: server.secretKey });
    const at = (key: string) => `/${bucket}/${top}/${key}`;

    it("A24: a write is one PUT to its key, or one multipart upload if large", async () => {
      await put(ufs, "d/f", "new");
      assert.deepEqual(tap.takeChanges(), [`PUT ${at("d/f")}`]);
      await put(ufs, "d/f", "over it");
      assert.deepEqual(tap.takeChanges(), [`PUT ${at("d/f")}`]);
      const size = 40 * mebibyte;
      await ufs.write("d/f", large(size), { size });
      const [begin, ...parts] = tap.takeChanges().filter((each) => !each.includes("/.weir-tmp-"));
      assert.deepEqual([begin, parts.pop()], [`POST ${at("d/f")}`, `POST ${at("d/f")}`]);
      assert.deepEqual(parts, Array<string>(3).fill(`PUT ${at("d/f")}`));
    });

    it("A24: a rename is one COPY and one DELETE, and is resumable and idempotent", async () => {
      for (const replaced of [undefined, "other", "content"]) {
        if (replaced !== undefined) await put(ufs, "to", replaced);
        const attributes = { mode: 0o640 };
        const source = () => chunksOf("content");
        const fingerprint = await ufs.write("from", source(), { size: 7, attributes });
        tap.takeChanges();
        let steps = 0;
        const permit = () => {
          if (++steps === 2) throw new WeirError("Cancelled", "Cannot go on");
        };
        const stopped = ufs.rename("from", "to", { of: "file", permit });
        await assert.rejects(stopped, (thrown) => hasCode(thrown, "Cancelled"));
        assert.deepEqual(tap.takeChanges(), [`COPY ${at("to")}`]);
        await ufs.rename("from", "to", { of: "file" });
        assert.deepEqual(tap.takeChanges(), [`DELETE ${at("from")}`]);
        await ufs.rename("from", "to", { of: "file" });
        assert.deepEqual(tap.takeChanges(), []);
        const stat = await ufs.stat("to");
        assert.deepEqual([stat?.fingerprint, stat?.mode], [fingerprint, 0o640]);
      }
      await put(ufs, "once", "x");
      tap.takeChanges();
      await ufs.rename("once", "more", { of: "file" });
      assert.deepEqual(tap.takeChanges(), [`COPY ${at("more")}`, `DELETE ${at("once")}`]);
    });

    it("deletes no missing key, which would get a delete marker in a versioned bucket", async () => {
      await put(ufs, "f", "x");
      tap.takeChanges();
      await ufs.delete("f", { of: "file" });
      await ufs.deleteFiles([{ path: "f" }, { path: "never" }], {});
      assert.deepEqual(tap.takeChanges(), [`DELETE ${at("f")}`]);
    });

    it("a bulk delete is two listings and one request, with changed objects checked separately", async () => {
      const paths = Array.from({ length: 12 }, (_, i) => `d/${String(i)}`);
      const files = await Promise.all(
        paths.map(async (path) => ({ path, fingerprint: await put(ufs, path, path) })),
      );
      await put(ufs, "d/3", "from outside");
      tap.requests.length = 0;
      await ufs.deleteFiles(files, {});
      const asked = tap.requests.map(({ method, path }) => `${method} ${path}`);
      const ofAll = [`GET /${bucket}/`, `POST /${bucket}/`];
      const ofHidden = [`GET /${bucket}/`];
      assert.deepEqual(asked, [
        ...ofHidden,
        ...ofAll,
        `HEAD ${at("d/3")}`,
        `HEAD ${at(".weir-tmp-former/d/3")}`,
      ]);
      assert.equal((await readWhole(ufs, "d/3")).toString(), "from outside");

      const [first, last] = ["e/0", "e/9"];
      const apart = [first, last].map(async (path) => ({
        path,
        fingerprint: await put(ufs, path, path),
      }));
      for (let i = 1; i < 9; i++) await put(ufs, `e/${i}`, "of others");
      const known = await Promise.all(apart);
      tap.requests.length = 0;
      await ufs.deleteFiles(known, {});
      const steps = tap.requests.map(({ method, path }) => `${method} ${path}`);
      assert.deepEqual(
        steps,
        [...ofHidden, ...ofAll, ...ofAll],
        "none is deleted long after the look at it",
      );
    });

    it("a resumed directory rename copies nothing twice and deletes only after copying everything", async () => {
      const names = ["a", "b", "c/d"];
      for (const name of names) await put(ufs, `from/${name}`, name);
      await ufs.symlink("from/link", "a");
      const copies: string[] = [];
      for (let steps = 1, isDone = false; !isDone; steps++) {
        tap.takeChanges();
        let left = steps;
        const permit = () => {
          if (left-- === 0) throw new WeirError("Cancelled", "Cannot go on");
        };
        isDone = await ufs.rename("from", "to", { of: "directory", permit }).then(
          () => true,
          (thrown: unknown) => !hasCode(thrown, "Cancelled"),
        );
        const changes = tap.takeChanges();
        copies.push(...changes.filter((each) => each.startsWith("COPY")));
        const isTaking = changes.length > 0 && !changes.at(-1)!.startsWith("COPY");
        if (isTaking) assert.equal(copies.length, names.length + 1);
      }
      assert.deepEqual(
        copies.sort(),
        [...names, "link"].map((name) => `COPY ${at(`to/${name}`)}`),
      );
      assert.equal(await ufs.stat("from"), undefined);
      for (const name of names) {
        assert.equal((await readWhole(ufs, `to/${name}`)).toString(), name);
      }
      assert.equal((await ufs.stat("to/link"))?.target, "a");
    });

    it("a resumed directory rename examines no copy from before its checkpoint", async () => {
      const names = Array.from({ length: 150 }, (_, n) => `f${String(n).padStart(3, "0")}`);
      const write = (name: string, Body: string) =>
        direct.send(new PutObjectCommand({ Bucket: bucket, Key: `${top}/from/${name}`, Body }));
      await pMap(names, (name) => write(name, name), { concurrency: 8 });
      tap.beforeCall = async ({ path }) =>
        path !== at("to/f149") || { status: 400, code: "Refused" };
      await assert.rejects(ufs.rename("from", "to", { of: "directory" }));
      await write("f001", "changed");
      tap.beforeCall = () => Promise.resolve(true);
      tap.requests.length = 0;

      const checks = new BaseChecks(ufs, {});
      await direct.send(new DeleteObjectCommand({ Bucket: bucket, Key: `${top}/to/f001` }));
      const [from, to] = [await checks.stat("from"), await checks.stat("to")];
      assert.equal(await checks.wouldOverwrite(from!, to!), false);
      await ufs.rename("from", "to", { of: "directory", expected: null });
      const countFor = (name: string) =>
        tap.requests.filter(({ path }) => path.endsWith(name)).length;
      assert.deepEqual(names.slice(2, 128).filter(countFor), []);
      assert.equal((await readWhole(ufs, "to/f001")).toString(), "changed");
      const { Contents = [] } = await direct.send(
        new ListObjectsV2Command({ Bucket: bucket, Prefix: `${top}/` }),
      );
      assert.deepEqual(
        Contents.map(({ Key }) => Key),
        names.map((name) => `${top}/to/${name}`),
      );
    });

    it("a directory rename loses no concurrent external writes", async () => {
      for (const name of ["a", "b", "c", "d"]) await put(ufs, `from/${name}`, "old");
      const keyOf = (name: string) => ({ Bucket: bucket, Key: `${top}/from/${name}` });
      const write = (name: string) =>
        direct.send(new PutObjectCommand({ ...keyOf(name), Body: "new" }));
      const seen = new Set<string>();
      const isFirstCopy = ({ copiedFrom, path }: TappedRequest, name: string) =>
        copiedFrom !== undefined && path === at(`to/${name}`) && !seen.has(name) && seen.add(name);
      tap.beforeCall = async (request) => {
        // Write between the listing and the copy.
        if (isFirstCopy(request, "c")) await write("c");
        if (isFirstCopy(request, "d")) await direct.send(new DeleteObjectCommand(keyOf("d")));
        return true;
      };
      tap.afterCall = async (request) => {
        if (isFirstCopy(request, "a")) await Promise.all([write("a"), write("0")]);
      };
      await ufs.rename("from", "to", { of: "directory" });
      const contents: Record<string, string> = {};
      for (const { name } of (await ufs.list("to", { limit: 9 })).entries) {
        contents[name] = (await readWhole(ufs, `to/${name}`)).toString();
      }
      assert.deepEqual(contents, { 0: "new", a: "new", b: "old", c: "new" });
      assert.equal(await ufs.stat("from"), undefined);
    });

    it("a directory rename copies objects with foreign part sizes once", async () => {
      const of = { Bucket: bucket, Key: `${top}/from/parts` };
      const { UploadId } = await direct.send(new CreateMultipartUploadCommand(of));
      const Parts: CompletedPart[] = [];
      for (const PartNumber of [1, 2, 3, 4]) {
        const Body = Buffer.alloc(5 * mebibyte, PartNumber);
        const part = new UploadPartCommand({ ...of, UploadId, PartNumber, Body });
        Parts.push({ PartNumber, ETag: (await direct.send(part)).ETag });
      }
      const MultipartUpload = { Parts };
      await direct.send(new CompleteMultipartUploadCommand({ ...of, UploadId, MultipartUpload }));
      const before = await ufs.stat("from/parts");
      await ufs.rename("from", "to", { of: "directory" });
      const copies = tap.takeChanges().filter((each) => each.startsWith("COPY"));
      assert.deepEqual(copies, [`COPY ${at("to/parts")}`]);
      const after = await ufs.stat("to/parts");
      assert.equal(after?.size, before?.size);
      assert.equal(await ufs.stat("from"), undefined);
    });
  });

  describe("an object whose copy has another etag", () => {
    const size = 17 * mebibyte;
    const unlinked = { path: unlinkedPath(7 as InodeId, "cluster"), must: true };
    let ufs: UnderFileSystem;
    let top: string;
    let fingerprint: string;

    const keyOf = (path: string) => ({ Bucket: bucket, Key: `${top}/${path}` });
    const firstByte = async (path: string, known = fingerprint) =>
      (await readWhole(ufs, path, { offset: 0, length: 1, fingerprint: known }))[0];
    const allKeys = async () => {
      const all = new ListObjectsV2Command({ Bucket: bucket, Prefix: `${top}/` });
      return ((await direct.send(all)).Contents ?? []).map(({ Key }) => Key);
    };

    // Use the same part count as Weir, but different part sizes.
    beforeEach(async () => {
      top = `other-etag-${String(opened++)}`;
      ufs = await open(`s3://${bucket}/${top}`);
      const of = keyOf("d/a");
      const { UploadId } = await direct.send(new CreateMultipartUploadCommand(of));
      const Parts: CompletedPart[] = [];
      for (const PartNumber of [1, 2]) {
        const Body = Buffer.alloc(size / 2, PartNumber);
        const part = new UploadPartCommand({ ...of, UploadId, PartNumber, Body });
        Parts.push({ PartNumber, ETag: (await direct.send(part)).ETag });
      }
      const MultipartUpload = { Parts };
      await direct.send(new CompleteMultipartUploadCommand({ ...of, UploadId, MultipartUpload }));
      fingerprint = (await ufs.stat("d/a"))!.fingerprint;
    });
    afterEach(() => ufs.close());

    it("is read and removed by the fingerprint from before it and its directory were renamed", async () => {
      await ufs.rename("d/a", "d/b", { of: "file" });
      assert.notEqual((await ufs.stat("d/b"))?.fingerprint, fingerprint);
      assert.equal(await firstByte("d/b"), 1);
      await ufs.rename("d", "e", { of: "directory" });
      const { entries } = await ufs.list("", { limit: 9 });
      assert.deepEqual(
        entries.map(({ name }) => name),
        ["e"],
      );
      await ufs.delete("e/b", { of: "file", fingerprint });
      assert.deepEqual(await allKeys(), []);
    });

    it("is still recognized after a failed removal", async () => {
      await ufs.rename("d/a", "b", { of: "file" });
      const tap = await S3Tap.start(server.endpoint);
      const uri = `s3://${bucket}/${top}`;
      const tapped = await openUfs({
        uri,
        readOnly: false,
        options: { ...options(), endpoint: tap.endpoint },
      });
      tap.beforeCall = ({ method, path }) => {
        const isRefused = method === "DELETE" && path === `/${bucket}/${top}/b`;
        return Promise.resolve(isRefused ? { status: 403, code: "AccessDenied" } : true);
      };
      try {
        await assert.rejects(tapped.delete("b", { of: "file", fingerprint }), /AccessDenied/);
        assert.equal(await firstByte("b"), 1);
        assert.ok(!tap.takeChanges().some((each) => each.includes(".weir-tmp-former")));
      } finally {
        await tapped.close();
        await tap.close();
      }
    });

    it("is bulk-deleted after its directory was renamed", async () => {
      const other = { path: "e/b", fingerprint: await put(ufs, "d/b", "small") };
      await ufs.rename("d", "e", { of: "directory" });
      await ufs.deleteFiles([{ path: "e/a", fingerprint }, other], {});
      assert.deepEqual(await allKeys(), []);
    });

    it("stays readable after being moved to its unlinked path", async () => {
      await ufs.delete("d/a", { of: "file", fingerprint, unlinked });
      assert.equal(await firstByte(unlinked.path), 1);
    });

    it("is kept for a write that reads it, after a rename", async () => {
      await ufs.rename("d/a", "d/b", { of: "file" });
      await ufs.write("d/b", chunksOf("new"), { size: 3, keeps: fingerprint });
      assert.equal(await firstByte("d/b"), 1);
      await ufs.forgetReplaced("d/b", fingerprint);
      await assert.rejects(firstByte("d/b"), (thrown) => hasCode(thrown, "Stale"));
      await removeTree(ufs, "d");
      assert.deepEqual(await allKeys(), []);
    });

    it("does not take the place of what it replaced when its rename is repeated", async () => {
      const replaced = await put(ufs, "b", "r");
      let steps = 0;
      const permit = () => {
        if (++steps === 3) throw new WeirError("Cancelled", "Cannot go on");
      };
      await assert.rejects(
        ufs.rename("d/a", "b", { of: "file", unlinked, permit }),
        /Cannot go on/,
      );
      await ufs.rename("d/a", "b", { of: "file", unlinked });
      assert.equal(await firstByte(unlinked.path, replaced), "r".charCodeAt(0));
      assert.equal(await firstByte("b"), 1);
    });

    it("is recognized in a union, also by its fingerprint from another layer", async () => {
      const other = await open();
      const layers = [
        { name: "w", ufs },
        { name: "o", ufs: other },
      ];
      const union = new UnionFileSystem({ uri: "union:test", layers, writeLayer: "w" });
      const former = ["o:elsewhere"];
      await putProvenance(ufs, "d/a", { former, now: fingerprint }, {});
      await union.rename("d", "e", { of: "directory" });
      const now = (await union.stat("e/a"))?.fingerprint;
      assert.equal(await union.currentFingerprintOf("e/a", "o:elsewhere"), now);
      await union.delete("e/a", { of: "file", fingerprint: `w:${fingerprint}` });
      assert.equal(await ufs.stat("e/a"), undefined);
      await other.close();
    });

    it("is distinguished from an external overwrite with the same size and metadata", async () => {
      await ufs.rename("d/a", "b", { of: "file" });
      const { Metadata } = await direct.send(new HeadObjectCommand(keyOf("b")));
      const Body = Buffer.alloc(size, 9);
      await direct.send(new PutObjectCommand({ ...keyOf("b"), Metadata, Body }));
      await assert.rejects(firstByte("b"), (thrown) => hasCode(thrown, "Stale"));
      await ufs.delete("b", { of: "file", fingerprint });
      assert.equal((await ufs.stat("b"))?.size, size);
    });
  });

  it("leaves no unfinished upload behind when a large write fails", async () => {
    const ufs = await open();
    const size = 40 * mebibyte;
    async function* breaking() {
      let given = 0;
      for await (const piece of large(size)) {
        if ((given += piece.length) > 20 * mebibyte) throw new Error("the source broke");
        yield piece;
      }
    }
    await assert.rejects(ufs.write("big", breaking(), { size }), /the source broke/);
    await assert.rejects(ufs.write("big", large(size - 1), { size }), (thrown) =>
      hasCode(thrown, "InvalidArgument"),
    );
    const { Uploads = [] } = await direct.send(new ListMultipartUploadsCommand({ Bucket: bucket }));
    assert.deepEqual(Uploads, []);
    assert.equal(await ufs.stat("big"), undefined);
    await ufs.close();
  });

  it("says Stale when the object is replaced in the middle of a read", async () => {
    const ufs = await open(`s3://${bucket}/replaced`);
    const size = 24 * mebibyte;
    const fingerprint = await ufs.write("f", large(size), { size });
    await put(ufs, "f", "other");
    await assert.rejects(readWhole(ufs, "f", { offset: 10, length: 5, fingerprint }), (thrown) =>
      hasCode(thrown, "Stale"),
    );
    await ufs.close();
  });

  it("resumes a read after a broken connection", async () => {
    const size = 8 * mebibyte;
    const ufs = await open(`s3://${bucket}/cut`);
    const fingerprint = await ufs.write("f", large(size), { size });
    const { port } = new URL(server.endpoint);
    let cuts = 2;
    const proxy = createServer((near) => {
      const far = connect(Number(port), "127.0.0.1");
      let passed = 0;
      near.pipe(far);
      far.on("data", (chunk) => {
        passed += chunk.length;
        near.write(chunk);
        if (passed > 3 * mebibyte && cuts > 0) {
          cuts--;
          near.destroy();
        }
      });
      near.on("error", () => far.destroy());
      near.on("close", () => far.destroy());
      far.on("error", () => near.destroy());
      far.on("close", () => near.destroy());
    }).listen(0, "127.0.0.1");
    await once(proxy, "listening");
    const through = await openUfs({
      uri: ufs.uri,
      readOnly: true,
      options: {
        ...options(),
        endpoint: `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`,
      },
    });
    const whole: Uint8Array[] = [];
    for await (const piece of large(size)) whole.push(piece);
    const read = await readWhole(through, "f", { fingerprint });
    assert.equal(cuts, 0);
    assert.equal(Buffer.compare(read, Buffer.concat(whole)), 0);
    await through.close();
    await ufs.close();
    proxy.close();
  });

  it("lists and deletes more than one page of objects, in byte order", async () => {
    const top = `many-${String(opened++)}`;
    const ufs = await open(`s3://${bucket}/${top}`);
    const names = Array.from(
      { length: 1203 },
      (_, index) => `f${String(index).padStart(5, "0")}-x`,
    );
    for (let from = 0; from < names.length; from += 50) {
      const keys = names.slice(from, from + 50).map((name) => `${top}/d/${name}`);
      await Promise.all(
        keys.map((Key) => direct.send(new PutObjectCommand({ Bucket: bucket, Key, Body: "1" }))),
      );
    }
    // Sorts before all others as a name, in their middle as a key.
    await put(ufs, "d/f00600/below", "1");
    const seen: string[] = [];
    for (let after: string | undefined, last = false; !last; after = seen.at(-1)) {
      const page = await ufs.list("d", { after, limit: 500 });
      seen.push(...page.entries.map((entry) => entry.name));
      last = page.last;
    }
    assert.deepEqual(seen, [...names, "f00600"].sort());
    await removeTree(ufs, "d");
    assert.equal(await ufs.stat("d"), undefined);
    await ufs.close();
  });

  it("deletes and moves only the file when its name is also a prefix", async () => {
    for (const Key of ["twin/a", "twin/a/b", "twin/a/c"])
      await direct.send(new PutObjectCommand({ Bucket: bucket, Key, Body: "x" }));
    const ufs = await open(`s3://${bucket}/twin`);
    await ufs.rename("a", "moved", { of: "file" });
    assert.equal((await ufs.stat("a"))?.kind, "directory");
    assert.equal((await readWhole(ufs, "a/b")).toString(), "x");
    await ufs.rename("moved", "a", { of: "file" });
    await removeTree(ufs, "a");
    assert.equal((await readWhole(ufs, "a")).toString(), "x");
    await put(ufs, "a/b", "y");
    await ufs.delete("a", { of: "file" });
    assert.equal((await readWhole(ufs, "a/b")).toString(), "y");
    await ufs.close();
  });

  it("shows objects that others put there", async () => {
    for (const Key of ["foreign/a", "foreign/b/c"])
      await direct.send(new PutObjectCommand({ Bucket: bucket, Key, Body: "x" }));
    const ufs = await open(`s3://${bucket}/foreign`);
    const { entries, last } = await ufs.list("", { limit: 100 });
    assert.equal(last, true);
    assert.deepEqual(
      entries.map((entry) => [entry.name, entry.kind]),
      [
        ["a", "file"],
        ["b", "directory"],
      ],
    );
    assert.equal((await ufs.stat("a"))?.mode, 0o644);
    await direct.send(new DeleteObjectCommand({ Bucket: bucket, Key: "foreign/a" }));
    await assert.rejects(readWhole(ufs, "a"), (thrown) => hasCode(thrown, "NotFound"));
    await ufs.close();
  });

  describe("with keys that are not valid paths", function () {
    this.timeout(240_000);
    const long = "l".repeat(300);
    const keys = [
      "/lead",
      "a",
      "a!",
      "a-b",
      "a//b",
      "a/b",
      "a/full/",
      "a/full/x",
      "./dot",
      "..",
      "é",
      "%S3%mine",
      `${long}/below`,
      long,
      `${long}2`,
    ];
    const pathOf = new Map<string, string>();
    let prefix: string;
    let ufs: UnderFileSystem;

    beforeEach(async () => {
      prefix = `odd-${String(opened++)}`;
      await Promise.all(
        keys.map((key) =>
          direct.send(new PutObjectCommand({ Bucket: bucket, Key: `${prefix}/${key}`, Body: key })),
        ),
      );
      ufs = await open(`s3://${bucket}/${prefix}`);
    });
    afterEach(() => ufs.close());

    /** Every file of the store by its path, read in pages of `limit`. */
    async function filesBelow(limit: number): Promise<Map<string, string>> {
      const files = new Map<string, string>();
      const directories = [""];
      for (let path = directories.pop(); path !== undefined; path = directories.pop()) {
        let after: string | undefined;
        for (let last = false; !last;) {
          const page = await ufs.list(path, { after, limit });
          const looks = page.entries.map(async ({ name, kind }) => {
            const below: string = path === "" ? name : `${path}/${name}`;
            assert.ok(name.length <= 255 && !name.includes("/") && name !== "..", name);
            assert.equal((await ufs.stat(below))?.kind, kind, below);
            if (kind === "directory") directories.push(below);
            else files.set(below, (await readWhole(ufs, below)).toString());
          });
          await Promise.all(looks);
          last = page.last;
          after = page.after ?? page.entries.at(-1)?.name;
        }
      }
      return files;
    }

    it("shows each under a path of its own, in pages of any size, and reads exactly that key", async () => {
      for (const limit of [1, 2, 5, 1000]) {
        const files = await filesBelow(limit);
        assert.deepEqual([...files.values()].sort(), [...keys].sort(), `pages of ${limit}`);
        for (const [path, key] of files) pathOf.set(key, path);
      }
      assert.deepEqual(
        ["/lead", "a", "a//b", "a/full/", "./dot", "..", "%S3%mine"].map((key) => pathOf.get(key)),
        [
          "%S3%/lead",
          "%S3%a%",
          "a/%S3%/b",
          "a/full/%S3%%",
          "%S3%%2E/dot",
          "%S3%%2E%2E",
          "%S3%%25S3%25mine",
        ],
      );
    });

    it("gives no escaped name to a hidden key, and no second name to any other", async () => {
      for (const key of [".weir-tmp-uploads/record", ".weir-tmp-old-1"])
        await direct.send(new PutObjectCommand({ Bucket: bucket, Key: `${prefix}/${key}` }));
      const abbreviated = (part: string) => `%S3%%#${digestOf(part)}`;
      const hidden = [abbreviated(".weir-tmp-uploads"), "%S3%.weir-tmp-old-1%"];
      for (const name of [...hidden, abbreviated("a"), abbreviated(long)]) {
        await assert.rejects(ufs.stat(name), { code: /NotFound|InvalidArgument/ }, name);
        await assert.rejects(put(ufs, `${name}/planted`, "x"), WeirError, name);
      }
      assert.equal((await ufs.stat("%S3%a-b%"))?.isUnlisted, true);
      for (const path of (await filesBelow(1000)).keys())
        assert.equal((await ufs.stat(path))!.isUnlisted, undefined, path);
    });

    it("overwrites, moves and deletes exactly that key", async () => {
      const left = new Map([...(await filesBelow(1000))].map(([path, key]) => [key, path]));
      const inOrder = [...left.keys()];
      for (const key of inOrder) {
        const path = left.get(key)!;
        await put(ufs, path, `new ${key}`);
        await ufs.rename(path, "moved", { of: "file" });
        assert.equal((await readWhole(ufs, "moved")).toString(), `new ${key}`);
        await ufs.delete("moved", { of: "file" });
        left.delete(key);
        const files = await filesBelow(1000);
        assert.deepEqual([...files.values()].sort(), [...left.keys()].sort(), `after ${key}`);
        // An object regains its plain name once the directory of that name is gone.
        for (const [shown, content] of files) left.set(content, shown);
      }
    });

    it("moves and deletes a directory without the object that has its name", async () => {
      await ufs.rename("a", "z", { of: "directory" });
      assert.equal((await readWhole(ufs, "a")).toString(), "a");
      assert.equal((await readWhole(ufs, "z/%S3%/b")).toString(), "a//b");
      await removeTree(ufs, "z");
      assert.equal(await ufs.stat("z"), undefined);
      assert.equal((await readWhole(ufs, "a")).toString(), "a");
    });
  });

  it("refuses a missing bucket and wrong keys, without showing them", async () => {
    await validateUri(`s3://${bucket}`, options());
    const code = (wanted: string) => (thrown: unknown) => {
      assert(thrown instanceof WeirError);
      assert.doesNotMatch(thrown.message, /weir-test-secret|wrong-secret/);
      assert.equal(thrown.code, wanted, thrown.message);
      return true;
    };
    await assert.rejects(validateUri("s3://no-such-bucket", options()), code("NotFound"));
    const wrong = { ...options(), secretKey: "wrong-secret" };
    await assert.rejects(validateUri(`s3://${bucket}`, wrong), code("PermissionDenied"));
    const half = { endpoint: server.endpoint, accessKey: "x" };
    await assert.rejects(validateUri(`s3://${bucket}`, half), code("InvalidArgument"));
  });
});
