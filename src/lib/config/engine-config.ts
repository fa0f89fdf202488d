/** `worker.engine` of the configuration: what runs the jobs of a worker, if not the worker itself. */
import * as z from "zod";

const path = z.string().startsWith("/");
const dayMs = 86_400_000;
const objectName = z
  .string()
  .regex(/^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$/, "wanted a name of small letters, digits, - and .");

const common = {
  /** How long a job may wait for a node; then its attempt is given up. */
  queueMs: z.number().int().min(1000).max(dayMs).default(3_600_000),
  /** After so long without a sign of each other, a node ends the job and the worker gives up its attempt. */
  silenceMs: z.number().int().min(5000).max(dayMs).default(120_000),
};

const slurm = z.strictObject({
  kind: z.literal("slurm"),
  ...common,
  /** slurm.conf, if it is not where Slurm looks by itself. */
  configFile: path.optional(),
  /** For sbatch: partition, account and the like. */
  options: z
    .array(z.string().regex(/^--[a-z-]+(=|$)/, "wanted --option or --option=value"))
    .default([]),
});

const dask = z.strictObject({
  kind: z.literal("dask"),
  ...common,
  scheduler: z
    .string()
    .regex(/^(tcp|tls):\/\/[^/]+:\d+$/, "wanted tcp://HOST:PORT or tls://HOST:PORT"),
  /** A Python of this machine that has Dask, both in the versions of the cluster. */
  python: z.string().min(1).default("python3"),
  /** What each job takes of the `--resources` of Dask's workers: it runs only on those that have it. */
  resources: z.record(z.string(), z.number().positive()).default({}),
});

const kubernetes = z.strictObject({
  kind: z.literal("kubernetes"),
  ...common,
  /** Has the programs of the jobs. */
  image: z.string("wanted the image that has the programs of the jobs").regex(/^\S+$/),
  /** The PersistentVolumeClaim whose root the worker has at `worker.scratchDir`. */
  claim: z
    .string("wanted the PersistentVolumeClaim that is mounted at worker.scratchDir")
    .pipe(objectName),
  nodeSelector: z.record(z.string(), z.string()).default({}),
  /** By default these three are those of the pod in which the worker runs. */
  server: z.url({ protocol: /^https$/, error: "wanted https://HOST:PORT" }).optional(),
  namespace: objectName.optional(),
  /** Has the files `token`, `ca.crt` and `namespace`. */
  accountDir: path.default("/var/run/secrets/kubernetes.io/serviceaccount"),
});

export const engineSchema = z.discriminatedUnion(
  "kind",
  [slurm, dask, kubernetes],
  "wanted a kind of slurm, dask or kubernetes",
);

type AnyEngine = z.infer<typeof engineSchema>;
export type EngineConfig<Kind = AnyEngine["kind"]> = Extract<AnyEngine, { kind: Kind }>;
