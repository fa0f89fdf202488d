/**
 * Tests that calls exceeding UFS limits fail immediately, and that other faults are listed as
 * problems.
 */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { existsSync } from "node:fs";
import { mkdir, mkdtemp, readdir } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { S3 } from "@aws-sdk/client-s3";
import { removeTree } from "../../../src/cli/start/remove-tree.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { Problem } from "../../../src/rpc/protocol/problems.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";
import { weir } from "../support/weir-command.ts";

const data = Buffer.from("data");
const tooLong = { code: "NameTooLong" };
const nested = (depth: number) => Array.from({ length: depth }, () => "x".repeat(249)).join("/");

let directory: string;
let cluster: LocalCluster;
let client: WeirClient;

const drained = () =>
  eventually("write-back to finish", async () => (await client.writeback.count()) === 0, 60_000);
const problemOf = (wanted: Problem["kind"]) =>
  eventually(
    wanted,
    async () => (await client.problems()).find(({ kind }) => kind === wanted),
    60_000,
  );

async function failingStatus(): Promise<string[]> {
  const { status, stdout } = await weir(cluster.configPath, "status", "--json");
  assert.equal(status, 1);
  return (JSON.parse(stdout) as { problems: Problem[] }).problems.map(({ kind }) => kind);
}

describe("a cluster in trouble", function () {
  this.timeout(120_000);

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-problems-"));
    const overrides = { master: { workerTimeoutMs: 3000 }, worker: { heartbeatMs: 500 } };
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 1,
      overrides,
      startTimeoutMs: 60_000,
    });
    client = await WeirClient.connect({ config: cluster.config, logger: silentLogger, name: "t" });
  });
  after(async () => {
    await cluster?.close();
    removeTree(directory);
  });

  describe("with a local UFS", () => {
    it("writes, renames and removes paths beyond PATH_MAX", async () => {
      const ufs = join(directory, "local");
      await mkdir(ufs);
      await client.mounts.add("/local", `file://${ufs}`);
      assert.deepEqual(await readdir(ufs), [], "the test write left something");
      for (const top of ["kept", "removed"]) {
        const deep = `/local/${top}/${nested(20)}`;
        await client.mkdir(deep, { parents: true });
        await client.writeFile(`${deep}/a`, data, { writeType: "CACHE_THROUGH" });
        await client.rename(`${deep}/a`, `${deep}/b`);
      }
      await client.remove("/local/removed", { recursive: true });
      await drained();
      assert.ok(!existsSync(join(ufs, "removed")));
      const found = execFileSync("find", [join(ufs, "kept"), "-type", "f", "-printf", "%f %s"]);
      assert.equal(found.toString(), "b 4");
      assert.equal((await weir(cluster.configPath, "status")).status, 0);
    });

    it("mounts an unwritable directory only as read-only", async () => {
      const [uri, refusal] = ["file:///dev/pts", /a test write failed.*--read-only/];
      await assert.rejects(client.mounts.add("/pts", uri), refusal);
      await client.mounts.add("/pts", uri, { readOnly: true });
      await assert.rejects(client.mounts.update("/pts", { readOnly: false }), refusal);
    });
  });

  describe("with a bucket [needs: s3]", describeBucket);

  describe("that loses its processes", () => {
    it("reports lost workers and files until they are dealt with, and a missing quorum", async () => {
      await client.writeFile("/memory", data, { writeType: "MUST_CACHE" });
      await cluster.workers[0]!.kill();
      assert.equal((await problemOf("lostFiles")).examples[0]?.path, "/memory");
      const kinds = await failingStatus();
      assert.deepEqual(kinds.slice(0, 3), ["noWorkers", "lostWorker", "lostFiles"]);
      await client.replicas.forget((await problemOf("lostWorker")).worker!);
      assert.match((await problemOf("lostFiles")).hint, /weir writeback revert PATH/);
      await client.remove("/memory");
      assert.deepEqual(await failingStatus(), ["noWorkers"]);
      await client.close();
      await cluster.masters[0]!.kill();
      assert.deepEqual(await failingStatus(), ["noQuorum"]);
    });
  });
});

