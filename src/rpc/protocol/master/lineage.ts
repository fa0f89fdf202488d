/**
 * The master's RPC methods for recorded jobs.
 * Users see and run only their own jobs, but may recover any file that they can read.
 */
import type { InodeId, LineageId, WorkerId, WriteId } from "../../../lib/ids.ts";
import {
  appended,
  boolean,
  list,
  name,
  optional,
  struct,
  text,
  textMap,
  unsigned,
} from "../../../lib/codec/schema.ts";
import { inodeId as inode, writeId } from "../ids.ts";
import { runInfo, runLink } from "../lineage/history.ts";
import { inputChanges, inputFile } from "../lineage/inputs.ts";
import { jobStatus, lossImpact, outputChanges, recoveryInfo } from "../lineage/status.ts";
import { method } from "../../tcp/method.ts";
import { actor } from "../namespace.ts";
import { lineageInfo, lineageNode, lineageOutput, recoveryBound } from "../lineage/jobs.ts";
import { codeFile } from "../lineage/job-code.ts";
import { appliedIndex, nothing, optionalCaller } from "./fields.ts";

export const lineageMethods = {
  lineageOf: method(
    "lineageOf",
    struct({ lineage: unsigned<LineageId>(), caller: optionalCaller }),
    struct({ appliedIndex, lineage: lineageInfo }),
  ),
  /**
   * Compares the files that a job read with those that its inputs select now. First syncs its paths
   * with the UFS, and hashes the files that were written but have kept their size. Runs no jobs.
   * Only the leader answers.
   */
  inputChanges: method(
    "inputChanges",
    struct({
      lineage: unsigned<LineageId>(),
      caller: optionalCaller,
      /** UFS metadata that was fetched this recently is not fetched again. Default: 0. */
      maxAgeMs: appended(unsigned()),
    }),
    inputChanges,
  ),
  /**
   * Syncs the input paths of a job that is about to be recorded with the UFS, as far as the caller
   * may follow them. Ignores errors of the UFS. Only the leader answers.
   */
  syncInputs: method("syncInputs", struct({ paths: list(name), caller: optionalCaller }), nothing),
  /**
   * Lists a job's output files that were removed or modified. Files whose data was lost do not
   * count.
   */
  outputChanges: method(
    "outputChanges",
    struct({ lineage: unsigned<LineageId>(), caller: optionalCaller }),
    outputChanges,
  ),
  /** Finds the newest version of the caller's job that has `name`, or else one of `outputs`. */
  findLineage: method(
    "findLineage",
    struct({ name: optional(text), outputs: list(name), caller: optionalCaller }),
    struct({
      lineage: optional(unsigned<LineageId>()),
      /** The caller after the masters' user mapping. */
      caller: actor,
    }),
  ),
  /** Returns the code files of a running attempt, with their content. */
  jobCode: method(
    "jobCode",
    struct({ lineage: unsigned<LineageId>(), epoch: unsigned<WriteId>() }),
    struct({ files: list(codeFile) }),
  ),
  /** Returns a page of the runs of the job of which `lineage` is a version, newest first. */
  lineageRuns: method(
    "lineageRuns",
    struct({
      lineage: unsigned<LineageId>(),
      before: optional(unsigned<LineageId>()),
      caller: optionalCaller,
    }),
    struct({
      runs: list(runInfo),
      /** `before` for the next page. */
      next: optional(unsigned<LineageId>()),
      /** The job's newest version, which may not have run yet. */
      newest: optional(unsigned<LineageId>()),
      /** The job's first version. */
      job: unsigned<LineageId>(),
    }),
  ),
  /** Describes up to `pageRuns` runs. Leaves out those that are dropped or not the caller's. */
  findRuns: method(
    "findRuns",
    struct({ links: list(runLink), caller: optionalCaller }),
    struct({ found: list(struct({ run: optional(runInfo) })) }),
  ),
  /** Returns why a run's outputs cannot be kept whole, or else some of their unpersisted files. */
  inspectRun: method(
    "inspectRun",
    struct({ lineage: unsigned<LineageId>(), caller: optionalCaller }),
    struct({ obstacle: optional(text), unpersisted: list(inode) }),
  ),
  /** Finds the version with this tag and those held for it, among the caller's or those of `of`'s owner. */
  findRunTag: method(
    "findRunTag",
    struct({ tag: text, caller: optionalCaller, of: appended(unsigned<LineageId>()) }),
    struct({ lineage: optional(unsigned<LineageId>()), held: list(unsigned<LineageId>()) }),
  ),
  /** Returns the code files of a version, with their content. */
  lineageCode: method(
    "lineageCode",
    struct({ lineage: unsigned<LineageId>(), caller: optionalCaller }),
    struct({ files: list(codeFile) }),
  ),
  lineages: method(
    "lineages",
    struct({
      after: optional(unsigned<LineageId>()),
      limit: unsigned(),
      caller: optionalCaller,
      /** Only jobs that have all these labels. */
      labels: appended(textMap),
    }),
    struct({
      appliedIndex,
      lineages: list(lineageInfo),
      more: boolean,
      /** Cursor for the next page. Default: the last id of this page. */
      next: appended(unsigned<LineageId>()),
    }),
  ),
  /**
   * Returns the jobs upstream and downstream of a file or lineage, in topological order. Fails with
   * `TooLarge` above 10,000 jobs.
   */
  lineageGraph: method(
    "lineageGraph",
    struct({
      inode: optional(unsigned<InodeId>()),
      lineage: optional(unsigned<LineageId>()),
      caller: optionalCaller,
    }),
    struct({ appliedIndex, nodes: list(lineageNode) }),
  ),
  /**
   * Like `lineageGraph`, but with each job's live state, and for all jobs if neither a file nor a
   * lineage is given. Returns the newest `limit` jobs, at most 10,000. Only the leader answers.
   */
  jobStatuses: method(
    "jobStatuses",
    struct({
      inode: optional(inode),
      lineage: optional(unsigned<LineageId>()),
      limit: unsigned(),
      caller: optionalCaller,
      /** Selects exactly these jobs. */
      ids: appended(list(unsigned<LineageId>())),
    }),
    struct({ jobs: list(jobStatus), more: boolean }),
  ),
  /** Lists the jobs being rerun to recover lost files, followed by recently finished reruns. */
  recoveries: method(
    "recoveries",
    struct({ caller: optionalCaller }),
    struct({ recoveries: list(recoveryInfo) }),
  ),
  /**
   * Predicts which files would be recomputed or lost if the given worker failed. Superuser only.
   */
  lossImpact: method(
    "lossImpact",
    struct({ worker: unsigned<WorkerId>(), caller: optionalCaller }),
    lossImpact,
  ),
  /** Returns the jobs needed to recover a file, in dependency order; none if it is intact. */
  recoveryPlan: method(
    "recoveryPlan",
    struct({ inode, caller: optionalCaller }),
    struct({ appliedIndex, steps: list(lineageNode) }),
  ),
  /**
   * Returns the longest time that recomputing any unpersisted job output could take, and the
   * configured limit for that time.
   */
  recoveryBound: method(
    "recoveryBound",
    struct({ caller: optionalCaller }),
    struct({ appliedIndex, bound: recoveryBound }),
  ),
  /** Runs a job and its missing dependencies. Responds once the outputs are committed. */
  runLineage: method(
    "runLineage",
    struct({
      lineage: unsigned<LineageId>(),
      caller: optionalCaller,
      /** A random id under which `watchedAttempts` lists the attempts that this call waits for. */
      watch: appended(text),
    }),
    struct({ lineage: lineageInfo }),
  ),
  /** Lists the files of the directory output `root`, starting at manifest index `from`. */
  lineageManifest: method(
    "lineageManifest",
    struct({
      lineage: unsigned<LineageId>(),
      root: inode,
      from: unsigned(),
      caller: optionalCaller,
    }),
    struct({ files: list(lineageOutput), next: optional(unsigned()) }),
  ),
  /** Lists one page of the files that a job read, or that the run which it checks out read. */
  lineageInputs: method(
    "lineageInputs",
    struct({ lineage: unsigned<LineageId>(), page: unsigned(), caller: optionalCaller }),
    struct({ files: list(inputFile), next: optional(unsigned()) }),
  ),
  /** Publishes the outputs of rerun `epoch`, which differed from the recorded ones. */
  acceptLineage: method(
    "acceptLineage",
    struct({ lineage: unsigned<LineageId>(), epoch: writeId, caller: optionalCaller }),
    nothing,
  ),
  /**
   * Recomputes a lost file, or the lost files of a directory, retrying the caller's failed jobs.
   * Returns the number of jobs run. With `verify`, first waits for fresh block reports.
   */
  recover: method(
    "recover",
    struct({ inode, caller: optionalCaller, verify: appended(boolean) }),
    struct({ jobs: unsigned() }),
  ),
};
