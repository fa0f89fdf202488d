/**
 * Says which test runs each block of commands in the README and the guides. commands.test.ts fails
 * for a block that is missing here.
 */

/** Stands for all blocks of a page that have no entry of their own, also future ones. */
export const rest = "*";

/** A file below test/, without ".test.ts", or the reason why no test can run the block. */
export type Runner = string | { readonly notRun: string };

export const readme = "../README.md";

const local = "ecosystem/manual/local";
const cloud = "ecosystem/manual/cloud";
const each = (runner: Runner, ...names: string[]) =>
  Object.fromEntries(names.map((name) => [name, runner]));

/** By page below docs/, and by the name that `commandBlocks` gives a block. */
export const inventory: Readonly<Record<string, Readonly<Record<string, Runner>>>> = {
  [readme]: {
    "": {
      notRun: "It starts the tests themselves. The suites user-start and manual run npm start.",
    },
    [rest]: cloud,
  },
  "durability.md": { [rest]: local },
  "getting-started.md": each(local, "Start a cluster", rest, "Stop and clean up"),
  "install.md": {
    ...each("scripts/package", "Install the command", "Install the command (2)"),
    "1. Write everything back": local,
    "2. Delete the cluster": { notRun: "It removes units and a user from the machine." },
  },
  "operations/users.md": each(local, "Add a user", "Add a user (2)", rest),
  "guides/caching.md": { [rest]: local },
  "guides/cli.md": { [rest]: local },
  "guides/data-sets.md": { [rest]: cloud },
  "guides/fuse.md": { [rest]: local },
  "guides/hadoop.md": {
    // It runs the lines with `hadoop fs`, after its own build of the jar.
    "First commands": "ecosystem/hadoop/hadoop",
    ...each("ecosystem/hive/existing-table.ts", "Existing Hive tables", "Querying Hive tables"),
  },
  "guides/kubernetes-volumes.md": {
    "Expand a volume": "ecosystem/kubernetes/storage-class",
    "Create a Secret": "ecosystem/kubernetes/csi",
    ...each("ecosystem/kubernetes/spark", "Prepare the job", "Submit the job", "Read the result"),
  },
  "guides/lineage.md": {
    "Long jobs resume": "integration/lineage/saved-files",
    [rest]: local,
  },
  "guides/models.md": each(
    "ecosystem/models/guide",
    ...["Mount a model", "Load it", "Roll out a new version"],
  ),
  "guides/mounts.md": {
    ...each(local, "", "Web servers", rest),
    ...each(cloud, "Options and credentials", "Roles in other accounts"),
    "Google Cloud Storage": "ecosystem/gcs/guide",
    "Azure Blob Storage": "ecosystem/azure/guide",
    HDFS: "ecosystem/hdfs/guide",
  },
  "guides/notifications.md": each(cloud, "Webhook", "Webhook (2)", "Webhook (3)", "SQS"),
  "guides/pipelines.md": { [rest]: local },
  "guides/python.md": {
    ...each("python/guide", "", "(2)", "Dask", "Lineage", "Testing your code"),
    ...each(
      "ecosystem/models/pytorch-guide",
      ...["Prefetching", "Reading in batches", "Data sets without a walk"],
    ),
  },
  "guides/r.md": each(
    "ecosystem/r/package",
    ...["", "Files", "Lineage"],
    ...["Data frames larger than memory", "Data frames larger than memory (2)"],
  ),
  "guides/rest-api.md": { [rest]: local },
  "guides/s3-api.md": {
    "": local,
    ...each("ecosystem/s3-api/clients", "AWS CLI", "boto3", "rclone", "DuckDB", "Delta Lake"),
  },
  "guides/sdk.md": each(local, "Example", "Reading many files"),
  "guides/single-sign-on.md": { "Signing in": "ecosystem/oidc/sign-on" },
  "guides/slurm.md": {
    ...each("ecosystem/slurm/job", "Run the example", "Data that was not persisted"),
    "Run your own program": { notRun: "It needs four Slurm nodes and the reader's program." },
  },
  "guides/spark.md": each(
    "ecosystem/spark/spark",
    ...["Get access", "Configure Spark", "Add s3a://", "Run a job"],
  ),
  "guides/trash.md": { "From a versioned bucket": "versions/restore", [rest]: local },
  "guides/trino.md": each(
    "ecosystem/trino/trino",
    ...["Mount the buckets", "Add a catalog", "Create tables", "Join them"],
  ),
  "guides/tuning.md": { [rest]: local },
};
