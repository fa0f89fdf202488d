/** Writing more than the tiers hold: two workers of 8 MiB each, with the default block size. */
import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import { mkdir, mkdtemp, readdir, readFile, rm, stat, truncate, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import {
  CreateBucketCommand,
  GetObjectCommand,
  ListObjectsV2Command,
  S3Client,
} from "@aws-sdk/client-s3";
import { WeirClient } from "../../../src/client/client.ts";
import type { FileHandle } from "../../../src/client/file-system.ts";
import { blocksOf } from "../../../src/fuse/attributes.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { stagingDirectory } from "../../../src/lib/reserved-names.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../support/eventually.ts";
import { damageIn } from "../../support/fsck.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { s3Server } from "../../support/servers/s3-server.ts";

const MiB = 1024 ** 2;

describe("Small tiers [needs: s3]", function () {
  this.timeout(180_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;

  function connect(overrides: object = {}): Promise<WeirClient> {
    const config = { ...cluster.config, client: { ...cluster.config.client, ...overrides } };
    return WeirClient.connect({ config, logger: silentLogger, name: "test" });
  }

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-spill-"));
    const quotaBytes = { MEM: 2 * MiB, SSD: 6 * MiB };
    cluster = await LocalCluster.start({ directory, masters: 1, quotaBytes });
    client = await connect();
  });
  after(async () => {
    await client?.close();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  /** Mounts a new local directory at `/name`, and returns its path on the host. */
  async function mountLocal(name: string): Promise<string> {
    const ufs = join(directory, name);
    await mkdir(ufs);
    await client.mounts.add(`/${name}`, `file://${ufs}`);
    return ufs;
  }

  /** Mounts a new bucket. The caller destroys the S3 client. */
  async function mountBucket(path: string): Promise<{ s3: S3Client; Bucket: string }> {
    const server = await s3Server();
    const Bucket = `spill-${randomUUID()}`;
    const s3 = new S3Client({
      endpoint: server.endpoint,
      region: "us-east-1",
      forcePathStyle: true,
      credentials: { accessKeyId: server.accessKey, secretAccessKey: server.secretKey },
    });
    await s3.send(new CreateBucketCommand({ Bucket }));
    const { endpoint, accessKey, secretKey } = server;
    await client.mounts.add(path, `s3://${Bucket}`, {
      options: { endpoint, accessKey, secretKey },
    });
    return { s3, Bucket };
  }

  const stagedIn = (ufs: string) => readdir(join(ufs, stagingDirectory));
  const untilCleaned = (ufs: string) =>
    eventually(
      "staging objects to be deleted",
      async () => (await stagedIn(ufs)).length === 0,
      60_000,
    );

  async function create(parent: string, name: string): Promise<FileHandle> {
    const { inode } = await client.stat(parent);
    return client.inodes.create(inode, name, { mode: 0o644, exclusive: true, uid: 0, gid: 0 });
  }

  async function assertContent(path: string, expected: Buffer): Promise<void> {
    assert.ok(expected.equals(await buffer(client.readFile(path))), `content of ${path}`);
  }

  it("do not count cache as used, and do not limit the free space shown", async () => {
    await client.writeFile("/cached", randomBytes(2 * MiB), { writeType: "CACHE_THROUGH" });
    const tiers = await client.inodes.statFs();
    assert.deepEqual([tiers.capacityBytes, tiers.usedBytes], [16 * MiB, 0]);
    const { capacityBytes, usedBytes } = await client.inodes.statFs(rootInodeId);
    assert.equal(usedBytes, 0);
    assert.ok(capacityBytes > 160 * MiB);
  });

  it("accept writes after a long read has filled them with cached data", async () => {
    const ufs = await mountLocal("read");
    const readers: FileHandle[] = [];
    // Files are placed by a hash, so it takes many to fill both workers.
    const names = Array.from({ length: 48 }, (_, n) => `f${n}`);
    for (const name of names) await writeFile(join(ufs, name), randomBytes(MiB));
    for (const name of names) readers.push(await client.open(`/read/${name}`));
    const readAll = async () => {
      for (const reader of readers) await reader.read(0, MiB);
    };
    await eventually(
      "the tiers to be full",
      async () => {
        await readAll();
        const { workers } = await client.masters.call(
          masterApi.workers,
          { consistency: "stale" },
          { deadlineMs: 30_000, idempotent: true },
        );
        return workers.every(({ tiers }) => tiers[1]!.usedBytes >= 5 * MiB);
      },
      30_000,
    );
    const writing = client.writeFile("/read/new", randomBytes(5 * MiB), {
      writeType: "MUST_CACHE",
    });
    while ((await Promise.race([writing, sleep(100)])) === undefined) await readAll();
    for (const reader of readers) await reader.close();
    await client.remove("/read/new");
  });

  it("report the blocks of sparse files, also after write-back and from the UFS", async () => {
    const ufs = await mountLocal("sparse");
    await writeFile(join(ufs, "outside"), "x");
    await truncate(join(ufs, "outside"), 64 * MiB);
    const blocks = async (path: string) => blocksOf(await client.stat(path));
    assert.equal(await blocks("/sparse/outside"), (await stat(join(ufs, "outside"))).blocks);
    const file = await create("/sparse", "inside");
    await file.write(64 * MiB, Buffer.from("x"));
    assert.equal(blocksOf(file.status), 8);
    await file.close();
    await client.replicas.persist("/sparse/inside", { wait: true });
    assert.equal(await blocks("/sparse/inside"), 8);
    const again = await client.open("/sparse/inside", "r+");
    await again.write(0, randomBytes(8192));
    await again.close();
    assert.equal(await blocks("/sparse/inside"), 24);
    assert.equal(await blocks("/sparse"), 8);
  });

  it("accept a file ten times their size, with concurrent read, rename, overwrite and sync", async () => {
    const ufs = await mountLocal("large");
    const content = randomBytes(160 * MiB);
    const file = await create("/large", "partial");
    await file.write(0, content);
    const [object] = await stagedIn(ufs);
    assert.equal((await stat(join(ufs, stagingDirectory))).mode & 0o777, 0o700);
    assert.equal((await stat(join(ufs, stagingDirectory, object!))).mode & 0o777, 0o600);
    await client.rename("/large/partial", "/large/whole");
    await file.write(100, content.fill(7, 100, 200).subarray(100, 200));
    assert.ok(content.subarray(0, MiB).equals(await file.read(0, MiB)));
    await file.sync();
    assert.deepEqual(await damageIn(client.masters.each[0]!), []);
    await file.close();
    await client.replicas.persist("/large/whole", { wait: true });
    assert.ok(content.equals(await readFile(join(ufs, "whole"))));
  });

  it("accept files from concurrent writers, for a bucket and a union", async () => {
    const { s3, Bucket } = await mountBucket("/s3");
    const layers = ["lower", "upper"].map((name) => ({ name, uri: `file://${directory}/${name}` }));
    for (const { name } of layers) await mkdir(join(directory, name));
    await client.mounts.addUnion("/union", { layers, writeLayer: "upper" });
    const remote = await connect({ shortCircuit: false });
    const content = randomBytes(20 * MiB);
    const small = content.subarray(0, MiB / 2);
    try {
      await Promise.all([
        client.writeFile("/s3/f", content, { writeType: "THROUGH" }),
        remote.writeFile("/union/f", content, { writeType: "CACHE_THROUGH" }),
        ...Array.from({ length: 30 }, (_, i) => client.writeFile(`/union/${i}`, small)),
      ]);
      for (const path of ["/s3/f", "/union/f"]) await assertContent(path, content);
      for (let i = 0; i < 30; i++) await assertContent(`/union/${i}`, small);
      await client.remove("/s3/f");
      const isEmpty = async () =>
        (await s3.send(new ListObjectsV2Command({ Bucket }))).KeyCount === 0;
      await eventually("an empty bucket", isEmpty, 60_000);
    } finally {
      s3.destroy();
      await remote.close();
    }
  });

  it("bring a spilled overwrite to its new name in a bucket after fsync, chmod and rename", async () => {
    const { s3, Bucket } = await mountBucket("/moved");
    try {
      await client.writeFile("/moved/f", randomBytes(MiB));
      await client.replicas.persist("/moved/f", { wait: true });
      const content = randomBytes(20 * MiB);
      const file = await client.open("/moved/f", "r+");
      await file.truncate(0);
      await file.write(0, content);
      await file.sync();
      await client.setAttributes("/moved/f", { mode: 0o600 });
      await client.rename("/moved/f", "/moved/g");
      await file.close();
      const isMoved = async () => {
        const { Contents = [] } = await s3.send(new ListObjectsV2Command({ Bucket }));
        return Contents.some(({ Key, Size }) => Key === "g" && Size === content.length);
      };
      await eventually("the new name in the bucket", isMoved, 60_000);
      const { Body } = await s3.send(new GetObjectCommand({ Bucket, Key: "g" }));
      assert.ok(content.equals(await Body!.transformToByteArray()));
    } finally {
      s3.destroy();
    }
  });

  it("keep an open version readable when it is superseded and spilled", async () => {
    await mountLocal("held");
    const other = await connect();
    const first = randomBytes(2 * MiB);
    const file = await create("/held", "f");
    await file.write(0, first);
    // Seeking commits without asking for write-back.
    await file.seek(0, "data");
    const reader = await other.open("/held/f");
    await file.write(0, randomBytes(20 * MiB));
    await file.close();
    assert.ok(first.equals(await reader.read(0, first.length)));
    await reader.close();
    await other.close();
    await client.remove("/held/f");
  });

  it("accept a job output that exceeds their capacity", async () => {
    await mountLocal("job");
    const argv = ["sh", "-c", `yes | head -c ${20 * MiB} >"$0"`, "{out}"];
    const job = { argv, environment: {}, timeoutMs: 60_000, captureStdout: false };
    await client.lineages.run(
      await client.lineages.record({ inputs: [], outputs: ["/job/out"], job }),
    );
    await assertContent("/job/out", Buffer.alloc(20 * MiB, "y\n"));
  });

  it("say why a MUST_CACHE file does not fit, and reclaim it when it is deleted", async () => {
    const impatient = await connect({ operationTimeoutMs: 3000 });
    const writing = impatient.writeFile("/memory", randomBytes(20 * MiB), {
      writeType: "MUST_CACHE",
      writeReplicas: 2,
    });
    await assert.rejects(writing, { code: "NoSpace", message: /MUST_CACHE files never spill/ });
    await impatient.close();
    await client.remove("/memory");
    await client.writeFile("/memory", randomBytes(4 * MiB), { writeType: "MUST_CACHE" });
    await client.remove("/memory");
  });

  it("report a UFS that rejects staging objects", async () => {
    const ufs = await mountLocal("broken");
    await writeFile(join(ufs, stagingDirectory), "");
    const impatient = await connect({ operationTimeoutMs: 3000 });
    const writing = impatient.writeFile("/broken/f", randomBytes(20 * MiB));
    await assert.rejects(writing, { code: "NoSpace", message: /spilling to the UFS fails/ });
    await impatient.close();
    assert.ok((await client.problems()).some(({ kind }) => kind === "failingSpill"));
    await client.mounts.remove("/broken", { force: true });
  });

  it("keep spilled data when all workers are lost, and leave nothing after a forced unmount", async () => {
    const ufs = await mountLocal("lost");
    const content = randomBytes(20 * MiB);
    const file = await create("/lost", "f");
    await file.write(0, content);
    await cluster.replaceWorkers();
    assert.ok(content.subarray(0, 2 * MiB).equals(await file.read(0, 2 * MiB)));
    await client.mounts.remove("/lost", { force: true });
    await file.close().catch(() => undefined);
    await untilCleaned(ufs);
  });

  it("leave no staging objects of files that were persisted or deleted", async () => {
    for (const name of ["large", "upper", "held", "job"]) await untilCleaned(join(directory, name));
  });
});
