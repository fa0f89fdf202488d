/** Schema of `worker.engine`, the external scheduler that runs a worker's lineage jobs. */
import * as z from "zod";
import { partitionName } from "../job-limits.ts";
import { duration } from "../units.ts";
import { measure } from "./measure.ts";

const path = z.string().startsWith("/");
const dayMs = 86_400_000;
const objectName = z
  .string()
  .regex(
    /^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$/,
    "expected a name of lowercase letters, digits, - and .",
  );

const common = {
  /** Maximum time that a job waits for a node before the attempt is cancelled. */
  queueTimeoutMs: measure(duration, 1000, dayMs).prefault("1h"),
  /** Time without heartbeats between worker and node after which both abort the job. */
  heartbeatTimeoutMs: measure(duration, 5000, dayMs).prefault("2min"),
};

const slurm = z.strictObject({
  /** Submits jobs to Slurm with sbatch. */
  kind: z.literal("slurm"),
  ...common,
  /** Path of slurm.conf, if it is not in the default location. */
  configFile: path.optional(),
  /** Additional sbatch options, such as `--partition=short`. */
  options: z
    .array(z.string().regex(/^--[a-z-]+(=|$)/, "expected --option or --option=value"))
    .default([]),
  /** Partitions that a job may choose with `--partition`, besides the one in `options`. */
  partitions: z.array(z.string().regex(partitionName, "expected one partition's name")).default([]),
});

const dask = z.strictObject({
  /** Submits jobs to a Dask cluster. */
  kind: z.literal("dask"),
  ...common,
  /** Address of the Dask scheduler: `tcp://HOST:PORT` or `tls://HOST:PORT`. */
  scheduler: z
    .string()
    .regex(/^(tcp|tls):\/\/[^/]+:\d+$/, "expected tcp://HOST:PORT or tls://HOST:PORT"),
  /** Local Python interpreter. Its Python and Dask versions must match the cluster's. */
  python: z.string().min(1).default("python3"),
  /** Dask worker resources (`--resources`) that each job requires. */
  resources: z.record(z.string(), z.number().positive()).default({}),
});

const kubernetes = z.strictObject({
  /** Runs each job as a Kubernetes Job. */
  kind: z.literal("kubernetes"),
  ...common,
  /** Container image of the jobs that do not choose one. */
  image: z.string("expected the image that has the programs of the jobs").regex(/^\S+$/),
  /**
   * Other images that a job may choose with `--image`. In a pattern such as `example.com/ml/*`, `*`
   * matches within a path component, and `**` across components.
   */
  images: z
    .array(z.string().regex(/^[\w.:/@*-]{1,512}$/, "expected an image, or a pattern with *"))
    .default([]),
  /** The extended resource that `--gpus` requests. Such jobs also tolerate a taint with this key. */
  gpuResource: z
    .string()
    .regex(/^[a-z0-9.-]+\/[\w.-]+$/, "expected a resource such as nvidia.com/gpu")
    .default("nvidia.com/gpu"),
  /** PersistentVolumeClaim whose root the worker mounts at `worker.scratchDir`. */
  claim: z
    .string("expected the PersistentVolumeClaim that is mounted at worker.scratchDir")
    .pipe(objectName),
  /** Labels that a node must have to run jobs. */
  nodeSelector: z.record(z.string(), z.string()).default({}),
  /** Keys of the node taints that jobs tolerate. */
  toleratedTaints: z.array(z.string().min(1)).default([]),
  /** Additional labels of Jobs and their pods, for example for a NetworkPolicy. */
  labels: z.record(z.string(), z.string()).default({}),
  /** Names of Secrets with credentials for the image's registry. */
  pullSecrets: z.array(objectName).default([]),
  /** URL of the API server. Default: the cluster in which the worker's pod runs. */
  server: z.url({ protocol: /^https$/, error: "expected https://HOST:PORT" }).optional(),
  /** Namespace for jobs. Default: the namespace of the worker's pod. */
  namespace: objectName.optional(),
  /** Service account directory with the files `token`, `ca.crt` and `namespace`. */
  accountDir: path.default("/var/run/secrets/kubernetes.io/serviceaccount"),
});

export const engineSchema = z.discriminatedUnion(
  "kind",
  [slurm, dask, kubernetes],
  "expected a kind of slurm, dask or kubernetes",
);

type AnyEngine = z.infer<typeof engineSchema>;
export type EngineConfig<Kind = AnyEngine["kind"]> = Extract<AnyEngine, { kind: Kind }>;
