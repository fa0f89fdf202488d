/** The CSI driver, with the commands and manifests of its guide. The tests build on each other. */
import assert from "node:assert/strict";
import type { V1Node, V1Pod, V1Secret, V1Volume } from "@kubernetes/client-node";
import { parse } from "yaml";
import { secretText } from "../../../src/kubernetes/client.ts";
import { sleep } from "../../../src/lib/clock.ts";
import type { Worker } from "../../../src/api/schemas/cluster.ts";
import { codeBlocks } from "../../support/page-commands.ts";
import { image, kubectl, run, until } from "./support/cluster.ts";
import { runCsiSanity } from "./support/csi-sanity.ts";
import { createVolumeSecret, driverName, inlineVolume, installDriver } from "./support/driver.ts";
import { restrictedPod, useNamespace } from "./support/namespace.ts";
import { installWeir, type Release } from "./support/release.ts";

const zoneLabel = "topology.kubernetes.io/zone";

describe("the CSI driver [needs: kubernetes]", function () {
  const system = useNamespace(this, "csi-system", "privileged");
  const servers = useNamespace(this, "csi-servers");
  const team = useNamespace(this, "csi-team");
  const claim = { name: "data", persistentVolumeClaim: { claimName: "reports" } };
  let driver: Release;
  let cluster: Release;
  let nodeName: string;
  /** The mount pod of the claim. */
  let shared: string;

  const guide = (heading: string, language?: string) =>
    codeBlocks("guides/kubernetes-volumes.md", heading, language).map((text) =>
      text
        .replaceAll("team", team.name)
        .replaceAll("-n weir ", `-n ${servers.name} `)
        .replaceAll(".weir.svc", `.${servers.name}.svc`)
        .replaceAll("csi.weir.io", driverName(system))
        .replaceAll(/image: .*/g, `image: ${image()}`),
    );
  const podWith = (name: string, volume: V1Volume) => {
    const mount = { name: "data", mountPath: "/data", mountPropagation: "HostToContainer" };
    return restrictedPod(name, { volumeMounts: [mount] }, { nodeName, volumes: [volume] });
  };
  const start = async (name: string, volume: V1Volume) => {
    await team.apply(podWith(name, volume));
    await team.wait(`pod/${name}`);
  };
  const mountPods = async () =>
    (await system.pods(driver.selector("mount"))).map((pod) => pod.metadata!.name!);
  const driverPod = async () =>
    (await system.pods(driver.selector("csi"))).find((pod) => pod.spec!.nodeName === nodeName)!
      .metadata!.name!;
  const deviceIn = (pod: string) =>
    team.shell(pod, "date > /data/probe; stat --format=%d /data/probe");
  const awaitEvent = (pod: string, pattern: RegExp) =>
    until(`an event of ${pod}`, async () => {
      assert.match(await team.kubectl("events", `--for=pod/${pod}`), pattern);
      return true;
    });

  /** Appends numbers to one open file while `disturb` runs, and checks the file in the cluster. */
  async function whileWriting(name: string, disturb: () => Promise<void>): Promise<void> {
    const script = `exec 3>/data/${name}; n=0
      until [ -e /tmp/${name} ]; do echo $((++n)) >&3; sync /dev/fd/3; sleep 0.5; done
      echo $((++n)) >&3; exec 3>&-; seq $n`;
    const [written] = await Promise.all([
      team.shell("writer", script),
      until("the first write", () => team.shell("writer", `test -s /data/${name}`))
        .then(disturb)
        .finally(() => team.shell("writer", `touch /tmp/${name}`)),
    ]);
    assert.equal(await cluster.weir("fs", "cat", `/reports/${name}`), written);
  }

  before(async () => {
    await kubectl("label", "nodes", `--selector=!${zoneLabel}`, `${zoneLabel}=${system.name}`);
    system.defer(() =>
      kubectl("label", "nodes", `--selector=${zoneLabel}=${system.name}`, `${zoneLabel}-`),
    );
    [driver, cluster] = await Promise.all([
      installDriver(system, { maxMountsPerNamespace: 2 }),
      installWeir(servers),
    ]);
    await run(["bash", "-euo", "pipefail", "-c", ...guide("Create a Secret", "sh")]);
    servers.defer(() => kubectl("delete", "pv", `${team.name}-reports`, "--ignore-not-found"));
    await team.apply(...guide("Use a claim"));
    await team.wait("pod/writer");
    nodeName = (await team.get<V1Pod>("pod/writer")).spec!.nodeName!;
    shared = (await mountPods())[0]!;
  });

  it("shares one mount between restricted pods, which act as the token's user", async () => {
    await start("second", claim);
    assert.deepEqual(await mountPods(), [shared]);
    await team.shell("second", "cp /data/hello.txt /data/copy.txt");
    assert.equal(await team.shell("writer", "stat --format=%u /data/copy.txt"), "4321\n");
    assert.match(await cluster.weir("fs", "stat", "--json", "/reports/copy.txt"), /"uid": ?1000,/);
    assert.equal(await cluster.weir("fs", "cat", "/reports/copy.txt"), "hello\n");
    await cluster.shell("weir fs mkdir --mode 700 /reports/private");
    await assert.rejects(team.shell("second", "ls /data/private"), /Permission denied/);
  });

  it("keeps files open and locked through crashes of the FUSE process", async () => {
    // Without mount propagation, only the original mount can serve this pod.
    const volumeMounts = [{ name: "data", mountPath: "/data" }];
    await team.startPod("holder", { volumeMounts }, { nodeName, volumes: [claim] });
    const signals = ["KILL", "USR2"];
    const hold = `mkdir /data/held; cd /data/held; head -c 3M /dev/urandom | tee /tmp/input > input
      exec 3< input 4> output 5> lock; flock 5
      step() { dd bs=1M count=1 iflag=fullblock,direct conv=fsync status=none <&3 >&4; }
      for signal in ${signals.join(" ")}; do
        step; touch /tmp/before-$signal
        until [ -e /tmp/after-$signal ]; do sleep 0.5; done
      done
      step; flock --nonblock lock true || echo locked
      exec 4>&-; cmp /tmp/input output; sha256sum < /tmp/input`;
    const crash = async () => {
      for (const signal of signals) {
        await until("open files", () => team.shell("holder", `test -e /tmp/before-${signal}`));
        // The container sees all processes of the node. Its own have the same mount namespace.
        const script = `for each in $(grep -ls 'fuse/[s]erve' /proc/[0-9]*/cmdline | cut -d/ -f3); do
          if [ /proc/$each/ns/mnt -ef /proc/self/ns/mnt ]; then kill -${signal} $each; fi; done`;
        await system.shell(shared, script);
        await team.shell("holder", `touch /tmp/after-${signal}`);
      }
    };
    const [output] = await Promise.all([team.shell("holder", hold), crash()]);
    const checksum = await cluster.shell("weir fs cat /reports/held/output | sha256sum");
    assert.equal(output, `locked\n${checksum}`);
    assert.equal((await system.kubectl("logs", shared)).match(/serving process died/g)?.length, 2);
    const { status } = await system.get<V1Pod>("pod", shared);
    assert.equal(status!.containerStatuses![0]!.restartCount, 0);
    await team.kubectl("delete", "pod", "holder");
  });

  it("gives a mount the zone of its node, which a worker learns without access to nodes", async () => {
    const zoneOf = async (node: string) =>
      (await system.get<V1Node>("node", node)).metadata!.labels![zoneLabel]!;
    assert.equal(await system.shell(shared, "printf %s $WEIR_CLIENT_ZONE"), await zoneOf(nodeName));
    const [worker] = await cluster.json<Worker[]>("workers", "ls");
    assert.equal(worker!.zone, await zoneOf(worker!.host));
    const as = `--as=system:serviceaccount:${servers.name}:weir-worker`;
    await assert.rejects(kubectl(as, "get", "node", nodeName), /forbidden/);
    await servers.shell("weir-worker-0", "test ! -e /var/run/secrets/kubernetes.io");
  });

  it("mounts a read-only inline volume with options", async () => {
    const { volumes } = parse(guide("Use an inline volume")[0]!) as { volumes: [V1Volume] };
    await start("inline", volumes[0]);
    const script = "cat /data/hello.txt; stat --format=%u /data/hello.txt";
    assert.equal(await team.shell("inline", script), "hello\n4321\n");
    await assert.rejects(team.shell("inline", "touch /data/new"), /Read-only file system/);
  });

  it("explains in a pod's events why it cannot mount, and leaves no mount pod", async () => {
    const volume = { name: "data", secret: "ann", path: "/missing" };
    await team.apply(
      podWith("missing", inlineVolume(driver, volume)),
      podWith("hostile", inlineVolume(driver, { ...volume, mountOptions: "certs=/etc" })),
    );
    await awaitEvent("hostile", /"certs=\/etc" is not allowed/);
    await awaitEvent("missing", /raise csi.maxMountsPerNamespace/);
    await team.kubectl("delete", "pod", "inline", "hostile");
    await awaitEvent("missing", /Cannot mount "\/missing": Cannot .*(no such|not exist)/i);
    await team.kubectl("delete", "pod", "missing");
    await until("one mount pod", async () => (await mountPods()).length === 1);
  });

  it("passes csi-sanity for its capabilities", async () => {
    const secret = secretText(await team.get<V1Secret>("secret/ann"));
    const { identity, node } = await runCsiSanity(driver, { path: "/reports", secret });
    assert.match(identity, / 3 Passed \| 0 Failed/);
    assert.match(node, / 8 Passed \| 0 Failed/);
  });

  it("cannot start pods on other nodes, or with other credentials", async () => {
    const pod = await driverPod();
    const script = `cd /run/secrets/kubernetes.io/serviceaccount
      curl -sS --cacert ca.crt --oauth2-bearer "$(cat token)" --json @- \
        "https://kubernetes.default.svc/api/v1/namespaces/${system.name}/pods?dryRun=All"`;
    const create = (changes: object) => {
      const spec = { nodeName, serviceAccountName: "system-mount", ...changes };
      return system.exec(pod, ["sh", "-c", script], JSON.stringify(restrictedPod("x", {}, spec)));
    };
    assert.match(await create({ nodeName: "other" }), /on its own node/);
    assert.match(await create({ serviceAccountName: "default" }), /only create mount pods/);
    const volumes = [{ name: "stolen", secret: { secretName: "any" } }];
    assert.match(await create({ volumes }), /only create mount pods/);
  });

  it("keeps a file open while the driver is uninstalled and upgraded", async () => {
    await whileWriting("upgrade", async () => {
      const pod = await driverPod();
      await driver.uninstall();
      await system.wait(`pod/${pod}`, "delete");
      const env = [{ name: "WEIR_LOG_LEVEL", value: "info" }];
      await driver.upgrade({ csi: { mount: { env } } });
    });
  });

  it("keeps a file open while its token is renewed and the old one is revoked", async () => {
    await whileWriting("renewal", async () => {
      const [old] = await cluster.json<{ id: string }[]>("token", "ls");
      await createVolumeSecret(cluster, { user: "ann", namespace: team });
      const { token } = secretText(await team.get<V1Secret>("secret/ann"));
      await until("the new token", async () => {
        // kubelet publishes again whenever a pod changes, and otherwise only after a minute.
        await team.kubectl("annotate", "--overwrite", "pod/writer", `changed=${Date.now()}`);
        return (await system.shell(shared, "cat /etc/weir/token")) === token;
      });
      // docs/security.md requires the two tokens to overlap by a few seconds.
      await sleep(5000);
      await cluster.weir("token", "revoke", old!.id);
    });
  });

  async function killContainer(pod: string): Promise<void> {
    // The container sees all processes of the node. Its own have the same mount namespace.
    const script = `for each in /proc/[0-9]*; do
      if [ $each/ns/mnt -ef /proc/self/ns/mnt ] && [ $each != /proc/$$ ]; then all+=(\${each##*/}); fi
      done; kill -KILL "\${all[@]}"`;
    // The script can die with its container.
    await system.shell(pod, script).catch(() => undefined);
  }

  it("restores the volume in running pods after its mount container is killed", async () => {
    const before = await deviceIn("writer");
    await killContainer(shared);
    for (const pod of ["writer", "second"]) {
      await until(`a new mount in ${pod}`, async () => (await deviceIn(pod)) !== before);
    }
    // Otherwise the dead mount's locks and leases would remain until its session expired.
    assert.match(await system.kubectl("logs", shared), /ending the session of a mount/);
    await whileWriting("unpublish", async () => {
      await team.kubectl("delete", "pod", "second");
    });
    assert.equal(await team.shell("writer", "cat /data/hello.txt"), "hello\n");
  });

  it("replaces a mount pod that was deleted without a grace period", async () => {
    const before = await deviceIn("writer");
    await system.kubectl("delete", "pod", shared, "--now");
    await until("a new mount", async () => (await deviceIn("writer")) !== before);
  });

  it("keeps an evicted mount pod until its last user is gone, and then leaves nothing", async () => {
    const selector = `--pod-selector=weir.io/csi-driver=${driverName(system)}`;
    await kubectl("drain", nodeName, selector, "--dry-run=server");
    await whileWriting("eviction", async () => {
      const eviction = { apiVersion: "policy/v1", kind: "Eviction", metadata: { name: shared } };
      const url = `/api/v1/namespaces/${system.name}/pods/${shared}/eviction`;
      await run(["kubectl", "create", "--raw", url, "--filename=-"], JSON.stringify(eviction));
      // Meanwhile, a pod with deferred writes comes and goes.
      const volume = {
        name: "data",
        secret: "ann",
        path: "/reports",
        mountOptions: "defer_commits",
      };
      await start("brief", inlineVolume(driver, volume));
      await team.shell("brief", "mkdir /data/new; echo last > /data/new/last");
      await team.kubectl("delete", "pod", "brief");
      assert.equal(await cluster.weir("fs", "cat", "/reports/new/last"), "last\n");
    });
    await team.kubectl("delete", "pod", "writer");
    await system.wait(`pod/${shared}`, "delete");
    const pod = await driverPod();
    const list = `ls -A /run/weir-csi/${driverName(system)}`;
    await until("no records", async () => (await system.shell(pod, list)) === "");
  });

  it("reports only a mount that was killed before it could commit its writes", async () => {
    const reported = () =>
      system.kubectl("get", "events", "--field-selector=reason=FailedFlush", "--output=name");
    assert.equal(await reported(), "");
    await start("last", inlineVolume(driver, { name: "data", secret: "ann", path: "/reports" }));
    await team.shell("last", "echo last > /data/killed");
    const [mount] = await system.pods(driver.selector("mount"));
    // Without a valid configuration, the restarted container cannot clean up after the killed one.
    await system.shell(
      await driverPod(),
      `echo '[' > /run/weir-csi/${driverName(system)}/${mount!.metadata!.name!}/config/weir.yaml`,
    );
    await killContainer(mount!.metadata!.name!);
    await team.kubectl("delete", "pod", "last");
    await until("the event", async () => (await reported()) !== "");
  });

  it("is not needed for the guide's hostPath volume", async () => {
    await createVolumeSecret(cluster, { user: "ann", namespace: system });
    servers.defer(() =>
      system.kubectl("delete", "daemonset/weir-fuse", "--cascade=foreground", "--ignore-not-found"),
    );
    await system.apply(...guide("Without the driver"));
    await system.wait("pod/host-reader", "jsonpath={.status.phase}=Succeeded");
    assert.equal(await system.kubectl("logs", "host-reader"), "hello\n");
  });
});
