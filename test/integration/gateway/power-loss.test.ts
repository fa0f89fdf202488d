/** Acknowledged uploads and closed files survive the loss of all memory tiers while write-back is failing. */
import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import { rm } from "node:fs/promises";
import { dirname, join } from "node:path";
import { S3 } from "@aws-sdk/client-s3";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { startGateway } from "../../support/gateway.ts";
import { assertS3Error, s3KeyOf } from "../../support/s3-api.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap, type TappedRequest } from "../../support/servers/s3-tap.ts";
import { weir } from "../support/weir-command.ts";
import { useGatewayCluster } from "./gateway-cluster.ts";

const Bucket = "data";
const settings = { region: "us-east-1", forcePathStyle: true, maxAttempts: 1 };
const content = randomBytes(300_000);
const isWriteback = ({ method, path }: TappedRequest) =>
  method === "PUT" && !path.includes(".weir-tmp-") && !path.endsWith("/");

function useBucket(media: readonly string[]) {
  const parts = useGatewayCluster({
    overrides: { worker: { heartbeatMs: 100 } },
    environmentOf: (name, { security }) => {
      const home = join(dirname(security.certsDir), name);
      const tiers = media.map((medium) => ({ medium, directories: [join(home, medium)] }));
      return { WEIR_WORKER_TIERS: JSON.stringify(tiers) };
    },
  });
  const own = {} as { tap: S3Tap; s3: S3 };
  const connect = async () => {
    const credentials = await s3KeyOf(parts.cluster);
    own.s3 = new S3({ ...settings, endpoint: parts.gateway.s3Url, credentials });
  };
  before(async () => {
    const { endpoint, accessKey, secretKey } = await s3Server();
    const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
    const name = `weir-${randomUUID()}`;
    await new S3({ ...settings, endpoint, credentials }).createBucket({ Bucket: name });
    own.tap = await S3Tap.start(endpoint);
    const options = { endpoint: own.tap.endpoint, accessKey, secretKey };
    await parts.admin.mounts.add(`/${Bucket}`, `s3://${name}`, { options });
    await connect();
  });
  after(() => own.tap?.close());

  return Object.assign(own, {
    parts,
    refuse(matches: (request: TappedRequest) => boolean) {
      own.tap.beforeCall = async (each) => !matches(each) || { status: 400, code: "QuotaExceeded" };
    },
    async cutPower() {
      const { cluster, gateway } = parts;
      const worker = cluster.workers[0]!;
      await Promise.all([worker.kill(), gateway.stop()]);
      await rm(join(cluster.directory, worker.name, "MEM"), { recursive: true });
      worker.start();
      [parts.gateway] = await Promise.all([startGateway(cluster), worker.ready()]);
      await connect();
    },
    async rest(method: string, route: string, body: Buffer) {
      const response = await parts.gateway.fetch(`/api/v1/files/${route}`, { method, body });
      assert.ok(response.ok, await response.text());
    },
    async assertObject(Key: string, expected = content) {
      const { Body } = await own.s3.getObject({ Bucket, Key });
      assert.ok(expected.equals(await Body!.transformToByteArray()), Key);
    },
  });
}

function itKeepsUploads(world: ReturnType<typeof useBucket>): void {
  it("keeps every kind of upload, and a replacement that still waits for the UFS", async () => {
    const { s3, parts } = world;
    await world.rest("PUT", "content?path=/data/through&writeType=THROUGH", Buffer.from("old"));
    world.refuse(isWriteback);
    const sizes = [0, 100, 100_000, content.length];
    for (const size of sizes) {
      await s3.putObject({ Bucket, Key: String(size), Body: content.subarray(0, size) });
    }
    const CopySource = `${Bucket}/${content.length}`;
    await s3.copyObject({ Bucket, Key: "copy", CopySource });
    await world.rest("PUT", "content?path=/data/rest", content);
    const start = async (Key: string, isCopy: boolean) => {
      const { UploadId } = await s3.createMultipartUpload({ Bucket, Key });
      const part = { Bucket, Key, UploadId, PartNumber: 1 };
      const { ETag } = isCopy
        ? (await s3.uploadPartCopy({ ...part, CopySource })).CopyPartResult!
        : await s3.uploadPart({ ...part, Body: content });
      return { Bucket, Key, UploadId, MultipartUpload: { Parts: [{ PartNumber: 1, ETag }] } };
    };
    await s3.completeMultipartUpload(await start("completed", false));
    const open = [await start("part", false), await start("copied-part", true)];
    const unacknowledged = assert.rejects(
      world.rest("PUT", "content?path=/data/through&writeType=THROUGH", content),
    );
    await eventually("the replacement", async () => {
      return (await parts.admin.stat("/data/through")).size === content.length;
    });

    await world.cutPower();
    await unacknowledged;
    for (const upload of open) await world.s3.completeMultipartUpload(upload);
    for (const size of sizes) await world.assertObject(String(size), content.subarray(0, size));
    for (const key of ["copy", "rest", "completed", "part", "copied-part", "through"]) {
      await world.assertObject(key);
    }
  });
}

