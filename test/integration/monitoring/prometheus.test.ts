/** Tests the metrics, the health checks and deploy/monitoring/ on a real cluster and Prometheus. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parse } from "yaml";
import { metricsEnvironments } from "../../../src/cli/start/ports.ts";
import { mountedAt } from "../../../src/fuse/mount-point.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { requestRestart } from "../../../src/lib/os/mount-control.ts";
import { catalog, runtimeMetrics } from "../../../src/metrics/catalog.ts";
import { issueFiles } from "../../../src/security/tls/authority.ts";
import { eventually } from "../../support/eventually.ts";
import { freePorts } from "../../support/free-ports.ts";
import { startGateway, type TestGateway } from "../../support/gateway.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { holdNatsDown } from "../../support/worker-nats.ts";
import {
  monitoringDirectory,
  type Prometheus,
  startPrometheus,
} from "../../support/servers/prometheus.ts";

interface Rules {
  groups: {
    rules: { alert: string; expr: string; annotations: { runbook: string }; health?: string }[];
  }[];
}

const shipped = (name: string) => readFileSync(join(monitoringDirectory, name), "utf8");
const rules = (parse(shipped("alerts.yml")) as Rules).groups.flatMap((group) => group.rules);
const panelQueries = (
  JSON.parse(shipped("grafana.json")) as { panels: { targets?: { expr: string }[] }[] }
).panels
  .flatMap(({ targets = [] }) => targets)
  .map(({ expr }) => expr.replaceAll("$cluster", "weir").replaceAll("$__rate_interval", "5m"));

function promtool(args: readonly string[], input = ""): void {
  execFileSync("promtool", args, { input, stdio: "pipe", encoding: "utf8" });
}

describe("deploy/monitoring [needs: prometheus]", () => {
  it("passes promtool's checks and rule tests", () => {
    promtool(["check", "config", "--lint-fatal", join(monitoringDirectory, "prometheus.yml")]);
    promtool(["test", "rules", join(import.meta.dirname, "alerts.test.yml")]);
  });

  it("has a runbook for each alert", () => {
    const page = "docs/operations/troubleshooting.md";
    const documented = shipped(`../../${page}`)
      .split(/^#+ /m)
      .flatMap((section) => {
        const anchor = section.split("\n")[0]!.toLowerCase().replaceAll(" ", "-");
        const alerts = section.match(/(?<=`)Weir\w+/g) ?? [];
        return alerts.map((alert) => `${alert} ${page}#${anchor}`);
      });
    assert.deepEqual(
      documented.sort(),
      rules.map(({ alert, annotations }) => `${alert} ${annotations.runbook}`).sort(),
    );
  });

  it("scrapes the default ports of weir start", async () => {
    const config = loadConfig({});
    const names = { master: ["a", "b", "c"], worker: ["d", "e"], mount: ["f"] };
    const environments = await metricsEnvironments(config, names, "default");
    assert.deepEqual(shipped("prometheus.yml").match(/(?<=127.0.0.1:)\d+/g), [
      ...[...environments.values()].flatMap((each) => Object.values(each)),
      String(config.gateway.port),
    ]);
  });
});

// The tests run in order, and the later ones take the cluster down step by step.
describe("a monitored cluster [needs: prometheus] [needs: fuse]", function () {
  this.timeout(120_000);
  const token = randomBytes(16).toString("hex");
  const names = ["master-1", "master-2", "master-3", "worker-1", "fuse"];
  const ports = new Map<string, string>();
  let directory: string;
  let cluster: LocalCluster;
  let mount: ControlledProcess;
  let gateway: TestGateway;
  let prometheus: Prometheus;

  async function get(name: string, path: string): Promise<string> {
    const headers = path === "/metrics" ? { authorization: `Bearer ${token}` } : {};
    const response = await fetch(`http://127.0.0.1:${ports.get(name)!}${path}`, { headers });
    return response.ok ? await response.text() : `${response.status} ${await response.text()}`;
  }

  const untilReadiness = (name: string, expected: RegExp) =>
    eventually(`the readiness of ${name}`, async () => {
      assert.match(await get(name, "/readyz"), expected);
      return true;
    });
  const untilTrue = (query: string) =>
    eventually(query, async () => (await prometheus.query(query)).length > 0);
  const untilAlert = (alert: string) =>
    eventually(alert, async () => (await prometheus.alerts()).find(({ name }) => name === alert));

  function issue(role: "master" | "worker" | "mount", lifetimeMs?: number) {
    const { certsDir } = cluster.config.security;
    const request = { clusterName: "weir", role, hosts: ["127.0.0.1"], lifetimeMs };
    return issueFiles({ caDir: certsDir, out: certsDir }, request);
  }

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-monitoring-"));
    const tokenFile = join(directory, "token");
    await writeFile(tokenFile, token);
    for (const name of names) ports.set(name, String((await freePorts(1))[0]));
    cluster = await LocalCluster.start({
      directory,
      workers: 1,
      startTimeoutMs: 60_000,
      overrides: { master: { workerTimeoutMs: 5000, electionTicks: 50 } },
      environmentOf: (name) => {
        if (name === "gateway") return {};
        const port = Number(ports.get(name));
        const own = { masterPort: port, workerPort: port, mountPort: port };
        return { WEIR_METRICS: JSON.stringify({ host: "0.0.0.0", tokenFile, ...own }) };
      },
    });
    await writeFile(join(directory, "root/confidential-cold"), Buffer.alloc(300_000));
    for (const role of ["master", "worker", "mount"] as const) await issue(role);
    mount = cluster.process("fuse", "fuse", []);
    mount.start();
    gateway = await startGateway(cluster);
    ports.set("gateway", new URL(gateway.url).port);
    await mount.ready(60_000);
    prometheus = await startPrometheus(cluster, {
      mounts: [mount],
      gatewayUrls: [gateway.url],
      scrapeConfig: {
        scheme: "https",
        tls_config: { ca_file: join(directory, "certs/ca.crt") },
        authorization: { credentials_file: tokenFile },
      },
    });
    await writeFile(join(directory, "mnt/confidential-new"), Buffer.alloc(500_000, 1));
    await readFile(join(directory, "mnt/confidential-cold"));
    for (const path of ["whoami?confidential", "confidential", "files/confidential"]) {
      await (await gateway.fetch(`/api/v1/${path}`)).text();
    }
  });

  after(async () => {
    await Promise.all([prometheus?.stop(), gateway?.stop(), mount?.kill()]);
    const mountPoint = join(directory, "mnt");
    if ((await mountedAt(mountPoint)) !== undefined) await unmount(mountPoint, { lazy: true });
    await cluster?.kill();
    await rm(directory, { recursive: true, force: true });
  });

  it("counts the bytes that a program read and wrote", async () => {
    for (const name of [
      "fuse_written",
      "worker_written",
      "cluster_written",
      "cluster_ufs_written",
    ]) {
      await untilTrue(`sum(weir_${name}_bytes_total) == 500000`);
    }
    for (const name of ["fuse_read", "worker_loaded", "cluster_read", "cluster_cache_miss"]) {
      await untilTrue(`sum(weir_${name}_bytes_total) == 300000`);
    }
  });

  it("is ready, and serves metrics that promtool accepts and that name no file", async () => {
    for (const name of ports.keys()) {
      await untilReadiness(name, /^ok/);
      const text = await get(name, "/metrics");
      promtool(["check", "metrics"], text);
      assert.doesNotMatch(text, /confidential|weir-monitoring-/);
    }
  });

  it("exports every metric that the reference, the rules and the panels name", async () => {
    const documented = Object.entries(catalog).map(([name, { type }]) =>
      type === "histogram" ? `${name}_sum > 0` : name,
    );
    const runtime = runtimeMetrics.map((name) => `${name} or ${name}_count`);
    const expressions = [...rules.map(({ expr }) => expr), ...panelQueries].join("\n");
    const selectors = expressions.match(/\b(weir|process|nodejs)_\w+(\{[^}]*\})?/g)!;
    for (const query of new Set([...documented, ...runtime, ...selectors])) await untilTrue(query);
  });

  it("has data for every panel, and evaluates every rule without an alert", async () => {
    // The panel of problems hides the kinds that do not occur.
    for (const query of panelQueries) await untilTrue(query.replace(/ > 0$/, ""));
    const { groups } = await prometheus.api<Rules>("rules");
    const health = groups.flatMap((group) => group.rules).map((rule) => rule.health);
    assert.deepEqual(
      health,
      rules.map(() => "ok"),
    );
    // These depend on the speed of this machine, and on what else uses its disk.
    const ofMachine = /SlowJournal|FillingUp|FrequentElections|CpuStarved/;
    await eventually("no alerts", async () => {
      assert.deepEqual(
        (await prometheus.alerts()).filter(({ name }) => !ofMachine.test(name)),
        [],
      );
      return true;
    });
  });

  it("keeps a mount's port when its process is replaced [needs: root]", async () => {
    const mounted = (await mountedAt(join(directory, "mnt")))!;
    assert("pid" in (await requestRestart(mounted)));
    await untilReadiness("fuse", /^ok/);
  });

  it("alerts on an expiring certificate", async () => {
    await issue("worker", 600_000);
    const { annotations } = await untilAlert("WeirCertificateExpiring");
    assert.match(annotations["summary"]!, /worker-1 .* 2\d{3}-/);
  });

  it("alerts on a dead master, while the others stay ready", async () => {
    await cluster.masters[2]!.kill();
    await untilTrue('ALERTS{alertname="WeirMasterDown",member="master-3"}');
    for (const name of ["master-1", "master-2"]) await untilReadiness(name, /^ok/);
  });

  it("says that a worker cannot reach NATS, and alerts when all workers are lost", async () => {
    await holdNatsDown(cluster.workers[0]!);
    await untilReadiness("worker-1", /^503 .*NATS/);
    cluster.workers[0]!.pause();
    await untilAlert("WeirNoWorkers").finally(() => cluster.workers[0]!.resume());
  });

  it("stays live without a quorum, says why it is not ready, and alerts", async () => {
    await cluster.masters[1]!.kill();
    for (const name of ["master-1", "worker-1", "fuse", "gateway"]) {
      await untilReadiness(name, /^503 not ready: .*(leader|quorum)/);
      assert.equal(await get(name, "/livez"), "ok\n");
      assert.match(await get(name, "/metrics"), /^weir_ready 0$/m);
    }
    await untilAlert("WeirNoQuorum");
  });

  it("is live while a start waits for the quorum, and ready once that is back", async () => {
    await cluster.workers[0]!.kill();
    cluster.workers[0]!.start();
    await untilReadiness("worker-1", /^503 .*register/);
    assert.equal(await get("worker-1", "/livez"), "ok\n");
    for (const each of cluster.masters.slice(1)) each.start();
    for (const name of ports.keys()) await untilReadiness(name, /^ok/);
  });
});
