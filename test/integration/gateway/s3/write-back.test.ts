/** Write-back changes neither what readers see of a file nor what the workers cache of it. */
import assert from "node:assert/strict";
import { createHash, randomBytes, randomUUID } from "node:crypto";
import { buffer } from "node:stream/consumers";
import { S3 } from "@aws-sdk/client-s3";
import { pageBytes } from "../../../../src/blocks/pages.ts";
import { WeirClient } from "../../../../src/client/client.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import { smallestPartBytes } from "../../../../src/ufs/object-store/parts.ts";
import { uploadEveryKind } from "../../../contract/object-properties.ts";
import { eventually } from "../../../support/eventually.ts";
import { assertS3Error, type TestKey } from "../../../support/s3-api.ts";
import { startMinio } from "../../../support/servers/minio.ts";
import { s3Server } from "../../../support/servers/s3-server.ts";
import { S3Tap, type TappedRequest } from "../../../support/servers/s3-tap.ts";
import { useS3Cluster } from "./s3-cluster.ts";

const MiB = 1024 * 1024;

describe("S3 API: write-back is invisible to readers [needs: s3]", function () {
  this.timeout(180_000);
  const parts = useS3Cluster({ workers: 2, overrides: { master: { writebackDelayMs: 0 } } });
  const Bucket = `invisible-${randomUUID()}`;
  let tap: S3Tap;
  let weir: S3;
  let direct: S3;

  const connect = (endpoint: string, key: TestKey) =>
    new S3({ endpoint, credentials: { ...key }, region: "us-east-1", forcePathStyle: true });

  before(async () => {
    const { endpoint, accessKey, secretKey } = await s3Server();
    direct = connect(endpoint, { accessKeyId: accessKey, secretAccessKey: secretKey });
    weir = connect(parts.gateway.s3Url, parts.key);
    await direct.createBucket({ Bucket });
    tap = await S3Tap.start(endpoint);
    const options = { endpoint: tap.endpoint, accessKey, secretKey, pathStyle: "true" };
    await parts.admin.mounts.add(`/${Bucket}`, `s3://${Bucket}`, { options });
  });
  afterEach(() => {
    tap.beforeCall = async () => true;
  });
  after(async () => {
    weir?.destroy();
    direct?.destroy();
    await tap?.close();
  });

  const pathOf = (key: string) => `/${Bucket}/${key}`;
  const persist = (key: string) => parts.admin.replicas.persist(pathOf(key), { wait: true });
  const stored = async (Key: string) =>
    Buffer.from(await (await direct.getObject({ Bucket, Key })).Body!.transformToByteArray());
  const bucketEtag = async (Key: string) => (await direct.headObject({ Bucket, Key })).ETag!;
  const sync = () => parts.admin.sync(`/${Bucket}`);

  it("stores a client's checksum in the bucket, and shows the bucket's", async () => {
    // Ceph 16 has no checksums.
    const minio = await startMinio();
    const { endpoint, accessKey, secretKey } = minio;
    const store = connect(endpoint, { accessKeyId: accessKey, secretAccessKey: secretKey });
    const mount = (at: string) =>
      parts.admin.mounts.add(`/${at}`, "s3://sums", {
        options: { endpoint, accessKey, secretKey },
      });
    const sumOf = async (s3: S3, at: string, Key: string) =>
      (await s3.headObject({ Bucket: at, Key, ChecksumMode: "ENABLED" })).ChecksumSHA256;
    const object = { Body: "data", ChecksumAlgorithm: "SHA256" } as const;
    const sum = createHash("sha256").update("data").digest("base64");
    try {
      await store.createBucket({ Bucket: "sums" });
      await mount("first");
      await weir.putObject({ ...object, Bucket: "first", Key: "ours" });
      await parts.admin.replicas.persist("/first/ours", { wait: true });
      assert.equal(await sumOf(store, "sums", "ours"), sum);
      await parts.admin.mounts.remove("/first");
      const StorageClass = "REDUCED_REDUNDANCY";
      await store.putObject({ ...object, Bucket: "sums", Key: "theirs", StorageClass });
      await mount("again");
      const theirs = { Bucket: "again", Key: "theirs" };
      assert.equal(await (await weir.getObject(theirs)).Body!.transformToString(), "data");
      for (const Key of ["ours", "theirs"]) assert.equal(await sumOf(weir, "again", Key), sum);
      const found = await weir.getObjectAttributes({
        ...theirs,
        ObjectAttributes: ["Checksum", "StorageClass"],
      });
      assert.deepEqual([found.Checksum?.ChecksumSHA256, found.StorageClass], [sum, StorageClass]);
      await parts.admin.writeFile("/again/theirs", Buffer.from("more"), { append: true });
      assert.equal(await sumOf(weir, "again", "theirs"), undefined);
      await parts.admin.replicas.persist("/again/theirs", { wait: true });
      assert.equal(await (await weir.getObject(theirs)).Body!.transformToString(), "datamore");
      await parts.admin.mounts.remove("/again", { force: true });
    } finally {
      store.destroy();
      await minio.close();
    }
  });

  it("stores a client's storage class in the bucket, and shows the bucket's", async () => {
    const minio = await startMinio();
    const { endpoint, accessKey, secretKey } = minio;
    const store = connect(endpoint, { accessKeyId: accessKey, secretAccessKey: secretKey });
    const [Bucket, StorageClass] = ["classes", "REDUCED_REDUNDANCY"] as const;
    const mount = () =>
      parts.admin.mounts.add("/classes", "s3://classes", {
        options: { endpoint, accessKey, secretKey },
      });
    /** Returns the class of each object, on which a listing, HEAD and GET must agree. */
    const classesIn = async (s3: S3) => {
      const found: Record<string, string> = {};
      for (const { Key, StorageClass: listed } of (await s3.listObjectsV2({ Bucket })).Contents!) {
        if (Key!.startsWith(".")) continue;
        const [head, got] = [
          await s3.headObject({ Bucket, Key }),
          await s3.getObject({ Bucket, Key }),
        ];
        await got.Body!.transformToString();
        for (const each of [head, got]) assert.equal(each.StorageClass ?? "STANDARD", listed, Key);
        found[Key!] = listed!;
      }
      return found;
    };
    try {
      await store.createBucket({ Bucket });
      await mount();
      await weir.putObject({ Bucket, Key: "put", Body: "1", StorageClass });
      await weir.putObjectTagging({ Bucket, Key: "put", Tagging: { TagSet: [] } });
      for (const Key of ["copy", "changed"])
        await weir.copyObject({ Bucket, Key, CopySource: "classes/put" });
      await weir.copyObject({
        Bucket,
        Key: "changed",
        CopySource: "classes/changed",
        StorageClass,
      });
      const { UploadId } = await weir.createMultipartUpload({ Bucket, Key: "parts", StorageClass });
      const upload = { Bucket, Key: "parts", UploadId };
      const { ETag } = await weir.uploadPart({ ...upload, PartNumber: 1, Body: "1" });
      await weir.completeMultipartUpload({
        ...upload,
        MultipartUpload: { Parts: [{ PartNumber: 1, ETag }] },
      });
      await assert.rejects(
        weir.putObject({ Bucket, Key: "cold", Body: "1", StorageClass: "GLACIER" }),
        {
          name: "InvalidStorageClass",
        },
      );
      const expected = {
        changed: StorageClass,
        copy: "STANDARD",
        parts: StorageClass,
        put: StorageClass,
      };
      assert.deepEqual(await classesIn(weir), expected);
      // MinIO lacks this class.
      await weir.putObject({ Bucket, Key: "other", Body: "1", StorageClass: "STANDARD_IA" });
      for (const key of [...Object.keys(expected), "other"])
        await parts.admin.replicas.persist(`/classes/${key}`, { wait: true });
      await parts.admin.mounts.remove("/classes");
      await mount();
      for (const s3 of [store, weir])
        assert.deepEqual(await classesIn(s3), { ...expected, other: "STANDARD" });
      await parts.admin.mounts.remove("/classes");
    } finally {
      store.destroy();
      await minio.close();
    }
  });

  for (const server of ["Ceph", "MinIO"]) {
    it(`gives an object in ${server} the ETag and checksum that its client has seen`, async () => {
      const minio = server === "MinIO" ? await startMinio() : undefined;
      const { endpoint, accessKey, secretKey } = minio ?? (await s3Server());
      const store = connect(endpoint, { accessKeyId: accessKey, secretAccessKey: secretKey });
      const Bucket = `native-${randomUUID()}`;
      try {
        await store.createBucket({ Bucket });
        const options = { endpoint, accessKey, secretKey, pathStyle: "true" };
        await parts.admin.mounts.add(`/${Bucket}`, `s3://${Bucket}`, { options });
        for (const Key of await uploadEveryKind(weir, Bucket, "")) {
          await parts.admin.replicas.persist(`/${Bucket}/${Key}`, { wait: true });
          const request = { Bucket, Key, ChecksumMode: "ENABLED" } as const;
          const [ours, theirs] = [await weir.headObject(request), await store.headObject(request)];
          // Ceph 16 has no checksums.
          for (const field of minio ? ["ETag", "ChecksumSHA256", "ChecksumCRC32"] : ["ETag"])
            assert.equal(Reflect.get(theirs, field), Reflect.get(ours, field), `${Key}: ${field}`);
        }
        await parts.admin.mounts.remove(`/${Bucket}`, { force: true });
      } finally {
        store.destroy();
        await minio?.close();
      }
    });
  }

  async function putInParts(s3: S3, Key: string): Promise<void> {
    const { UploadId } = await s3.createMultipartUpload({ Bucket, Key });
    const upload = { Bucket, Key, UploadId };
    const { ETag } = await s3.uploadPart({ ...upload, PartNumber: 1, Body: Buffer.from("data") });
    const MultipartUpload = { Parts: [{ ETag, PartNumber: 1 }] };
    await s3.completeMultipartUpload({ ...upload, MultipartUpload });
  }

  /** Returns all that clients compare to find out whether a file has changed. */
  async function validatorsOf(Key: string) {
    const head = await weir.headObject({ Bucket, Key });
    const [listed] = (await weir.listObjectsV2({ Bucket, Prefix: Key })).Contents!;
    const get = await weir.getObject({ Bucket, Key, Range: "bytes=0-1" });
    await get.Body!.transformToString();
    assert.deepEqual([get.ETag, listed!.ETag], [head.ETag, head.ETag]);
    const rest = await parts.gateway.fetch(`/api/v1/files/content?path=${pathOf(Key)}`);
    await rest.text();
    const times = [head.LastModified, listed!.LastModified, rest.headers.get("last-modified")];
    return { etag: head.ETag!, restEtag: rest.headers.get("etag"), times };
  }

  const origins: Record<string, (key: string) => Promise<unknown>> = {
    written: (key) => parts.admin.writeFile(pathOf(key), [Buffer.from("data")]),
    multipart: (key) => putInParts(weir, key),
    found: (key) => putInParts(direct, key).then(sync),
  };
  for (const [origin, create] of Object.entries(origins)) {
    it(`keeps the validators of a ${origin} file, and accepts the bucket's ETag`, async () => {
      let release!: () => void;
      const released = new Promise<true>((resolve) => (release = () => resolve(true)));
      tap.beforeCall = async ({ method }) => method !== "PUT" || released;
      await create(origin);
      const first = await validatorsOf(origin).finally(release);
      await persist(origin);
      assert.deepEqual(await validatorsOf(origin), first);

      const Key = `renamed-${origin}`;
      await parts.admin.rename(pathOf(origin), pathOf(Key));
      await parts.admin.setAttributes(pathOf(Key), { mode: 0o640 });
      await eventually("the copies", async () => {
        const { Metadata } = await direct.headObject({ Bucket, Key });
        return Metadata!["weir-mode"]?.endsWith("640");
      });
      await persist(Key);
      await sync();
      assert.deepEqual(await validatorsOf(Key), first);

      const theirs = await bucketEtag(Key);
      if (origin === "written") assert.notEqual(theirs, first.etag);
      for (const etag of [first.etag, theirs]) {
        assert.equal((await weir.headObject({ Bucket, Key, IfMatch: etag })).ETag, etag);
        await assertS3Error(weir.headObject({ Bucket, Key, IfNoneMatch: etag }), 304);
        const copy = { Bucket, Key: `copy-${origin}`, CopySource: pathOf(Key) };
        await weir.copyObject({ ...copy, CopySourceIfMatch: etag });
      }
      const IfMatch = origin === "multipart" ? first.etag : theirs;
      await weir.putObject({ Bucket, Key, Body: Buffer.from("next"), IfMatch });
      for (const etag of [first.etag, theirs])
        await assertS3Error(weir.headObject({ Bucket, Key, IfMatch: etag }), 412);
    });
  }

  it("keeps the ETag through an overwrite that fails", async () => {
    await origins["written"]!("reverted");
    await persist("reverted");
    const { etag } = await validatorsOf("reverted");
    const { config } = parts.cluster;
    const writer = await WeirClient.connect({ config, logger: silentLogger, name: "writer" });
    async function* failing() {
      yield Buffer.from("partial");
      throw new Error("The program has crashed");
    }
    await assert.rejects(writer.writeFile(pathOf("reverted"), failing()), /crashed/);
    await writer.close();
    await eventually("the revert", async () => {
      const { draft, size } = await parts.admin.stat(pathOf("reverted"));
      return draft === undefined && size === 4;
    });
    assert.equal((await weir.headObject({ Bucket, Key: "reverted" })).ETag, etag);
  });

  /** Runs `work`, and returns how many bytes of objects the workers have moved meanwhile. */
  async function trafficOf(work: () => Promise<unknown>) {
    const start = tap.requests.length;
    await work();
    const traffic = { up: 0, down: 0 };
    for (const { method, headers } of tap.requests.slice(start)) {
      const [, from = 0, last = -1] = /=(\d+)-(\d+)/.exec(headers.range ?? "") ?? [];
      if (method === "GET") traffic.down += Number(last) + 1 - Number(from);
      if (method === "PUT") traffic.up += Number(headers["content-length"] ?? 0);
    }
    return traffic;
  }

  /** Writes 4 KiB, waits for write-back, and returns the new content. */
  async function edit(key: string, before: Buffer, offset = before.length): Promise<Buffer> {
    const bytes = randomBytes(4096);
    const file = await parts.admin.open(pathOf(key), "r+");
    await file.write(offset, bytes);
    await file.close();
    await persist(key);
    return Buffer.concat([before.subarray(0, offset), bytes, before.subarray(offset + 4096)]);
  }

  async function downloadedToRead(key: string, content: Buffer): Promise<number> {
    const read = async () =>
      assert.ok(content.equals(await buffer(parts.admin.readFile(pathOf(key)))));
    return (await trafficOf(read)).down;
  }

  async function putOutside(Key: string, size: number): Promise<Buffer> {
    const Body = randomBytes(size);
    await direct.putObject({ Bucket, Key, Body });
    await sync();
    return Body;
  }

  for (const origin of ["read", "written"]) {
    it(`keeps the cache of a ${origin} file through appends and an edit`, async () => {
      const key = `cached-${origin}`;
      let content: Buffer = randomBytes(12 * MiB + 5);
      if (origin === "read")
        await downloadedToRead(key, (content = await putOutside(key, content.length)));
      else await parts.admin.writeFile(pathOf(key), [content]).then(() => persist(key));
      for (const offset of [undefined, undefined, 3 * MiB, undefined])
        content = await edit(key, content, offset);
      const downloaded = await downloadedToRead(key, content);
      assert.ok(downloaded <= 2 * pageBytes, `${downloaded} bytes were downloaded again`);
      assert.ok(content.equals(await stored(key)));

      // None of the cached pages may pass for one of another program's object.
      const theirs = await putOutside(key, content.length);
      assert.equal(await downloadedToRead(key, theirs), theirs.length);
    });
  }

  it("moves one part in each direction for an append or edit, cached or not", async () => {
    let content = await putOutside("large", 4 * smallestPartBytes - 8192);
    for (const offset of [undefined, 20 * MiB]) {
      const { up, down } = await trafficOf(
        async () => (content = await edit("large", content, offset)),
      );
      // The upload's record is an object too.
      assert.ok(
        up <= smallestPartBytes + 1024 && down <= smallestPartBytes,
        `${up} up, ${down} down`,
      );
      assert.ok(content.equals(await stored("large")));
      await downloadedToRead("large", content);
    }
  });

  const isPartCopy = ({ copiedFrom, path, query }: TappedRequest) =>
    copiedFrom !== undefined && query.includes("partNumber") && !path.includes(".weir-tmp");

  it("sends the parts that the bucket refuses to copy", async () => {
    const before = await putOutside("refused", smallestPartBytes);
    tap.beforeCall = async (request) =>
      !isPartCopy(request) || { status: 501, code: "NotImplemented" };
    const content = await edit("refused", before);
    assert.ok(content.equals(await stored("refused")));
  });

  it("copies no part of an object that another program has written meanwhile", async () => {
    const before = await putOutside("raced", smallestPartBytes);
    await downloadedToRead("raced", before);
    const theirs = randomBytes(before.length);
    tap.beforeCall = async (request) => {
      if (isPartCopy(request)) await direct.putObject({ Bucket, Key: "raced", Body: theirs });
      return true;
    };
    await parts.admin.writeFile(pathOf("raced"), [Buffer.from("line")], { append: true });
    const copy = await eventually(
      "the conflict copy",
      async () => (await direct.listObjectsV2({ Bucket, Prefix: ".raced." })).Contents?.[0]?.Key,
      60_000,
    );
    assert.ok(theirs.equals(await stored("raced")));
    assert.ok(Buffer.concat([before, Buffer.from("line")]).equals(await stored(copy)));
  });

  it("keeps the cache of a worker that is down during write-back", async () => {
    let content = await putOutside("restart", 3 * smallestPartBytes);
    await downloadedToRead("restart", content);
    const [worker] = parts.cluster.workers;
    await worker!.stop();
    for (let i = 0; i < 2; i++) content = await edit("restart", content);
    worker!.start();
    await worker!.ready(60_000);
    const { inode } = await parts.admin.stat(pathOf("restart"));
    await eventually(
      "the old pages under their new name",
      async () => {
        const { cachedBytes = 0 } = (await parts.admin.replicas.cacheStates([inode])).get(inode)!;
        return cachedBytes >= 3 * smallestPartBytes;
      },
      30_000,
    );
    await downloadedToRead("restart", content);
  });
});