describe("A power loss on workers with a disk tier [needs: s3]", function () {
  this.timeout(180_000);
  const world = useBucket(["MEM", "SSD"]);
  itKeepsUploads(world);

  it("keeps appends, and the bytes before them", async () => {
    const { admin } = world.parts;
    const [head, tail] = [content.subarray(0, 10), content.subarray(10)];
    world.refuse(isWriteback);
    await admin.writeFile("/data/append", head);
    await world.rest("POST", "append?path=/data/append", tail);
    const closed = await admin.writeFile("/data/closed", head);
    await world.rest("POST", `append-at?inode=${closed.inode}&offset=10`, tail);
    const { status } = await admin.replaceFile("/data/flushed", [head]);
    await world.rest("POST", `append-at?inode=${status.inode}&offset=10&durability=flush`, tail);
    await world.cutPower();
    for (const key of ["append", "closed", "flushed"]) await world.assertObject(key);
  });

  it("keeps closed files of any size, and their later changes", async () => {
    const { admin } = world.parts;
    const large = randomBytes(3_000_000);
    world.refuse(isWriteback);
    for (const size of [1, 100_000, large.length])
      await admin.writeFile(`/data/closed-${size}`, large.subarray(0, size));
    await admin.writeFile("/data/rewritten", large);
    await admin.writeFile("/data/rewritten", content);
    await world.cutPower();
    for (const size of [1, 100_000, large.length])
      await world.assertObject(`closed-${size}`, large.subarray(0, size));
    await world.assertObject("rewritten");
  });

  it("with riskPowerLoss, loses a file only if its upload has not reached the UFS", async () => {
    const { tap, parts } = world;
    const { config } = parts.cluster;
    const risky = await WeirClient.connect({
      config: { ...config, client: { ...config.client, riskPowerLoss: true } },
      logger: silentLogger,
      name: "risky",
    });
    world.refuse((each) => isWriteback(each) && each.path.endsWith("/lost"));
    const uploaded = new Promise<void>((resolve) => {
      tap.afterCall = async (each) => {
        if (!isWriteback(each) || !each.path.endsWith("/uploaded")) return;
        resolve();
        // The worker never gets the response.
        await new Promise(() => undefined);
      };
    });
    for (const name of ["lost", "uploaded"]) await risky.writeFile(`/data/${name}`, content);
    await risky.close();
    const { inode } = await parts.admin.stat("/data");
    const options = { mode: 0o600, uid: 0, gid: 0, exclusive: true, unnamed: true };
    const unfinished = await parts.admin.inodes.create(inode, "unfinished", options);
    await unfinished.write(0, content);
    await unfinished.flush();
    await uploaded;
    await world.cutPower();
    await world.assertObject("uploaded");
    assert.equal((await parts.admin.stat("/data/uploaded")).persistence, "persisted");
    await assertS3Error(world.s3.getObject({ Bucket, Key: "lost" }), 500, "InternalError");
    const { stdout } = await weir(parts.cluster.configPath, "fsck", "--json");
    assert.ok(stdout.includes("/data/lost"), stdout);
    assert.ok(!stdout.includes(`block file ${unfinished.status.inode}.`), stdout);
    await unfinished.close();
    await parts.admin.remove("/data/lost");
  });
});

describe("A power loss on workers with only a memory tier [needs: s3]", function () {
  this.timeout(180_000);
  const world = useBucket(["MEM"]);
  itKeepsUploads(world);

  it("has a new file in the UFS when its close returns, and keeps a later overwrite", async () => {
    const { admin } = world.parts;
    world.refuse(() => false);
    await admin.writeFile("/data/closed", Buffer.from("first"));
    assert.equal((await admin.stat("/data/closed")).persistence, "persisted");
    world.refuse(isWriteback);
    await admin.writeFile("/data/closed", content);
    await world.cutPower();
    await world.assertObject("closed");
  });

  it("keeps a file readable if it strikes during an append", async () => {
    const { parts } = world;
    world.refuse(isWriteback);
    await world.rest("PUT", "content?path=/data/log", content);
    const { inode } = await parts.admin.stat("/data/log");
    let isStaging = false;
    world.refuse(({ method, path }) => {
      isStaging ||= method === "PUT" && path.includes(".weir-tmp-staging");
      return method === "PUT";
    });
    const route = `append-at?inode=${inode}&offset=${content.length}`;
    const unacknowledged = assert.rejects(world.rest("POST", route, content));
    await eventually("the append to wait for the UFS", async () => {
      return isStaging || (await parts.admin.stat("/data/log")).size > content.length;
    });
    await world.cutPower();
    await unacknowledged;
    await world.assertObject("log");
  });

  it("keeps appends, also those that take several commits", async () => {
    const { admin } = world.parts;
    const large = randomBytes(3_000_000);
    world.refuse(isWriteback);
    const append = () => world.rest("POST", "append?path=/data/appended", content);
    await Promise.all([append(), append(), append()]);
    const { inode } = await admin.stat("/data/appended");
    const options = { read: false, write: true, append: true, durable: true };
    const handle = await admin.inodes.open(inode, options);
    const pieces = [large, Buffer.from("x"), large];
    for (const piece of pieces) {
      await handle.write(undefined, piece);
      await handle.sync();
    }
    await handle.close();
    await world.rest("POST", "append?path=/data/appended", Buffer.from("y"));
    await world.cutPower();
    const all = Buffer.concat([content, content, content, ...pieces, Buffer.from("y")]);
    await world.assertObject("appended", all);
  });

  it("cannot destroy an object, because an upload that nothing stores does not replace it", async () => {
    const { config } = world.parts.cluster;
    await world.s3.putObject({ Bucket, Key: "kept", Body: content });
    world.refuse(({ method }) => method === "PUT");
    const client = await WeirClient.connect({
      config: { ...config, client: { ...config.client, operationTimeoutMs: 5000 } },
      logger: silentLogger,
      name: "impatient",
    });
    const replacing = client.replaceFile("/data/kept", [Buffer.from("new")]);
    await assert.rejects(
      replacing.finally(() => client.close()),
      /neither a disk tier nor the UFS/,
    );
    await world.assertObject("kept");
    await world.rest("PUT", "content?path=/data/cached&writeType=MUST_CACHE", content);
  });
});
