/** Divides the tests into suites. Every test belongs to exactly one suite. */
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { Need } from "./needs.ts";

export interface Suite {
  readonly name: string;
  readonly summary: string;
  /** Whether `npm test` runs the suite. Such a suite may need only what `npm start` needs. */
  readonly isDefault?: boolean;
  /** Whether the suite runs first and in full even under a time limit, as default suites do. */
  readonly isRequired?: boolean;
  /** The command to run. Without it, the suite runs its test files with mocha. */
  readonly command?: readonly string[];
  /** What the command needs. Test files state their needs in their titles. */
  readonly needs?: readonly Need[];
  /**
   * Run the files in mocha's worker pool instead of one process each. This suits many short files,
   * for which starting a process would take longer than the tests.
   */
  readonly sharesProcesses?: boolean;
  /** Run after the other suites, one file at a time, because each file can occupy the machine. */
  readonly runsAlone?: boolean;
  /** For a suite that runs alone: a command that sets up for all files; see `withEnvironment`. */
  readonly wrapper?: readonly string[];
  /** The command prefix with which mocha runs each file. */
  readonly launcher?: readonly string[];
  /** The time after which a file is considered hung. Default: 15 minutes. */
  readonly budgetMs?: number;
  /** Selects tests by whether their title has the tag `[slow]`. Default: all tests. */
  readonly speed?: "fast" | "slow";
}

export const suites: readonly Suite[] = [
  {
    name: "unit",
    summary: "tests that need no server and no mount",
    isDefault: true,
    sharesProcesses: true,
    speed: "fast",
  },
  {
    name: "check",
    summary: "types, lint, imports, formatting and documentation",
    isDefault: true,
    command: ["sh", "scripts/check.sh"],
  },
  { name: "simulation", summary: "Raft and leases under simulated faults", isDefault: true },
  { name: "smoke", summary: "real clusters with a real mount", isDefault: true },
  {
    name: "short-faults",
    summary: "a short workload on a real cluster under kills, pauses and partitions",
    isDefault: true,
    command: "env WEIR_TEST_WITHOUT=netns,s3 sh scripts/jepsen.sh --workload creates".split(" "),
  },
  {
    name: "scenarios",
    summary: "ordinary use with default settings, from the shell",
    isRequired: true,
  },
  { name: "mount", summary: "FUSE, weir start and the tour", isRequired: true },
  {
    name: "api",
    summary: "the REST and S3 APIs on real clusters, and under schemathesis",
    isRequired: true,
  },
  { name: "s3", summary: "buckets on a real S3 server" },
  { name: "cluster", summary: "real masters, workers and NATS" },
  {
    name: "faults",
    summary: "nine workloads on real clusters under faults",
    command: ["sh", "scripts/jepsen.sh"],
    isRequired: true,
    needs: ["fuse", "s3", "netns"],
  },
  {
    name: "properties",
    summary: "long property and model tests, and the other unit tests tagged [slow]",
    isRequired: true,
    speed: "slow",
  },
  {
    name: "scale-out",
    summary: "what reads and writes cost on eight workers in network namespaces",
    runsAlone: true,
    launcher: ["sh", "scripts/in-namespaces.sh"],
    // .ci/run leaves this long for the last file that it starts.
    budgetMs: 8 * 60_000,
  },
  { name: "large-data-set", summary: "a cached epoch over 300,000 files", runsAlone: true },
  { name: "monitoring", summary: "metrics, health checks and alerts, with a real Prometheus" },
  { name: "python", summary: "the Python package with fsspec, pandas, zarr and Dask" },
  { name: "s3-api", summary: "the AWS CLI, boto3, rclone, DuckDB and Delta Lake on the S3 API" },
  { name: "azure", summary: "Azure Blob containers on Azurite" },
  { name: "gcs", summary: "Google Cloud Storage buckets on fake-gcs-server, built with Go" },
  { name: "hdfs", summary: "WebHDFS mounts on a real namenode and datanode" },
  { name: "hadoop", summary: "the Hadoop file system under Hadoop's contract tests" },
  { name: "notifications", summary: "bucket notifications from MinIO and from SQS on moto" },
  { name: "r", summary: "the R package and its guide; installs R from conda-forge" },
  { name: "browser", summary: "the dashboard and the documentation site in headless Chromium" },
  { name: "oidc", summary: "single sign-on with oidc-provider in headless Chromium" },
  { name: "engines", summary: "jobs on Slurm and Dask" },
  { name: "trino", summary: "a Trino join of two mounted buckets; installs Trino" },
  { name: "dvc", summary: "the same pipeline under DVC and Weir; installs DVC and scikit-learn" },
  { name: "spark", summary: "Spark over weir:// and s3a://; installs Spark and hadoop-aws" },
  { name: "hive", summary: "existing s3a:// tables through Weir, with Spark and a Hive metastore" },
  {
    name: "tooling",
    summary: "the scripts, the npm package and the workflows; installs actionlint",
  },
  { name: "programs", summary: "git, rsync, gcc, SQLite and fio on a mount" },
  {
    name: "examples",
    summary: "the Dask notebook, the PyTorch training run and the Kubeflow pipeline",
    command: "sh scripts/python.sh -r examples/requirements.txt pytest examples/tests".split(" "),
    needs: ["venv", "s3", "torch"],
  },
  {
    name: "deployment",
    summary: "compose.yaml and the systemd units on a real Docker engine",
    runsAlone: true,
    wrapper: ["bash", "scripts/docker-engine.sh", "run"],
    needs: ["docker"],
  },
  {
    name: "kubernetes",
    summary: "the chart, the CSI driver, the operator, jobs and Spark on a real Kubernetes",
    runsAlone: true,
    wrapper: ["bash", "scripts/kubernetes/with-cluster.sh"],
    needs: ["kubernetes"],
  },
  {
    name: "release",
    summary: "builds a release, then installs and uses each artifact; installs Syft",
    runsAlone: true,
    wrapper: "bash scripts/docker-engine.sh run bash scripts/release/with-release.sh".split(" "),
    needs: ["docker", "kubernetes"],
  },
];

