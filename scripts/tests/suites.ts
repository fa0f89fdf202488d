/** The test suites, and when each runs. classify.ts assigns every test to exactly one of them. */
import type { Need } from "./needs.ts";

export interface Suite {
  readonly name: string;
  readonly summary: string;
  /**
   * - `default`: in `npm test`. The suite may need only what `npm start` needs.
   * - `required`: in every CI run.
   * - `rotating`: its files take turns in the time that a CI run has left; see selection.ts.
   * - Absent: a nightly suite, which installs much or occupies the machine. Its files take turns
   *   too, but only the nightly workflow is sure to have time for them.
   */
  readonly schedule?: "default" | "required" | "rotating";
  /** Shell commands to run instead of test files, by title. Each counts as one test. */
  readonly commands?: Readonly<Record<string, string>>;
  /** Instead of tests of its own, it has those of these suites that need FUSE but not root. */
  readonly repeatsWithoutRoot?: readonly string[];
  /** What the whole suite needs. Tests and commands state further needs in their titles. */
  readonly needs?: readonly Need[];
  /** Run several files in each process, because starting one takes longer than a file's tests. */
  readonly sharesProcesses?: boolean;
  /** The duration of a file that has no recorded one. Default: 1 minute, or 4 if nightly. */
  readonly estimatedSeconds?: number;
  /** An estimate of what a new machine spends once on the suite. Default: 2 minutes if nightly. */
  readonly setUpSeconds?: number;
  /** Run one file at a time and nothing beside it, because each file can occupy the machine. */
  readonly runsAlone?: boolean;
  /** For a suite that runs alone: a command that sets up for all files; see `withEnvironment`. */
  readonly wrapper?: readonly string[];
  /** The prefix with which each command, or mocha for each file, is run. */
  readonly launcher?: readonly string[];
}

const faultRun = (workload: string) => `sh scripts/jepsen.sh --operations 0 --workload ${workload}`;
const asUser = ["sh", "scripts/as-user.sh"];

