import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import * as sdk from "@aws-sdk/client-s3";
import { formatUploadId } from "../../../../src/gateway/s3/multipart/upload.ts";
import type { WriteType } from "../../../../src/rpc/protocol/namespace.ts";
import { eventually } from "../../../support/eventually.ts";
import { startGateway } from "../../../support/gateway.ts";
import { assertS3Error, s3ClientOf, s3KeyOf } from "../../../support/s3-api.ts";
import { useS3Cluster } from "./s3-cluster.ts";
import { metricsUrlOf } from "../../../support/servers/prometheus.ts";
import { weir } from "../../support/weir-command.ts";

const mebibyte = 1024 * 1024;
const large = randomBytes(5 * mebibyte);

/** Starts an upload. Each of its operations can go through another client. */
async function begin(
  s3: sdk.S3Client,
  path: string,
  more: Partial<sdk.CreateMultipartUploadRequest> = {},
) {
  const [, Bucket, Key] = /^\/([^/]+)\/(.*)$/.exec(path)!;
  const { UploadId } = await s3.send(
    new sdk.CreateMultipartUploadCommand({ Bucket, Key, ...more }),
  );
  const id = { Bucket, Key, UploadId };
  return {
    id,
    part: async (PartNumber: number, Body: Buffer | string, client = s3) => {
      const { ETag } = await client.send(new sdk.UploadPartCommand({ ...id, PartNumber, Body }));
      return { PartNumber, ETag };
    },
    complete: (
      Parts: sdk.CompletedPart[],
      options: Partial<sdk.CompleteMultipartUploadRequest> = {},
      client = s3,
    ) =>
      client.send(
        new sdk.CompleteMultipartUploadCommand({ ...id, MultipartUpload: { Parts }, ...options }),
      ),
    abort: (client = s3) => client.send(new sdk.AbortMultipartUploadCommand(id)),
  };
}

