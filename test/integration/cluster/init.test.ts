/** `weir cluster init`, and masters that wait for it. */
import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Initialized } from "../../../src/client/procedures/initialize.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { MasterConnection } from "../../../src/rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../support/eventually.ts";
import { weir, weirJson } from "../support/weir-command.ts";
import { MasterCluster } from "../support/master-cluster.ts";

describe("empty masters", function () {
  this.timeout(120_000);
  this.bail(true);
  let cluster: MasterCluster;
  let clusterId: string;
  const init = (...args: string[]) => weir(cluster.configPath, "cluster", "init", ...args);
  const initialized = (...args: string[]) =>
    weirJson<Initialized>(cluster.configPath, "cluster", "init", ...args);
  const local = (name: string) => join(cluster.directory, name);

  async function loseDisks(...places: number[]): Promise<void> {
    for (const place of places) await cluster.masters[place]!.kill();
    for (const place of places) await rm(cluster.dataDir(place), { recursive: true });
  }

  async function assertUninitialized(place: number): Promise<void> {
    const advice = /uninitialized[^]*weir cluster init.*weir cluster replace.*weir backup restore/;
    await eventually("the advice", async () => advice.test(await cluster.masters[place]!.log()));
    const { status, stdout } = await weir(cluster.configPath, "status");
    assert.equal(status, 1);
    assert.match(stdout, advice);
    assert.match(stdout, /master-2 +\S+ +uninitialized/);
    const clock = systemClock;
    const limits = { operationTimeoutMs: 2000, limitMs: Infinity, leaderlessAtMs: -Infinity };
    const connection = new MasterConnection({
      masters: cluster.addresses,
      credentials: cluster.credentials(),
      outages: { ...limits, clock, workers: async () => [] },
      clock,
      logger: silentLogger,
    });
    // The call does not wait for an outage to end, because there never was a cluster.
    const options = { deadlineMs: 2000, idempotent: true };
    const call = connection.call(masterApi.openSession, { clientName: "x" }, options);
    await assert.rejects(call, { message: advice }).finally(() => connection.close());
  }

  before(async () => {
    cluster = await MasterCluster.prepare(await mkdtemp(join(tmpdir(), "weir-init-")));
  });

  after(() => cluster.close());

  it("are not initialized while one is missing, nor by a worker", async () => {
    for (const each of cluster.masters.slice(0, 2)) each.start();
    for (const each of cluster.masters.slice(0, 2)) await each.ready();
    const { status, stderr } = await init("--timeout", "100ms");
    assert.equal(status, 69);
    assert.match(stderr, /Cannot initialize the cluster: waited .* for master-3 to start/);
    const worker = cluster.connect("worker");
    const call = worker.call(masterApi.initCluster, {}, { deadlineMs: 10_000, idempotent: true });
    await assert.rejects(call, { code: "NotPermitted" }).finally(() => worker.close());
  });

  it("form one cluster, however often they are asked", async () => {
    const asked = Promise.all([initialized(), initialized()]);
    await cluster.startAll();
    const results = [...(await asked), await initialized("--record", local("record"))];
    clusterId = results[0]!.clusterId;
    assert.match(clusterId, /^[0-9a-f-]{36}$/);
    assert.deepEqual(results.map((each) => each.isNew).sort(), [false, false, true]);
    for (const each of results) assert.equal(each.clusterId, clusterId);
    await weirJson(cluster.configPath, "backup", "create", local("backup"));
  });

  it("are not initialized beside a master that has data", async () => {
    await loseDisks(0, 1);
    for (const name of ["master-1", "master-2"]) await cluster.startEmpty(name);
    const { status, stderr } = await init();
    assert.equal(status, 3);
    assert.match(stderr, /already data on master-3\. To bring in master-1, master-2, run weir/);
  });

  it("wait after the loss of all disks, and say what to do", async () => {
    await loseDisks(0, 1, 2);
    await cluster.startAll();
    await assertUninitialized(2);
    const { status, stderr } = await init("--record", local("record"));
    assert.equal(status, 2);
    assert.match(stderr, new RegExp(`Cannot find the cluster ${clusterId}.*weir backup restore`));
  });

  it("can be restored into, once they are stopped", async () => {
    const target = ["--name", "master-1", "--data-dir", cluster.dataDir(0)];
    const restore = () => weir(cluster.configPath, "backup", "restore", local("backup"), ...target);
    assert.match((await restore()).stderr, /stop its master/);
    await cluster.masters[0]!.kill();
    const { status, stderr } = await restore();
    assert.equal(status, 0, stderr);
    await cluster.startAll();
    assert.deepEqual(await initialized("--record", local("record")), { clusterId, isNew: false });
  });

  it("form another cluster if they are asked to", async () => {
    await loseDisks(0);
    await cluster.startAll();
    const again = await initialized();
    assert.ok(again.isNew && again.clusterId !== clusterId);
  });
});
