/** The section `master` of the configuration. The docstrings are written for operators. */
import * as z from "zod";
import { capabilitiesByScheme } from "../ufs-capabilities.ts";
import { measure } from "./measure.ts";
import { redactUri } from "../redact-uri.ts";
import { duration, interval, size } from "../units.ts";
import { bytes, milliseconds } from "./fields.ts";

const rootSchemes = [...capabilitiesByScheme].flatMap(([name, can]) => (can.mayBeRoot ? name : []));

/** Interval between the Raft leader's heartbeats. */
export const heartbeatTicks = 3;

export const masterSchema = z.strictObject({
  /** Directory for the journal and metastore. Each master needs its own. */
  dataDir: z.string().startsWith("/").default("/var/lib/weir/master"),
  /**
   * Unit of Raft's timers. The leader sends a heartbeat every 3 ticks, and the election
   * timeout is 16 to 32 ticks. Raise it on a slow network.
   */
  tickMs: milliseconds.prefault("20ms"),
  /** @internal Minimum election timeout. The actual one is random, up to twice this. */
  electionTicks: z
    .number()
    .int()
    .min(3 * heartbeatTicks)
    .default(16),
  /**
   * Maximum number of ticks by which recent delays, as on a busy machine, extend the election
   * timeout. 0 keeps the timeout fixed.
   */
  electionGraceTicks: z.number().int().min(0).default(144),
  /** @internal Maximum number of applied log entries retained for slow followers. */
  retainedEntries: z.number().int().min(1).default(50_000),
  /**
   * Maximum size of the log entries kept for slow followers, in memory and on disk. Default: 128 MiB,
   * or less under a memory limit below 512 MiB.
   */
  retainedBytes: bytes.optional(),
  /**
   * Memory for cached metadata. LevelDB's block cache takes up to half as much again. Default: as for
   * `retainedBytes`.
   */
  cacheBytes: bytes.optional(),
  /** @internal Size of one journal segment file. */
  segmentBytes: bytes.prefault("64MiB"),
  /** Metadata writes fail with `DiskFull` when free disk space is below this. */
  reservedDiskBytes: bytes.prefault("64MiB"),
  /** Time after which an unresponsive client loses its leases and locks. */
  sessionTimeoutMs: milliseconds.prefault("30s"),
  /**
   * Time without heartbeats after which a worker is suspect: others take over its uploads and
   * copy its unpersisted data, but its jobs go on. At least 2 s.
   */
  workerSuspectMs: milliseconds.prefault("30s"),
  /** Time that a worker whose process has exited gets to return before it counts as lost. */
  workerRestartMs: milliseconds.prefault("10s"),
  /**
   * Time without heartbeats after which a worker, its jobs and its replicas count as lost,
   * even if it may still be running. Only then do others take over its share of the cache.
   * At least 2 s.
   */
  workerTimeoutMs: milliseconds.prefault("10min"),
  /**
   * How long deleted or overwritten content stays readable through open files. Limited to 2 ×
   * `sessionTimeoutMs` while tiers are nearly full, and to 3 s for deleted files in a full UFS.
   */
  retiredGraceMs: milliseconds.prefault("10min"),
  /** A multipart upload of the S3 API is aborted if it receives no part for this long. */
  multipartExpiryMs: measure(duration, 1).prefault("7d"),
  /** Maximum time that a read waits for a lost file to be recomputed. */
  recoveryWaitMs: milliseconds.prefault("2min"),
  /**
   * Maximum age of cached UFS metadata: a duration, `never` (-1) or `always` (0). The path
   * policy `sync-interval` and the mount option `syncIntervalMs` override this.
   */
  syncIntervalMs: measure(interval, -1, 3_155_760_000_000).prefault("1min"),
  /**
   * Give readers expired metadata, and so possibly an old version of a file, while the UFS
   * fails or takes longer than `syncWaitMs`. By default they wait for the UFS.
   */
  serveStaleMetadata: z.boolean().default(false),
  /**
   * Maximum wait for the UFS in the check before a change, and for readers with
   * `serveStaleMetadata`. Without that setting, a change that keeps content gets at least 15 s.
   */
  syncWaitMs: measure(duration, 0, 3_600_000).prefault("5s"),
  /**
   * Age at which Weir deletes unused hidden files in a UFS. It must exceed the longest pause
   * in the write-back of any other cluster or overlapping mount that writes there.
   */
  leftoverAgeMs: measure(duration, 1000, 3_000_000_000).prefault("7d"),
  /**
   * Delays write-back of a file that keeps changing until it has been idle this long, but by
   * at most six times this value. 0 writes every change back at once.
   */
  writebackDelayMs: measure(duration, 0, 600_000).prefault("5s"),
  /** UFS that a new cluster mounts at "/". All workers must be able to reach it. */
  rootUri: z
    .string()
    .regex(new RegExp(`^(${rootSchemes.join("|")})://`))
    .refine(
      (uri) => redactUri(uri) === uri,
      "expected a URI without credentials; put them in master.rootOptions",
    )
    .default("file:///var/lib/weir/root"),
  /** Root UFS options. For S3: endpoint, region, accessKey, secretKey, pathStyle. */
  rootOptions: z
    .record(z.string(), z.string())
    .refine(
      ({ endpoint = "" }) => redactUri(endpoint) === endpoint,
      "expected an endpoint without credentials",
    )
    .default({}),
  /**
   * `UID:GID` for objects without an owner, in new mounts that lack the options `uid` and `gid`.
   * Default: root. `weir start` sets it to the user who runs it, also through sudo.
   */
  defaultOwner: z
    .string()
    .regex(/^\d{1,10}:\d{1,10}$/, 'expected numeric ids, as in "1000:1000"')
    .optional(),
  /**
   * Attempts of a job that is killed, or that fails during a recovery. A program that fails in
   * its first run is not retried, unless the job sets `attempts`.
   */
  jobAttempts: z.number().int().min(1).max(100).default(3),
  /** Time for which the log and files of a failed run, or an unused checkpoint directory, are kept. */
  failedRunAgeMs: measure(duration, 1000).prefault("7d"),
  /** Size of the files that are kept of one failed attempt, apart from its checkpoint directory. */
  failedRunBytes: measure(size, 0).prefault("1GiB"),
  /** Size up to which the checkpoint directory of a resumable job is saved. */
  checkpointDirBytes: measure(size, 0).prefault("100GiB"),
  /** Number of replaced runs per deterministic job whose outputs are kept, besides tagged runs. */
  historyRuns: z.number().int().min(0).max(99).default(3),
  /** Time for which the outputs of a replaced run are kept, unless it is tagged. */
  historyAgeMs: measure(duration, 0).prefault("7d"),
  /**
   * Size of the kept outputs of a nondeterministic job. Its oldest untagged runs beyond that are
   * announced, and removed after `historyAgeMs`.
   */
  historyBytes: measure(size, 0).prefault("100GiB"),
  /**
   * Target for the time to recompute a lost job output, estimated from past runs. Files are
   * checkpointed to the UFS to meet it. Keep it at or below `recoveryWaitMs`.
   */
  recoveryTimeMaxMs: milliseconds.prefault("2min"),
  /** Rate limit for automatic checkpoints of job outputs to the UFS. */
  checkpointBytesPerSecond: bytes.prefault("64MiB"),
  /** Sends an OpenLineage event when an attempt of a job starts or ends. */
  openLineage: z
    .strictObject({
      /** Where events are posted, such as `http://marquez:5000/api/v1/lineage`. */
      url: z
        .url({ protocol: /^https?$/ })
        .refine((url) => !/^[^/]*\/\/[^/]*@/.test(url), "expected a URL without credentials"),
      /** An API key, which is sent as a bearer token. */
      token: z
        .string()
        .regex(/^[!-~]+$/)
        .optional(),
      /** The namespace of the jobs. Default: `weir://` and the cluster's name. */
      namespace: z.string().min(1).optional(),
    })
    .optional(),
});
