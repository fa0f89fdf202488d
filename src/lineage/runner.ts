/**
 * Interface for running one attempt of a job. The caller provides the inputs as local files,
 * creates and removes the attempt's directory, and stores the outputs in Weir.
 */
import type { FileHandle } from "node:fs/promises";
import type { OutputStream } from "../rpc/protocol/lineage/job-logs.ts";
import type { JobPython } from "../rpc/protocol/lineage/job-python.ts";
import type { ResourceOffer } from "../rpc/protocol/lineage/job-resources.ts";
import type { Job } from "../rpc/protocol/lineage/jobs.ts";

/** A declared input or output on the machine that runs the job. */
export interface JobFile {
  /** Absolute host path. For a glob, the directory above its first wildcard. */
  readonly path: string;
  readonly isDirectory?: boolean;
  /** The copied files of a directory or glob input outside data sets, relative to `path`. */
  readonly files?: readonly string[];
  /** A glob input's pattern and its sorted matches, relative to `path`. */
  readonly glob?: { readonly pattern: string; readonly matches: readonly string[] } | undefined;
}

/** Receives a job's output as it is printed. It must not block or throw. */
export interface OutputSink {
  /** The caller does not reuse `bytes`. */
  write(stream: OutputStream, bytes: Buffer): void;
  /** Reports that this many bytes were dropped before they could be read. */
  skip?(stream: OutputStream, size: number): void;
}

/** Inputs that a job reads in place. Without the mounts, their paths have empty files and directories. */
export interface InputMounts {
  attach(): Promise<void>;
  /** Must be called after `attach`, even if that has failed. */
  detach(): Promise<void>;
}

export interface JobAttempt {
  readonly job: Job;
  /** The user to run the job as. Default: the runner's user. */
  readonly user?: JobUser | undefined;
  readonly inputs: readonly JobFile[];
  /** Only for a runner with `showsMount`, which must not access them itself. */
  readonly inputMounts?: InputMounts | undefined;
  /** Files that the job must create and directories that it fills. Their parents already exist. */
  readonly outputs: readonly JobFile[];
  /**
   * Absolute path of the attempt's existing directory, searchable by all users. It contains
   * `directory`, and the inputs and outputs below `treeOf(root)`.
   */
  readonly root: string;
  /** Absolute path of the job's home directory, which must exist. The job starts in or below it. */
  readonly directory: string;
  /** The Weir path of each input and output, as text. For a glob, that of its base directory. */
  readonly weirPaths?: Readonly<Record<"inputs" | "outputs", readonly string[]>>;
  /** If set, the job runs under strace(1), which logs to this host path below `root`. */
  readonly traceLog?: string;
  /** Receives standard error, and standard output unless it is captured as a job output. */
  readonly log?: OutputSink | undefined;
  /** A directory below `root` that belongs to the job's user. It becomes WEIR_CHECKPOINT_DIR. */
  readonly checkpointDirectory?: string | undefined;
  /**
   * Called when the job has failed or was cancelled, before its files are removed. `exitCode` is
   * undefined if it is unknown, and `error` is the runner's own. It may be called twice, and must not
   * reject.
   */
  readonly onFailure?: (exitCode: number | undefined, error?: unknown) => Promise<void>;
  /** Called when the job has succeeded and can no longer move its outputs, before they are checked. */
  readonly onSuccess?: () => Promise<void>;
  /** Terminates the job and all of its child processes. */
  readonly signal: AbortSignal;
}

export interface JobOutcome {
  /**
   * 0 if the job succeeded and created all its outputs. Otherwise the program's exit status, 128
   * plus the signal number, or 124 after a timeout; the outputs are then deleted.
   */
  readonly exitCode: number;
  readonly durationMs: number;
  /** The last part of standard error, at most a few KiB. */
  readonly stderrTail: string;
  /** The last part of standard output, unless it is captured as a job output. */
  readonly stdoutTail: string;
}

/** Opens a regular file, which the caller closes. Returns undefined if the job could not read it. */
export type OpenHostFile = (path: string) => Promise<FileHandle | undefined>;

export interface JobRunner {
  /** Whether jobs run on this host, and so can have a mount point (mount-tree.ts) and mounted inputs. */
  readonly showsMount?: boolean;
  /** Returns why this host denies mount points to jobs without a sandbox, with a hint. */
  mountPointProblem?(): Promise<string | undefined>;
  /** The GPUs, partitions and images that jobs may ask for. Default: none. */
  readonly offer?: ResourceOffer;
  /**
   * Returns the packages that a job of `user` finds with this Python, as JSON.
   * Returns undefined if there is none, or if the worker does not see the same files as its jobs.
   */
  packagesIn?(python: JobPython, user: JobUser | undefined): Promise<string | undefined>;
  /**
   * Gives access to the files that a job of `user` sees, if its Python environment is at `prefix`.
   * Returns undefined if the worker does not see the same files as its jobs.
   */
  hostFilesOf?(
    prefix: string | undefined,
    user: JobUser | undefined,
  ): Promise<OpenHostFile | undefined>;
  /**
   * Resolves when the job and all of its child processes have exited.
   * @throws WeirError `JobFailed` if the program cannot start or omits an output; `InvalidArgument`
   *   for an unmatched placeholder; `Cancelled` if aborted; `NotPermitted` for a forbidden program;
   *   `NotSupported` for unenforceable limits, or resources beyond `offer`
   */
  run(attempt: JobAttempt): Promise<JobOutcome>;
  /** Releases resources held between runs. */
  close?(): Promise<void>;
}

export interface JobUser {
  readonly uid: number;
  readonly gid: number;
  /** Supplementary groups. Default: none. */
  readonly groups?: readonly number[];
}
