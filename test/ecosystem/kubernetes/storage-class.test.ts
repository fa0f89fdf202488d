/** Follows the StorageClass guide with two tenants. The tests build on each other. */
import assert from "node:assert/strict";
import type { V1PersistentVolume, V1PersistentVolumeClaim } from "@kubernetes/client-node";
import { parse } from "yaml";
import { diskTools } from "../../support/disk-tools.ts";
import { codeBlocks } from "../../support/page-commands.ts";
import { kubectl, run, until } from "./support/cluster.ts";
import { driverName } from "./support/driver.ts";
import { type Namespace, useNamespace } from "./support/namespace.ts";
import { exampleFile, runStage } from "./support/pachyderm.ts";
import { installWeir, mergeValues, type Release, type Values } from "./support/release.ts";

describe("A StorageClass [needs: kubernetes]", function () {
  const system = useNamespace(this, "class-system", "privileged");
  const servers = useNamespace(this, "class-servers");
  const ann = useNamespace(this, "class-ann");
  const bob = useNamespace(this, "class-bob");
  const className = system.name;
  const volumes = () =>
    kubectl("get", "pv", `--selector=weir.io/provisioner=${driverName(system)}`, "--output=name");
  let cluster: Release;
  let annsVolume: string;
  let bobsVolume: string;

  const guide = (heading: string, language?: string) =>
    codeBlocks("guides/kubernetes-volumes.md", heading, language)[0]!;
  const changed = (text: string, changes: Values) => mergeValues(parse(text) as Values, changes);
  const claim = (name: string, spec: Values = {}, text = guide("Claim a volume")) =>
    changed(text, { metadata: { name }, spec: { storageClassName: className, ...spec } });
  const patch = (namespace: Namespace, object: string, spec: object) =>
    namespace.kubectl("patch", object, "--type=merge", "--patch", JSON.stringify({ spec }));
  const write = (name: string, mebibytes: number) =>
    `dd if=/dev/urandom of=/data/${name} bs=1M count=${mebibytes} conv=fsync`;
  const size = async () =>
    Number(await ann.shell("scratch", "df -m --output=size /data | tail -1"));

  async function addClass(name: string, changes: Values = {}): Promise<void> {
    const parameters = { clusterNamespace: servers.name };
    const own = { metadata: { name }, provisioner: driverName(system), parameters };
    system.defer(() => kubectl("delete", "storageclass", name, "--ignore-not-found"));
    await system.apply(changed(guide("Create a class"), mergeValues(own, changes)));
  }

  /** Creates a claim and a pod of the same name. Returns the name of their volume. */
  async function use(tenant: Namespace, name: string, spec: Values = {}): Promise<string> {
    await tenant.apply(claim(name, spec));
    await tenant.startPod(
      name,
      { volumeMounts: [{ name: "data", mountPath: "/data" }] },
      { volumes: [{ name: "data", persistentVolumeClaim: { claimName: name } }] },
    );
    return (await tenant.get<V1PersistentVolumeClaim>("pvc", name)).spec!.volumeName!;
  }

  before(async () => {
    const values = {
      cluster: { enabled: false },
      csi: { enabled: true, driverName: driverName(system) },
      operator: { enabled: true, namespaces: [servers.name] },
    };
    [cluster] = await Promise.all([
      installWeir(servers),
      installWeir(system, { name: "system", values }),
    ]);
    // The remaining claims are deleted with their namespaces, which must leave no volume behind.
    servers.defer(() => until("no volumes", async () => (await volumes()) === ""));
    await addClass(className);
    const late = { reclaimPolicy: "Retain", volumeBindingMode: "WaitForFirstConsumer" };
    await addClass(`${className}-retain`, late);
    await ann.apply(guide("Limit a tenant").replace("weir.", `${className}.`));
    [annsVolume, bobsVolume] = await Promise.all([
      use(ann, "scratch"),
      use(bob, "scratch", { storageClassName: `${className}-retain` }),
    ]);
  });

  it("gives claims of the same name separate volumes, and their tenants no credentials", async () => {
    await bob.shell("scratch", "echo bob > /data/own; chmod -R a+rwX /data");
    await ann.shell("scratch", "test ! -e /data/own; echo ann > /data/own");
    assert.equal(await ann.kubectl("get", "secrets", "--output=name"), "");
    const status = await cluster.weir("fs", "stat", "--json", `/volumes/${annsVolume}/data/own`);
    const { uid, gid } = JSON.parse(status) as { uid: number; gid: number };
    const ids = `${uid}:${gid}`;
    const read = (name: string) =>
      cluster.weir("fs", "cat", "--as", ids, `/volumes/${name}/data/own`);
    assert.equal(await read(annsVolume), "ann\n");
    await assert.rejects(read(bobsVolume), /permission|may not/i);
  });

  it("runs cp -a, install, sed -i and tar x with an arbitrary uid", async () => {
    assert.equal(await ann.shell("scratch", `mkdir /data/tools; cd /data/tools; ${diskTools}`), "");
  });

  it("enforces the claim's size", async () => {
    assert.equal(await size(), 10);
    await ann.shell("scratch", write("a", 8));
    await assert.rejects(ann.shell("scratch", write("b", 8)), /Disk quota exceeded/);
  });

  it("expands a volume in use, but not beyond the namespace's ResourceQuota", async () => {
    const script = guide("Expand a volume", "sh").replaceAll("kubectl", `kubectl -n ${ann.name}`);
    await run(["sh", "-ec", script]);
    await ann.shell("scratch", write("b", 8));
    await until("df to show the size", async () => (await size()) === 20);
    await assert.rejects(ann.shell("scratch", write("c", 8)), /Disk quota exceeded/);
    const { status } = await ann.get<V1PersistentVolumeClaim>("pvc/scratch");
    assert.deepEqual(status!.allocatedResources, { storage: "20Mi" });
    const resources = { requests: { storage: "51Gi" } };
    await assert.rejects(patch(ann, "pvc/scratch", { resources }), /exceeded quota/);
  });

  it("explains why a claim stays pending", async () => {
    await addClass(`${className}-typo`, { parameters: { cluster: "typo" } });
    await ann.apply(
      claim("typo", { storageClassName: `${className}-typo` }),
      claim("clone", { dataSource: { kind: "PersistentVolumeClaim", name: "scratch" } }),
    );
    await until("the events", async () => {
      const events = await ann.kubectl("events", "--types=Warning");
      assert.match(events, /ProvisioningFailed.*typo.*Cannot reach the cluster "typo"/);
      assert.match(events, /ProvisioningFailed.*clone.*"dataSource" is not supported/);
      return true;
    });
    assert.equal((await volumes()).trim().split("\n").length, 2);
    await ann.kubectl("delete", "pvc", "typo", "clone");
  });

  it("carries the data between the stages of the Pachyderm example", async () => {
    await ann.apply(claim("exchange", {}, exampleFile("claim.yaml")));
    const texts = { "a.txt": "To be, or not to be.", "b c.txt": " Be!", "same.txt": "be." };
    const references = await runStage(ann, "words.yaml", { texts });
    assert.deepEqual(Object.keys(references), Object.keys(texts));
    for (const each of Object.values(references)) assert.match(each, /^[0-9a-f]{64}\n$/);
    const output = await runStage(ann, "counts.yaml", { words: references });
    assert.equal(output["counts.txt"]!.replace(/^ +/gm, ""), "4 be\n2 to\n1 not\n1 or\n");
  });

  it("deletes no files for a released copy of a volume", async () => {
    const copy = await system.get<V1PersistentVolume>("pv", bobsVolume);
    const { labels, annotations, finalizers } = copy.metadata!;
    const name = `pvc-${crypto.randomUUID()}`;
    copy.spec!.claimRef!.uid = name.slice(4);
    copy.spec!.persistentVolumeReclaimPolicy = "Delete";
    await system.apply(
      Object.assign(copy, { metadata: { name, labels, annotations, finalizers } }),
    );
    await system.wait(`pv/${name}`, "jsonpath={.status.phase}=Released");
    await kubectl("delete", "pv", name, "--timeout=5m");
    assert.equal(await bob.shell("scratch", "cat /data/own"), "bob\n");
  });

  it("deletes a volume only with its claim, even if its class and object were deleted first", async () => {
    assert.doesNotMatch(await ann.kubectl("events", "--types=Warning"), /Resize|VolumeFailed/);
    await kubectl("delete", `storageclass/${className}`, `pv/${annsVolume}`, "--wait=false");
    await ann.shell("scratch", `rm /data/c; ln -s ../../${bobsVolume}/data /data/link`);
    const stored = () => servers.shell("weir-worker-0", "ls /var/lib/weir/root/volumes");
    await ann.kubectl("delete", "pod/scratch");
    assert.ok((await stored()).includes(annsVolume));
    await ann.kubectl("delete", "pvc/scratch");
    await system.wait(`pv/${annsVolume}`, "delete");
    await until("the deletion in the UFS", async () => !(await stored()).includes(annsVolume));
    for (const list of [
      await cluster.weir("user", "ls"),
      await servers.kubectl("get", "secrets"),
    ]) {
      assert.deepEqual([list.includes(annsVolume), list.includes(bobsVolume)], [false, true]);
    }
  });

  it("retains a volume for another claim, and keeps its files when it is deleted", async () => {
    await bob.kubectl("delete", "pod/scratch", "pvc/scratch");
    await system.wait(`pv/${bobsVolume}`, "jsonpath={.status.phase}=Released");
    await patch(system, `pv/${bobsVolume}`, { claimRef: { name: "again", uid: null } });
    assert.equal(await use(bob, "again", { storageClassName: `${className}-retain` }), bobsVolume);
    assert.equal(await bob.shell("again", "cat /data/own"), "bob\n");
    await bob.kubectl("delete", "pod/again", "pvc/again", `pv/${bobsVolume}`, "--timeout=5m");
    assert.equal(await cluster.weir("fs", "cat", `/volumes/${bobsVolume}/data/own`), "bob\n");
    assert.ok(!(await cluster.weir("token", "ls")).includes(bobsVolume));
  });
});
