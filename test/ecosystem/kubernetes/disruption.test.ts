/** Tests that a pod's volume keeps working while every part of a default-size release is replaced. */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import type { V1Pod } from "@kubernetes/client-node";
import type { Cluster } from "../../../src/api/schemas/cluster.ts";
import { natsServerPid } from "../nats-server-pid.ts";
import type { Progress } from "./support/checksum-workload.ts";
import { nextImage, until } from "./support/cluster.ts";
import { createVolumeSecret, inlineVolume, installDriver } from "./support/driver.ts";
import { useNamespace } from "./support/namespace.ts";
import { imageValues, installWeir, type Release } from "./support/release.ts";

const servers = ["master", "worker", "gateway"];
const forServers = (values: object) => Object.fromEntries(servers.map((each) => [each, values]));

describe("A pod with checksummed files on a volume [needs: kubernetes]", function () {
  const system = useNamespace(this, "disruption-csi", "privileged");
  const namespace = useNamespace(this, "disruption");
  let driver: Release;
  let cluster: Release;
  // Each step continues the same workload.
  this.bail(true);

  const phase = async () => (await namespace.get<V1Pod>("pod/workload")).status!.phase;
  const lastLines = (count: number) => namespace.kubectl("logs", "workload", `--tail=${count}`);

  /** Waits until all of the workload's loops have completed more rounds, or it has failed. */
  async function assertProgress(): Promise<void> {
    let first: number | undefined;
    const { failure } = await until("the workload to advance", async () => {
      const progress = JSON.parse(await lastLines(1)) as Progress;
      first ??= progress.rounds;
      return (progress.failure !== undefined || progress.rounds >= first + 5) && progress;
    });
    assert.equal(failure, undefined);
  }

  async function replace(release: Release, ...pods: string[]): Promise<void> {
    assert.match(await release.namespace.kubectl("delete", "pod", ...pods), /deleted/);
    await release.ready();
    await assertProgress();
  }

  async function leader() {
    return until("a leader", async () => {
      const { masters, leader } = await cluster.json<Cluster>("status");
      return masters.find(({ name }) => name === leader);
    });
  }

  async function assertShortCircuit(): Promise<void> {
    const localBytes = async () => {
      const stats = await namespace.exec("workload", ["cat", "/a/.weir/stats"]);
      return Number(/"localReadBytes":(\d+)/.exec(stats)![1]);
    };
    const before = await localBytes();
    await until("short-circuit reads", async () => (await localBytes()) > before);
  }

  before(async () => {
    // Only the requests differ from the defaults, so that everything fits on one small node.
    const values = forServers({ resources: { requests: { cpu: "1m", memory: "64Mi" } } });
    driver = await installDriver(system);
    cluster = await installWeir(namespace, { size: "default", values });
    await cluster.shell(`
      weir user add ann --ids 2000:2000
      weir fs mkdir /data
      weir fs chown 2000:2000 /data`);
    await createVolumeSecret(cluster, { user: "ann", namespace });
    const volume = { secret: "ann", path: "/data" };
    const volumes = [
      inlineVolume(driver, { name: "a", ...volume }),
      // These files exist only on the workers, so the UFS cannot make up for a lost replica.
      inlineVolume(driver, { name: "b", ...volume, mountOptions: "write_type=MUST_CACHE" }),
    ];
    const program = readFileSync(join(import.meta.dirname, "support/checksum-workload.ts"), "utf8");
    const container = {
      command: ["node", "--input-type=module-typescript", "--eval", program],
      volumeMounts: volumes.map(({ name }) => ({ name, mountPath: `/${name}` })),
    };
    const [worker] = await namespace.pods(cluster.selector("worker"));
    namespace.defer(() => namespace.kubectl("delete", "pod", "workload", "--ignore-not-found"));
    await namespace.startPod("workload", container, { volumes, nodeName: worker!.spec!.nodeName! });
    await assertProgress();
  });

  it("reads directly from the worker on its node", assertShortCircuit);

  it("continues while the leader's pod is deleted", async () => {
    const old = await leader();
    await replace(cluster, old.address.split(".")[0]!);
    assert.ok((await leader()).term! > old.term!, "there was an election");
  });

  it("continues while a worker's pod is deleted", () => replace(cluster, "weir-worker-0"));

  it("continues while the workers' NATS servers are killed", async () => {
    for (const pod of ["weir-worker-0", "weir-worker-1"]) {
      await namespace.shell(pod, `kill -KILL ${natsServerPid}`);
    }
    await assertProgress();
  });

  it("continues while the CSI driver's pod is deleted", () =>
    replace(driver, `--selector=${driver.selector("csi")}`));

  it("continues during a rolling upgrade of all servers", async () => {
    const selector = `app.kubernetes.io/component in (${servers.join()})`;
    const uids = async () => (await namespace.pods(selector)).map(({ metadata }) => metadata!.uid);
    const old = await uids();
    assert.equal(old.length, 7);
    await cluster.upgrade(imageValues(nextImage()));
    await until("the old pods to end", async () => !(await uids()).some((id) => old.includes(id)));
    await assertProgress();
  });

  it("continues during an upgrade of the CSI driver", async () => {
    await driver.upgrade(imageValues(nextImage()));
    await until("the driver to run the new image", async () => {
      const pods = await system.pods(driver.selector("csi"));
      return (
        pods.length > 0 && pods.every(({ spec }) => spec!.containers[0]!.image === nextImage())
      );
    });
    await assertProgress();
  });

  it("reads directly from the new worker", assertShortCircuit);

  it("has seen no failed call and no wrong byte", async () => {
    // The container may end before this command has reported its status.
    await namespace.shell("workload", "kill 1").catch(() => undefined);
    await until("the final verification", async () => (await phase()) !== "Running");
    assert.equal(await phase(), "Succeeded", await lastLines(25));
    console.log(`      ${(await lastLines(1)).trim()}`);
  });
});
