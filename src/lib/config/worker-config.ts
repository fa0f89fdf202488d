/** The section `worker` of the configuration. The docstrings are written for operators. */
import * as z from "zod";
import { measure } from "./measure.ts";
import { compileGlob } from "../glob.ts";
import { size } from "../units.ts";
import { bytes, host, milliseconds, port, userId } from "./fields.ts";
import { engineSchema } from "./engine-config.ts";
import { natsSchema } from "./nats-config.ts";

const tier = z.strictObject({
  /** Storage medium of the tier. Data in a `MEM` tier does not survive a reboot. */
  medium: z.enum(["MEM", "SSD", "HDD"]),
  /** Absolute paths of the directories that hold the tier's block files. */
  directories: z.array(z.string().startsWith("/")).min(1),
  /**
   * Capacity of the tier. For `MEM`, use at most half the size of its file system.
   * Deleted small files take additional space until they are compacted; allow a quarter more.
   */
  quotaBytes: bytes.prefault("1GiB"),
});
export type TierConfig = z.infer<typeof tier>;

function isPattern(text: string): boolean {
  try {
    compileGlob(text);
    return true;
  } catch {
    return false;
  }
}

const gpu = z.strictObject({
  /** The GPU's UUID, from `nvidia-smi -L`. */
  id: z.string().regex(/^[\w/-]+$/, "expected the UUID of a GPU, from nvidia-smi -L"),
  /** Its device node, such as `/dev/nvidia0`. */
  device: z.string().startsWith("/"),
});

export const workerSchema = z.strictObject({
  /** Host name or IP address at which other processes reach this worker. */
  host: host.default("127.0.0.1"),
  /**
   * Maximum number of threads that serve large reads and writes. They start on demand; 0 turns
   * them off. Default: none with up to two cores, and otherwise half of the CPU limit, as far as
   * the memory limit allows.
   */
  dataThreads: z.number().int().min(0).max(64).optional(),
  /**
   * The host that this worker reports, by default the system's host name. Replicas go to
   * different hosts if possible, so in a container, set it to the name of the machine.
   */
  machine: host.optional(),
  /**
   * The worker's failure domain, such as an availability zone or a rack. Replicas of
   * unpersisted data go to different zones if possible. Empty means none.
   */
  zone: z
    .string()
    .regex(/^\P{C}{0,255}$/u, "expected up to 255 printable characters")
    .optional(),
  /**
   * Gives each zone its own copy of cached data, so that reads stay in the reader's zone. Set
   * it on all workers.
   */
  cachePerZone: z.boolean().default(false),
  /** TCP port for control requests. 0 selects a free port. */
  port: port.default(0),
  /** The NATS server that carries block data to and from this worker. */
  nats: natsSchema.prefault({}),
  /** Cache tiers, fastest first. */
  tiers: z
    .array(tier)
    .min(1)
    .prefault([
      { medium: "MEM", directories: ["/dev/shm/weir"], quotaBytes: "1GiB" },
      { medium: "SSD", directories: ["/var/lib/weir/blocks"], quotaBytes: "10GiB" },
    ]),
  /**
   * Directory in which a worker without a disk tier keeps its identity, its audit log and,
   * while it is stopped, its unpersisted data. It must survive a reboot.
   */
  dataDir: z.string().startsWith("/").default("/var/lib/weir/worker"),
  /** Directories that `file://` mounts may use, in addition to `master.rootUri`. */
  localRoots: z.array(z.string().startsWith("/")).default([]),
  /**
   * Host paths that no `file://` mount or sandboxed job can see. This file, its credentials,
   * tiers and state directories are always hidden, as are /etc/weir, /proc and /sys.
   */
  hiddenPaths: z.array(z.string().startsWith("/")).default([]),
  /** Block size. It cannot be changed after the cluster's first start. */
  blockSizeBytes: bytes.prefault("64MiB"),
  /** @internal Interval between the worker's heartbeats. The masters cap it at 2 s. */
  heartbeatMs: milliseconds.prefault("1s"),
  /** How long a stopping worker waits for write-back. Remaining dirty data moves to disk. */
  shutdownTimeoutMs: milliseconds.prefault("1min"),
  /** Lets mounts with `client.containerReads` read the tiers, with any user's token. */
  containerReads: z.boolean().default(false),
  /**
   * A tier directory is out of service while a disk call takes longer than this. An fsync may
   * take ten times as long.
   */
  diskTimeoutMs: milliseconds.prefault("30s"),
  /** Rate limit for the daily checksum scan of all replicas. 0 disables it. */
  scrubBytesPerSecond: measure(size, 0).prefault("8MiB"),
  /** Whether this worker runs lineage jobs. */
  jobs: z.boolean().default(true),
  /** Maximum number of concurrent jobs on this worker. */
  jobSlots: z.number().int().min(1).max(1024).default(2),
  /** Directory for the temporary files of jobs. */
  scratchDir: z.string().startsWith("/").default("/var/tmp/weir"),
  /**
   * Whether jobs read data sets and large inputs through read-only FUSE mounts, if the worker
   * can mount. Otherwise they get copies in `scratchDir`.
   */
  mountInputs: z.boolean().default(true),
  /**
   * User name or uid that admins' jobs run as, in the sandbox. By default they run as the
   * worker, unsandboxed. Other jobs always run in the sandbox, as the user who recorded them.
   */
  jobUser: z.union([z.string().min(1), userId]).optional(),
  /** Directories that sandboxed jobs can read but not modify. */
  jobPaths: z
    .array(z.string().startsWith("/"))
    .default(["/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32", "/etc", "/opt"]),
  /** Whether sandboxed jobs can access the network. */
  jobNetwork: z.boolean().default(false),
  /**
   * Programs that jobs may run, as absolute paths or glob patterns. Allowing a shell or an
   * interpreter allows everything. Default: any program.
   */
  jobPrograms: z
    .array(z.string().startsWith("/").refine(isPattern, "expected a path or a pattern of paths"))
    .min(1)
    .optional(),
  /** Parent cgroup (v2) for jobs with resource limits. Created if permitted. */
  jobCgroup: z.string().startsWith("/").default("/sys/fs/cgroup/weir"),
  /**
   * The GPUs that this worker assigns to jobs, each with its `id` for CUDA_VISIBLE_DEVICES and
   * its `device` node. Default: the NVIDIA GPUs that the worker can use.
   */
  jobGpus: z
    .array(gpu)
    .refine(
      (gpus) => new Set(gpus.map(({ id }) => id)).size === gpus.length,
      "expected each GPU only once",
    )
    .optional(),
  /** Other device nodes that a sandboxed job with GPUs gets, if they exist. */
  jobGpuControlDevices: z
    .array(z.string().startsWith("/"))
    .default(["/dev/nvidiactl", "/dev/nvidia-uvm", "/dev/nvidia-uvm-tools"]),
  /**
   * Runs jobs on Slurm, Dask or Kubernetes nodes that share `scratchDir` with the worker. By
   * default the worker runs jobs itself.
   */
  engine: engineSchema.optional(),
});
