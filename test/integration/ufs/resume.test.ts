/** Counts the requests that interrupted uploads and loads send to a real S3 server. */
import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import { mkdtemp, rm, utimes, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { S3 } from "@aws-sdk/client-s3";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap, type TappedRequest } from "../../support/servers/s3-tap.ts";
import { weir, weirJson } from "../support/weir-command.ts";

const mebibyte = 1024 ** 2;
const waitMs = 90_000;
const partOf = ({ path, query, copiedFrom }: TappedRequest) =>
  path.endsWith("/f") && copiedFrom === undefined
    ? Number(new URLSearchParams(query).get("partNumber"))
    : 0;

function gate(): { readonly opened: Promise<void>; readonly open: () => void } {
  let open: () => void = () => undefined;
  return { opened: new Promise((resolve) => (open = resolve)), open };
}

describe("Long work on a bucket [needs: s3]", function () {
  this.timeout(240_000);
  const Bucket = `weir-resume-${randomUUID()}`;
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;
  let direct: S3;
  let tap: S3Tap;

  before(async function () {
    this.timeout(600_000);
    const { endpoint, accessKey, secretKey } = await s3Server();
    const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
    direct = new S3({
      endpoint,
      region: "us-east-1",
      forcePathStyle: true,
      credentials,
      requestChecksumCalculation: "WHEN_REQUIRED",
    });
    await direct.createBucket({ Bucket });
    await direct.putObject({ Bucket, Key: "stored", Body: Buffer.alloc(8 * mebibyte) });
    tap = await S3Tap.start(endpoint);
    directory = await mkdtemp(join(tmpdir(), "weir-resume-"));
    const overrides = { worker: { blockSizeBytes: mebibyte } };
    cluster = await LocalCluster.start({ directory, masters: 3, workers: 1, overrides });
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
    const options = { endpoint: tap.endpoint, accessKey, secretKey };
    await client.mounts.add("/s", `s3://${Bucket}`, { options });
  });
  afterEach(async () => {
    const killed = cluster.masters.find(({ running }) => !running);
    killed?.start();
    await killed?.ready(waitMs);
  });
  after(async () => {
    await client?.close();
    await cluster?.close();
    await tap?.close();
    direct?.destroy();
    await rm(directory, { recursive: true, force: true });
  });

  /**
   * Replaces the leader during the first request of step 1, and stalls the worker during that of
   * step 3. Withholds each of these responses until its fault and `release` have ended.
   */
  async function disturb(stepOf: (request: TappedRequest) => number, release: Promise<void>) {
    const steps = [1, 3].map((step) => ({ step, arrived: gate(), ended: gate() }));
    const left = new Map(steps.map((each) => [each.step, each]));
    tap.afterCall = async (request) => {
      const found = left.get(stepOf(request));
      if (found === undefined) return;
      left.delete(found.step);
      found.arrived.open();
      await Promise.all([found.ended.opened, release]);
    };
    for (const { step, arrived, ended } of steps) {
      await arrived.opened;
      await (step === 1 ? replaceLeader() : stallWorker());
      ended.open();
    }
  }

  async function leader() {
    const options = { deadlineMs: waitMs, idempotent: true };
    const status = await client.masters.call(masterApi.status, { exact: undefined }, options);
    return cluster.masters.find(({ name }) => name === status.leader);
  }

  async function replaceLeader(): Promise<void> {
    const old = await eventually("a leader", leader, waitMs);
    await old.kill();
    await eventually("the next leader", async () => ((await leader()) ?? old) !== old, waitMs);
  }

  async function stallWorker(): Promise<void> {
    cluster.workers[0]!.pause();
    const isSuspect = async () => (await client.replicas.workers())[0]?.isSuspect === true;
    await eventually("the worker to be suspect", isSuspect, waitMs);
    cluster.workers[0]!.resume();
  }

  it("sends each part once, despite a leader change and a lapsed lease", async () => {
    const content = randomBytes(50 * mebibyte);
    const local = join(directory, "local");
    await writeFile(local, content);
    await utimes(local, 1000, 1000);
    // The second attempt begins with ListParts. Without its response, that attempt cannot finish.
    const stepOf = (request: TappedRequest) =>
      request.method === "GET" && request.query.includes("uploadId")
        ? 3
        : Number(partOf(request) === 1);
    const faults = disturb(stepOf, gate().opened);
    const copied = await weir(cluster.configPath, "fs", "put", local, "/s/f");
    assert.equal(copied.status, 0, copied.stderr);
    await faults;
    const stored = () => direct.headObject({ Bucket, Key: "f" }).catch(() => undefined);
    await eventually(
      "the object to get the time that was set meanwhile",
      async () => (await stored())?.Metadata?.["weir-mtime"] === "1000.000000000",
      waitMs,
    );
    const parts = tap.requests.splice(0).map(partOf).filter(Boolean);
    assert.deepEqual(
      parts.sort((a, b) => a - b),
      [1, 2, 3, 4],
    );
    const { Body } = await direct.getObject({ Bucket, Key: "f" });
    assert.ok(content.equals(await Body!.transformToByteArray()));
    assert.deepEqual((await direct.listMultipartUploads({ Bucket })).Uploads ?? [], []);
  });

  it("loads each block once, despite a leader change and a stall", async () => {
    const blockOf = ({ method, headers }: TappedRequest) =>
      method === "GET" ? Number(/\d+/.exec(headers.range ?? "")?.[0]) / mebibyte : NaN;
    const faults = disturb(blockOf, Promise.resolve());
    const run = (...args: string[]) =>
      weirJson<{ id: number; failed: number }>(cluster.configPath, ...args);
    const { id } = await run("fs", "load", "/s/stored", "--background");
    await faults;
    const job = await run("data-jobs", "wait", String(id));
    assert.equal(job.failed, 0);
    const blocks = tap.requests.map(blockOf).filter((block) => block >= 0);
    assert.deepEqual(
      blocks.sort((a, b) => a - b),
      [...Array(8).keys()],
    );
  });
});
