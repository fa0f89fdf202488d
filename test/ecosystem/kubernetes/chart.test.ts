/** Takes one installation through the procedures of docs/operations/kubernetes.md, in order. */
import assert from "node:assert/strict";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Cluster } from "../../../src/api/schemas/cluster.ts";
import { codeBlocks } from "../../support/page-commands.ts";
import { chart, run, until, waitMs } from "./support/cluster.ts";
import { arbitraryId, useNamespace } from "./support/namespace.ts";
import { imageValues, mergeValues, Release, smallValues, type Values } from "./support/release.ts";

const commands = (heading: string) => codeBlocks("operations/kubernetes.md", heading, "sh");

describe("the Helm chart [needs: kubernetes]", function () {
  const namespace = useNamespace(this, "chart");
  const release = new Release(namespace);
  /** The SHA-256 of every file that was written, by path. */
  const checksums = new Map<string, string>();
  let values: Values = {};
  let directory: string;

  async function editValues(...changes: readonly Values[]): Promise<void> {
    values = mergeValues(values, ...changes);
    await writeFile(join(directory, "values.yaml"), JSON.stringify(values));
  }

  /** Runs shell code from the guide against this test's namespace. */
  function follow(...blocks: readonly string[]): Promise<string> {
    const script = [`cd '${directory}'`, commands("Running commands")[0], ...blocks]
      .join("\n")
      .replaceAll("-n weir", `-n ${namespace.name}`)
      .replaceAll(" --create-namespace", "")
      .replaceAll("deploy/helm/weir", `'${chart}'`);
    return run(["timeout", `${(2 * waitMs) / 1000}`, "bash", "-euo", "pipefail", "-c", script]);
  }

  async function write(path: string, options: string): Promise<void> {
    const script = `head -c 1M /dev/urandom > file; weir fs put file ${path} ${options} >&2`;
    checksums.set(path, await release.shell(`${script}; sha256sum < file`));
  }

  async function assertIntact(): Promise<void> {
    for (const [path, checksum] of checksums) {
      assert.equal(await release.shell(`weir fs cat ${path} | sha256sum`), checksum, path);
    }
  }

  /** Waits until all pods are ready and `weir status` reports no problem. */
  async function healthy(): Promise<Cluster> {
    await release.ready();
    return until("a cluster without problems", () => release.json<Cluster>("status"));
  }

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-chart-"));
    namespace.defer(() => rm(directory, { recursive: true }));
    namespace.defer(() => release.uninstall());
    await editValues(smallValues, imageValues(), {
      podSecurityContext: { runAsUser: arbitraryId, runAsGroup: 0, fsGroup: arbitraryId },
      master: { replicas: 3 },
      worker: { replicas: 2, extraTiers: [{ medium: "HDD", size: "1Gi" }] },
      gateway: { replicas: 1 },
      // Fewer heartbeats, because all pods may share a few cores.
      config: { master: { tickMs: 100 } },
    });
    await follow(...commands("Installing"));
  });

  it("runs at the restricted level with an arbitrary uid, and no container crashes", async () => {
    const { masters, workers } = await healthy();
    assert.deepEqual([masters.length, workers.length], [3, 2]);
    const nodes = (await namespace.pods(release.selector("worker"))).map(
      ({ spec }) => spec!.nodeName,
    );
    assert.deepEqual(new Set(workers.map(({ host }) => host)), new Set(nodes));
    assert.match(await follow(commands("Running commands")[1]!), /^hello$/m);
    await write("/persisted", "--write-type THROUGH");
    const stored = "sha256sum < /var/lib/weir/root/persisted";
    assert.equal(await namespace.shell("weir-worker-0", stored), checksums.get("/persisted"));
    for (const { metadata, status } of await namespace.pods()) {
      assert.equal(status!.containerStatuses![0]!.restartCount, 0, metadata!.name);
    }
  });

  it("serves the dashboard, and metrics only with the token, under verified names", async () => {
    const curl = "curl -sS -o /dev/null -w '%{http_code} ' --cacert /etc/weir/certs/ca.crt";
    const url = (name: string, port: number) =>
      `https://weir-${name}.${namespace.name}.svc:${port}`;
    const script = `
      ${curl} ${url("gateway", 19999)}/
      for url in ${url("master", 19300)} ${url("worker", 19310)} ${url("gateway", 19999)}; do
        ${curl} $url/metrics
        ${curl} $url/metrics --oauth2-bearer "$(cat /etc/weir/metrics/token)"
      done`;
    assert.equal(await namespace.shell("weir-master-0", script), `200 ${"401 200 ".repeat(3)}`);
  });

  it("refuses upgrades that endanger data", async () => {
    const upgrade = (setting: string) =>
      follow(`${commands("Upgrading")[0]!.trim()} --set ${setting}`);
    await assert.rejects(upgrade("worker.replicas=1"), /Drain workers/);
    await assert.rejects(upgrade("master.replicas=1"), /needs manual steps/);
    await assert.rejects(upgrade("root.uri=s3://other"), /cannot be changed/);
    await assert.rejects(upgrade("root.volume.existingClaim=other"), /copy them first/);
  });

  it("keeps an unpersisted file with one replica readable while every pod is replaced", async () => {
    await write("/sole", "--write-type MUST_CACHE --write-replicas 1");
    const { token } = await release.json<{ token: string }>("dashboard");
    const url = "https://weir-gateway:19999/api/v1/files/content?path=/sole";
    const read = `curl -fsS --insecure --oauth2-bearer ${token} '${url}' | sha256sum`;
    const old = await namespace.pods("app.kubernetes.io/component!=credentials");
    await namespace.startPod("reader");
    await editValues({
      cluster: { minReadySeconds: 5 },
      config: { client: { operationTimeoutMs: 60_000 } },
    });
    const [results] = await Promise.all([
      namespace.shell("reader", `until [ -e /tmp/done ]; do ${read}; sleep 1; done | uniq`),
      follow(...commands("Upgrading")).finally(() => namespace.shell("reader", "touch /tmp/done")),
    ]);
    assert.equal(results, checksums.get("/sole"));
    await until("the end of all old pods", async () => {
      const uids = (await namespace.pods()).map(({ metadata }) => metadata!.uid);
      return old.every(({ metadata }) => !uids.includes(metadata!.uid));
    });
  });

  it("recovers data that was only in memory when it is installed again", async () => {
    const { id } = await healthy();
    assert.ok(id);
    await write("/dirty", "--write-type MUST_CACHE");
    await follow(...commands("Uninstalling"));
    assert.deepEqual(await namespace.pods(release.selector("worker")), []);
    await follow(...commands("Installing"));
    assert.equal((await healthy()).id, id);
    await assertIntact();
  });

  it("replaces a master that has lost its volume", async () => {
    await follow(...commands("Replacing a lost volume"));
    assert.equal((await healthy()).masters.length, 3);
  });

  it("does not initialize again when all masters have lost their volumes", async () => {
    await follow(commands("Backups")[1]!, "weir user add later --ids 2000:2000");
    await release.loseMasters();
    // The upgrade creates the Job again.
    await follow("helm upgrade weir deploy/helm/weir -n weir -f values.yaml");
    await release.assertUninitialized();
  });

  it("restores a backup", async () => {
    const id = await namespace.kubectl(
      "get",
      "configmap/weir-initialized",
      "-o=jsonpath={.data.*}",
    );
    await follow(...commands("Restoring with Helm"));
    assert.equal((await healthy()).id, id);
    assert.doesNotMatch(await release.weir("user", "ls"), /later/);
    await assertIntact();
  });

  it("removes a drained worker", async () => {
    await follow(commands("Scaling")[0]!);
    assert.equal((await release.json<unknown[]>("workers", "ls")).length, 1);
    await assertIntact();
  });
});
