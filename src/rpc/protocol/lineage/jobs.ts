/** Wire types of recorded jobs: their definitions, inputs, outputs, attempts and graph. */
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  signed,
  struct,
  text,
  textMap,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { fieldSince } from "../../../lib/codec/additions.ts";
import { lineageId, inodeId, workerId, writeId } from "../ids.ts";
import { versionHistory } from "./history.ts";
import { jobCode } from "./job-code.ts";
import { jobRuntime } from "./job-runtime.ts";
import { inputVersionFields } from "./bucket-versions.ts";
import { indexedInput } from "../data-sets.ts";
import type { Actor } from "../namespace.ts";
import { jobIo } from "./job-io.ts";

/** A recorded command that produces files. */
export const job = struct({
  /**
   * Program and arguments, run without a shell. `{in}`, `{out}` and `{in:N}`, `{out:N}` (N from 0)
   * stand for the paths at which the job finds its inputs and must write its outputs; the
   * environment has them as WEIR_IN_0, WEIR_OUT_0, ….
   */
  argv: list(text),
  environment: textMap,
  /** Maximum run time, after which the job fails. Default: no limit. */
  timeoutMs: optional(unsigned()),
  /** Standard output becomes output 0 (for programs that only write there, such as `gzip -c`). */
  captureStdout: boolean,
  /**
   * Runs `argv[0]` with `/bin/sh -c`, passing the rest as `$1`, `$2`, … Placeholders in the command
   * become quoted words.
   */
  shell: appended(boolean),
  /** Working directory, relative to the attempt's scratch directory. Created if missing. */
  directory: appended(text),
  /** User-defined labels for finding the job. */
  labels: appended(textMap),
  /** If false, the outputs are persisted immediately and are never replaced by a rerun. */
  deterministic: appended(boolean),
  /** Gives the job a directory, WEIR_CHECKPOINT_DIR, that is saved for its next attempt. */
  resumable: appended(boolean),
  /** Only directories of data sets are mounted. The job may change its copies of all other inputs. */
  copyInputs: appended(boolean),
  /**
   * `eager` (the default) replicates and eventually persists every output. `lazy` relies on reruns,
   * and persists only the outputs that bound the recovery time, that no job reads, or that many read.
   */
  checkpoint: appended(word("eager", "lazy")),
  /**
   * Consecutive job failures before retries stop. By default, a program that fails is not retried,
   * unless it has succeeded before or was killed; `master.jobAttempts` applies then.
   */
  attempts: appended(unsigned()),
  /** CPU limit in thousandths of a core. Workers that cannot enforce it reject the job. */
  cpuMillis: appended(unsigned()),
  /** Memory limit for all the job's processes. The job is killed if it exceeds the limit. */
  memoryBytes: appended(unsigned()),
  /**
   * Presents the job's files, and no others, at their FUSE mount paths instead of in a scratch
   * directory. `directory` is then relative to the mount point.
   */
  mount: appended(
    struct({
      /** Must equal `fuse.mountPoint` on the worker that runs the job. */
      point: text,
      /**
       * Directories that must exist when the job starts, in addition to those that contain its
       * inputs. Default: the directories that contain its outputs.
       */
      directories: optional(list(text)),
      /** Set for jobs recorded by `weir run --trace`. All paths are in the Weir namespace. */
      trace: appended(
        struct({
          /** Directories that the job listed and created. */
          listed: list(text),
          made: list(text),
          /**
           * Names that the job sees in directory listings but that are not its inputs or outputs.
           * Updated when the job is invalidated. Directory names end in "/". A rerun gets empty
           * stand-ins for them, and fails if it uses one.
           */
          placeholders: optional(list(text)),
        }),
      ),
    }),
  ),
  /** The working directory and the recorded version of the job's scripts. */
  code: appended(jobCode),
  /** A JSON or YAML file among the outputs, whose values are stored with each run. */
  metrics: appended(name),
  /** The pipeline parameters from which the definition was made. They only describe it. */
  params: appended(textMap),
  /** How many replaced runs keep their outputs. Default: `master.historyRuns`. */
  keepRuns: appended(unsigned()),
  /** How long a replaced run keeps its outputs. Default: `master.historyAgeMs`. */
  keepMs: appended(unsigned()),
  /** The number of GPUs that the job has to itself. Default: none. */
  gpus: appended(unsigned()),
  /** A Slurm partition that the admin allows. It does not affect the job's result. */
  partition: appended(text),
  /** A container image that the admin allows. Default: `worker.engine.image`. */
  image: appended(text),
});
export type Job = Infer<typeof job>;