describe("S3 multipart uploads", function () {
  this.timeout(120_000);
  const world = useS3Cluster({ quotaBytes: { MEM: 8 * mebibyte, SSD: 16 * mebibyte } });
  const contentOf = async (path: string) => {
    const chunks = [];
    for await (const chunk of world.admin.readFile(path)) chunks.push(chunk);
    return Buffer.concat(chunks);
  };
  before(() => world.admin.mkdir("/shared", { mode: 0o777 }));

  it("give a copy no wider mode than its source, or than the file that it replaces", async () => {
    const { admin, s3 } = world;
    const modeOf = async (key: string) => (await admin.stat(`/shared/${key}`)).mode;
    const copy = (from: string, Key: string) =>
      s3.send(new sdk.CopyObjectCommand({ Bucket: "shared", Key, CopySource: `shared/${from}` }));
    await admin.writeFile("/shared/secret", Buffer.from("text"), { mode: 0o4640 });
    await admin.writeFile("/shared/open", Buffer.from("text"), { mode: 0o666 });
    await copy("secret", "copy");
    assert.equal(await modeOf("copy"), 0o640);
    await copy("open", "copy");
    assert.equal(await modeOf("copy"), 0o640);

    const upload = await begin(s3, "/shared/joined");
    const first = await upload.part(1, large);
    const { CopyPartResult } = await s3.send(
      new sdk.UploadPartCopyCommand({ ...upload.id, PartNumber: 2, CopySource: "shared/secret" }),
    );
    await upload.complete([first, { PartNumber: 2, ETag: CopyPartResult!.ETag }]);
    assert.equal(await modeOf("joined"), 0o640);

    await admin.mkdir("/shared/closed", { mode: 0o700 });
    await copy("open", "late/f");
    for (const key of ["new/deep", "late"]) {
      await copy("closed/", `${key}/`);
      assert.equal(await modeOf(key), 0o700, key);
    }
    for (const key of ["secret", "open", "copy", "joined", "closed", "new", "late"])
      await admin.remove(`/shared/${key}`, { recursive: true });
  });

  it("can be aborted even if a modified client stored malformed attributes", async () => {
    const { admin, gateway, key } = world;
    const { inode: directory } = await admin.stat("/shared");
    const id = await admin.multipart.start(
      { path: "/shared/malformed", beneath: "/shared" },
      { directory, initiator: { uid: 7, name: "eve" }, attributes: "{" },
    );
    const upload = { Bucket: "shared", Key: "malformed", UploadId: formatUploadId(id) };
    await s3ClientOf(gateway, key).send(new sdk.AbortMultipartUploadCommand(upload));
    assert.equal(await admin.multipart.get(id), undefined);
  });

  it("continue on another gateway, and are invisible until complete", async () => {
    const { cluster, admin } = world;
    const key = await s3KeyOf(cluster, { uid: 1001 });
    await admin.mkdir("/moved", { mode: 0o777 });
    const other = await startGateway(cluster, { name: "gateway-2" });
    try {
      const upload = await begin(s3ClientOf(other, key), "/moved/a/b", { Metadata: { x: "y" } });
      const first = await upload.part(2, large);
      await other.stop();
      const s3 = s3ClientOf(world.gateway, key);
      await upload.part(5, "unused", s3);
      const last = await upload.part(9, "end", s3);
      assert.deepEqual((await admin.listPage("/moved", { limit: 1 })).entries, []);
      const { ETag } = await upload.complete([first, last], {}, s3);
      assert.ok((await contentOf("/moved/a/b")).equals(Buffer.concat([large, Buffer.from("end")])));
      const md5 = (data: Buffer | string) => createHash("md5").update(data).digest();
      assert.equal(ETag, `"${md5(Buffer.concat([md5(large), md5("end")])).toString("hex")}-2"`);
      const head = await s3.send(new sdk.HeadObjectCommand(upload.id));
      assert.deepEqual([head.ETag, head.Metadata], [ETag, { x: "y" }]);
    } finally {
      await other.stop();
    }
  });

  it("leave the old object and stay open after a refused request", async () => {
    await world.admin.writeFile("/shared/old", Buffer.from("old"));
    const upload = await begin(world.s3, "/shared/old", { ChecksumAlgorithm: "CRC32" });
    const [one, two] = [await upload.part(1, "one"), await upload.part(2, "two")];
    const corrupt = { ...upload.id, PartNumber: 1, Body: "bad", ChecksumCRC32: "AAAAAA==" };
    await assertS3Error(world.s3.send(new sdk.UploadPartCommand(corrupt)), 400, "BadDigest");
    for (const [name, parts, options] of [
      ["EntityTooSmall", [one, two]],
      ["InvalidPartOrder", [two, one]],
      ["InvalidPart", [{ ...one, ETag: two.ETag }]],
      ["InvalidPart", [{ ...one, ChecksumCRC32: "AAAAAA==" }]],
      ["InvalidRequest", [one], { MpuObjectSize: 4 }],
      ["BadDigest", [one], { ChecksumCRC32: "AAAAAA==" }],
      ["PreconditionFailed", [one], { IfNoneMatch: "*" }],
      ["NoSuchUpload", [one], { Key: "other" }],
    ] as const) {
      await assert.rejects(upload.complete([...parts], options), { name });
    }
    assert.equal(String(await contentOf("/shared/old")), "old");
    await upload.complete([one]);
    assert.equal(String(await contentOf("/shared/old")), "one");
  });

  it("write the object once, however often they are completed", async () => {
    const upload = await begin(world.s3, "/shared/once");
    const parts = [await upload.part(1, "upload")];
    await Promise.all([1, 2, 3].map(() => upload.complete(parts, { IfNoneMatch: "*" })));
    await world.admin.writeFile("/shared/once", Buffer.from("newer"));
    await upload.complete(parts);
    await assertS3Error(upload.abort(), 404, "NoSuchUpload");
    assert.equal(String(await contentOf("/shared/once")), "newer");
  });

  it("copy a range of another object", async () => {
    await world.admin.writeFile("/shared/source", Buffer.from("0123456789"));
    const upload = await begin(world.s3, "/shared/copy");
    const source = { CopySource: "shared/source", CopySourceRange: "bytes=2-4" };
    const copy = new sdk.UploadPartCopyCommand({ ...upload.id, PartNumber: 1, ...source });
    const { CopyPartResult } = await world.s3.send(copy);
    await upload.complete([{ PartNumber: 1, ETag: CopyPartResult!.ETag }]);
    assert.equal(String(await contentOf("/shared/copy")), "234");
  });

  it("belong to their user and the superuser", async () => {
    const clientOf = async (uid: number) =>
      s3ClientOf(world.gateway, await s3KeyOf(world.cluster, { uid }));
    const [ann, bob] = [await clientOf(1001), await clientOf(1002)];
    await world.admin.mkdir("/shared/closed");
    await assertS3Error(begin(ann, "/shared/closed/a/b"), 403, "AccessDenied");
    const upload = await begin(ann, "/shared/private");
    const part = await upload.part(1, "secret");
    const missing = { name: "NoSuchUpload" };
    await assert.rejects(upload.part(1, "forged", bob), missing);
    await assert.rejects(upload.complete([part], {}, bob), missing);
    await assert.rejects(upload.abort(bob), missing);
    for (const client of [ann, bob, world.s3]) {
      const list = new sdk.ListMultipartUploadsCommand({ Bucket: "shared", Prefix: "private" });
      assert.equal((await client.send(list)).Uploads?.length, client === bob ? undefined : 1);
    }
    await upload.abort(world.s3);
    await assert.rejects(upload.complete([part]), missing);
  });

  it("end when their bucket is deleted", async () => {
    const { inode } = await world.admin.mkdir("/deleted");
    await (await begin(world.s3, "/deleted/key")).part(1, "unreachable");
    await world.s3.send(new sdk.DeleteBucketCommand({ Bucket: "deleted" }));
    assert.deepEqual(await world.admin.multipart.list(inode, { key: "", id: 0 }), []);
  });

  it("are listed in pages, by key and then by age", async () => {
    await world.admin.mkdir("/listed");
    const ids = [];
    for (const key of ["p/é", "p/a", "p/a/1", "p/a/2", "p/a", "p/a-", "o", "q"]) {
      ids.push((await begin(world.s3, `/listed/${key}`)).id.UploadId);
    }
    const query = { Bucket: "listed", Prefix: "p/", Delimiter: "/", MaxUploads: 1 };
    const listed = [];
    for (let page: sdk.ListMultipartUploadsOutput = {}; page.IsTruncated !== false;) {
      const markers = { KeyMarker: page.NextKeyMarker, UploadIdMarker: page.NextUploadIdMarker };
      page = await world.s3.send(new sdk.ListMultipartUploadsCommand({ ...query, ...markers }));
      listed.push(page.Uploads?.[0]?.UploadId ?? page.CommonPrefixes?.[0]?.Prefix);
    }
    assert.deepEqual(listed, [ids[1], ids[4], ids[5], "p/a/", ids[0]]);
  });

  it("list more parts than one reply of a master holds", async () => {
    const upload = await begin(world.s3, "/shared/many");
    const numbers = Array.from({ length: 510 }, (_, index) => index + 1);
    for (let from = 0; from < numbers.length; from += 30) {
      await Promise.all(numbers.slice(from, from + 30).map((number) => upload.part(number, "")));
    }
    const pages = [];
    for await (const page of sdk.paginateListParts(
      { client: world.s3, pageSize: 505 },
      { ...upload.id },
    )) {
      pages.push(page.Parts!.map(({ PartNumber }) => PartNumber));
    }
    assert.deepEqual(pages, [numbers.slice(0, 505), numbers.slice(505)]);
    await upload.abort();
  });

  it("can be larger than the workers' tiers", async () => {
    const upload = await begin(world.s3, "/shared/huge");
    const parts = [];
    for (let number = 1; number <= 6; number++) parts.push(await upload.part(number, large));
    await upload.complete(parts);
    assert.ok((await contentOf("/shared/huge")).equals(Buffer.concat(parts.map(() => large))));
  });
});

