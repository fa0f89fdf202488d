/** Record schemas of operations on whole trees, and the policies that start them. ../model.ts has the invariants. */
import { fieldSince } from "../../../../lib/codec/additions.ts";
import type { DataPolicyId, TreeOpId } from "../../../../lib/ids.ts";
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
} from "../../../../lib/codec/schema.ts";
import { actor, timestamp } from "../../../../rpc/protocol/namespace.ts";
import {
  dataPolicyRun,
  migration,
  treeFailure,
  treeOpState,
  treeWork,
} from "../../../../rpc/protocol/types/tree-ops.ts";
import { restoreReport } from "../../../../rpc/protocol/types/restores.ts";
import { inodeId } from "../../../../rpc/protocol/ids.ts";
import { skippedLinks } from "../../../../rpc/protocol/links.ts";
import { cacheShares } from "../../../../rpc/protocol/leader-commands.ts";

/** The position of a restore. tree-ops/restore-progress.ts describes passes and gaps. */
export const restoreCursor = struct({
  /** The last key of this pass that has been decided. */
  after: optional(name),
  /** The level of the commit markers of this pass. Absent in the first pass. */
  level: optional(unsigned()),
  laterLevels: list(unsigned()),
  /** The names of further commit markers, from the path policies that the first pass has met. */
  patterns: list(text),
  /** Key prefixes. With `hasFurtherGaps`, any tree may have one. */
  gaps: list(name),
  hasFurtherGaps: boolean,
  /** The last path that was reported as skipped or failed, and the last directory that was counted. */
  lastReported: optional(name),
  lastDirectory: optional(name),
});
export type RestoreCursor = Infer<typeof restoreCursor>;

/** `treeop/<id>`: a running or recently ended tree operation. See `treeOpInfo` for the fields. */
export const treeOp = struct({
  root: inodeId,
  work: treeWork,
  caller: actor,
  startedAt: timestamp,
  state: treeOpState,
  /** Number of directories that remain to be processed (`treedir/<id>/…` rows). */
  openDirectories: unsigned(),
  /** Number of queued write-back operations that belong to this tree operation. */
  pendingFiles: unsigned(),
  done: unsigned(),
  failed: unsigned(),
  /** Examples of failures, at most 8. */
  failures: list(treeFailure),
  scanned: unsigned(),
  matched: unsigned(),
  matchedBytes: unsigned(),
  /** Examples of matched paths, at most 8. */
  samples: list(name),
  /**
   * For a run of a data policy that copies files: the oldest change time of any file that was
   * skipped because it was not persisted yet. The next run must look back that far.
   */
  skippedSince: appended(timestamp),
  movedBytes: appended(unsigned()),
  /** The cache space that a load's finished files use, from which a new leader continues to count. */
  cached: appended(cacheShares),
  skippedLinks: fieldSince(18, skippedLinks),
  restored: fieldSince(18, restoreReport),
  restoreCursor: fieldSince(18, restoreCursor),
});
export type TreeOp = Infer<typeof treeOp>;

export const treeOpIds = list(unsigned<TreeOpId>());
export type TreeOpIds = Infer<typeof treeOpIds>;

/** `datapolicy/<id>`: a rule that moves or copies files between the layers of a union mount. */
export const dataPolicy = struct({
  name: text,
  root: inodeId,
  migration,
  everyMs: optional(unsigned()),
  /** Wall time of the next scheduled run. */
  nextRunAt: optional(timestamp),
  running: optional(unsigned<TreeOpId>()),
  /** For a policy that copies files: all files last modified up to this time have been copied. */
  copiedUpTo: optional(timestamp),
  /** The last 20 runs at most, oldest first. */
  runs: list(dataPolicyRun),
  /**
   * For a policy that copies files: inodes with this id or higher appeared after the last run, and
   * must be copied even if their timestamps are older.
   */
  newInodesFrom: appended(inodeId),
});
export type DataPolicy = Infer<typeof dataPolicy>;

export const dataPolicyIds = list(unsigned<DataPolicyId>());

/**
 * `treedir/<op>/<directory>`: a recursive operation's progress in one directory. Entries up to and
 * including `after` have been processed.
 */
export const treeDirectory = struct({
  after: optional(name),
  /**
   * Set once a load, free, persist or replicate job has queued this directory's subdirectories and
   * moved on to its files.
   */
  isFilePhase: appended(boolean),
  /**
   * Bytes of partly processed files that are already included in the job's progress. Stored so that
   * they are not counted again when those files finish.
   */
  aheadBytes: appended(unsigned()),
});
export type TreeDirectory = Infer<typeof treeDirectory>;
