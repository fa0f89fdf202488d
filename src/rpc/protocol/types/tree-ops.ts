/** Wire types of tree operations: recursive changes, migrations, data jobs and data policies. */
import { fieldSince, variantSince } from "../../../lib/codec/additions.ts";
import type { DataPolicyId, TreeOpId } from "../../../lib/ids.ts";
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  union,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { modeChange } from "../../inode-rules/mode-change.ts";
import { inodeId } from "../ids.ts";
import { skippedLinks } from "../links.ts";
import { indexRange } from "../data-sets.ts";
import { timestamp, actor } from "../namespace.ts";
import { restoreJob, restoreReport } from "./restores.ts";

/** A recursive chmod or chown. Absent fields are left unchanged. */
export const treeChange = struct({
  mode: optional(modeChange),
  uid: optional(unsigned()),
  gid: optional(unsigned()),
});
export type TreeChange = Infer<typeof treeChange>;

/** Selects files to move between the layers of a union mount. Absent filters match all files. */
export const migration = struct({
  /** The names of the source layer and the target layer. */
  from: text,
  to: text,
  /** Copy instead of moving. */
  keep: boolean,
  /** Minimum time since the file's content was modified. */
  olderThanMs: optional(unsigned()),
  /** Glob (lib/glob.ts) for the path relative to the policy's directory. */
  pattern: optional(name),
  atLeastBytes: optional(unsigned()),
  /** Average rate limit, enforced by pausing between files. At least 1; unlimited if absent. */
  bytesPerSecond: appended(unsigned()),
});
export type Migration = Infer<typeof migration>;

/** A job that changes where file data is stored, without changing its content. */
export const dataJob = struct({
  /**
   * `load` caches the data on at least one worker. `free` evicts replicas that no policy requires.
   * `persist` writes dirty data to the UFS. `replicate` caches it on `replicas` workers.
   */
  what: word("load", "free", "persist", "replicate"),
  /** Glob (lib/glob.ts) for the whole path relative to the directory. */
  pattern: optional(name),
  /** Rate limit, at least 1; unlimited if absent. */
  bytesPerSecond: optional(unsigned()),
  replicas: appended(unsigned()),
  /** The part of a data set that the job covers. The job's inode is then the data set's root. */
  range: appended(indexRange),
  /** The path of that part, relative to the data set's root. It is only shown. */
  below: appended(name),
  /** The number of files in that part. It is only shown. */
  rangeFiles: fieldSince(18, unsigned()),
});
export type DataJob = Infer<typeof dataJob>;

/** The work that a background tree operation performs. */
export const treeWork = union({
  change: { change: treeChange },
  /** A data job on a directory tree or a single file. */
  data: { job: dataJob },
  /** A run of a data policy. A dry run (`isDryRun`) only collects statistics. */
  migrate: {
    policy: unsigned<DataPolicyId>(),
    migration,
    isDryRun: boolean,
    /**
     * The run selects files with an mtime in (after, before]. The bounds are fixed when it starts.
     */
    after: optional(timestamp),
    before: optional(timestamp),
    /**
     * Inodes with this id or higher were created since the last complete run. No run has examined
     * them yet, so they are considered even if their mtime is earlier than `after`.
     */
    newInodesFrom: appended(inodeId),
    /** The `newInodesFrom` for the next run, if this run completes. */
    nextMadeFrom: appended(inodeId),
  },
  /** Recursively removes the entry `name` of `parent`. */
  remove: { parent: inodeId, name },
  /** Gives a mount's changed default owner and modes to the known entries that store none. */
  defaults: {},
  /** Brings back a file or tree from the old versions in its bucket. */
  restore: variantSince(18, { job: restoreJob }),
});
export type TreeWork = Infer<typeof treeWork>;

/** State of a tree operation. Cancelling one does not undo its completed work. */
export const treeOpState = word("running", "done", "cancelled");

/** A path on which a tree operation failed. */
export const treeFailure = struct({ path: name, code: text, detail: text });

const treeProgress = {
  state: treeOpState,
  /** Numbers of inodes that were processed successfully and that failed. */
  done: unsigned(),
  failed: unsigned(),
  /** The first few failures. */
  failures: list(treeFailure),
  /** For migrations and data jobs: names scanned, files selected, and their total size. */
  scanned: unsigned(),
  matched: unsigned(),
  matchedBytes: unsigned(),
  /** For a dry run: the first few paths that would be migrated. */
  samples: list(name),
} as const;
/** Bytes loaded, replicated, freed, persisted or migrated, excluding files that needed no work. */
const movedBytes = appended(unsigned());

/** An operation on a whole tree. */
export const treeOpInfo = struct({
  id: unsigned<TreeOpId>(),
  /** Current path of the tree's root; absent if it was deleted. */
  path: optional(name),
  work: treeWork,
  caller: actor,
  startedAt: timestamp,
  /** Directories that are known and not finished yet. */
  openDirectories: unsigned(),
  /** Files that are being migrated between layers, or restored. */
  pendingFiles: unsigned(),
  ...treeProgress,
  movedBytes,
  /** Estimated remaining time of a running data job or migration, if available. */
  leftMs: appended(unsigned()),
  /** The value of `matchedBytes` at the end of the whole work, if known. */
  totalBytes: appended(unsigned()),
  skippedLinks: fieldSince(18, skippedLinks),
  /** Likewise for `matched`. A data job counts a file there only once it has finished it. */
  totalFiles: fieldSince(18, unsigned()),
  restored: fieldSince(18, restoreReport),
});
export type TreeOpInfo = Infer<typeof treeOpInfo>;

/** A run of a data policy that has ended. */
export const dataPolicyRun = struct({
  treeOp: unsigned<TreeOpId>(),
  isDryRun: boolean,
  startedAt: timestamp,
  endedAt: timestamp,
  ...treeProgress,
  movedBytes,
});
export type DataPolicyRun = Infer<typeof dataPolicyRun>;

/** A rule that migrates files between the layers of a union mount. */
export const dataPolicyInfo = struct({
  id: unsigned<DataPolicyId>(),
  name: text,
  /** The policy's directory; absent if it was deleted. */
  path: optional(name),
  migration,
  /** Interval between automatic runs. If absent, the policy runs only on request. */
  everyMs: optional(unsigned()),
  nextRunAt: optional(timestamp),
  /** The id of the policy's current run, if one is in progress. */
  running: optional(unsigned<TreeOpId>()),
  /** Ended runs, the oldest first, at most 20. */
  runs: list(dataPolicyRun),
});
export type DataPolicyInfo = Infer<typeof dataPolicyInfo>;
