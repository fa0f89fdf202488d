/** Schemas for recorded jobs, their graph and the recovery of lost files. */
import * as z from "zod";
import { maxJobGpus, maxJobTimeoutMs, maxWatchLength } from "../../lib/job-limits.ts";
import { queryFlag, apiPath } from "./common.ts";
import { count, epochMs, nextCursor, pageLimit, shownPath, textMap, totalBytes } from "./fields.ts";
import { jobIo } from "./job-io.ts";

export const jobReference = z.string().min(1).max(255).describe("The id or name of a job");
export const jobParams = z.object({ id: jobReference });

const codePath = z.string().max(4096).regex(/^\//).describe("Its path on the author's machine");
export const codeUpload = z.strictObject({
  path: codePath,
  content: z.base64(),
  mode: z.int().min(0).max(0o777).optional().describe("Only the execute bits are used"),
});
export type CodeUpload = z.infer<typeof codeUpload>;

export const recordedCode = {
  code: z.array(z.object({ path: z.string(), sha256: z.string() })),
  workingDirectory: z.string().optional(),
  declaredCode: z.array(z.string()),
};

export const warnings = z
  .array(z.string())
  .describe("Why the job may be stale unnoticed, such as imported code that was not recorded");

/** The state of a job, as far as it is known without examining its inputs. */
export const jobCondition = z.enum([
  "recorded",
  "queued",
  "running",
  "recovering",
  "failed",
  "diverged",
  "lost",
  "cached",
  "persisted",
  "deleted",
]);

const outputFile = z.object({
  path: shownPath,
  size: count.optional(),
  blake3: z.string().optional(),
});
const offset = z
  .string()
  .regex(/^[0-9]{1,15}$/)
  .optional();

const settings = {
  argv: z.array(z.string()).describe("{in}, {out}, {in:N} and {out:N} stand for the files"),
  timeoutMs: count.optional().describe("Absent if the job has no time limit"),
  captureStdout: z.boolean().default(false).describe("Standard output becomes the first output"),
  shell: z.boolean().default(false).describe("Run `argv[0]` with /bin/sh"),
  directory: z.string().optional().describe("Relative working directory"),
  mountPoint: z
    .string()
    .optional()
    .describe("Directory under which the job sees its inputs and outputs at their Weir paths"),
  labels: textMap.default({}),
  deterministic: z.boolean().default(true).describe("If false, outputs are never recomputed"),
  resumable: z.boolean().default(false).describe("Save $WEIR_CHECKPOINT_DIR for the next attempt"),
  copyInputs: z
    .boolean()
    .default(false)
    .describe("Copy large inputs too, so that the job can change them"),
  checkpoint: z
    .enum(["eager", "lazy"])
    .default("eager")
    .describe("`eager` replicates and eventually persists every output"),
  metrics: apiPath
    .optional()
    .describe("A JSON or YAML output whose values are stored with each run"),
  params: textMap.optional().describe("Values that describe the definition in the job's history"),
  keepRuns: z.int().min(0).max(99).optional().describe("Replaced runs that keep their outputs"),
  keepMs: count.optional().describe("How long a replaced run keeps its outputs"),
  maxAttempts: z
    .int()
    .min(1)
    .max(100)
    .optional()
    .describe("Attempts of a program that fails; default: 1"),
  cpuMillis: z.int().min(10).optional().describe("Limit in thousandths of a core"),
  memoryBytes: z
    .int()
    .min(2 ** 20)
    .optional(),
  gpus: z.int().min(0).max(maxJobGpus).optional().describe("GPUs that the job has to itself"),
  partition: z.string().optional().describe("A Slurm partition that the admin allows"),
  image: z.string().optional().describe("A container image that the admin allows"),
};

export const force = z
  .boolean()
  .default(false)
  .describe("Replace existing files at the output paths, even if they differ from the result");

/** Body of `POST /lineage/jobs`, which records or updates a job without running it. */
export const newLineageJob = z.strictObject({
  name: z.string().min(1).max(255).optional().describe("Unique among the caller's jobs"),
  inputs: z.array(apiPath).max(10_000).default([]).describe("Files, directories and globs"),
  outputs: z.array(apiPath).min(1).max(10_000).describe("A directory ends in /"),
  ...settings,
  argv: settings.argv.min(1),
  timeoutMs: z.int().min(1).max(maxJobTimeoutMs).optional().describe("Default: no limit"),
  force,
  environment: textMap.default({}),
  code: z.array(codeUpload).max(10_000).default([]).describe("The scripts that the job runs"),
  workingDirectory: codePath.optional().describe("The job starts in a copy that holds only `code`"),
  declaredCode: z.array(codePath).default([]).describe("Directories whose new files count as code"),
});
export type NewLineageJob = z.infer<typeof newLineageJob>;

/** `GET /lineage/jobs/{id}` */
export const lineageJob = z.object({
  id: count,
  state: z
    .enum(["recorded", "running", "done", "failed"])
    .describe("The state of its attempts. `GET /lineage/status` also describes its files."),
  warnings,
  name: z.string().optional(),
  replaces: count.optional().describe("The previous version"),
  replacedBy: count.optional().describe("The next version, which may not have run yet"),
  restoredFrom: count.optional().describe("The run whose outputs it copied instead of running"),
  superseded: z.boolean().describe("A later version has taken over"),
  diverged: z.boolean().describe("A rerun gave a different result, which can be accepted"),
  inputs: z.array(
    z.object({
      path: shownPath,
      kind: z.enum(["file", "directory", "glob"]),
      version: count,
      versionId: z
        .string()
        .optional()
        .describe("The id under which a versioned bucket keeps the file that was read"),
    }),
  ),
  outputs: z.array(
    outputFile.extend({ kind: z.enum(["file", "directory"]), files: count.optional() }),
  ),
  ...recordedCode,
  ...settings,
  ranInImage: z.string().optional().describe("The image of its run. Absent in listings."),
  packages: textMap
    .optional()
    .describe("The versions in its Python environment when it ran. Absent in listings."),
  environmentNames: z.array(z.string()).describe("The values may be secrets and are not shown"),
  uid: count.optional().describe("The user who recorded it; absent for an admin"),
  failures: count.describe("Failed attempts since the last success"),
});
export type LineageJob = z.infer<typeof lineageJob>;

/** Response of `POST /lineage/jobs` */
export const submittedJob = lineageJob.extend({
  action: z.enum(["recorded", "updated", "unchanged"]),
});
export type SubmittedJob = z.infer<typeof submittedJob>;

/** `GET /lineage/jobs/{id}/manifest` */
export const manifestQuery = z.strictObject({
  output: z.coerce.number().int().min(0).default(0).describe("The index of a declared output"),
  diverged: queryFlag.describe("List the result of a rerun that differed"),
  after: offset,
});
export const manifestPage = z.object({ files: z.array(outputFile), next: nextCursor });
export type ManifestPage = z.infer<typeof manifestPage>;

/** `GET /lineage/jobs` */
export const lineageJobQuery = z.strictObject({
  label: z.string().regex(/=/).optional().describe("Only jobs with this label, as key=value"),
  after: offset,
  limit: pageLimit,
});
export const lineageJobPage = z.object({ jobs: z.array(lineageJob), next: nextCursor });
export type LineageJobPage = z.infer<typeof lineageJobPage>;

const attempt = z.object({
  id: count,
  worker: count,
  state: z.enum(["running", "done", "failed"]),
  startedMs: epochMs.optional(),
  durationMs: count.optional(),
  io: jobIo.optional(),
  exitCode: z.int().optional(),
  error: z.string().optional().describe("The reason for a failure"),
});

/** `GET /lineage/jobs/{id}/attempts`: the last eight attempts, oldest first */
export const jobAttempts = z.object({ attempts: z.array(attempt) });
export type JobAttempts = z.infer<typeof jobAttempts>;

export const waitQuery = z.strictObject({
  waitMs: z.coerce.number().int().min(1000).max(3_600_000).default(30_000),
});
export const watchId = z.string().min(1).max(maxWatchLength);
export const watchedWaitQuery = waitQuery.extend({
  watch: watchId.optional().describe("A random id under which /lineage/output has the output"),
});
export const runQuery = watchedWaitQuery.extend({
  discard: queryFlag.describe(
    "If the job fails without ever having succeeded, remove this version and its empty outputs",
  ),
});
const finished = z.boolean().describe("False if `waitMs` ran out; the jobs then continue");

/** `POST /lineage/jobs/{id}/run?waitMs=` */
export const runResult = z.object({ finished, job: lineageJob });
export type RunResult = z.infer<typeof runResult>;

/** `POST /lineage/recover?waitMs=` with the body `{"path": ...}` */
export const recoverResult = z.object({
  finished,
  jobsRun: count.optional().describe("0 if the file was intact"),
});
export type RecoverResult = z.infer<typeof recoverResult>;

/** `DELETE /lineage/jobs/{id}` and `POST /lineage/jobs/{id}/invalidate` */
export const affectedJobs = z.object({ ids: z.array(count) });
export const cascadeQuery = z.strictObject({
  cascade: queryFlag.describe(
    "Persist its outputs first, and remove jobs that could no longer run",
  ),
});

const step = z.object({
  id: count,
  name: z.string().optional(),
  parents: z.array(count).describe("The jobs that produce its inputs"),
  path: shownPath.describe("Its first output"),
  outputs: count,
  durationMs: count.optional().describe("Duration of its last successful run"),
});
export type PlanStep = z.infer<typeof step>;

/**
 * Response of `GET /lineage/plan?path=`: the jobs that would recompute the file, in dependency
 * order. Empty if the file is intact.
 */
export const recoveryPlan = z.object({
  steps: z.array(step),
  totalMs: count.describe("The sum of the jobs' last durations"),
  longestChainMs: count.describe("The time with one worker for each job"),
  unknown: count.describe("Jobs that never ran, which both times leave out"),
});
export type RecoveryPlan = z.infer<typeof recoveryPlan>;

const node = step.extend({
  state: jobCondition.describe(
    "`lost`, `cached` (not yet persisted), `persisted` and `deleted` describe a finished job's outputs",
  ),
  command: z.string().describe("The start of the command line"),
  worker: count.optional().describe("Where it runs, or last ran"),
  sources: z
    .array(z.object({ path: shownPath, kind: z.enum(["file", "directory", "glob"]) }))
    .describe("The first eight inputs that none of the caller's jobs produces"),
  sourceCount: count.describe("The number of all such inputs"),
  waitsFor: z.string().optional().describe("Why a queued job is not running"),
  otherId: count
    .optional()
    .describe("Until an update has succeeded: the job's other version, which has no node"),
});
export type GraphNode = z.infer<typeof node>;

/** `GET /lineage/graph`: all jobs, or those upstream and downstream of a file or job */
export const graphQuery = z.strictObject({
  path: apiPath.optional(),
  job: jobReference.optional(),
  limit: z.coerce.number().int().min(1).max(10_000).default(2000),
});
export const lineageGraph = z.object({
  nodes: z.array(node).describe("In dependency order. Every parent is in this list."),
  truncated: z.boolean().describe("Older jobs were left out"),
});
export type LineageGraph = z.infer<typeof lineageGraph>;

const recovery = z.object({
  job: count,
  path: shownPath.describe("The job's first output"),
  state: z.enum(["queued", "running", "done", "failed", "interrupted"]),
  worker: count.optional(),
  startedAtMs: epochMs,
  endedAtMs: epochMs.optional(),
});
export type Recovery = z.infer<typeof recovery>;

/**
 * Response of `GET /lineage/recoveries`: the jobs now recomputing lost files, followed by those
 * that recently ended under the current leader, newest first.
 */
export const recoveryList = z.object({ recoveries: z.array(recovery) });
export type RecoveryList = z.infer<typeof recoveryList>;

const files = z.object({
  files: count,
  bytes: totalBytes,
  examples: z
    .array(z.object({ path: shownPath, size: count }))
    .describe("The first 100 of these files"),
});

/** `GET /workers/{id}/impact`: the consequences of losing this worker now. Admins only. */
export const workerImpact = z.object({
  recomputed: files.describe("Files that recorded jobs would produce again"),
  lost: files.describe("Files with data that could not be restored"),
  jobs: z.array(step).describe("The jobs that would run, in dependency order"),
  computeMs: count.describe("The sum of their last durations"),
  truncated: z.boolean().describe("The worker holds more files than were examined"),
});
export type WorkerImpact = z.infer<typeof workerImpact>;
