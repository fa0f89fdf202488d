/** Follows the Dataset guide with a real operator, CSI driver, S3 server and scheduler. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import type { V1Pod, V1PodSpec, V1Secret } from "@kubernetes/client-node";
import { parse } from "yaml";
import { secretText } from "../../../src/kubernetes/client.ts";
import type { Dataset } from "../../../src/kubernetes/operator/dataset/resource.ts";
import { codeBlocks } from "../../support/page-commands.ts";
import { kubectl, until } from "./support/cluster.ts";
import { driverName } from "./support/driver.ts";
import { Minio } from "./support/minio.ts";
import { type Namespace, restrictedPod, useNamespace } from "./support/namespace.ts";
import { installWeir, type Release } from "./support/release.ts";

interface RoleRules {
  readonly allowedUris: string[];
  readonly allowedRoles: object[];
}

const guide = "guides/kubernetes-volumes.md";

describe("A Dataset [needs: kubernetes]", function () {
  const system = useNamespace(this, "dataset-system", "privileged");
  const home = useNamespace(this, "dataset");
  const namespace = useNamespace(this, "team");
  const rival = useNamespace(this, "rival");
  const [secret = "", dataset = "", volumes = ""] = codeBlocks(guide, "Create a Dataset").map(
    (text) => text.replace("clusterNamespace: weir", `clusterNamespace: ${home.name}`),
  );
  const { datasets } = parse(codeBlocks(guide, "Allow a namespace")[0]!) as {
    datasets: { namespaces: { team: object } };
  };
  const rules = datasets.namespaces.team;
  const rivalRules = { ...rules, allowedUris: ["s3://lake/rival"] };
  const allowing = ({ name }: Namespace, entry: object | null) => ({
    datasets: { namespaces: { [name]: entry } },
  });
  const path = `/datasets/${namespace.name}/photos`;
  const tokenSecret = `secret/weir-dataset.${namespace.name}.photos`;
  const user = `dataset.${namespace.name}.photos`;
  const s3 = new Minio(home, "YOUR_ACCESS_KEY");
  const label = `${namespace.name}.dataset.weir.io/photos`;
  const volume = `pv/weir-dataset.${namespace.name}.photos`;
  const photo = randomBytes(1_500_000).toString("hex");
  let weir: Release;
  let operator: Release;

  before(async () => {
    const values = {
      cluster: { enabled: false },
      csi: { enabled: true, driverName: driverName(system) },
      operator: {
        enabled: true,
        namespaces: [home.name],
        datasetNamespaces: [namespace.name, rival.name],
      },
    };
    operator = await installWeir(system, { name: "system", values });
    // The last Datasets are deleted with their namespaces, which must leave no volume behind.
    system.defer(() => system.wait(`pv/weir-dataset.${home.name}.photos`, "delete"));
    system.defer(() => system.wait(volume, "delete"));
    const policy = allowing(namespace, { ...rules, allowPin: true, allowShared: true });
    // The workers' identity, which the server accepts once the test has rotated its key.
    const stringData = {
      AWS_ACCESS_KEY_ID: "YOUR_ACCESS_KEY",
      AWS_SECRET_ACCESS_KEY: "ROTATED_KEY",
    };
    await home.apply({ apiVersion: "v1", kind: "Secret", metadata: { name: "aws" }, stringData });
    const worker = { envFrom: [{ secretRef: { name: "aws" } }] };
    [weir] = await Promise.all([
      installWeir(home, { values: { ...policy, worker } }),
      s3.install(),
    ]);
    namespace.defer(() =>
      namespace.kubectl("delete", "pod", "writer", "reader", "--ignore-not-found"),
    );
    await s3.start("YOUR_SECRET_KEY");
    await s3.request("PUT", "photos");
    await s3.request("PUT", "lake");
    await s3.request("PUT", "lake/rival/own", "own");
    await s3.request("PUT", "photos/2024/a.jpg", photo);
    await s3.request("PUT", "photos/2024/notes.txt", "x".repeat(1_000_000));
  });

  /** Polls, and touches the Dataset so that the operator does not wait for its next refresh. */
  function reconciled<T>(
    what: string,
    probe: () => Promise<T>,
    where = namespace,
    name = "photos",
  ) {
    return until(
      what,
      async () => {
        await where.kubectl("annotate", `dataset/${name}`, "--overwrite", `poll=${Date.now()}`);
        return await probe();
      },
      120_000,
    );
  }

  const reports = (pattern: RegExp, type = "Ready", where = namespace, name = "photos") =>
    reconciled(
      `${type} to match ${pattern}`,
      async () => {
        const { status } = await where.get<Dataset>(`dataset/${name}`);
        const condition = status?.conditions?.find((each) => each.type === type);
        assert.match(`${condition?.reason}: ${condition?.message}`, pattern);
        return true;
      },
      where,
      name,
    );
  const shows = (pattern: RegExp) =>
    reconciled(`kubectl get to match ${pattern}`, async () => {
      assert.match(await namespace.kubectl("get", "datasets"), pattern);
      return true;
    });
  const patch = (spec: object) =>
    namespace.kubectl("patch", "dataset/photos", "--type=merge", "-p", JSON.stringify({ spec }));
  const labelledNodes = () => kubectl("get", "nodes", "-l", label, "--output=name");
  const startPod = (name: string, where = namespace) =>
    where.startPod(
      name,
      { volumeMounts: [{ name: "photos", mountPath: "/photos" }] },
      parse(volumes) as V1PodSpec,
    );

  /** Returns a pod once it is scheduled. Its image does not exist, so it attracts no node. */
  async function schedule(name: string, metadata: object, cpu = "10m"): Promise<V1PodSpec> {
    const container = {
      image: "none:0",
      imagePullPolicy: "Never",
      resources: { requests: { cpu } },
    };
    const keys = [namespace.name, "node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];
    const tolerations = keys.map((key) => ({ key, operator: "Exists" }));
    const pod = restrictedPod(name, container, { tolerations });
    pod.metadata = { name, ...metadata };
    await namespace.apply(pod);
    await namespace.wait(`pod/${name}`, "condition=PodScheduled");
    const { spec } = await namespace.get<V1Pod>(`pod/${name}`);
    await namespace.kubectl("delete", `pod/${name}`, "--force");
    return spec!;
  }
  const annotated = parse(codeBlocks(guide, "Locality")[0]!) as object;

  it("refuses a Secret of another type and wrong credentials, in conditions and events", async () => {
    await namespace.apply(secret.replace("weir.io/ufs-credentials", "Opaque"), dataset);
    await reports(/NotFound: .* of type weir.io\/ufs-credentials/);
    await namespace.kubectl("delete", "secret/photos-keys");
    await namespace.apply(secret.replace("YOUR_SECRET_KEY", "wrong"));
    await reports(/PermissionDenied: .*s3:\/\/photos/);
    assert.match(
      await namespace.kubectl("events", "--for=dataset/photos"),
      /Warning +PermissionDenied/,
    );
    await assert.rejects(namespace.get("pvc/photos"), /NotFound/);
    for (const spec of [{ clusterNamespace: null }, { owner: { uid: 7, gid: 7 } }]) {
      await assert.rejects(patch(spec), /cannot be changed/);
    }
    await assert.rejects(patch({ uri: "s3://other" }), /cannot be changed/);
    await assert.rejects(patch({ options: { secretKey: "x" } }), /put credentials in the Secret/);
  });

  it("refuses an owner that the cluster does not allow, and issues no token for it", async () => {
    const renamed = dataset.replace("{ name: photos }", "{ name: intruder }");
    await namespace.apply(renamed.replace("spec:", "spec:\n  owner: { uid: 1000, gid: 1000 }"));
    await until("the refusal", async () => {
      const { status } = await namespace.get<Dataset>("dataset/intruder");
      return JSON.stringify(status ?? {}).includes(`${namespace.name}.allowedOwners`);
    });
    await assert.rejects(home.get(tokenSecret.replace("photos", "intruder")), /NotFound/);
    await namespace.kubectl("delete", "dataset/intruder");
  });

  it("preloads, pins and frees, and shows the cached share and the nodes", async () => {
    await namespace.apply(secret);
    await reports(/Loaded: Files loaded: 1$/, "Preloaded");
    await shows(/photos +True +Bound +4.00MB +75% +1 /);
    await patch({ pin: {} });
    await shows(/ 100% +1 /);
    await namespace.wait("dataset/photos", "condition=Preloaded");
    await patch({ pin: null });
    await namespace.wait("dataset/photos", "jsonpath={.status.observedGeneration}=3");
    await weir.weir("fs", "free", path);
    await shows(/ 0% +0 /);
    assert.equal(await labelledNodes(), "");
    await namespace.kubectl("annotate", "dataset/photos", "weir.io/reload=1");
    await shows(/ 75% +1 /);
  });

  it("preloads again after its worker was replaced", async () => {
    const jobOf = async () => (await namespace.get<Dataset>("dataset/photos")).status!.preload!.job;
    await reports(/^Loaded/, "Preloaded");
    const [worker] = await home.pods(weir.selector("worker"));
    const claims = worker!.spec!.volumes!.flatMap(({ name, persistentVolumeClaim: claim }) =>
      claim && name !== "root" ? `pvc/${claim.claimName}` : [],
    );
    // With its volume, a worker keeps its id. Without, it gets a new one.
    for (const lost of [[], claims]) {
      const before = await jobOf();
      await home.kubectl("delete", ...lost, "pod/weir-worker-0");
      await weir.ready();
      await reconciled("a new load", async () => (await jobOf()) !== before);
      await reports(/^Loaded/, "Preloaded");
      await shows(/ 75% +1 /);
    }
  });

  it("replaces a deleted claim, and a token that is about to expire", async () => {
    await namespace.kubectl("delete", "pvc/photos");
    const { id } = await weir.json<{ id: string }>("token", "create", user, "--ttl=1d");
    await home.kubectl("annotate", tokenSecret, "--overwrite", `weir.io/token-id=${id}`);
    await reconciled(
      "a new token",
      async () => !JSON.stringify(await home.get(tokenSecret)).includes(id),
    );
    await reconciled("a new claim", async () =>
      (await namespace.kubectl("get", "pvc/photos")).includes("Bound"),
    );
    assert.match(await weir.weir("user", "ls"), new RegExp(`${user} +user +2\\d{9}`));
  });

  it("lets an unprivileged pod read and change objects that other programs wrote", async () => {
    await startPod("writer");
    assert.ok((await namespace.shell("writer", "cat /photos/2024/a.jpg")) === photo);
    await namespace.shell(
      "writer",
      "echo edited >/photos/2024/notes.txt; echo new >/photos/2024/b",
    );
    await until(
      "write-back",
      async () => (await s3.request("GET", "photos/2024/notes.txt")) === "edited\n",
    );
    const { spec } = await namespace.get<V1Pod>("pod/writer");
    assert.ok(JSON.stringify(spec?.affinity ?? {}).includes(label));
    await assert.rejects(weir.weir("fs", "ls", "--as=7:7", path), /may not read/);
  });

  it("refuses an unlisted namespace, and another team's storage and Secret", async () => {
    await rival.apply(dataset);
    await reports(/^NotPermitted: Cannot use a Dataset in the namespace/, "Ready", rival);
    await weir.apply(allowing(rival, rivalRules));
    await reports(/^NotPermitted: .*allowedUris/, "Ready", rival);
    await rival.kubectl("delete", "dataset/photos");
    const own = dataset.replace("s3://photos", "s3://lake/rival");
    await rival.apply(own.replace(/secretName.*/, ""));
    await reports(/^NotPermitted: .*allowWorkerIdentity/, "Ready", rival);
    await rival.apply(own);
    await reports(/^NotFound: Cannot find a Secret/, "Ready", rival);
    assert.doesNotMatch(await weir.shell("weir fs mounts; weir user ls"), /rival/);
  });

  it("is closed to another team's Dataset of the same name, and even to its token", async () => {
    await rival.apply(secret);
    await reports(/^Bound/, "Ready", rival);
    await startPod("reader", rival);
    assert.equal(await rival.shell("reader", "ls /photos"), "own\n");
    const link = `ln -s ../../${namespace.name}/photos /photos/link; ls /photos/link/`;
    await assert.rejects(rival.shell("reader", link), /No such file/);
    assert.equal(await rival.kubectl("get", "secrets", "--output=name"), "secret/photos-keys\n");
    const stolen = await home.get<V1Secret>(`secret/weir-dataset.${rival.name}.photos`);
    const cat = (file: string) =>
      weir.exec(["env", `WEIR_TOKEN=${secretText(stolen)["token"]}`, "weir", "fs", "cat", file]);
    assert.equal(await cat(`/datasets/${rival.name}/photos/own`), "own");
    await assert.rejects(cat(`${path}/2024/notes.txt`), /may not/);
  });

  it("gives the operator no control over a team's namespace", async () => {
    const account = `--as=system:serviceaccount:${system.name}:system-operator`;
    for (const right of ["list secrets", "create secrets", "create jobs", "create rolebindings"]) {
      await assert.rejects(rival.kubectl("auth", "can-i", ...right.split(" "), account), /^no/m);
    }
  });

  it("is suspended while its namespace is not listed, whatever the team does", async () => {
    const canRead = () =>
      rival.shell("reader", "cat /photos/own").then(
        () => true,
        () => false,
      );
    assert.ok(await canRead());
    await rival.kubectl("delete", "rolebindings", "--all");
    await reports(/operator.datasetNamespaces/, "Ready", rival);
    await weir.apply(allowing(rival, null));
    await until("the pod to lose access", async () => !(await canRead()));
    await reports(/^NotPermitted/, "Ready", rival);
    assert.equal(await namespace.shell("writer", "cat /photos/2024/b"), "new\n");
    await Promise.all([operator.apply(), weir.apply(allowing(rival, rivalRules))]);
    await reports(/^Bound/, "Ready", rival);
    // A change of the pod makes kubelet deliver the new token at once.
    await rival.kubectl("annotate", "pod/reader", "poll=1");
    await until("the pod to regain access", canRead);
  });

  it("is written back and removed after its finalizer and its namespace are gone", async () => {
    await weir.weir("policy", "set", `/datasets/${rival.name}/photos`, "--write-type=MUST_CACHE");
    await rival.shell("reader", "echo last >/photos/last");
    await rival.kubectl("delete", "dataset/photos", "--wait=false");
    await rival.kubectl(
      "patch",
      "dataset/photos",
      "--type=merge",
      "-p",
      "metadata: {finalizers: []}",
    );
    await rival.apply(dataset.replace("s3://photos", "s3://lake/rival/other"));
    await reports(/^Busy: .*an earlier Dataset/, "Ready", rival);
    await rival.remove();
    await system.wait(`pv/weir-dataset.${rival.name}.photos`, "delete");
    assert.equal(await s3.request("GET", "lake/rival/last"), "last\n");
    assert.doesNotMatch(await weir.shell("weir fs mounts; weir user ls"), /rival/);
    assert.doesNotMatch(await home.kubectl("get", "secrets"), /rival/);
  });

  it("attracts pods away from emptier nodes, unless its node is too busy", async () => {
    const node = (await home.pods(weir.selector("worker")))[0]!.spec!.nodeName!;
    assert.equal(await labelledNodes(), `node/${node}\n`);
    const spares = [1, 2].map((index) => `${namespace.name}-${index}`);
    const capacity = { cpu: "4000", memory: "100Ti", pods: "100" };
    try {
      await namespace.apply(
        ...spares.map((name) => ({
          apiVersion: "v1",
          kind: "Node",
          metadata: { name },
          status: { capacity },
          spec: { taints: [{ key: namespace.name, effect: "NoSchedule" }] },
        })),
      );
      assert.ok(spares.includes((await schedule("large", annotated, "1000")).nodeName!));
      assert.notEqual((await schedule("unrelated", {})).nodeName, node);
      assert.equal((await schedule("small", annotated)).nodeName, node);
    } finally {
      await kubectl("delete", "nodes", ...spares, "--ignore-not-found");
    }
  });

  it("does not block pods while the operator is down", async () => {
    const scale = (count: number) =>
      system.kubectl("scale", "deployment/system-operator", `--replicas=${count}`);
    await scale(0);
    try {
      await until(
        "the operator to stop",
        async () => (await system.pods(operator.selector("operator"))).length === 0,
      );
      assert.equal((await schedule("during", annotated)).affinity, undefined);
    } finally {
      await scale(1);
    }
    await until("the webhook", async () => (await schedule("after", annotated)).affinity);
  });

  it("is deleted only after its pods are gone and all data is in the bucket", async () => {
    await namespace.kubectl("delete", "dataset/photos", "--cascade=foreground", "--wait=false");
    await reports(/^InUse/);
    await weir.weir("policy", "set", path, "--write-type", "MUST_CACHE");
    await namespace.shell("writer", "echo precious >/photos/late");
    await s3.start("ROTATED_KEY");
    await namespace.kubectl("delete", "pod/writer");
    await reports(/^Busy/);
    await reports(/^WritebackFailing: .*"late"/, "WritebackHealthy");
    await assert.rejects(s3.request("GET", "photos/late"), /NoSuchKey/);
    await namespace.apply(secret.replace("YOUR_SECRET_KEY", "ROTATED_KEY"));
    await namespace.wait("dataset/photos", "delete");

    assert.equal(await s3.request("GET", "photos/late"), "precious\n");
    assert.ok((await s3.request("GET", "photos/2024/a.jpg")) === photo);
    assert.doesNotMatch(await weir.shell("weir fs mounts; weir user ls"), /photos/);
    await assert.rejects(namespace.get("pvc/photos"), /NotFound/);
    await assert.rejects(home.get(tokenSecret), /NotFound/);
    await namespace.wait(volume, "delete");
    assert.equal(await labelledNodes(), "");
  });

  it("neither takes nor deletes another claim of its name", async () => {
    await namespace.apply(
      {
        apiVersion: "v1",
        kind: "PersistentVolumeClaim",
        metadata: { name: "photos" },
        spec: {
          storageClassName: "none",
          accessModes: ["ReadWriteOnce"],
          resources: { requests: { storage: "1Mi" } },
        },
      },
      dataset,
    );
    await reports(/AlreadyExists: .*PersistentVolumeClaim "photos"/);
    await namespace.kubectl("delete", "dataset/photos");
    assert.match(await namespace.kubectl("delete", "pvc/photos"), /deleted/);
  });

  it("can be created again, immutable and shared", async () => {
    await namespace.apply(`${dataset}  immutable: true\n  shared: true\n`);
    await startPod("reader");
    assert.equal(await namespace.shell("reader", "cat /photos/late"), "precious\n");
    await assert.rejects(namespace.shell("reader", "touch /photos/x"), /Read-only/);
    assert.match(await weir.weir("fs", "ls", "--as=7:7", path), /late/);
    assert.match(await weir.weir("fs", "mounts"), /photos.* immutable /);
    await assert.rejects(patch({ immutable: false }), /only on a Dataset with readOnly/);
    await reports(/^Loaded/, "Preloaded");
    await patch({ pin: {} });
    await shows(/ 100% +1 /);
    assert.notEqual(await labelledNodes(), "");
    await patch({ pin: null });
  });

  it("stops being shared when the administrator withdraws that right", async () => {
    await weir.apply(allowing(namespace, { allowShared: false }));
    await reports(/^NotPermitted: .*allowShared/);
    await until("a private mount", async () => {
      await assert.rejects(weir.weir("fs", "ls", "--as=7:7", path), /may not read/);
      return true;
    });
    await patch({ shared: false });
    await reports(/^Bound/);
  });

  it("assumes a listed role with the workers' identity, until the role is removed", async () => {
    const [policy = "", text = ""] = codeBlocks(guide, "Use an IAM role");
    const { team } = (parse(policy) as { datasets: { namespaces: { team: RoleRules } } }).datasets
      .namespaces;
    const server = { endpoint: "http://s3:9000" };
    const allowedUris = ["s3://photos", ...team.allowedUris];
    const listing = (allowedRoles: object[]) =>
      weir.apply(allowing(namespace, { allowedUris, allowedRoles }));
    const partner = parse(text) as Dataset;
    const create = (more: object) => {
      const options = { ...partner.spec.options, ...server, ...more };
      return namespace.apply({
        ...partner,
        spec: { ...partner.spec, clusterNamespace: home.name, options },
      });
    };
    const says = (pattern: RegExp) => reports(pattern, "Ready", namespace, "partner");
    await s3.start("ROTATED_KEY");
    await s3.request("PUT", "partner-data");
    await s3.request("PUT", "partner-data/a", "shared");
    await create({ externalId: "of-another-team" });
    await listing(team.allowedRoles.map((each) => ({ ...each, ...server })));
    await says(/^NotPermitted: .*externalId.*allowedRoles/);
    await create({});
    await says(/^Bound/);
    assert.match(await weir.weir("fs", "mounts", "--json"), new RegExp(`weir-${namespace.name}`));
    const { token } = secretText(await home.get(tokenSecret.replace("photos", "partner")));
    const file = `/datasets/${namespace.name}/partner/a`;
    const cat = () => weir.exec(["env", `WEIR_TOKEN=${token}`, "weir", "fs", "cat", file]);
    assert.equal(await cat(), "shared");
    await listing([]);
    await says(/^NotPermitted: Cannot use this role: /);
    await until("the token to be revoked", () => assert.rejects(cat(), /token/).then(() => true));
    await namespace.kubectl("delete", "dataset/partner");
  });

  it("also works in the cluster's namespace", async () => {
    await home.apply(secret.replace("YOUR_SECRET_KEY", "ROTATED_KEY"));
    await home.apply(dataset.replace(/clusterNamespace.*/, "readOnly: true"));
    await reports(/^Bound/, "Ready", home);
    assert.equal((await home.get<Dataset>("dataset/photos")).status?.owner, "20000:20000");
  });
});
