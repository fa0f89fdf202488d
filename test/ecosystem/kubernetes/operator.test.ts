/** Takes one WeirCluster through its life, with the manifests and commands of the operator guide. */
import assert from "node:assert/strict";
import type { CoreV1EventList, V1Pod } from "@kubernetes/client-node";
import { parse } from "yaml";
import type { ClusterStatus } from "../../../src/kubernetes/operator/cluster/status.ts";
import type { Resource } from "../../../src/kubernetes/operator/resource.ts";
import { formatVersion } from "../../../src/lib/codec/format-version.ts";
import type { ClusterMember } from "../../../src/rpc/protocol/master/cluster.ts";
import type { Worker } from "../../../src/api/schemas/cluster.ts";
import { codeBlocks } from "../../support/page-commands.ts";
import { image, nextImage, run, until } from "./support/cluster.ts";
import { useNamespace } from "./support/namespace.ts";
import {
  imageValues,
  installWeir,
  mergeValues,
  Release,
  smallValues,
  type Values,
} from "./support/release.ts";

const guide = "operations/kubernetes.md";
const ownEvents = "--field-selector=involvedObject.kind=WeirCluster";

describe("The operator [needs: kubernetes]", function () {
  const system = useNamespace(this, "operator");
  const tenant = useNamespace(this, "weircluster");
  const release = new Release(tenant);
  const manifest = mergeValues(
    parse(codeBlocks(guide, "Creating a cluster")[0]!) as Values,
    { spec: smallValues },
    { spec: { master: { replicas: 3 }, backup: { volume: { size: "1Gi" } } } },
    // The chart's widest Role, which the operator must be allowed to grant.
    {
      spec: {
        jobs: { engine: "kubernetes", volume: { size: "1Gi", accessMode: "ReadWriteMany" } },
      },
    },
    // A long election timeout, so that a loaded machine does not change the leader.
    { spec: { config: { master: { tickMs: 250 } } } },
  );
  let checksum: string;
  this.bail(true);

  const change = (spec: Values) =>
    tenant.kubectl("patch", "weircluster/weir", "--type=merge", "-p", JSON.stringify({ spec }));
  const resource = () => tenant.get<Resource<unknown, ClusterStatus>>("weircluster/weir");
  const members = async () =>
    (await release.json<{ members: ClusterMember[] }>("cluster", "members")).members;
  const uids = async (component: string) =>
    (await tenant.pods(release.selector(component))).map((pod) => pod.metadata!.uid);
  const checkData = async () =>
    assert.equal(await release.shell("weir fs cat /dirty | sha256sum"), checksum);

  /** Waits until a condition has this reason for the current spec, and returns its message. */
  function reaches(reason: string, type = "Ready"): Promise<string> {
    return until(`${type} with the reason ${reason}`, async () => {
      const { metadata, status } = await resource();
      const found = status?.conditions?.find((each) => each.type === type);
      assert.equal(found?.observedGeneration, metadata.generation);
      assert.equal(found.reason, reason, found.message);
      return found.message;
    });
  }

  async function events(...reasons: string[]): Promise<string[]> {
    const query = [ownEvents, "--sort-by=.lastTimestamp"];
    const { items } = await tenant.get<CoreV1EventList>("events", ...query);
    return items.filter(({ reason }) => reasons.includes(reason!)).map(({ message }) => message!);
  }

  function follow(heading: string, index = 0): Promise<string> {
    const script = codeBlocks(guide, heading, "sh")[index]!.replaceAll(" -n weir ", " ");
    return run(["sh", "-ec", script.replaceAll("kubectl ", `kubectl -n ${tenant.name} `)]);
  }

  before(async () => {
    const operator = { enabled: true, namespaces: [tenant.name] };
    await installWeir(system, { values: { cluster: { enabled: false }, operator } });
  });

  it("reports a name conflict and a missing image, and installs a cluster once they are fixed", async () => {
    await tenant.kubectl("create", "configmap", "weir-config");
    const missing = { image: { tag: "absent", pullPolicy: "Never" } };
    await tenant.apply(mergeValues(manifest, { spec: missing }));
    assert.match(await reaches("AlreadyExists"), /ConfigMap "weir-config"/);
    await tenant.kubectl("delete", "configmap", "weir-config");
    await change({ worker: { replicas: 2 } });
    await until("the image's error", async () =>
      /ErrImageNeverPull/.test(await reaches("Waiting")),
    );
    await change({ image: null });
    await reaches("Ready");
    assert.match(await follow("Creating a cluster"), /weir +Ready +3\/3 +2\/2 +weir-master-\d/);
  });

  it("reports the cluster version, and refuses one that the servers cannot use", async () => {
    const columns = new RegExp(` \\d+\\.\\d+\\.\\S+ +${formatVersion} +Finalized `);
    assert.match(await tenant.kubectl("get", "weirclusters"), columns);
    await change({ clusterVersion: formatVersion + 1 });
    await reaches("UnsupportedVersion");
    await reaches("UnsupportedVersion", "Finalized");
    await change({ clusterVersion: formatVersion - 1 });
    assert.match(await reaches("ConfigInvalid"), /cannot be undone/);
    await follow("Finalizing an upgrade");
    await reaches("Ready");
    await reaches("Finalized", "Finalized");
  });

  it("drains a worker that has the only replica of a file before removing it", async () => {
    checksum = await release.shell(`
      head -c 3000000 /dev/urandom >/tmp/dirty
      weir workers drain weir-worker-0 >&2
      weir fs put --write-type MUST_CACHE /tmp/dirty /dirty >&2
      sha256sum </tmp/dirty`);
    await follow("Scaling", 1);
    assert.match(await reaches("ScalingDown"), /None of the remaining workers/);
    assert.equal((await uids("worker")).length, 2);
    await release.weir("workers", "drain", "weir-worker-0", "--cancel");
    await reaches("Ready");
    assert.equal((await uids("worker")).length, 1);
    assert.equal((await release.json<Worker[]>("workers", "ls")).length, 1);
    await checkData();
  });

  it("reports an unusable spec as a condition and an event, and applies none of it", async () => {
    const before = await tenant.get("configmap/weir-config");
    await change({ worker: { replicaz: 3 } });
    assert.match(await reaches("ConfigInvalid"), /replicaz/);
    assert.match((await events("ConfigInvalid")).join(), /replicaz/);
    await change({ worker: { replicaz: null }, master: { replicas: 1 } });
    assert.match(await reaches("ConfigInvalid"), /master.replicas/);
    await change({ worker: { storage: { size: "2Gi" } }, master: { replicas: 3 } });
    assert.match(await reaches("InvalidArgument"), /StatefulSet "weir-worker"/);
    assert.deepEqual(await tenant.get("configmap/weir-config"), before);
    await change({ worker: smallValues["worker"] });
    await reaches("Ready");
  });

  it("halts a broken upgrade, and after a restart finishes a corrected one, leader last", async () => {
    await tenant.kubectl("delete", "events", ownEvents);
    const before = await uids("master");
    await change({ master: { nodeSelector: { "weir.io/absent": "true" } } });
    await until("an unschedulable master", async () => /nodes/.test(await reaches("Upgrading")));
    await system.kubectl("delete", "pods", "--all");
    assert.equal((await uids("master")).filter((uid) => before.includes(uid)).length, 2);
    await change({ master: { nodeSelector: null, podAnnotations: { revision: "2" } } });
    await reaches("Ready");
    assert.ok((await uids("master")).every((uid) => !before.includes(uid)));
    const replaced = (await events("ReplacingPod")).map((text) => text.split(" ").at(-1));
    assert.equal(replaced.length, 4);
    assert.equal(replaced[0], replaced[1]);
    const transfers = await events("TransferringLeadership");
    assert.ok(transfers.length > 0);
    for (const text of transfers) assert.ok(text.endsWith(replaced[3]!), text);
    assert.deepEqual(await events("MasterReplaced"), []);
  });

  it("replaces a master that lost its volume", async () => {
    const before = (await members()).map(({ nodeId }) => nodeId);
    await follow("Replacing a lost volume");
    await until("the replacement", async () => (await events("MasterReplaced")).length > 0);
    await reaches("Ready");
    const after = (await members()).map(
      ({ name, role, nodeId }) => `${name} ${role} ${before.includes(nodeId) ? "old" : "new"}`,
    );
    assert.deepEqual(after.sort(), [
      "weir-master-0 voter old",
      "weir-master-1 voter old",
      "weir-master-2 voter new",
    ]);
  });

  it("does not initialize masters that all lost their volumes, and restores them from a backup", async () => {
    await follow("Backups");
    await reaches("Complete", "BackedUp");
    const [file] = /[\w-]+\.weirbackup/.exec(await tenant.kubectl("logs", "job/backup-now"))!;
    const before = (await resource()).status!;
    assert.ok(before.lastBackupTime);
    await release.loseMasters();
    // A restarted operator creates the Job again.
    await system.kubectl("delete", "pods", "--selector=app.kubernetes.io/component=operator");
    await release.assertUninitialized();
    await until("the advice", async () =>
      /uninitialized/.test(await reaches("NotServing", "Available")),
    );
    await follow("Restoring with the operator");
    const pod = codeBlocks(guide, "Restoring with the operator")[0]!;
    await tenant.apply(pod.replace("BACKUP", file).replace(/image: .*/, `image: ${image()}`));
    const result = await until("the restore", async () => {
      const { status } = await tenant.get<V1Pod>("pod/restore");
      return status?.containerStatuses?.[0]?.state?.terminated;
    });
    assert.equal(result.exitCode, 0);
    await follow("Restoring with the operator", 1);
    await reaches("Ready");
    assert.notEqual((await resource()).status!.clusterId, before.clusterId);
    await checkData();
  });

  it("keeps unpersisted data through deletion and recreation", async () => {
    await tenant.kubectl("delete", "weircluster/weir", "--cascade=foreground", "--wait=false");
    await reaches("UnpersistedData");
    await checkData();
    await tenant.kubectl("annotate", "weircluster/weir", "weir.io/keep-unpersisted=true");
    await tenant.wait("weircluster/weir", "delete");
    await until("the pods to go", async () => (await tenant.pods(release.selector())).length === 0);
    // The second worker starts on the volume of the one that was removed.
    await tenant.apply(mergeValues(manifest, { spec: { worker: { replicas: 2 } } }));
    await reaches("Ready");
    await checkData();
  });

  it("upgrades to the next format, and finalizes only when the spec asks for it", async () => {
    const versions = async () => {
      const { clusterVersion, targetVersion } = (await resource()).status!;
      return [clusterVersion, targetVersion];
    };
    await change(imageValues(nextImage()));
    await reaches("ReadyToFinalize", "Finalized");
    await reaches("Ready");
    assert.deepEqual(await versions(), [formatVersion, formatVersion + 1]);
    await follow("Finalizing an upgrade");
    await reaches("Finalized", "Finalized");
    await reaches("Ready");
    assert.deepEqual(await versions(), [formatVersion + 1, formatVersion + 1]);
    await checkData();
  });

  it("stops a return to the old image before it reaches a master", async () => {
    const before = await uids("master");
    await change(imageValues());
    await until("the old worker's error", async () =>
      /cannot be undone/.test(await reaches("Upgrading")),
    );
    await change(imageValues(nextImage()));
    await reaches("Ready");
    assert.deepEqual(await uids("master"), before);
    await checkData();
  });
});
