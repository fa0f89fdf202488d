/** Tests what `weir status` says about real processes that are stopped, starved or interrupted. */
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { existsSync } from "node:fs";
import { mkdir, mkdtemp, readFile, rm, rmdir, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { S3 } from "@aws-sdk/client-s3";
import { WeirClient } from "../../../src/client/client.ts";
import type { Cluster } from "../../../src/api/schemas/cluster.ts";
import { viewCluster } from "../../../src/client/monitoring/cluster-view.ts";
import { checkHealth, type Health } from "../../../src/client/monitoring/problems.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { cpuStatFiles } from "../../../src/lib/os/cpu-starvation.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";
import { weir } from "../support/weir-command.ts";

const waitMs = 60_000;

/** Runs `use` while a process may use a tenth of a CPU. */
async function withCpuLimit(pid: number, use: () => Promise<void>): Promise<void> {
  const [groups, mounts] = await Promise.all(
    ["cgroup", "mountinfo"].map((name) => readFile(`/proc/${pid}/${name}`, "latin1")),
  );
  const directories = cpuStatFiles(groups!, mounts!).map(dirname);
  const group = join(directories[0]!, `weir-test-${randomUUID()}`);
  await mkdir(group);
  try {
    const isV2 = existsSync(join(group, "cpu.max"));
    await writeFile(join(group, isV2 ? "cpu.max" : "cpu.cfs_quota_us"), "10000");
    await writeFile(join(group, "cgroup.procs"), String(pid));
    await use();
  } finally {
    await writeFile(join(directories.at(-1)!, "cgroup.procs"), String(pid));
    await rmdir(group);
  }
}

describe("weir status on a struggling cluster", function () {
  this.timeout(180_000);
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-slow-"));
    cluster = await LocalCluster.start({ directory, workers: 1, startTimeoutMs: waitMs });
    client = await WeirClient.connect({ config: cluster.config, logger: silentLogger, name: "t" });
  });
  after(async () => {
    await cluster.kill();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  async function status() {
    const { status: exitCode, stdout } = await weir(cluster.configPath, "status", "--json");
    return { exitCode, ...(JSON.parse(stdout) as Cluster & Health) };
  }

  it("warns of a worker at its CPU limit, and still exits with 0 [needs: root]", () =>
    withCpuLimit(cluster.workers[0]!.pid!, async () => {
      const worker = await client.processes.find("worker-1");
      const done = new AbortController();
      const load = (async () => {
        while (!done.signal.aborted) await client.processes.metrics(worker).catch(() => "");
      })();
      try {
        await eventually(
          "a warning",
          async () => {
            const { status: exitCode, stdout } = await weir(cluster.configPath, "status");
            assert.match(
              stdout,
              /warnings?:\n[^]*Worker 1 .* starved of CPU: .* throttled it in \d+%.*\n +Hint: Raise/,
            );
            return exitCode === 0;
          },
          waitMs,
        );
      } finally {
        done.abort();
        await load;
      }
    }));

  it("reports an upload that every election interrupts [needs: s3]", async () => {
    const { endpoint, accessKey, secretKey } = await s3Server();
    const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
    const s3 = new S3({ endpoint, credentials, region: "us-east-1", forcePathStyle: true });
    const Bucket = `slow-${randomUUID()}`;
    await s3.createBucket({ Bucket }).finally(() => s3.destroy());
    const tap = await S3Tap.start(endpoint);
    try {
      const options = { endpoint: tap.endpoint, accessKey, secretKey };
      await client.mounts.add("/s3", `s3://${Bucket}`, { options });
      const limits = { deadlineMs: waitMs, idempotent: true };
      const elect = () =>
        client.masters.call(masterApi.transferLeadership, { to: undefined }, limits);
      tap.beforeCall = async ({ method, path }) => {
        if (method !== "PUT" || !path.endsWith("/file")) return true;
        await elect().catch(() => undefined);
        return false;
      };
      await client.writeFile("/s3/file", Buffer.from("data"));
      await eventually(
        "the problem",
        async () => {
          const { problems } = await status();
          const stuck = problems.find(({ kind }) => kind === "stuckWriteback")!;
          assert.equal(stuck.examples[0]!.path, "/s3/file");
          return /\(\d+ failed attempts in \d+ s\)$/.test(stuck.examples[0]!.detail);
        },
        waitMs,
      );
    } finally {
      await tap.close();
    }
  });

  it("waits for masters that answer late, and calls only an exited one down", async () => {
    const { config, masters } = cluster;
    for (const master of masters) master.pause();
    const late = viewCluster(config);
    try {
      // This outlasts the first deadline of the view.
      const { problems } = await checkHealth(client.masters, config, 2000);
      assert.deepEqual(new Set(problems.map(({ kind }) => kind)), new Set(["unresponsiveMaster"]));
    } finally {
      for (const master of masters) master.resume();
    }
    assert.ok((await late).masters.some(({ isSlow }) => isSlow));

    await client.close();
    await masters[0]!.kill();
    await masters[1]!.kill();
    masters[2]!.pause();
    const { exitCode, masters: views, problems } = await status();
    assert.deepEqual(
      views.map(({ role }) => role),
      ["down", "down", "unresponsive"],
    );
    assert.deepEqual(
      [exitCode, ...problems.map(({ kind }) => kind)],
      [1, "noQuorum", "deadMaster", "deadMaster", "unresponsiveMaster"],
    );
  });
});