export const suites: readonly Suite[] = [
  {
    name: "unit",
    summary: "tests that need no server and no mount",
    schedule: "default",
    sharesProcesses: true,
    estimatedSeconds: 0.25,
  },
  {
    name: "check",
    summary: "types, lint, imports, formatting and documentation",
    schedule: "default",
    commands: { all: "sh scripts/check.sh" },
  },
  { name: "simulation", summary: "Raft and leases under simulated faults", schedule: "default" },
  { name: "smoke", summary: "real clusters with a real mount", schedule: "default" },
  {
    name: "short-faults",
    summary: "a short workload on a real cluster under kills, pauses and partitions",
    schedule: "default",
    commands: { creates: `env WEIR_TEST_WITHOUT=netns,s3 ${faultRun("creates")}` },
  },
  {
    name: "python-check",
    summary: "ruff on all Python code, and mypy on the package",
    schedule: "required",
    needs: ["venv"],
    commands: { all: "sh scripts/python.sh sh scripts/check-python.sh" },
  },
  {
    name: "writeback",
    summary: "write-back and its conflicts on Ceph and MinIO",
    schedule: "required",
  },
  { name: "counts", summary: "limits on requests, bytes and log entries", schedule: "required" },
  {
    name: "short-soak",
    summary: "progress, bounds and silence with a slow store, a small cache and full disks",
    schedule: "required",
    needs: ["netns", "s3", "fuse"],
    commands: { tight: "npm run --silent soak -- --profile tight --time 45s --timeout 3min" },
  },
  {
    name: "long-counts",
    summary: "such limits for reads of buckets and for real programs",
    schedule: "rotating",
  },
  { name: "mount", summary: "FUSE mounts, with both transports", schedule: "required" },
  {
    name: "user-start",
    summary: "npm start and its tour as an ordinary user",
    schedule: "required",
    needs: ["fuse"],
    launcher: asUser,
    commands: { tour: "sh scripts/tests/start-copy.sh" },
  },
  {
    name: "user-mount",
    summary: "the suites mount and programs as an ordinary user",
    schedule: "rotating",
    launcher: asUser,
    repeatsWithoutRoot: ["mount", "programs"],
  },
  {
    name: "user-faults",
    summary: "locks and open files on an ordinary user's mounts under faults",
    schedule: "rotating",
    needs: ["fuse"],
    launcher: asUser,
    commands: { "mount-locks": faultRun("mount-locks"), descriptors: faultRun("descriptors") },
  },
  { name: "access", summary: "permissions, users and tokens", schedule: "required" },
  {
    name: "components",
    summary: "single components with a real NATS server, or as root",
    schedule: "required",
    sharesProcesses: true,
    estimatedSeconds: 0.25,
  },
  {
    name: "scenarios",
    summary: "ordinary use with default settings, from the shell",
    schedule: "rotating",
  },
  {
    name: "manual",
    summary: "the commands of the README and the guides, with MinIO and moto as the cloud",
    schedule: "rotating",
    estimatedSeconds: 120,
    setUpSeconds: 90,
  },
  {
    name: "api",
    summary: "the REST and S3 APIs on real clusters, and under schemathesis",
    schedule: "rotating",
  },
  { name: "cluster", summary: "real masters, workers and NATS", schedule: "rotating" },
  {
    name: "faults",
    summary: "twelve workloads on real clusters under faults",
    schedule: "rotating",
    needs: ["netns"],
    commands: {
      creates: faultRun("creates"),
      names: faultRun("names"),
      append: faultRun("append"),
      sessions: faultRun("sessions"),
      "data-set": faultRun("data-set"),
      "bytes [needs: s3]": faultRun("bytes"),
      "pipeline [needs: fuse]": faultRun("pipeline"),
      "leases [needs: fuse]": faultRun("leases"),
      "closes [needs: fuse]": "sh scripts/jepsen.sh --operations 100 --workload closes",
      "s3 [needs: s3]": faultRun("s3"),
      "progress [needs: fuse] [needs: s3]": faultRun("progress"),
      "mistakes [needs: fuse]": faultRun("mistakes"),
    },
  },
  {
    name: "properties",
    summary: "long property and model tests, and the other unit tests tagged [slow]",
    schedule: "rotating",
    sharesProcesses: true,
    estimatedSeconds: 6,
  },
  {
    name: "releases",
    summary: "the state and backups of released builds, which it builds from the Git history",
    needs: ["history", "fuse"],
    setUpSeconds: 240,
  },
  {
    name: "upgrade",
    summary: "a rolling upgrade from the last release, which it builds from the Git history",
    needs: ["history", "netns", "fuse"],
    commands: { upgrade: faultRun("upgrade") },
  },
  {
    name: "scale-out",
    summary: "what reads and writes cost on eight workers in network namespaces",
    runsAlone: true,
    launcher: ["sh", "scripts/in-namespaces.sh"],
  },
  {
    name: "large-data-set",
    summary: "an epoch and idleness with large caches",
    runsAlone: true,
    estimatedSeconds: 450,
  },
  { name: "monitoring", summary: "metrics, health checks and alerts, with a real Prometheus" },
  { name: "python", summary: "the Python package with fsspec, pandas, zarr and Dask" },
  { name: "s3-api", summary: "the AWS CLI, boto3, rclone, DuckDB and Delta Lake on the S3 API" },
  {
    name: "stores",
    summary: "the UFS contract and ordinary use on every store, past its page sizes",
    schedule: "rotating",
  },
  {
    name: "versions",
    summary: "old runs, recovery and mounts of the past on versioned buckets of MinIO and Ceph",
    schedule: "rotating",
  },
  { name: "azure", summary: "Azure Blob containers on Azurite" },
  { name: "gcs", summary: "Google Cloud Storage buckets on fake-gcs-server, built with Go" },
  { name: "hdfs", summary: "WebHDFS mounts on a real namenode and datanode" },
  {
    name: "models",
    summary: "the guide to models, with transformers and a model from the Hugging Face Hub",
    setUpSeconds: 300,
  },
  { name: "hadoop", summary: "the Hadoop file system under Hadoop's contract tests" },
  { name: "notifications", summary: "bucket notifications from MinIO and from SQS on moto" },
  { name: "r", summary: "the R package and its guide; installs R from conda-forge" },
  { name: "browser", summary: "the dashboard and the documentation site in headless Chromium" },
  { name: "oidc", summary: "single sign-on with oidc-provider in headless Chromium" },
  { name: "engines", summary: "jobs on Slurm and Dask" },
  { name: "slurm", summary: "a cluster for the length of a job, on a Slurm with two nodes" },
  { name: "trino", summary: "a Trino join of two mounted buckets; installs Trino" },
  { name: "dvc", summary: "the same pipeline under DVC and Weir; installs DVC and scikit-learn" },
  { name: "spark", summary: "Spark over weir:// and s3a://; installs Spark and hadoop-aws" },
  { name: "users", summary: "one file for the CLI, a mount, Python, R and Spark on another host" },
  { name: "hive", summary: "existing s3a:// tables through Weir, with Spark and a Hive metastore" },
  {
    name: "tooling",
    schedule: "rotating",
    summary: "the scripts, the npm package and the workflows; installs actionlint",
  },
  { name: "programs", schedule: "rotating", summary: "git, rsync, gcc, SQLite and fio on a mount" },
  {
    name: "examples",
    summary: "the Dask notebook, the PyTorch training run and the Kubeflow pipeline",
    commands: { all: "sh scripts/python.sh -r examples/requirements.txt pytest examples/tests" },
    needs: ["venv", "s3", "torch"],
    setUpSeconds: 300,
  },
  {
    name: "deployment",
    summary: "compose.yaml and the systemd units on a real Docker engine",
    runsAlone: true,
    wrapper: ["bash", "scripts/docker-engine.sh", "run"],
    needs: ["docker"],
    estimatedSeconds: 600,
  },
  {
    name: "kubernetes",
    summary: "the chart, the CSI driver, the operator, jobs and Spark on a real Kubernetes",
    runsAlone: true,
    wrapper: ["bash", "scripts/kubernetes/with-cluster.sh"],
    needs: ["kubernetes"],
    setUpSeconds: 600,
  },
  {
    name: "release",
    summary: "builds a release, then installs and uses each artifact; installs Syft",
    runsAlone: true,
    wrapper: "bash scripts/docker-engine.sh run bash scripts/release/with-release.sh".split(" "),
    needs: ["docker", "kubernetes"],
    setUpSeconds: 720,
  },
];

/** Whether every CI run has the whole suite. */
export function isRequired({ schedule }: Suite): boolean {
  return schedule === "default" || schedule === "required";
}

export function estimatedSecondsOf({ estimatedSeconds, schedule }: Suite): number {
  return estimatedSeconds ?? (schedule === undefined ? 240 : 60);
}

export function setUpSecondsOf({ setUpSeconds, schedule }: Suite): number {
  return setUpSeconds ?? (schedule === undefined ? 120 : 0);
}
