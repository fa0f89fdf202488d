/** Tests how the chart renders and rejects values. Nothing is installed. */
import assert from "node:assert/strict";
import type {
  KubernetesObject,
  V1ConfigMap,
  V1NetworkPolicy,
  V1StatefulSet,
} from "@kubernetes/client-node";
import { parse, parseAllDocuments } from "yaml";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { codeBlocks } from "../../support/page-commands.ts";
import { chart, run, waitMs } from "./support/cluster.ts";
import { mergeValues, type Values } from "./support/release.ts";

async function render(values: Values, args: readonly string[] = [], release = "weir") {
  const command = ["helm", "template", release, chart, "--values=-", ...args];
  const root = { volume: { storageClass: "nfs" } };
  const text = await run(command, JSON.stringify(mergeValues({ root }, values)));
  const objects = parseAllDocuments(text).map((each) => each.toJS() as KubernetesObject | null);
  const find = (kind: string, name: string) =>
    objects.find((each) => each?.kind === kind && each.metadata!.name === `${release}-${name}`);
  const settings = (find("ConfigMap", "config") as V1ConfigMap).data!["weir.yaml"]!;
  return {
    text,
    find,
    config: loadConfig({ file: { path: "weir.yaml", text: settings } }),
    pod: (name: string) => (find("StatefulSet", name) as V1StatefulSet).spec!.template,
  };
}

