import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import type * as Rest from "../../../src/api/schemas/processes.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import type { Registration } from "../../../src/rpc/protocol/process-api.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import { type Credentials, loadCredentials } from "../../../src/security/tls/credentials.ts";
import { eventually } from "../../support/eventually.ts";
import { startGateway, type TestGateway } from "../../support/gateway.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { configOfUser } from "../../support/users.ts";
import { weir, weirIn } from "../support/weir-command.ts";

const eachKind = ["master-1", "worker", "gateway", "mount"];

describe("Process diagnostics [needs: fuse]", () => {
  let cluster: LocalCluster;
  let gateway: TestGateway;
  let mount: ControlledProcess;
  let admin: WeirClient;
  let user: Credentials;

  async function get<T>(path: string, token?: string): Promise<T> {
    const response = await gateway.fetch(`/api/v1${path}`, { token });
    assert.equal(response.status, 200, await response.clone().text());
    return (await response.json()) as T;
  }

  const countUp = async () => (await admin.processes.list()).filter(({ isUp }) => isUp).length;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-processes-"));
    const beside = (each: LocalCluster) => [(mount = each.process("fuse", "fuse", []))];
    cluster = await LocalCluster.start({ directory, workers: 1, beside });
    gateway = await startGateway(cluster);
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
    user = loadCredentials(await configOfUser(cluster, { uid: 15_003 }), "admin")!;
    await eventually("all processes", async () => (await countUp()) === 6);
  });

  after(async () => {
    await Promise.all([admin.close(), mount.stop(), gateway.stop()]);
    await cluster.kill();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  it("describes each kind of process", async () => {
    const infos = await Promise.all(
      eachKind.map((id) => get<Rest.ProcessInfo>(`/processes/${id}`)),
    );
    assert.equal(new Set(infos.map(({ pid }) => pid)).size, 4);
    assert.deepEqual(
      infos.map(({ disks }) => disks.filter((disk) => disk.freeBytes > 0).length),
      [1, 3, 0, 0],
    );
    for (const id of eachKind) {
      const { settings } = await get<Rest.ProcessConfig>(`/processes/${id}/config`);
      assert.equal(settings.find(({ key }) => key === "clusterName")?.value, "weir");
      const metrics = await gateway.fetch(`/api/v1/processes/${id}/metrics`);
      assert.match(
        await metrics.text(),
        new RegExp(`^weir_build_info.role="${id.split("-")[0]!}"`, "m"),
      );
    }
  });

  it("changes log levels, and audits only the changes", async () => {
    for (const id of eachKind) {
      const { cursor } = await get<Rest.LogPage>(`/processes/${id}/logs`);
      const request = { method: "PUT", json: { level: "debug" } };
      assert.equal((await gateway.fetch(`/api/v1/processes/${id}/log-level`, request)).status, 200);
      const { records } = await get<Rest.LogPage>(`/processes/${id}/logs?after=${cursor}`);
      assert(records.some(({ fields }) => fields["to"] === "debug"));
      assert.match((await weir(cluster.configPath, "logs", id, "--level")).stdout, /: debug\n$/);
    }
    await eventually("the audit records", async () => {
      const { records } = await get<Rest.AuditTail>("/audit");
      assert.deepEqual(
        records
          .filter(({ principal }) => principal === "admin-0")
          .map(({ operation, target }) => [operation, (target as { level: string }).level]),
        eachKind.map(() => ["setLogLevel", "debug"]),
      );
      return true;
    });
  });

  it("lets an ordinary user list processes, but not inspect them", async () => {
    const token = user.token();
    const { processes } = await get<Rest.ProcessList>("/processes", token);
    assert.deepEqual(
      processes.slice(4).map(({ address }) => address),
      [gateway.url, ""],
    );
    for (const id of eachKind) {
      const base = `/api/v1/processes/${id}`;
      const reads = [base, `${base}/config`, `${base}/logs`, `${base}/metrics`];
      for (const path of [...reads, `/api/v1/audit?process=${id}`]) {
        assert.equal((await gateway.fetch(path, { token })).status, 403, path);
      }
      const request = { method: "PUT", json: { level: "error" }, token };
      assert.equal((await gateway.fetch(`${base}/log-level`, request)).status, 403);
    }
  });

  it("refuses fake registrations", async () => {
    const register = (credentials: Credentials | undefined, fields: Partial<Registration>) => {
      const master = RpcClient.at(admin.masters.leader.address, { credentials, logger });
      const fake = { host: "fake", address: "http://fake", metricsUrl: "http://fake" };
      const registration = { kind: "gateway" as const, ...fake, ...fields };
      return master
        .call(masterApi.pollRelay, { registration, results: [] }, { deadlineMs: 10_000 })
        .finally(() => master.close());
    };
    await assert.rejects(register(user, {}), { code: "NotPermitted" });
    await assert.rejects(register(user, { kind: "mount" }), { code: "NotPermitted" });
    await assert.rejects(register(cluster.credentials("mount"), {}), { code: "NotPermitted" });
    await assert.rejects(register(cluster.credentials("gateway"), { address: "data:,x" }), {
      code: "InvalidArgument",
    });
  });

  it("names the candidates for an unknown or ambiguous process", async () => {
    const errorOf = async (id: string) => (await weir(cluster.configPath, "logs", id)).stderr;
    assert.match(await errorOf("nats"), /the cluster has master-1, .* mount-/);
    assert.match(await errorOf("master"), /any of master-1, master-2, master-3/);
  });

  it("lists scrape targets that answer", async () => {
    const groups = await get<Rest.ScrapeTargets>("/prometheus/targets", user.token());
    assert.equal(groups.length, 6);
    for (const { targets, labels } of groups) {
      const response = await fetch(`${labels["__scheme__"]!}://${targets[0]!}/metrics`);
      assert((await response.text()).includes(`role="${labels["job"]!.replace("weir-", "")}"`));
    }
  });

  it("follows a log through a restart", async () => {
    const stop = new AbortController();
    let shown = "";
    const following = weirIn(
      { stdout: { write: (data) => (shown += data.toString()) }, interruption: () => stop.signal },
      ["logs", "worker", "--follow", "--config", cluster.configPath],
    );
    try {
      await eventually("the old lines", () => shown.includes('to="debug"'));
      await cluster.workers[0]!.kill();
      cluster.workers[0]!.start();
      await cluster.workers[0]!.ready();
      await eventually("the new port", () => admin.processes.info("worker"));
      await weir(cluster.configPath, "logs", "worker", "--level", "warn");
      await eventually("the new line", () => shown.includes('to="warn"'));
    } finally {
      stop.abort();
    }
    assert.equal((await following).status, 0);
    assert.equal(shown.match(/log level changed/g)?.length, 2);
  });

  it("forgets a mount that has stopped", async () => {
    await mount.stop();
    await eventually("its removal", async () => (await admin.processes.list()).length === 5);
  });

  it("works without a quorum, and keeps dead masters as scrape targets", async () => {
    await Promise.all(cluster.masters.slice(0, 2).map((each) => each.kill()));
    await eventually(
      "no quorum",
      async () => !(await get<{ hasQuorum: boolean }>("/whoami")).hasQuorum,
    );
    assert.equal(await countUp(), 3);
    for (const id of ["master-3", "worker", "gateway"]) await get(`/processes/${id}/logs`);
    assert.equal((await gateway.fetch("/api/v1/processes/master-1")).status, 503);
    assert.deepEqual((await get<Rest.AuditTail>("/audit")).unreachable, ["master-1", "master-2"]);
    assert.equal((await get<Rest.ScrapeTargets>("/prometheus/targets")).length, 5);
    await cluster.masters[2]!.kill();
    assert.equal((await get<Rest.ProcessList>("/processes")).processes.length, 3);
    assert.equal((await gateway.fetch("/api/v1/prometheus/targets")).status, 503);
  });
});