const smokeFiles = [
  "test/integration/security/intruder.test.ts",
  "test/integration/namespace/metadata.test.ts",
  "test/integration/fuse/quota-mount.test.ts",
  "test/integration/lineage/lost-output.test.ts",
  "test/integration/ufs/writeback-timing.test.ts",
];

/** These use a mount to test something else, and would take .ci/run past its hour in `mount`. */
const longClusterFiles = [
  "test/integration/cluster/doctor.test.ts",
  "test/integration/namespace/users.test.ts",
  "test/integration/reads/counts/",
  "test/integration/security/token-lapse.test.ts",
];

const testFiles = readdirSync("test", { recursive: true, encoding: "utf8" })
  .filter((file) => file.endsWith(".test.ts"))
  .map((file) => join("test", file))
  .sort();
const suiteByFile = new Map(testFiles.map((file) => [file, suiteOf(file)]));

/**
 * Returns the test files of a suite, sorted. The fast and the slow unit tests share their files.
 */
export function testFilesOf({ name, speed }: Suite): string[] {
  return testFiles.filter((file) => suiteByFile.get(file) === (speed ? "unit" : name));
}

function suiteOf(file: string): string {
  const text = readFileSync(file, "utf8");
  if (smokeFiles.includes(file)) return "smoke";
  if (file.endsWith(".sim.test.ts")) return "simulation";
  if (file.startsWith("test/ecosystem/")) return file.split("/")[2]!;
  if (file.startsWith("test/python/")) return "python";
  if (file.startsWith("test/scale-out/")) return "scale-out";
  if (file.startsWith("test/scripts/")) return "tooling";
  if (file.startsWith("test/scenarios/")) return "scenarios";
  if (file === "test/integration/reads/large-data-set.test.ts") return "large-data-set";
  if (longClusterFiles.some((prefix) => file.startsWith(prefix))) return "cluster";
  if (file.startsWith("test/integration/gateway/")) return "api";
  if (file.startsWith("test/integration/security/permissions/")) return "mount";
  if (text.includes("[needs: ") && file.includes("/engine")) return "engines";
  if (text.includes("[needs: prometheus]")) return "monitoring";
  if (text.includes("[needs: browser]")) return "browser";
  if (text.includes("[needs: programs]")) return "programs";
  if (text.includes("[needs: s3]")) return "s3";
  if (text.includes("[needs: fuse]")) return "mount";
  const usesServers =
    /\[needs: |support\/(local-cluster|servers\/nats-server|block-connection)\.ts/.test(text);
  const usesGateway = usesServers || /(support\/gateway|admin-api|s3-cluster)\.ts/.test(text);
  if (file.includes("/gateway/") && usesGateway) return "api";
  return usesServers || file.startsWith("test/integration/") ? "cluster" : "unit";
}
