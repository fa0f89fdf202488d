/** The leader's commands that record the inputs, attempts and outputs of jobs. */
import {
  appended,
  boolean,
  list,
  name,
  optional,
  signed,
  struct,
  text,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { fieldSince } from "../../../lib/codec/additions.ts";
import { inodeId as inode, lineageId, workerId, writeId } from "../ids.ts";
import { extent } from "../types/layouts.ts";
import { timestamp } from "../namespace.ts";
import { inputFile } from "../lineage/inputs.ts";
import { returning } from "../command-result.ts";
import { bucketVersion } from "../lineage/bucket-versions.ts";
import { jobRuntime } from "../lineage/job-runtime.ts";
import { jobIo } from "../lineage/job-io.ts";

/**
 * An output file of a job attempt. Its extents refer to the block file whose write id is the
 * attempt's `epoch`.
 */
export const attemptOutput = struct({
  inode,
  size: unsigned(),
  hash: text,
  extents: list(extent),
  /**
   * If the output did not fit on the worker: the fingerprint of the temporary UFS object holding
   * it.
   */
  staged: appended(text),
  /** For a declared output: the mode that the job gave it. */
  mode: appended(unsigned()),
});

/** A file, directory or symbolic link that a job has created. */
export const outputEntry = struct({
  /** Relative to the declared output. Empty if that output is this file. */
  path: name,
  kind: word("file", "directory", "symlink"),
  /** For a symbolic link: a relative path within the output, or to the job's declared files. */
  target: appended(name),
  /** The mode that the job gave a file or directory. */
  mode: appended(unsigned()),
});

/** Directory outputs that contained only their job's files as of log index `index`. */
const checkedTrees = appended(list(struct({ root: inode, index: unsigned() })));

/** An entry that a job may replace without having produced it, as the leader found it. */
const checkedEntry = struct({
  inode,
  version: unsigned(),
  ctime: timestamp,
  childCount: unsigned(),
  /** The index of the output that it is in. */
  output: unsigned(),
  /** Its name, if the inode has several. */
  link: optional(struct({ parent: inode, name })),
  /** The new entry that takes over its UFS object. */
  heir: optional(inode),
});

export const lineageCommands = {
  /**
   * Appends a page of files to a job's input manifest. Without `manifest`, replaces the manifest
   * with a new one.
   */
  expandInputs: returning(["manifest"], {
    lineage: lineageId,
    manifest: optional(unsigned()),
    files: list(inputFile),
    isLast: boolean,
  }),
  /** Deletes one page of an input manifest that no job uses, or releases an archived run's. */
  dropInputs: { manifest: unsigned() },
  /**
   * Stores the hex BLAKE3 of file versions, skipping files that have changed. Then copies the known
   * hashes of the file inputs of `lineage` into its record, unless the job has started.
   */
  recordHashes: {
    files: list(struct({ inode, version: unsigned(), hash: text })),
    lineage: optional(lineageId),
  },
  /**
   * Stores the bucket's versions of files, skipping files that have changed. Then gives the stored
   * versions of `files` to the inputs on one page of `lineage`.
   */
  recordVersions: {
    lineage: lineageId,
    page: unsigned(),
    files: list(struct({ inode, version: unsigned(), found: optional(bucketVersion) })),
  },
  /**
   * Starts an attempt to run a job, unless one is running. The result's `writeId` identifies the
   * attempt and is passed as `epoch` to `commitAttempt` or `failAttempt`.
   */
  startAttempt: returning(["writeId"], {
    lineage: lineageId,
    worker: workerId,
    logPath: appended(name),
    /** For a job that has not succeeded yet. See `versionHistory`. */
    inputDigests: appended(list(text)),
    source: appended(lineageId),
    isRerun: appended(boolean),
    /** For a resumable job. See `keptAttempt`. */
    resumeKey: appended(text),
  }),
  /** Makes a running attempt's checkpoint directory the one that later attempts restore. */
  keepCheckpoint: { lineage: lineageId, epoch: writeId },
  /**
   * Creates hidden inodes for the entries of a declared output, starting at manifest index `from`.
   * Paths are relative, and parents come first. For a file, `entries` is ignored. Idempotent.
   */
  stageOutputs: {
    lineage: lineageId,
    epoch: writeId,
    output: unsigned(),
    from: unsigned(),
    entries: list(outputEntry),
  },
  /** Sets the content of staged files, or restores files of a published directory. Idempotent. */
  fillOutputs: {
    lineage: lineageId,
    epoch: writeId,
    files: list(attemptOutput),
    wanted: appended(unsigned()),
  },
  /** Publishes the differing outputs of rerun `epoch` in place of the recorded ones. */
  acceptOutputs: { lineage: lineageId, epoch: writeId, checked: checkedTrees },
  /** Does a bounded part of the background work on a directory output. */
  stepOutputs: { root: inode },
  /** Gives unpublished entries the owner, mode and ACLs of those that they will replace. */
  inheritOutputRights: { lineage: lineageId, entries: list(struct({ inode, replaces: inode })) },
  /** Ends an attempt successfully. `outputs` has one element per declared output. */
  commitAttempt: {
    lineage: lineageId,
    epoch: writeId,
    worker: workerId,
    outputs: list(attemptOutput),
    durationMs: unsigned(),
    /**
     * Number of workers that should keep a replica of the outputs. Default: only the one that ran
     * the job.
     */
    wanted: appended(unsigned()),
    checked: checkedTrees,
    /** Modules from outside the job's code snapshot whose edits cannot be noticed. At most 10. */
    unrecordedCode: appended(list(text)),
    existing: appended(list(checkedEntry)),
    /** The values in the job's metrics file, as JSON. */
    metrics: appended(text),
    /** Keep the replaced outputs even if their run has no tag. */
    keeps: appended(boolean),
    runtime: appended(jobRuntime),
    io: fieldSince(18, jobIo),
  },
  failAttempt: {
    lineage: lineageId,
    epoch: writeId,
    exitCode: optional(signed),
    error: text,
    durationMs: unsigned(),
    /**
     * True if the worker or leader failed rather than the job. The retry limit ignores such
     * attempts.
     */
    blameless: boolean,
    /** Stops retries: the lineage stays `failed` until it is reset. */
    final: optional(boolean),
    /** An input was gone. The attempt is kept like a failed one, although it is `blameless`. */
    lostInput: appended(boolean),
    io: fieldSince(18, jobIo),
  },
  /** Allows a job that has used up its attempts to run again. */
  resetLineage: { lineage: lineageId },
  /** Deletes the kept outputs of a run. */
  expireRun: { lineage: lineageId },
  /** Reduces a replaced run without kept outputs to its description. */
  archiveRun: { lineage: lineageId },
} as const;
