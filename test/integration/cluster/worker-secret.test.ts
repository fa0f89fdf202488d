/** Tests with real processes that only workers with the shared secret get UFS credentials. */
import assert from "node:assert/strict";
import { mkdtemp, readdir, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { CreateBucketCommand, S3Client } from "@aws-sdk/client-s3";
import { connectMasters, viewCluster } from "../../../src/client/monitoring/cluster-view.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { type S3Server, s3Server } from "../../support/servers/s3-server.ts";

const bucket = "weir-worker-secret";
const planted = "planted-token-that-nobody-shall-see";

describe("The secret shared by masters and workers [needs: s3]", function () {
  this.timeout(120_000);
  let directory: string;
  let server: S3Server;
  let cluster: LocalCluster;
  let client: WeirClient;
  const logLevel = process.env["WEIR_LOG_LEVEL"];

  before(async function () {
    this.timeout(600_000);
    server = await s3Server();
    const direct = new S3Client({
      endpoint: server.endpoint,
      region: "us-east-1",
      forcePathStyle: true,
      credentials: { accessKeyId: server.accessKey, secretAccessKey: server.secretKey },
      requestChecksumCalculation: "WHEN_REQUIRED",
    });
    await direct.send(new CreateBucketCommand({ Bucket: bucket }));
    direct.destroy();
    directory = await mkdtemp(join(tmpdir(), "weir-worker-secret-"));
    process.env["WEIR_LOG_LEVEL"] = "debug";
    cluster = await LocalCluster.start({ directory, masters: 3, workers: 1 });
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
  });
  after(async () => {
    if (logLevel === undefined) delete process.env["WEIR_LOG_LEVEL"];
    else process.env["WEIR_LOG_LEVEL"] = logLevel;
    await client?.close();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  const keys = () => ({
    endpoint: server.endpoint,
    accessKey: server.accessKey,
    secretKey: server.secretKey,
  });
  const write = (path: string, text: string) =>
    client.writeFile(path, [Buffer.from(text)], { writeType: "CACHE_THROUGH" });

  it("protects credentials and worker identities from other callers on every master", async () => {
    await client.mounts.add("/s3", `s3://${bucket}/p`, { options: keys() });
    await write("/s3/a", "through a worker");
    const connection = connectMasters(cluster.config);
    try {
      const within = { deadlineMs: 5000 };
      const worker = 1 as WorkerId;
      const tiers = [{ medium: "MEM" as const, quotaBytes: 2 ** 20 }];
      const identity = {
        uuid: "stranger",
        host: "h",
        address: "127.0.0.1:1",
        tiers,
        blockSizeBytes: undefined,
      };
      const beat = {
        worker,
        incarnation: "stranger",
        sequence: 0,
        full: true,
        changed: [],
        removed: [],
        usedBytes: [],
        freeSlots: 8,
        waitMs: 100,
        complete: true,
        jobs: true,
      };
      for (const master of connection.each) {
        const calls = [
          () => master.call(masterApi.mountTargets, {}, within),
          () => master.call(masterApi.registerWorker, identity, within),
          () => master.call(masterApi.heartbeat, beat, within),
          () => master.call(masterApi.taskResults, { worker, results: [] }, within),
          () =>
            master.call(
              masterApi.pollLookups,
              { worker, incarnation: "a", term: 1, results: [] },
              within,
            ),
        ];
        for (const call of calls) {
          await assert.rejects(call(), (thrown) => {
            assert(hasCode(thrown, "NotPermitted"), String(thrown));
            return true;
          });
        }
      }
    } finally {
      connection.close();
    }
    assert.deepEqual((await viewCluster(cluster.config)).workers.length, 1);
  });

  it("lets workers decrypt credentials from each new leader", async () => {
    for (const round of [1, 2]) {
      const { leader } = await eventually("a leader", async () => {
        const view = await viewCluster(cluster.config);
        return view.leader === undefined ? undefined : view;
      });
      const master = cluster.masters.find(({ name }) => name === leader)!;
      await master.kill();
      await write(`/s3/after-${round}`, "through the next leader");
      master.start();
      await master.ready();
    }
  });

  it("keeps plaintext credentials out of the masters' files", async () => {
    const kept = await readdir(directory, { recursive: true, withFileTypes: true });
    let journals = 0;
    for (const entry of kept) {
      if (!entry.isFile() || entry.name.endsWith(".yaml")) continue;
      const bytes = await readFile(join(entry.parentPath, entry.name)).catch((error: unknown) => {
        // A temporary file may have been renamed since the listing.
        const { code } = error as NodeJS.ErrnoException;
        if (entry.name.endsWith(".tmp") && code === "ENOENT") return Buffer.alloc(0);
        throw error;
      });
      if (bytes.includes("weir-sealed:1:")) journals++;
      assert(!bytes.includes(server.secretKey), `${entry.parentPath}/${entry.name} has them`);
    }
    assert(journals >= 3, "each master has the mount");
  });

  it("keeps credentials out of logs and errors on any failure", async () => {
    const errors: string[] = [];
    const failing = async (call: Promise<unknown>) => {
      await assert.rejects(call, (thrown) => {
        errors.push(String(thrown), JSON.stringify(thrown));
        return true;
      });
    };
    const wrong = { ...keys(), secretKey: planted, sessionToken: planted };
    await failing(client.mounts.add("/wrong", `s3://${bucket}/q`, { options: wrong }));
    await failing(
      client.mounts.add("/odd", `s3://${bucket}/q`, { options: { ...wrong, odd: planted } }),
    );
    await failing(client.mounts.update("/s3", { set: { secretKey: planted } }));
    const away = { ...wrong, endpoint: "http://127.0.0.1:1" };
    await failing(client.mounts.add("/away", `s3://${bucket}/q`, { options: away }));
    await write("/s3/last", "still with the old ones");
    const secret = (await readFile(join(directory, "certs", "secret"), "utf8")).trim();
    const logs = (await readdir(directory)).filter((name) => name.endsWith(".log"));
    assert(logs.length >= cluster.masters.length + cluster.workers.length);
    const texts = await Promise.all(logs.map((name) => readFile(join(directory, name), "utf8")));
    for (const text of [...texts, ...errors]) {
      for (const hidden of [planted, server.secretKey, secret]) {
        assert(!text.includes(hidden), "a credential is shown");
      }
    }
    assert(
      texts.some((text) => text.includes('"level":20')),
      "the logs tell everything",
    );
  });
});