describe("the completion of an S3 multipart upload", function () {
  this.timeout(180_000);
  const replicas = 2;
  const world = useS3Cluster({
    workers: replicas,
    startTimeoutMs: 120_000,
    quotaBytes: { MEM: 64 * mebibyte, SSD: 256 * mebibyte },
    overrides: {
      client: { writeReplicas: replicas, shortCircuit: false },
      // The scrubber would read blocks of its own accord.
      worker: { scrubBytesPerSecond: 0 },
    },
  });
  const bodies = [large, randomBytes(5 * mebibyte + 1), Buffer.from("end")];
  const content = Buffer.concat(bodies);

  /** Sums counters over all workers. */
  async function total(...names: string[]): Promise<number> {
    let sum = 0;
    for (const worker of world.cluster.workers) {
      const text = await (await fetch(new URL("/metrics", await metricsUrlOf(worker)))).text();
      for (const line of text.split("\n")) {
        const isWanted = names.some((name) => line.startsWith(`weir_worker_${name}_bytes_total`));
        if (isWanted) sum += Number(line.split(" ").at(-1));
      }
    }
    return sum;
  }

  async function uploadAll(bucket: string, writeType: WriteType) {
    await world.admin.mkdir(`/${bucket}`);
    await world.admin.policies.set(`/${bucket}`, { writeType });
    const before = await total("tier_written");
    const upload = await begin(world.s3, `/${bucket}/key`);
    const parts = await Promise.all(bodies.map((body, index) => upload.part(index + 1, body)));
    return { upload, parts, before };
  }

  async function assertContent({ Bucket, Key }: sdk.GetObjectRequest): Promise<void> {
    const { Body } = await world.s3.send(new sdk.GetObjectCommand({ Bucket, Key }));
    assert.ok(content.equals(await Body!.transformToByteArray()));
  }

  for (const writeType of ["MUST_CACHE", "THROUGH", "CACHE_THROUGH", "ASYNC_THROUGH"] as const) {
    it(`moves no data with ${writeType}`, async () => {
      const bucket = writeType.toLowerCase().replace("_", "-");
      const { upload, parts, before } = await uploadAll(bucket, writeType);
      const [written, streamed] = [await total("tier_written"), await total("streamed")];
      const checksummed = await total("checksummed");
      await upload.complete(parts);
      // Write-back, which may start at once, ends by caching the object.
      const isCached = writeType.endsWith("_THROUGH");
      if (!isCached) assert.equal(await total("tier_written"), written);
      const copies = (written - before) / content.length;
      assert.ok(copies >= replicas && copies <= 1.05 * replicas, `${copies} copies were written`);
      // With the other write types, write-back reads the object at once.
      if (writeType === "MUST_CACHE") {
        assert.equal(await total("streamed"), streamed);
        // RPC messages, such as heartbeats, have checksums too.
        assert.ok((await total("checksummed")) - checksummed < mebibyte);
      }
      const status = await world.admin.stat(`/${bucket}/key`);
      assert.equal(status.writeType, writeType);
      if (writeType === "MUST_CACHE") await assertContent(upload.id);
      else await world.admin.inodes.waitPersisted(status.inode, status.version);
      if (!isCached) return;
      const loaded = await total("loaded");
      await eventually("the object is cached", async () => {
        const { segments } = await world.admin.replicas.locations(`/${bucket}/key`);
        return segments.every(({ locations }) => locations.length > 0);
      });
      await assertContent(upload.id);
      assert.equal(await total("loaded"), loaded);
      assert.equal(await total("tier_written"), written + content.length);
    });
  }

  it("shares its way of staying cached with a file that was not written in order", async () => {
    const { admin } = world;
    const persisted = async () => {
      const { inode, version } = await admin.stat("/async-through/archive");
      await admin.inodes.waitPersisted(inode, version);
    };
    await admin.writeFile("/async-through/archive", Buffer.from("old"));
    await persisted();
    const file = await admin.open("/async-through/archive", "r+");
    await file.write(100, content.subarray(100));
    await file.write(0, content.subarray(0, 100));
    await file.close();
    await persisted();
    const loaded = await total("loaded");
    await eventually("the file is cached", async () => {
      const { segments } = await admin.replicas.locations("/async-through/archive");
      return segments.every(({ locations }) => locations.length > 0);
    });
    await assertContent({ Bucket: "async-through", Key: "archive" });
    assert.equal(await total("loaded"), loaded);
  });

  it("writes the joined parts back", () => assertContent({ Bucket: "through", Key: "key" }));

  it("survives a restart of the leader and the loss of a worker", async () => {
    const { cluster } = world;
    const { upload, parts } = await uploadAll("failures", "MUST_CACHE");
    await cluster.workers[0]!.kill();
    await cluster.masters[0]!.kill();
    cluster.masters[0]!.start();
    await cluster.masters[0]!.ready(120_000);
    // The gateway refuses requests until it has found the leader again.
    await eventually("the completion", () => upload.complete(parts));
    await assertContent(upload.id);
    const { status, stdout } = await weir(cluster.configPath, "fsck");
    assert.equal(status, 0, stdout);
  });
});

describe("an idle S3 multipart upload", function () {
  this.timeout(120_000);
  const world = useS3Cluster({ overrides: { master: { multipartExpiryMs: 1000 } } });

  it("expires", async () => {
    await world.admin.mkdir("/bucket");
    const { id } = await begin(world.s3, "/bucket/key");
    await eventually("the upload to expire", async () => {
      await assertS3Error(world.s3.send(new sdk.ListPartsCommand(id)), 404, "NoSuchUpload");
      return true;
    });
  });
});
