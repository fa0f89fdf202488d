/** Schemas for the state of the cluster: masters, workers, capacity and problems. */
import * as z from "zod";
import { queryFlag } from "./common.ts";
import { bytesPerSecond, count, epochMs, medium, shownPath, totalBytes } from "./fields.ts";

const master = z.object({
  name: z.string(),
  address: z.string(),
  role: z
    .enum([
      "leader",
      "follower",
      "candidate",
      "learner",
      "uninitialized",
      "down",
      "unresponsive",
      "unreachable",
    ])
    .describe(
      "uninitialized: it has no data; down: nothing listens at its address; unresponsive: no answer in time",
    ),
  isSlow: z.boolean().optional().describe("It has answered, but late"),
  term: count.optional(),
  commitIndex: count.optional(),
  appliedIndex: count.optional(),
  lagEntries: count.optional().describe("Committed log entries that it has not applied yet"),
  version: z.string().optional(),
  error: z.string().optional().describe("The error code, if it has not answered"),
});
export type Master = z.infer<typeof master>;

const election = z.object({
  term: count,
  leader: z.string(),
  atMs: epochMs.describe("When a running master first saw this leader, in ms since 1970"),
});
export type Election = z.infer<typeof election>;

const tier = z.object({
  medium,
  capacityBytes: totalBytes,
  usedBytes: totalBytes.describe("The sum of pinned, dirty and cached bytes"),
  pinnedBytes: totalBytes.describe("Persisted data that a pin or a minimum replica count protects"),
  dirtyBytes: totalBytes.describe(
    "Replicas of unpersisted data, including deleted data in its grace period",
  ),
  cachedBytes: totalBytes.describe("Data that can be evicted at any time"),
  freeBytes: totalBytes,
});
export type Tier = z.infer<typeof tier>;

const worker = z.object({
  id: count,
  host: z.string(),
  zone: z.string().optional(),
  address: z.string(),
  state: z.enum(["live", "suspect", "draining", "lost", "gone"]),
  tiers: z.array(tier),
  heartbeatAgeMs: count.optional().describe("Absent if the master has never heard from it"),
  unpersistedBytes: totalBytes.describe("Tier space that cannot be evicted before write-back"),
  deletedBytes: totalBytes
    .optional()
    .describe(
      "Deleted or superseded data in its grace period. Where this is absent, unpersistedBytes includes it",
    ),
  drainBytesPerSecond: bytesPerSecond,
  unclaimedBytes: count.describe("Unpersisted data that the masters do not know"),
  failingDisks: z.array(z.object({ path: z.string(), reason: z.string() })),
});
export type Worker = z.infer<typeof worker>;

const build = z.object({
  release: z.string(),
  oldestFormat: count.describe("The oldest cluster version that it supports"),
  newestFormat: count,
});

/** The cluster version, and the progress of a rolling upgrade. */
export const upgrade = z.object({
  state: z
    .enum(["current", "rolling", "ready"])
    .describe("rolling: the servers run several releases; ready: the upgrade can be finalized"),
  clusterVersion: count.describe("The format in use"),
  targetVersion: count.describe("The newest format that any server supports"),
  servers: z.array(
    z.object({
      kind: z.enum(["master", "worker"]),
      name: z.string(),
      build: build.optional().describe("Absent for a master that the leader cannot reach"),
    }),
  ),
  clients: z.array(z.object({ build, sessions: count })).describe("Open sessions by release"),
  blockers: z.array(z.string()).describe("Why the upgrade cannot be finalized yet"),
});
export type Upgrade = z.infer<typeof upgrade>;

/** Body of `POST /cluster/upgrade/finalize` */
export const finalizeRequest = z
  .strictObject({
    version: count.optional().describe("Fail unless the result is this cluster version"),
    force: z
      .boolean()
      .optional()
      .describe("End the sessions of clients that are too old for the new version"),
  })
  .nullish();
export const finalizedUpgrade = z.object({
  from: count.describe("The previous cluster version; equals `to` if there was nothing to do"),
  to: count,
});

/** Response of `GET /cluster`, which works even if the masters have no quorum. */
export const cluster = z.object({
  name: z.string(),
  id: z.string().optional(),
  hasQuorum: z.boolean().describe("If false, workers and totals may be stale or missing"),
  leader: z.string().optional(),
  inodes: count.optional(),
  masters: z.array(master),
  elections: z.array(election).describe("Elections that the running masters saw, newest first"),
  workers: z.array(worker),
  capacity: z.array(tier).describe("Totals of the live workers, fastest medium first"),
  unpersistedBytes: totalBytes.optional().describe("Size of all files that are not in a UFS yet"),
  pendingWriteback: count.optional().describe("Queued and running write-back operations"),
  oldestUnpersistedMs: count
    .optional()
    .describe("Age of the oldest change that is queued for write-back"),
  underReplicatedFiles: count.optional(),
  upgrade: upgrade.optional().describe("Absent without a leader"),
});
export type Cluster = z.infer<typeof cluster>;

/** Response of `GET /workers`. */
export const workerList = z.object({ workers: z.array(worker) });
export type WorkerList = z.infer<typeof workerList>;

/** Response of `GET /workers/{id}`, and of `PUT` and `DELETE` on `/workers/{id}/drain`. */
export const workerDetail = worker.extend({
  unpersisted: z.object({
    blockFiles: count.describe("A draining worker is safe to stop when this is 0"),
    bytes: totalBytes,
    soleReplicas: count.describe("Block files that no other live worker holds"),
    more: z.boolean().describe("Counting stopped early, so these are lower bounds"),
  }),
});
export type WorkerDetail = z.infer<typeof workerDetail>;

/** Body of `PUT /workers/{id}/drain` */
export const drainRequest = z.strictObject({ bytesPerSecond }).nullish();

/** Query parameters of `DELETE /workers/{id}`, which removes a lost worker from the cluster. */
export const forgetQuery = z.strictObject({
  force: queryFlag.describe("Accept the loss of data that only this worker holds"),
});
export const forgottenWorker = z.object({ lostBlockFiles: count });

const clusterProblem = z.object({
  kind: z.string().describe("A stable identifier, such as noQuorum, lostWorker or lostFiles"),
  message: z.string(),
  hint: z.string().describe("How to fix it"),
  count: count.describe("Affected files or operations; otherwise 1"),
  examples: z
    .array(z.object({ path: shownPath, detail: z.string() }))
    .describe("Some of the affected paths; shown only to admins"),
  mountId: count.optional(),
  worker: count.optional(),
});
export type ClusterProblem = z.infer<typeof clusterProblem>;

/** Response of `GET /problems`, which works even if the masters have no quorum. */
export const problemList = z.object({
  problems: z.array(clusterProblem),
  warnings: z.array(clusterProblem).describe("Conditions despite which the cluster works"),
});
export type ProblemList = z.infer<typeof problemList>;