/** The user who recorded a job, as authenticated by the master. */
export const jobOwner = struct({
  uid: unsigned(),
  gid: unsigned(),
  groups: list(unsigned()),
  /**
   * Whether an admin recorded the job. Such a job runs as the worker's own user or as
   * `worker.jobUser`, and `uid` and `gid` only determine who owns its outputs.
   */
  isAdmin: boolean,
});
export type JobOwner = Infer<typeof jobOwner>;

/**
 * Returns whether this non-admin user recorded the job. A job recorded by an admin never matches,
 * even if the uids are equal.
 */
export function ownsJob(user: Actor, owner: Pick<JobOwner, "uid" | "isAdmin">): boolean {
  return user === "superuser" ? owner.isAdmin : !owner.isAdmin && owner.uid === user.uid;
}

/** A job's input file, with the version that it had when the job was recorded. */
export const lineageInput = struct({
  path: name,
  /** For a directory or glob: the nearest directory that existed when the job was recorded. */
  inode: inodeId,
  version: unsigned(),
  /** Absent for a file. A glob that matches a directory selects all files below it. */
  kind: appended(word("directory", "glob")),
  /**
   * The job whose output is the directory `inode`. That job's first run replaces the directory. Set
   * by the masters.
   */
  producer: appended(lineageId),
  /** A file's size in bytes and hex BLAKE3. Set by the masters before the job first runs. */
  size: appended(unsigned()),
  hash: appended(text),
  ...inputVersionFields,
  /** Set in a data set. `inode` is then its root, and the input has no hash and no manifest. */
  indexed: appended(indexedInput),
  /** A file's permission bits at the first run. Reruns get them too, because tar and cp copy them. */
  mode: appended(unsigned()),
});
export type LineageInput = Infer<typeof lineageInput>;

/**
 * The entries at an output's path that the job did not produce, but that its first run may replace.
 * Both fields are digests (lineage/job-outputs.ts).
 */
export const existingOutput = struct({
  /** Covers their inodes and versions. Any later change withdraws the permission. */
  versions: text,
  /** Covers their content, which the run must reproduce. Absent if it may differ (`--force`). */
  content: optional(text),
});
export type ExistingOutput = Infer<typeof existingOutput>;

export const lineageOutput = struct({
  path: name,
  inode: inodeId,
  /** Size in bytes and hex BLAKE3 from the first committed attempt. Reruns must match. */
  size: optional(unsigned()),
  hash: optional(text),
  /**
   * Absent for a file. A directory's size and hash cover all its files, and its `inode` is an empty
   * placeholder until the first attempt commits.
   */
  kind: appended(word("directory")),
  /** Number of files in a computed directory. */
  files: appended(unsigned()),
  /** Set only until the first attempt commits. */
  existing: appended(existingOutput),
});
export type LineageOutput = Infer<typeof lineageOutput>;

/** Unpublished outputs of attempt `epoch`, each with the index of the declared output. */
export const stagedResult = struct({
  epoch: writeId,
  outputs: list(struct({ index: unsigned(), output: lineageOutput })),
});
export type StagedResult = Infer<typeof stagedResult>;