function describeBucket(): void {
  const Bucket = `problems-${randomUUID()}`;
  let s3: S3;
  let tap: S3Tap;
  let options: Record<string, string>;
  const keysBelow = async (Prefix: string) =>
    ((await s3.listObjectsV2({ Bucket, Prefix })).Contents ?? []).map(({ Key }) => Key);
  const denyWrites = (paths: RegExp, code = "AccessDenied") => {
    tap.beforeCall = ({ method, path }) => {
      const isAllowed = method === "GET" || method === "HEAD" || !paths.test(path);
      return Promise.resolve(isAllowed || { status: 403, code });
    };
  };

  before(async () => {
    const { endpoint, accessKey, secretKey } = await s3Server();
    const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
    s3 = new S3({ endpoint, credentials, region: "us-east-1", forcePathStyle: true });
    await s3.createBucket({ Bucket });
    await s3.putBucketVersioning({ Bucket, VersioningConfiguration: { Status: "Enabled" } });
    tap = await S3Tap.start(endpoint);
    options = { endpoint: tap.endpoint, accessKey, secretKey };
  });
  after(async () => {
    s3.destroy();
    await tap.close();
  });

  it("probes write access only under the prefix, and leaves no version or upload behind", async () => {
    denyWrites(/^(?!.*\/pre\/)/);
    const denied = client.mounts.add("/s3", `s3://${Bucket}/other`, { options });
    await assert.rejects(denied, { code: "PermissionDenied", message: /--read-only/ });
    await client.mounts.add("/s3", `s3://${Bucket}/pre`, { options });
    const { Versions = [], DeleteMarkers = [] } = await s3.listObjectVersions({ Bucket });
    const { Uploads = [] } = await s3.listMultipartUploads({ Bucket });
    assert.deepEqual([...Versions, ...DeleteMarkers, ...Uploads], []);
    denyWrites(/^$/);
  });

  it("accepts keys of up to 1,024 bytes, and rejects any operation that creates a longer one", async () => {
    // "pre/d/" and 1,000 bytes of directories leave 18 for the name.
    const [deep, name] = [`/s3/d/${nested(4)}`, "n".repeat(18)];
    await s3.putObject({ Bucket, Key: `pre/d/${nested(4)}/${name}`, Body: data });
    await assert.rejects(client.rename("/s3/d", "/s3/dd"), tooLong, "it was never listed");
    await client.writeFile(`${deep}/${name}`, data, { append: true });
    await client.writeFile("/s3/f", data);
    await assert.rejects(client.writeFile(`${deep}/${name}n`, data), tooLong);
    await assert.rejects(client.writeFile(`${deep}/${"\xff".repeat(6)}`, data), tooLong);
    await assert.rejects(client.mkdir(`${deep}/${"m".repeat(18)}`), tooLong);
    await assert.rejects(client.link("/s3/f", `${deep}/${name}n`), tooLong);
    await assert.rejects(client.rename("/s3/f", `${deep}/${name}n`), tooLong);
    await assert.rejects(client.rename("/s3/d", "/s3/f", { exchange: true }), tooLong);
    await drained();
    await client.rename(`${deep}/${name}`, `${deep}/${"o".repeat(18)}`);
    await client.rename("/s3/d", "/s3/e");
    await drained();
    assert.ok((await keysBelow("pre/e/")).some((key) => key?.length === 1024));
    await client.remove(`/s3/e/${nested(4)}/${"o".repeat(18)}`);
    await client.rename("/s3/e", "/s3/ee");
    await client.remove("/s3/ee", { recursive: true });
    await drained();
    assert.deepEqual(await keysBelow("pre/e"), []);
  });

  it("refuses reserved names, long link targets and files beyond 50 TB", async () => {
    await assert.rejects(client.writeFile("/s3/%S3%x", data), /reserved/);
    await assert.rejects(client.symlink("t".repeat(1601), "/s3/link"), tooLong);
    await client.symlink("t".repeat(1600), "/s3/link");
    const file = await client.open("/s3/f", "r+");
    await assert.rejects(file.truncate(49 * 2 ** 40), { code: "FileTooLarge" });
    await assert.rejects(file.write(49 * 2 ** 40, Buffer.from("x")), { code: "FileTooLarge" });
    await file.close();
    await drained();
  });

  it("applies a bucket's limits to a union, and moves and removes its longest keys", async () => {
    const [deep, name] = [`/union/${nested(4)}`, "n".repeat(20)];
    for (const each of [name, "b"]) {
      await s3.putObject({ Bucket, Key: `top/${nested(4)}/${each}`, Body: data });
    }
    const layers = ["top", "low"].map((each) => ({
      name: each,
      uri: `s3://${Bucket}/${each}`,
      options,
    }));
    await client.mounts.addUnion("/union", { layers, writeLayer: "top" });
    await assert.rejects(client.writeFile("/union/.weir-layer-x", data), /reserved/);
    await assert.rejects(client.writeFile(`${deep}/${name}n`, data), tooLong);
    await client.rename(`${deep}/b`, "/union/b");
    await client.remove(`/union/${nested(1)}`, { recursive: true });
    await drained();
    assert.deepEqual(await keysBelow("top/x"), []);
  });

  it("reports a write that keeps failing, and persists the files beside it", async () => {
    denyWrites(/denied/, "QuotaExceeded");
    await client.mkdir("/s3/work");
    await client.writeFile("/s3/work/denied", data);
    await client.setAttributes("/s3/work", { mode: 0o700 });
    await client.writeFile("/s3/work/fine", data, { writeType: "CACHE_THROUGH" });
    assert.equal((await problemOf("stuckWriteback")).count, 1);
    const { status, stdout } = await weir(cluster.configPath, "status");
    assert.equal(status, 1);
    assert.match(
      stdout,
      /^1 problem:\n- Write-back .* stuck.*\n +\/s3\/work\/denied: .*\n +Hint: /,
    );
    assert.match((await weir(cluster.configPath, "fs", "mounts")).stdout, /stuckWriteback/);
    const seenByUser = await client.as({ uid: 4711, gid: 4711, groups: [] }).problems();
    assert.equal(seenByUser.length, 1);
    assert.doesNotMatch(JSON.stringify(seenByUser), /denied/);
    denyWrites(/^$/);
    await drained();
    assert.deepEqual(await client.problems(), []);
  });

  it("reports a bucket that does not answer", async () => {
    tap.beforeCall = () => Promise.resolve(false);
    await client.remove("/s3/work/fine");
    assert.match((await problemOf("unreachableUfs")).message, /"\/s3"/);
    await client.mounts.remove("/s3", { force: true });
  });
}
