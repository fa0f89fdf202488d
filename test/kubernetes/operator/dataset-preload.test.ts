/** Runs the steps of a Dataset's reconciliation that need Weir, but not Kubernetes. */
import assert from "node:assert/strict";
import { mkdir, mkdtemp, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { V1Pod } from "@kubernetes/client-node";
import { WeirClient } from "../../../src/client/client.ts";
import { measureCache } from "../../../src/kubernetes/operator/dataset/cache.ts";
import {
  ensureDatasetShare,
  ensureNamespaceShare,
  ensureShare,
} from "../../../src/kubernetes/operator/dataset/cache-share.ts";
import { datasetPolicyOf } from "../../../src/kubernetes/operator/dataset/policy.ts";
import { identityOf } from "../../../src/kubernetes/operator/dataset/identity.ts";
import { ensurePin, ensurePreload } from "../../../src/kubernetes/operator/dataset/preload.ts";
import type { Dataset, DatasetPass } from "../../../src/kubernetes/operator/dataset/resource.ts";
import { ensureUser } from "../../../src/kubernetes/operator/dataset/token.ts";
import { type OperatorContext, Pass } from "../../../src/kubernetes/operator/resource.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";

const MiB = 1024 ** 2;

describe("A Dataset on a real cluster", () => {
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-dataset-"));
    for (const [name, count] of Object.entries({ small: 2, large: 48 })) {
      const path = join(directory, "root/datasets/team", name);
      await mkdir(path, { recursive: true });
      for (let i = 0; i < count; i++) await writeFile(join(path, `${i}`), Buffer.alloc(MiB, 1));
    }
    const root = join(directory, "root/datasets");
    await mkdir(join(root, "other"), { mode: 0o700 });
    await writeFile(join(root, "other/secret"), "secret");
    await mkdir(join(root, "team/linking"));
    await symlink("../../other", join(root, "team/linking/out"));
    const quotaBytes = { MEM: 16 * MiB, SSD: 16 * MiB };
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 1, quotaBytes });
    client = await WeirClient.connect({ config: cluster.config, logger, name: "operator" });
  });
  after(async () => {
    await client.close();
    await cluster.close();
    await rm(cluster.directory, { recursive: true });
  });

  function passFor(name: string): DatasetPass {
    const spec = { uri: "s3://bucket", preload: {} };
    const resource = { metadata: { namespace: "team", name, uid: name }, spec };
    const pass = new Pass({} as OperatorContext, "datasets", resource as Dataset);
    return Object.assign(pass, { event: () => Promise.resolve() });
  }

  /** Runs one pass, and returns the reason of the condition `Preloaded`. */
  async function step(pass: DatasetPass, { uid = "first", restartCount = 0, ready = "True" } = {}) {
    const conditions = [{ type: "Ready", status: ready }];
    const pod = {
      metadata: { uid },
      status: { conditions, containerStatuses: [{ restartCount }] },
    } as V1Pod;
    const workers = (await client.replicas.workers()).map((each) => ({
      ...each,
      address: "worker-0:1",
      pod,
    }));
    await ensurePreload(pass, client, workers);
    await measureCache(pass, client, workers);
    return pass.status.conditions![0]!.reason;
  }
  const reaches = (reason: RegExp, ...args: Parameters<typeof step>) =>
    eventually(`${reason}`, async () => reason.test(await step(...args)));
  const jobOf = (pass: DatasetPass) => pass.status.preload!.job;

  it("is preloaded again after its workers were replaced", async () => {
    const pass = passFor("small");
    await reaches(/Loaded/, pass);
    const first = jobOf(pass);
    await cluster.replaceWorkers();
    await eventually("the old worker's loss", async () =>
      (await client.replicas.workers()).some(({ state }) => state !== "live"),
    );
    await reaches(/Loaded/, pass);
    assert.equal(jobOf(pass), first + 1);
    await eventually("a full cache", () => step(pass).then(() => pass.status.cached === "100%"));
  });

  it("neither loads nor pins another team's files through a link", async () => {
    const pass = passFor("linking");
    await reaches(/Loaded/, pass);
    assert.equal((await client.treeOps.all()).find(({ id }) => id === jobOf(pass))?.done, 0);
    await ensurePin(client, "/datasets/team/linking", {});
    assert.equal((await client.policies.get("/datasets/other")).own.pin, undefined);
    await ensurePin(client, "/datasets/team/linking", undefined);
  });

  it("reserves no more of the cache than its namespace may, together with the others", async () => {
    const dataset = identityOf(passFor("small").resource);
    const team = { ...dataset, cluster: { ...dataset.cluster, namespace: "weir" } };
    const apply = async (rules: object, minBytes?: number) => {
      const policy = { "datasets.json": JSON.stringify({ namespaces: { team: rules } }) };
      await ensureNamespaceShare(client, datasetPolicyOf(policy), team);
      const share = minBytes === undefined ? undefined : { minBytes, maxBytes: undefined };
      for (const name of ["small", "large"])
        await ensureShare(client, `/datasets/team/${name}`, share);
      return (await client.policies.shares()).map((each) => each.reservedBytes / MiB);
    };
    assert.deepEqual(await apply({ allowedCache: "8Mi" }, 8 * MiB), [8, 4, 4]);
    assert.deepEqual(await apply({}), []);
  });

  it("gets no share of its own once its namespace has as many as it may", async () => {
    const rules = { namespaces: { team: { allowedCache: "8Mi", allowedShares: 2 } } };
    const policy = datasetPolicyOf({ "datasets.json": JSON.stringify(rules) });
    const applyAll = async (share?: { minBytes: number; maxBytes: undefined }) => {
      const results = ["small", "large", "linking"].map((name) => {
        const dataset = identityOf(passFor(name).resource);
        const team = { ...dataset, cluster: { ...dataset.cluster, namespace: "weir" } };
        return ensureDatasetShare(client, policy, team, share).catch(String);
      });
      return (await Promise.all(results)).filter((each) => each !== undefined);
    };
    for (const minBytes of [MiB, 2 * MiB]) {
      const refusals = await applyAll({ minBytes, maxBytes: undefined });
      assert.equal(refusals.length, 1);
      assert.match(refusals[0]!, /already has 2.*team\.allowedShares/);
    }
    assert.deepEqual([await applyAll(), await client.policies.shares()], [[], []]);
  });

  it("is preloaded again once a worker's new pod is ready", async () => {
    const pass = passFor("small");
    await reaches(/Loaded/, pass);
    const first = jobOf(pass);
    assert.equal(await step(pass, { uid: "second", ready: "False" }), "WorkersChanged");
    assert.equal(jobOf(pass), first);
    await reaches(/Loaded/, pass, { uid: "second" });
    assert.equal(jobOf(pass), first + 1);
  });

  it("is preloaded only once if it does not fit in the cache", async () => {
    const pass = passFor("large");
    await reaches(/Loaded|LoadFailed/, pass);
    const first = jobOf(pass);
    await eventually("eviction", () => step(pass).then(() => pass.status.cached !== "100%"));
    await step(pass);
    assert.equal(jobOf(pass), first);
  });

  it("backs off while workers restart during its preloads", async () => {
    const pass = passFor("large");
    await step(pass);
    for (const restartCount of [1, 2]) {
      const job = jobOf(pass);
      await reaches(/WorkersChanged/, pass, { restartCount });
      await step(pass, { restartCount });
      assert.deepEqual([jobOf(pass), pass.status.preload!.interruptions], [job, restartCount]);
      pass.status.preload!.notBeforeMs = 0;
      assert.equal(await step(pass, { restartCount }), "Loading");
    }
    await reaches(/Loaded|LoadFailed/, pass, { restartCount: 2 });
    assert.equal(pass.status.preload!.interruptions, 0);
  });

  it("shares its uid only within its namespace", async () => {
    const spec = { uri: "s3://bucket", owner: { uid: 7007, gid: 7007 } };
    const add = (namespace: string, name: string) =>
      ensureUser(client, identityOf({ metadata: { namespace, name }, spec } as Dataset));
    await add("team", "a");
    await add("team", "b");
    await assert.rejects(add("team-2", "a"), /another namespace/);
  });
});
