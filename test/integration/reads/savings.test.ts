import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import type { CacheSavings } from "../../../src/api/schemas/mounts.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { startGateway, type TestGateway } from "../../support/gateway.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { keyOf, SyntheticBucket } from "../../support/servers/synthetic-bucket.ts";
import { configOfUser } from "../../support/users.ts";
import { leaderOf } from "../support/kill-leader.ts";
import { weir, weirIn, weirJson } from "../support/weir-command.ts";

type Row = CacheSavings["mounts"][number];

describe("Cache savings", function () {
  this.timeout(180_000);
  const set = { files: 3, perDirectory: 1, fileBytes: 3_000_000 };
  const setBytes = set.files * set.fileBytes;
  let cluster: LocalCluster;
  let bucket: SyntheticBucket;
  let gateway: TestGateway;
  let local: WeirClient;
  let remote: WeirClient;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-savings-"));
    bucket = await SyntheticBucket.start();
    // An unplanned election would lose the sums that no follower has copied yet.
    const overrides = { master: { electionTicks: 75 } };
    cluster = await LocalCluster.start({ directory, overrides, startTimeoutMs: 60_000 });
    gateway = await startGateway(cluster);
    const connect = (shortCircuit: boolean) => {
      const config = { ...cluster.config, client: { ...cluster.config.client, shortCircuit } };
      return WeirClient.connect({ config, logger: silentLogger, name: "test" });
    };
    [local, remote] = await Promise.all([connect(true), connect(false)]);
    const settings = { options: bucket.mountOptions, readOnly: true };
    await local.mounts.add("/read", `s3://${bucket.add(set)}`, settings);
    await local.mounts.add("/loaded", `s3://${bucket.add(set)}`, { ...settings, shared: false });
    // Before it is mounted, a bucket is checked.
    bucket.takeCounts();
  });

  after(async () => {
    await Promise.all([local?.close(), remote?.close(), gateway?.stop(), bucket.close()]);
    await cluster.close();
    await rm(cluster.directory, { recursive: true });
  });

  const savings = () => weirJson<CacheSavings>(cluster.configPath, "fs", "savings");

  async function shows(path: string, expected: Partial<Row>): Promise<void> {
    const matches = async () => {
      const row = (await savings()).mounts.find((each) => each.path === path);
      assert.deepEqual(row, { ...row, ...expected });
      return true;
    };
    await eventually(`the savings of ${path}`, matches, 60_000);
  }

  it("are the remote and short-circuit reads minus what the bucket has served", async () => {
    for (const client of [remote, remote, local, local]) {
      for (let file = 0; file < set.files; file++)
        await buffer(client.readFile(`/read/${keyOf(set, file)}`));
    }
    assert.ok(local.inodes.readBytes.local > 0);
    const { bytes, get, head, list } = bucket.takeCounts();
    assert.ok(head + list > 0);
    await shows("/read", {
      readBytes: 4 * setBytes,
      fetchedBytes: bytes,
      savedBytes: 4 * setBytes - bytes,
      readRequests: 4 * set.files,
      fetchRequests: get,
      requests: { get, head, list, put: 0, delete: 0 },
      savedRequests: Math.max(0, 4 * set.files - get - head - list),
    });
  });

  it("are not negative after a load, and leave out copies between workers", async () => {
    await weirJson(cluster.configPath, "fs", "load", "/loaded", "--replicas", "2");
    const { bytes } = bucket.takeCounts();
    assert.equal(bytes, setBytes);
    await shows("/loaded", { readBytes: 0, fetchedBytes: bytes, savedBytes: 0, savedRequests: 0 });
    const { stdout } = await weir(cluster.configPath, "fs", "savings");
    assert.match(stdout, /\/loaded +0 B +9.00 MB +0 B/);
  });

  it("count the reads of written data only if the UFS has it", async () => {
    await local.writeFile("/scratch", Buffer.alloc(500), { writeType: "MUST_CACHE" });
    await local.writeFile("/stored", Buffer.alloc(70), { writeType: "CACHE_THROUGH" });
    for (const path of ["/scratch", "/stored"]) await buffer(remote.readFile(path));
    await shows("/", { readBytes: 70, savedBytes: 70, readRequests: 1 });
    assert.ok((await savings()).mounts[0]!.requests.put > 0);
  });

  it("include the inputs of jobs", async () => {
    const files = ["--in", `/loaded/${keyOf(set, 0)}`, "--out", "/copy"];
    const { status, stderr } = await weirIn({}, [
      "run",
      "--config",
      cluster.configPath,
      ...files,
      "--",
      "cp",
      "{in}",
      "{out}",
    ]);
    assert.equal(status, 0, stderr);
    await shows("/loaded", { readBytes: set.fileBytes, readRequests: 1 });
  });

  it("are the same in the REST API and the metrics, and hide private mounts", async () => {
    const fetchAs = async (token?: string) =>
      (await (await gateway.fetch("/api/v1/mounts/savings", { token })).json()) as CacheSavings;
    // The root UFS may still get requests.
    assert.deepEqual((await fetchAs()).mounts.slice(1), (await savings()).mounts.slice(1));
    const { mounts } = await fetchAs((await configOfUser(cluster, { uid: 4321 })).security.token);
    assert.deepEqual(
      mounts.map(({ path }) => path),
      ["/", "/read"],
    );
    let sum = 0;
    for (const { name } of cluster.masters) {
      const text = await local.processes.metrics(name);
      assert.doesNotMatch(text, /\/loaded/);
      const series = `weir_cluster_mount_read_bytes_total{mount_id="${mounts[1]!.id}"} `;
      sum += Number.parseInt(text.split(series)[1]!, 10);
    }
    assert.equal(sum, 4 * setBytes);
  });

  it("survive the loss of the leader", async () => {
    const { sinceMs } = await savings();
    await (await leaderOf(cluster)).kill();
    await shows("/read", { readBytes: 4 * setBytes });
    assert.equal((await savings()).sinceMs, sinceMs);
  });
});