/** The fields that relate a lineage to other versions of its job. */
export const lineageVersionFields = {
  /** Unique among the owner's jobs. */
  name: appended(text),
  /**
   * The ids of the job's previous and next versions. The next version may not have run yet, and
   * either record may have been deleted.
   */
  replaces: appended(lineageId),
  replacedBy: appended(lineageId),
  /**
   * Another version of the job is now current. This record remains while files depend on it, or
   * while it is in the job's history.
   */
  isSuperseded: appended(boolean),
  /** The outputs of the last rerun that differed from the recorded ones. */
  diverged: appended(stagedResult),
};

/** `recorded`: never ran; `done`: outputs are committed; `failed`: retries have stopped. */
export const lineageState = word("recorded", "running", "done", "failed");

export const lineageAttempt = struct({
  /**
   * Identifies the attempt by the log position of the command that started it. Also used as the
   * write id of its outputs.
   */
  epoch: writeId,
  worker: workerId,
  /** In cluster time. */
  startedMs: unsigned(),
  durationMs: optional(unsigned()),
  exitCode: optional(signed),
  /** Why the attempt failed. It never contains the job's output. */
  error: optional(text),
  /** The path of the attempt's log in the root mount's UFS. A silent job leaves no file there. */
  logPath: appended(name),
  /** The start in milliseconds since 1970, for display. */
  startedWallMs: appended(unsigned()),
  /** Absent unless its program has exited. */
  io: fieldSince(18, jobIo),
});
export type LineageAttempt = Infer<typeof lineageAttempt>;

export const lineageInfo = struct({
  id: lineageId,
  inputs: list(lineageInput),
  outputs: list(lineageOutput),
  job,
  owner: jobOwner,
  state: lineageState,
  /** The last few attempts, oldest first (at most 8). */
  attempts: list(lineageAttempt),
  /** Failed attempts since the last success. The lineage fails at the attempt limit. */
  failures: unsigned(),
  /** Whether the job has run successfully. */
  committed: appended(boolean),
  ...lineageVersionFields,
  /** Modules from outside the job's code snapshot whose edits cannot be noticed. At most 10. */
  unrecordedCode: appended(list(text)),
  history: appended(versionHistory),
  /**
   * The job's runs that cannot be recomputed and are about to lose their outputs, oldest first, and the
   * time that the first has left. Absent in listings.
   */
  expiring: appended(struct({ runs: list(lineageId), leftMs: unsigned() })),
  /** The image and packages with which the outputs were computed. Absent in listings. */
  runtime: appended(jobRuntime),
});
export type LineageInfo = Infer<typeof lineageInfo>;

/** A job in a lineage graph or recovery plan. */
export const lineageNode = struct({
  id: lineageId,
  state: lineageState,
  /** In a graph, the producers of the job's inputs; in a plan, the jobs that must run first. */
  parents: list(lineageId),
  /** Path of the job's first output. */
  path: name,
  outputs: unsigned(),
  /** Duration of the last run. */
  durationMs: optional(unsigned()),
  name: appended(text),
});
export type LineageNode = Infer<typeof lineageNode>;

/** Whether a job has all of these labels, each with its value. */
export function hasLabels(
  { labels = {} }: Pick<Job, "labels">,
  required: Readonly<Record<string, string>>,
): boolean {
  return Object.entries(required).every(([key, value]) => labels[key] === value);
}

/** The allowed and the estimated time to recompute unpersisted job outputs. */
export const recoveryBound = struct({
  /** The configured limit, `master.recoveryTimeMaxMs`. */
  maxMs: unsigned(),
  /** Worst-case recovery time, estimated from past runs; 2^53 − 1 if unknown. */
  longestMs: unsigned(),
  /** The job with the longest recovery time. */
  lineage: optional(lineageId),
  /** Number of jobs whose recovery would exceed the limit. */
  beyondBound: unsigned(),
  /** Number of jobs with unpersisted outputs. */
  unpersistedJobs: unsigned(),
  /** Number of jobs whose outputs are being persisted. */
  inTransit: unsigned(),
  /** Number of jobs that the live workers can run concurrently. */
  slots: unsigned(),
  /** False while a new leader is still scanning the recorded jobs. */
  isComplete: boolean,
});
export type RecoveryBound = Infer<typeof recoveryBound>;
