import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { viewCluster } from "../../../src/client/monitoring/cluster-view.ts";
import { clusterStats, type StatsSample } from "../../../src/client/monitoring/stats.ts";
import { WeirClient } from "../../../src/client/client.ts";
import type { Config } from "../../../src/lib/config/config.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { trafficOf } from "../../../src/rpc/protocol/traffic.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { configOfUser } from "../../support/users.ts";
import { weir } from "../support/weir-command.ts";

const mebibyte = 1024 ** 2;
const content = randomBytes(8 * mebibyte);

/** Sums samples, with amounts of data in whole MiB. */
function totalsOf(samples: readonly StatsSample[]) {
  const sum = (of: (sample: StatsSample) => number, unit = mebibyte) =>
    Math.round(samples.reduce((total, sample) => total + of(sample), 0) / unit);
  return {
    read: sum((each) => each.readBytesPerSecond),
    hit: sum((each) => each.readBytesPerSecond * (each.cacheHitRate ?? 0)),
    shortCircuit: sum((each) => each.shortCircuitBytesPerSecond),
    written: sum((each) => each.writeBytesPerSecond),
    ufsRead: sum((each) => each.ufsReadBytesPerSecond),
    ufsWritten: sum((each) => each.ufsWriteBytesPerSecond),
    operations: sum((each) => each.metadataOpsPerSecond, 1),
  };
}

describe("Cluster statistics", () => {
  let cluster: LocalCluster;
  let admin: WeirClient;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-statistics-"));
    await mkdir(join(directory, "root"));
    for (const name of ["cold", "loaded"]) await writeFile(join(directory, "root", name), content);
    // An unplanned election would lose reports.
    const overrides = { master: { electionTicks: 75 } };
    cluster = await LocalCluster.start({ directory, workers: 2, overrides });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
  });

  after(async () => {
    await admin.close();
    await cluster.kill();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  /** Returns the traffic that `work` causes with a client that closes at once. */
  async function measure(work: (client: WeirClient) => Promise<unknown>, config?: Config) {
    const afterMs = Date.now() - 1000;
    const client = await WeirClient.connect({
      config: config ?? cluster.config,
      logger,
      name: "brief",
    });
    await work(client).finally(() => client.close());
    const endMs = Date.now() + 1000;
    return eventually("the samples", async () => {
      const { samples } = await clusterStats(admin.masters, { afterMs });
      return samples.some(({ timeMs }) => timeMs > endMs) && totalsOf(samples);
    });
  }

  it("counts a cold read as a miss", async () => {
    const { read, hit, ufsRead } = await measure((client) => buffer(client.readFile("/cold")));
    assert.deepEqual({ read, hit, ufsRead }, { read: 8, hit: 0, ufsRead: 8 });
  });

  it("counts short-circuit reads of cached and preloaded files as hits", async () => {
    const { read, hit, shortCircuit, ufsRead } = await measure(async (client) => {
      assert.equal((await weir(cluster.configPath, "fs", "load", "/loaded")).status, 0);
      for (const path of ["/cold", "/loaded"]) await buffer(client.readFile(path));
    });
    assert.deepEqual({ read, hit, ufsRead }, { read: 16, hit: 16, ufsRead: 8 });
    assert(shortCircuit > 0);
  });

  it("counts written and unpersisted bytes without their replicas", async () => {
    const { written, ufsWritten } = await measure(async (client) => {
      await client.writeFile("/kept", content, { writeType: "MUST_CACHE" });
      await client.writeFile("/through", content, { writeType: "CACHE_THROUGH" });
    });
    assert.deepEqual({ written, ufsWritten }, { written: 16, ufsWritten: 8 });
    assert.equal((await clusterStats(admin.masters)).unpersistedBytes, content.length);
  });

  it("counts on every master, and takes only a client's own counts from a user", async () => {
    const limits = { deadlineMs: 10_000 };
    const work = async ({ masters }: WeirClient) => {
      for (const master of masters.each) {
        const report = (count: number) =>
          master.call(
            masterApi.reportTraffic,
            { traffic: trafficOf(() => count), spanMs: 1 },
            limits,
          );
        await report(mebibyte);
        await assert.rejects(report(-1), { code: "InvalidArgument" });
        for (let n = 0; n < 10; n++) {
          await master.call(masterApi.resolve, { path: "/", consistency: "stale" }, limits);
        }
      }
    };
    const { read, ufsRead, operations } = await measure(
      work,
      await configOfUser(cluster, { uid: 15_004 }),
    );
    assert.deepEqual([read, ufsRead, Math.round(operations / 10)], [3, 0, 3]);
  });

  it("counts nothing for a worker's restart or an idle client", async () => {
    const totals = await measure(async () => {
      await cluster.workers[0]!.kill();
      cluster.workers[0]!.start();
      await cluster.workers[0]!.ready();
    });
    assert.deepEqual(totals, totalsOf([]));
  });

  it("keeps the history through a failover, and adds nothing to it", async () => {
    const before = totalsOf((await clusterStats(admin.masters)).samples);
    const { leader } = await viewCluster(cluster.config, 10_000);
    await cluster.masters.find(({ name }) => name === leader)!.kill();
    await measure(({ masters }) => clusterStats(masters, { deadlineMs: 30_000 }));
    assert.deepEqual(totalsOf((await clusterStats(admin.masters)).samples), before);
  });
});