describe("the chart's values [needs: kubernetes]", function () {
  this.timeout(waitMs);

  it("have no single point of failure by default, and render the same every time", async () => {
    const { text, find, config, pod } = await render({});
    assert.equal(config.masters.length, 3);
    for (const name of ["master", "worker"]) {
      assert.ok(find("PodDisruptionBudget", name), name);
      assert.ok(pod(name).spec!.affinity!.podAntiAffinity, name);
    }
    assert.equal((await render({})).text, text);
  });

  it("give the proxy to masters and workers, and keep its credentials in a Secret", async () => {
    const example = parse(codeBlocks("operations/proxy.md", "Kubernetes")[0]!) as Values;
    const { pod, find } = await render(
      mergeValues(example, { proxy: { existingSecret: "login", caConfigMap: "company" } }),
    );
    for (const { spec } of [pod("master"), pod("worker")]) {
      const { env, envFrom } = spec!.containers[0]!;
      assert.deepEqual(
        env!.filter(({ name }) => /PROXY|CA_CERTS/.test(name)),
        [
          { name: "HTTPS_PROXY", value: "http://proxy.example.com:3128" },
          { name: "NODE_EXTRA_CA_CERTS", value: "/etc/weir/proxy/ca.crt" },
          { name: "NO_PROXY", value: ".corp.example.com,10.0.0.0/8,.svc,.cluster.local" },
        ],
      );
      assert.deepEqual(envFrom, [{ secretRef: { name: "login" } }]);
      assert.ok(spec!.volumes!.some(({ configMap }) => configMap?.name === "company"));
    }
    assert.doesNotMatch(JSON.stringify(find("Deployment", "gateway")), /proxy/i);
    await assert.rejects(render({ proxy: { httpProxy: "http://a:b@c" } }), /proxy.existingSecret/);
  });

  it("give valid objects with the guide's examples and the optional values", async () => {
    const examples = ["Installing", "Choosing the root UFS"].map(
      (heading) => parse(codeBlocks("operations/kubernetes.md", heading)[0]!) as Values,
    );
    const common = {
      nodeSelector: { pool: "weir" },
      tolerations: [{ key: "weir", operator: "Exists" }],
      podLabels: { team: "1" },
      env: [{ name: "TZ", value: "UTC" }],
      extraVolumes: [{ name: "extra", emptyDir: {} }],
      extraVolumeMounts: [{ name: "extra", mountPath: "/extra" }],
    };
    const { text, find } = await render(
      mergeValues(...examples, {
        master: common,
        worker: common,
        cli: common,
        gateway: { ...common, tlsSecret: "tls", antiAffinity: "required" },
        image: { pullSecrets: ["registry"] },
        root: { options: null, optionsSecret: "root" },
        networkPolicy: { clients: [{ namespaceSelector: {} }] },
      }),
    );
    await run(["kubectl", "create", "--dry-run=server", "--filename=-"], text);
    assert.equal(find("PersistentVolumeClaim", "root"), undefined);
  });

  it("derive a worker's quotas, memory request and grace period", async () => {
    const { config, pod } = await render({
      worker: { memory: { size: "1.5Gi" }, storage: { size: "10T" } },
      config: { worker: { shutdownTimeoutMs: "1h" } },
    });
    const { containers, terminationGracePeriodSeconds } = pod("worker").spec!;
    const quotas = config.worker.tiers.map(({ quotaBytes }) => quotaBytes);
    assert.deepEqual(quotas, [1.5 * 2 ** 30, 8e12]);
    assert.equal(containers[0]!.resources!.requests!["memory"], "2560Mi");
    assert.equal(terminationGracePeriodSeconds, 3720);
  });

  it("open the port of a worker's NATS server, unless the workers share another", async () => {
    const portsOf = ({ find }: Awaited<ReturnType<typeof render>>) =>
      (find("NetworkPolicy", "worker") as V1NetworkPolicy).spec!.ingress![0]!.ports!.map(
        ({ port }) => port,
      );
    const own = await render({});
    assert.deepEqual(own.config.worker.nats, { port: 4222 });
    assert.deepEqual(portsOf(own), [29999, 19310, 4222]);
    const url = "nats://relay.example.com:4222";
    const shared = await render({ worker: { sharedNats: { name: "relay", url } } });
    assert.deepEqual(shared.config.worker.nats, { port: 0, externalName: "relay", url });
    assert.deepEqual(portsOf(shared), [29999, 19310]);
  });

  it("need no cluster-wide right for zones, and no right at all for a fixed zone", async () => {
    const fromNode = await render({ config: { worker: { cachePerZone: true } } });
    assert.ok(fromNode.config.worker.cachePerZone);
    assert.ok(fromNode.find("Role", "zone"));
    assert.doesNotMatch(fromNode.text, /ClusterRole/);
    const fixed = await render({
      worker: { zoneFromNode: false },
      config: { worker: { zone: "a" } },
    });
    assert.equal(fixed.config.worker.zone, "a");
    assert.equal(fixed.find("Role", "zone"), undefined);
    assert.equal(fixed.pod("worker").spec!.initContainers, undefined);
  });

  it("leave room for the memory tier beside a full disk tier", async () => {
    const { config } = await render({ worker: { memory: { size: "20Gi" } } });
    const [memory, disk] = config.worker.tiers.map(({ quotaBytes }) => quotaBytes / 2 ** 30);
    assert.deepEqual([memory, disk], [20, 20]);
  });

  it("keep workers together only if they share a ReadWriteOnce volume", async () => {
    const trial = await render({ root: { volume: { accessMode: "ReadWriteOnce" } } });
    assert.ok(trial.pod("worker").spec!.affinity!.podAffinity);
    assert.equal(trial.pod("master").spec!.affinity!.podAffinity, undefined);
    assert.equal(trial.find("PodDisruptionBudget", "worker"), undefined);
    const { text } = await render({});
    assert.match(text, /accessModes: \[ReadWriteMany\]/);
    assert.doesNotMatch(text, /podAffinity:/);
  });

  it("use the backup volume at once, so that its claim is bound", async () => {
    const { text } = await render({ backup: { schedule: "0 2 * * *" } });
    const jobs = text.split("\n---").filter((each) => each.includes("\nkind: Job\n"));
    assert.match(jobs.join(), /claimName: weir-backup/);
  });

  it("restart no pod when workers are added", async () => {
    const [before, after] = [await render({}), await render({ worker: { replicas: 5 } })];
    for (const name of ["master", "worker"]) assert.deepEqual(after.pod(name), before.pod(name));
  });

  it("leave the uid to OpenShift", async () => {
    const detected = await render({}, ["--api-versions=security.openshift.io/v1"]);
    const explicit = await render({ podSecurityContext: null });
    assert.doesNotMatch(detected.text + explicit.text, /runAsUser|fsGroup:/);
  });

  it("accept exactly the release names that give valid master names", async () => {
    await render({}, [], "a".repeat(23));
    await assert.rejects(render({}, [], "a".repeat(24)), /at most 23 characters/);
  });

  for (const [setting, message] of Object.entries({
    "master.replicas=2": /one of.* 1, 3, 5, 7/,
    "worker.replica=3": /replica'? (is )?not allowed/,
    "worker.storage.size=10GB": /not match pattern/i,
    "worker.resources.limits.memory=1Gi": /to 2064Mi/,
    "podSecurityContext.runAsUser=0": /minimum|greater/,
    "worker.memory.size=26Gi": /at least twice/,
    "root.volume.storageClass=": /Set one of:\s+root.volume.storageClass/,
    "jobs.engine=kubernetes": /Set one of:\s+jobs.volume.storageClass/,
    "root.volume.accessMode=ReadWriteOnce,worker.antiAffinity=required": /needs a ReadWriteMany/,
    "gateway.tlsSecret=weir-gateway": /Rename your Secret/,
    "root.uri=file:///tmp": /not match pattern/i,
    "config.security.oidc.clientSecret=x": /from a Secret in master.env/,
    "root.options.secretKey=x": /use root.optionsSecret/,
    "config.client.writeType=FAST": /MUST_CACHE/,
    "config.worker.jobSlot=1": /jobSlot'? (is )?not allowed/,
    "config.worker.engine.nodeSelector.pool=a": /needs jobs.engine/,
    "jobs.images={a}": /jobs.images needs jobs.engine/,
    "config.worker.zone=a": /needs worker.zoneFromNode=false/,
    "config.worker.nats.port=1": /the chart sets it/,
    "worker.sharedNats.name=relay": /url/,
    "config.master.dataDir=/tmp": /the chart sets it/,
    "config.security.insecure=true": /the chart sets it/,
  })) {
    it(`reject ${setting}`, () => assert.rejects(render({}, ["--set", setting]), message));
  }
});
