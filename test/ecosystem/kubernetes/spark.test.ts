/** Follows docs/guides/kubernetes-volumes.md with real Spark, a Dataset and an S3 server. */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { codeBlocks } from "../../support/page-commands.ts";
import { kubectl, repository, run, until } from "./support/cluster.ts";
import { driverName } from "./support/driver.ts";
import { Minio } from "./support/minio.ts";
import { useNamespace } from "./support/namespace.ts";
import { installWeir, smallValues } from "./support/release.ts";

const guide = "guides/kubernetes-volumes.md";
const template = "deploy/spark/pod-template.yaml";
const sparkImage = process.env["WEIR_TEST_SPARK_IMAGE"] ?? "apache/spark:4.3.0";

/** Fits the job on a small node, keeps the executor's pod, and makes any failed task fatal. */
const sparkDefaults = `
spark.executor.instances 1
spark.kubernetes.driver.request.cores 100m
spark.kubernetes.executor.request.cores 100m
spark.kubernetes.executor.deleteOnTermination false
spark.sql.shuffle.partitions 2
spark.task.maxFailures 1
spark.ui.enabled false
`;

describe("Spark on Kubernetes [needs: kubernetes]", function () {
  const system = useNamespace(this, "spark-system", "privileged");
  const home = useNamespace(this, "spark-cluster");
  const namespace = useNamespace(this, "spark");
  const s3 = new Minio(home, "YOUR_ACCESS_KEY");
  const label = `${namespace.name}.dataset.weir.io/lake`;
  const localize = (text: string) =>
    text
      .replace(/(-n|clusterNamespace:) weir/g, `$1 ${home.name}`)
      .replaceAll("/team/", `/${namespace.name}/`);
  const commands = (heading: string) => localize(codeBlocks(guide, heading, "sh").join(""));

  before(async () => {
    const values = {
      cluster: { enabled: false },
      csi: { enabled: true, driverName: driverName(system) },
      operator: { enabled: true, namespaces: [home.name], datasetNamespaces: [namespace.name] },
    };
    const datasets = { namespaces: { [namespace.name]: smallValues["datasets"] } };
    await Promise.all([
      installWeir(system, { name: "spark", values }),
      installWeir(home, { values: { datasets } }),
      s3.install(),
    ]);
    await s3.start("YOUR_SECRET_KEY");
    await s3.request("PUT", "lake");
    namespace.defer(async () => {
      await namespace.kubectl("delete", "pods", "--selector=spark-role", "--ignore-not-found");
      await namespace.kubectl("delete", "pod/submit", "dataset/lake", "--ignore-not-found");
    });
    const manifests = codeBlocks(guide, "Create a Dataset").slice(0, 2);
    await namespace.apply(...manifests.map((text) => localize(text).replaceAll("photos", "lake")));
    await namespace.wait("dataset/lake");
    await follow("Prepare the job");
    await startSubmitPod();
    await until("a labelled node", async () => (await labelledNodes()) !== "");
  });

  it("runs the guide's job in restricted pods, and its output reaches the bucket", async () => {
    await namespace.shell("submit", `PATH=$SPARK_HOME/bin:$PATH; ${commands("Submit the job")}`);
    const [driver] = await namespace.pods("spark-role=driver");
    assert.equal(driver?.status?.phase, "Succeeded");
    const output = await follow("Read the result");
    assert.ok(output.includes(codeBlocks(guide, "Read the result", "text")[0]!), output);
    await until("the bucket to hold only the committed output", async () => {
      const listing = await s3.request("GET", "lake");
      assert.equal(listing.match(/<Key>sales\/year=\d+\/part-[^<]*\.parquet</g)?.length, 3);
      return listing.includes("sales/_SUCCESS") && !listing.includes("_temporary");
    });
  });

  it("prefers the node that caches the Dataset for the executor, and reads directly", async () => {
    const { spec } = (await namespace.pods("spark-role=executor"))[0]!;
    const affinity = spec?.affinity?.nodeAffinity;
    assert.ok(JSON.stringify(affinity ?? {}).includes(label));
    assert.equal(affinity?.requiredDuringSchedulingIgnoredDuringExecution, undefined);
    assert.equal(await labelledNodes(), `node/${spec?.nodeName}\n`);
    assert.match(
      await namespace.shell("submit", "cat /lake/.weir/stats"),
      /localReadBytes\W+[1-9]/,
    );
  });

  function labelledNodes(): Promise<string> {
    return kubectl("get", "nodes", `--selector=${label}`, "--output=name");
  }

  function follow(heading: string): Promise<string> {
    const inNamespace = `kubectl() { command kubectl --namespace ${namespace.name} "$@"; }`;
    return run(["bash", "-euo", "pipefail", "-c", `${inNamespace}\n${commands(heading)}`]);
  }

  /** Starts a pod for spark-submit. It also keeps the node's mount, and its statistics, alive. */
  async function startSubmitPod(): Promise<void> {
    const env = Object.entries({
      API_SERVER: "https://kubernetes.default.svc",
      NAMESPACE: namespace.name,
      SPARK_IMAGE: sparkImage,
      SPARK_CONF_DIR: "/tmp/conf",
    }).map(([name, value]) => ({ name, value }));
    await namespace.startPod(
      "submit",
      { image: sparkImage, env, volumeMounts: [{ name: "lake", mountPath: "/lake" }] },
      {
        serviceAccountName: "spark",
        securityContext: { runAsUser: 185 },
        volumes: [{ name: "lake", persistentVolumeClaim: { claimName: "lake" } }],
      },
    );
    const upload = (path: string, text: string) =>
      namespace.exec("submit", ["sh", "-c", 'mkdir -p "$(dirname "$0")" && cat >"$0"', path], text);
    await upload("/tmp/conf/spark-defaults.conf", sparkDefaults);
    await upload(template, readFileSync(join(repository, template), "utf8"));
  }
});
