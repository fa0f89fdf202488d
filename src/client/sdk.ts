/**
 * The public programming interface of Weir. Start with `connect`.
 *
 * Paths are absolute and encoded as UTF-8. A UFS (under file system) is storage mounted into Weir,
 * such as an S3 bucket. Each request times out after `client.operationTimeoutMs`; calls that wait
 * for jobs, write-back or free space can take longer.
 *
 * Calls reject with a `WeirError`, whose `outcome` says whether the call may have taken effect.
 * Besides the codes listed for it, any call can fail with `Unavailable` or `DeadlineExceeded`; a
 * call with a path with `NotFound`, `NotDirectory`, `PermissionDenied`, `NameTooLong` or
 * `InvalidArgument`; and a modification with `ReadOnly` or `SessionExpired`.
 */
import { loadConfig } from "../lib/config/config.ts";
import { findConfig, readConfig } from "../lib/config/find-config.ts";
import type { WeirError } from "../lib/errors.ts";
import { applyMemoryLimit } from "../lib/memory/settings.ts";
import { silentLogger } from "../lib/logger.ts";
import type {
  Caller,
  FileStatus,
  LineageInfo,
  LineageNode,
  MountInfo,
  WorkerInfo,
} from "../rpc/protocol/namespace.ts";
import type { Problem } from "../rpc/protocol/problems.ts";
import type { AccessLists } from "./by-path/acls.ts";
import type { FileRange } from "./batch/resolver.ts";
import { WeirClient, type WriteFileOptions } from "./client.ts";
import type { RecoveryWait } from "./read/layouts.ts";
import { atMountPoint } from "./lineage/lineages.ts";
import { type FailureSummary, summaryOfFailure } from "./lineage/logs/failed-runs.ts";
import type { LogEntry, ReadLogOptions } from "./lineage/logs/job-logs.ts";
import { type Watch, withWatch } from "./lineage/logs/watch.ts";
import type { FileHandle, RenameOptions } from "./file-system.ts";
import type { MountChanges, MountOptions, UnionOptions } from "./admin/mount-options.ts";
import { withCurrentCode, withLocalCode } from "./lineage/code-snapshots/snapshot.ts";
import { type JobDefinition, withMetrics } from "./lineage/incremental-runs/definition.ts";
import type { JobFreshness, ReproStep } from "./lineage/incremental-runs/jobs.ts";
import type { SurveyOptions } from "./lineage/incremental-runs/survey.ts";
import type { FileList as IndexedFiles, ListedFile } from "./by-path/file-list.ts";
import { fromText, toText } from "./path-names.ts";

export { type ErrorCode, type Outcome, WeirError } from "../lib/errors.ts";
export type {
  FileStatus,
  LineageInfo,
  LineageNode,
  MountInfo,
  WorkerInfo,
} from "../rpc/protocol/namespace.ts";
export type { Acl, AclEntry, AclTag } from "../rpc/inode-rules/acl.ts";
export type { AccessLists } from "./by-path/acls.ts";
export type { WriteFileOptions } from "./client.ts";
export type { FileHandle, RenameOptions } from "./file-system.ts";
export type {
  Layer,
  LayerChange,
  MountChanges,
  MountOptions,
  UnionOptions,
} from "./admin/mount-options.ts";
import type { RunDifferences } from "./lineage/history/diff.ts";
import { type RunOrder, sortRuns } from "./lineage/history/parameters.ts";
import type { Checkout } from "./lineage/history/runs.ts";
import { type RunSummary, summariesOf, summaryOf } from "./lineage/history/summaries.ts";
import { errorAt, messageAt, withPathErrors } from "./path-errors.ts";
export type {
  FailureSummary,
  JobFreshness,
  LogEntry,
  Problem,
  ReadLogOptions,
  RecoveryWait,
  ReproStep,
};

export type { FileRange, ListedFile };

/** The files of one generation of a data set, in the byte order of their paths. */
export type FileList = Pick<IndexedFiles, keyof IndexedFiles>;

/** The outcome of one item of `readFiles`. */
export type ReadResult =
  | { readonly path: string; readonly bytes: Uint8Array; readonly error?: undefined }
  | { readonly path: string; readonly bytes?: undefined; readonly error: WeirError };

export interface ConnectOptions {
  /** Path of the configuration file. Default: searched for as described at `connect`. */
  readonly configFile?: string | undefined;
  /** Overrides by dotted key, e.g. `{ "client.writeType": "CACHE_THROUGH" }`. */
  readonly settings?: Readonly<Record<string, unknown>> | undefined;
  /** Client name shown with the session. Default: "sdk". */
  readonly name?: string | undefined;
  /**
   * A user's token. Default: `$WEIR_TOKEN`, `security.tokenFile`, the admin certificate, then the
   * token from `weir login`.
   */
  readonly token?: string | undefined;
  /** Lets an admin act as this user, without admin rights. Default: the credential's identity. */
  readonly user?: User | undefined;
  /**
   * Progress callback, called while a read waits for lineage recovery of a lost file, three times
   * per `client.operationTimeoutMs`.
   */
  readonly onRecoveryWait?: ((wait: RecoveryWait) => void) | undefined;
}

/** A POSIX identity: numeric user id and primary group id. */
export interface User {
  readonly uid: number;
  readonly gid: number;
  /** Supplementary group ids. Default: none. */
  readonly groups?: readonly number[] | undefined;
}

function callerOf({ uid, gid, groups = [] }: User): Caller {
  return { uid, gid, groups };
}

/** A program that computes output files from input files. It runs on a worker. */
export interface JobOptions {
  /** Program and arguments. `{in}`, `{out}`, `{in:N}` and `{out:N}` are replaced by paths. */
  readonly argv: readonly string[];
  /**
   * Run `argv[0]` with `/bin/sh -c`; placeholders in it are quoted for the shell. Default: false.
   */
  readonly shell?: boolean | undefined;
  /** Environment variables to set for the program. Default: none. */
  readonly environment?: Readonly<Record<string, string>> | undefined;
  /** Time limit of one attempt, in milliseconds. Default: no limit. */
  readonly timeoutMs?: number | undefined;
  /** Write the program's standard output to output 0. Default: false. */
  readonly captureStdout?: boolean | undefined;
  /**
   * Working directory, created if missing. Relative to `mountPoint` if that is set, otherwise to
   * the job's scratch directory.
   */
  readonly directory?: string | undefined;
  /**
   * The workers' `fuse.mountPoint`. If set, the job sees its own files (and no others) under this
   * path, and `directory` is relative to it. Default: the files are in a scratch directory.
   */
  readonly mountPoint?: string | undefined;
  /** Labels for finding the job with `lineages({ labels })`. Default: none. */
  readonly labels?: Readonly<Record<string, string>> | undefined;
  /** If false, outputs are persisted immediately and never recomputed. Default: true. */
  readonly deterministic?: boolean | undefined;
  /** Give the job a directory, WEIR_CHECKPOINT_DIR, that its next attempt finds. Default: false. */
  readonly resumable?: boolean | undefined;
  /** Copy large inputs too, for a program that changes or removes them. Default: false. */
  readonly copyInputs?: boolean | undefined;
  /** `lazy` leaves intermediate outputs unpersisted while recovery is fast. Default: `eager`. */
  readonly checkpoint?: "eager" | "lazy" | undefined;
  /** Attempts of a program that fails, 1 to 100. Default: 1. A lost worker does not count. */
  readonly attempts?: number | undefined;
  /** CPU limit in thousandths of a core: 1500 is 1.5 cores. Default: no limit of its own. */
  readonly cpuMillis?: number | undefined;
  /** Memory limit for all of the job's processes, in bytes. Default: no limit of its own. */
  readonly memoryBytes?: number | undefined;
  /** GPUs that the job has to itself, 0 to 64. Default: none. */
  readonly gpus?: number | undefined;
  /** A Slurm partition in `worker.engine.partitions`. Changing it does not make the job stale. */
  readonly partition?: string | undefined;
  /** A container image that `worker.engine.images` allows. Default: `worker.engine.image`. */
  readonly image?: string | undefined;
  /** A JSON or YAML output whose values are stored with each run. It is added to the outputs. */
  readonly metrics?: string | undefined;
  /** Values that describe the definition in the job's history. */
  readonly params?: Readonly<Record<string, string>> | undefined;
  /** Replaced runs that keep their outputs, 0 to 99. Default: `master.historyRuns`. */
  readonly keepRuns?: number | undefined;
  /** How long a replaced run keeps its outputs. Default: `master.historyAgeMs`. */
  readonly keepMs?: number | undefined;
}

export interface LineageOptions {
  /** Unique among the caller's jobs, and accepted in place of a lineage id. Default: none. */
  readonly name?: string | undefined;
  /** Files, directories and globs. */
  readonly inputs: readonly string[];
  /** Files, and directories, which end in "/". */
  readonly outputs: readonly string[];
  readonly job: JobOptions;
  /**
   * Local files and directories to snapshot. If given, even as an empty list, the job also records
   * the scripts in `argv`, the working directory and the Python environment, as `weir run` does.
   */
  readonly code?: readonly string[] | undefined;
  /**
   * Replace the files that are at the output paths now, once the job has succeeded. Default: false,
   * so that files which the job did not produce are adopted if identical, and otherwise kept.
   */
  readonly force?: boolean | undefined;
}

export type Run = RunSummary;

/** Selects jobs together with their upstream jobs. Default: all jobs. */
export interface JobSelection {
  /** A file or directory that the jobs produce, or that contains their outputs. */
  readonly path?: string | undefined;
  /** A lineage id or job name. */
  readonly job?: number | string | undefined;
  /**
   * Ignore local edits to the jobs' scripts. Default: false, but always on when acting as another
   * user.
   */
  readonly recordedCode?: boolean | undefined;
}

/**
 * Creates a client. It connects lazily, so an unreachable cluster fails the first call instead.
 *
 * The configuration is found as by the CLI: `configFile`, `$WEIR_CONFIG`, then the nearest
 * `weir.yaml` or `.weir` at or above the working directory. `WEIR_*` variables override the file,
 * and `settings` override both. If either lists `masters`, no directory is searched.
 * @throws WeirError `ConfigInvalid` if the configuration is missing or invalid, or if the search
 *   finds another user's
 * @example
 * ```ts
 * import { connect } from "weir";
 * const weir = await connect();
 * await weir.writeFile("/hello.txt", "hello");
 * await weir.close();
 * ```
 */
export async function connect(options: ConnectOptions = {}): Promise<Weir> {
  const { configFile, name, user, token } = options;
  const settings =
    token === undefined ? options.settings : { ...options.settings, "security.token": token };
  const place = { cwd: process.cwd(), environment: process.env };
  const namesMasters = (settings?.["masters"] ?? process.env["WEIR_MASTERS"]) !== undefined;
  const config =
    namesMasters && !(configFile ?? process.env["WEIR_CONFIG"])
      ? loadConfig({ environment: process.env, flags: settings })
      : readConfig(place, findConfig(place, configFile), settings);
  // The limit belongs to the process, so a client without one leaves that of another in force.
  if (config.memoryLimitBytes !== undefined) applyMemoryLimit(config, "client");
  const client = await WeirClient.connect({
    config,
    logger: silentLogger,
    name: name ?? "sdk",
    caller: user && callerOf(user),
    onRecoveryWait: options.onRecoveryWait,
  });
  client.waitOutOutages(config.client.outageTimeoutMs);
  return new Weir(client);
}

/** A client of a Weir cluster. Create it with `connect`, and `close` it when done. */
export class Weir {
  readonly #client: WeirClient;

  constructor(client: WeirClient) {
    this.#client = client;
    return withPathErrors(this);
  }

  /**
   * Returns a client that acts as `user` on the same connection. Closing either closes both.
   * @throws WeirError `NotPermitted` unless this client is an admin
   */
  as(user: User): Weir {
    return new Weir(this.#client.as(callerOf(user)));
  }

  /**
   * Sets the permission bits (0 to 0o7777). Follows symbolic links.
   * @throws WeirError `NotPermitted` unless the caller is the owner or the superuser
   */
  async chmod(path: string, mode: number): Promise<void> {
    await this.#client.setAttributes(fromText(path), { mode });
  }

  /**
   * Sets the owner and group; an omitted id is unchanged. Follows symbolic links.
   * @throws WeirError `NotPermitted` under the rules of chown(2)
   */
  async chown(path: string, owner: { uid?: number; gid?: number }): Promise<void> {
    await this.#client.setAttributes(fromText(path), owner);
  }

  /** Sets the atime and mtime of an existing file to now. Requires write permission. */
  async touch(path: string): Promise<void> {
    await this.#client.setAttributes(fromText(path), { touch: true });
  }

  /** Returns the attributes of `path`. Like lstat(2), does not follow a final symbolic link. */
  stat(path: string): Promise<FileStatus> {
    return this.#client.stat(fromText(path)).then(decodeStatus);
  }

  /** Returns whether `path` exists. A dangling symbolic link counts as existing. */
  exists(path: string): Promise<boolean> {
    return this.#client.exists(fromText(path));
  }

  /**
   * Yields the entries of a directory in byte order. Invalid UTF-8 in names becomes U+FFFD.
   * @param options.namesOnly Skip the request per object that first loads mode, owner and mtime
   *   from a bucket. Affected statuses have `attributesPending`. Default: false.
   * @example
   * ```ts
   * for await (const { name, status } of weir.list("/data")) console.log(name, status.size);
   * ```
   */
  async *list(
    path: string,
    options: { namesOnly?: boolean } = {},
  ): AsyncGenerator<{ name: string; status: FileStatus }> {
    for await (const { name, status } of this.#client.list(fromText(path), options)) {
      yield { name: toText(name), status: decodeStatus(status) };
    }
  }

  /**
   * Creates a directory.
   * @param options.parents Create missing parents and accept an existing directory. Default: false.
   * @param options.mode Permission bits. Default, and always for parents: 0o755.
   * @throws WeirError `AlreadyExists`, `QuotaExceeded`
   */
  async mkdir(path: string, options: { parents?: boolean; mode?: number } = {}): Promise<void> {
    await this.#client.mkdir(fromText(path), options);
  }

  /**
   * Removes a file, symbolic link or empty directory, or with `recursive` (default false) a whole
   * tree. @throws WeirError `NotEmpty`
   */
  remove(path: string, options: { recursive?: boolean } = {}): Promise<void> {
    return this.#client.remove(fromText(path), options);
  }

  /**
   * Undoes the last deletion at or below `path`, if a trash policy applied to it. `force` (default
   * false) moves files that are in the way to the trash. Returns the number of files and directories.
   * @throws WeirError `NotFound`, `AlreadyExists`, `QuotaExceeded`
   */
  async restore(path: string, { force }: { force?: boolean } = {}): Promise<number> {
    return (await this.#client.trash.restore(fromText(path), { force })).done;
  }

  /**
   * Renames within one mount, like rename(2). By default an existing target is replaced.
   * @throws WeirError `AlreadyExists` with `noReplace`; `NotEmpty`, `IsDirectory`, `CrossMount`
   */
  rename(from: string, to: string, options: RenameOptions = {}): Promise<void> {
    return this.#client.rename(fromText(from), fromText(to), options);
  }

  /**
   * Returns the value of an extended attribute, such as `user.comment`.
   * @throws WeirError `NoData` if it is not set
   */
  getXattr(path: string, name: string): Promise<Uint8Array> {
    return this.#client.getXattr(fromText(path), fromText(name));
  }

  /** Returns the names of all extended attributes, in byte order. */
  async listXattrs(path: string): Promise<string[]> {
    return (await this.#client.listXattrs(fromText(path))).map(toText);
  }

  /**
   * Sets an extended attribute, like setxattr(2). A string value is encoded as UTF-8.
   * @param how "set" (the default) creates or replaces the attribute.
   * @throws WeirError `AlreadyExists` with "create"; `NoData` with "replace"; `NotSupported` for an
   *   unknown namespace
   */
  async setXattr(
    path: string,
    name: string,
    value: Uint8Array | string,
    how: "set" | "create" | "replace" = "set",
  ): Promise<void> {
    const bytes = typeof value === "string" ? Buffer.from(value, "utf8") : value;
    const change = { kind: "setXattr", name: fromText(name), value: bytes, how } as const;
    await this.#client.update(fromText(path), change);
  }

  /** Removes an extended attribute. @throws WeirError `NoData` if it is not set */
  async removeXattr(path: string, name: string): Promise<void> {
    await this.#client.update(fromText(path), { kind: "removeXattr", name: fromText(name) });
  }

  /** Returns the ACLs of `path` (see acl(5)). Without an ACL, `access` reflects the mode. */
  async getAcls(path: string): Promise<AccessLists> {
    const { access, defaults } = await this.#client.getAcls(fromText(path));
    return { access, defaults };
  }

  /**
   * Sets the given ACLs. An empty list removes that ACL; an omitted one is unchanged.
   * @throws WeirError `NotPermitted` unless the caller is the owner or the superuser
   */
  async setAcls(path: string, lists: Partial<AccessLists>): Promise<void> {
    await this.#client.setAcls(fromText(path), lists);
  }

  /**
   * Yields a file's content in chunks of up to 1 MiB, which the caller may keep. Waits for lineage
   * recovery if the file is lost.
   * @param range In bytes. Default: from offset 0 to the end of the file.
   * @throws WeirError `IsDirectory`, and the errors of `FileHandle.read`
   * @example
   * ```ts
   * for await (const chunk of weir.readFile("/hello.txt")) process.stdout.write(chunk);
   * ```
   */
  readFile(
    path: string,
    range: { offset?: number; length?: number } = {},
  ): AsyncGenerator<Uint8Array> {
    return this.#client.readFile(fromText(path), range);
  }

  /**
   * Reads many files or byte ranges with few requests, and yields one result per item, in order.
   * It takes items and fetches up to 64 MiB ahead of the caller, so `items` may be endless. Each
   * result is held in memory whole. Ranges of one path are read from one version, or fail with
   * `Stale`. An item that fails has the `error` that `readFile` would throw.
   * @example
   * ```ts
   * for await (const { path, bytes, error } of weir.readFiles(["/a", { path: "/b", start: -8 }]))
   *   console.log(path, error?.code ?? bytes?.length);
   * ```
   */
  async *readFiles(
    items: Iterable<string | FileRange> | AsyncIterable<string | FileRange>,
  ): AsyncGenerator<ReadResult> {
    const ranges = mapped(items, (item) =>
      typeof item === "string" ? { path: fromText(item) } : { ...item, path: fromText(item.path) },
    );
    const earlier: Uint8Array[] = [];
    for await (const chunk of this.#client.readFiles(ranges)) {
      const path = toText(chunk.path);
      if (chunk.error !== undefined) {
        earlier.length = 0;
        yield { path, error: errorAt(chunk.error, path) };
      } else if (!chunk.isLast) earlier.push(chunk.bytes);
      else if (earlier.length === 0) yield { path, bytes: chunk.bytes };
      else yield { path, bytes: Buffer.concat([...earlier.splice(0), chunk.bytes]) };
    }
  }

  /**
   * Announces files that will be read soon, through any interface. The workers fetch the first
   * 64 MiB of each from the UFS, as far as they have space. Yields each path in order once that is
   * done, with an `error` if it cannot be opened. Nothing happens unless the result is iterated.
   */
  prefetchFiles(
    paths: Iterable<string> | AsyncIterable<string>,
  ): AsyncGenerator<{ path: string; error: WeirError | undefined }> {
    const outcomes = this.#client.cacheFiles(mapped(paths, fromText), "hint");
    return mapped(outcomes, ({ path, error }) => ({
      path: toText(path),
      error: errorAt(error, toText(path)),
    }));
  }

  /**
   * Creates or replaces a file in an existing directory. A string is encoded as UTF-8. Returns the
   * file's status once the data is as durable as the write type requires.
   * @throws WeirError `AlreadyExists` with `exclusive`; `IsDirectory`, `NoSpace`, `QuotaExceeded`,
   *   `LeaseConflict`
   * @example
   * ```ts
   * await weir.writeFile("/a.csv", createReadStream("a.csv"), { writeType: "CACHE_THROUGH" });
   * ```
   */
  writeFile(
    path: string,
    source: AsyncIterable<Uint8Array> | Iterable<Uint8Array> | Uint8Array | string,
    options: WriteFileOptions = {},
  ): Promise<FileStatus> {
    const bytes = typeof source === "string" ? Buffer.from(source, "utf8") : source;
    return this.#client.writeFile(fromText(path), bytes, options);
  }

  /**
   * Opens an existing file and returns a handle, which the caller must close.
   * @param mode "r" to read (the default), "r+" to read and write, "a" to append.
   * @throws WeirError `IsDirectory`; `Lost` if the content cannot be recovered
   * @example
   * ```ts
   * const file = await weir.open("/hello.txt");
   * const head = await file.read(0, 4).finally(() => file.close());
   * ```
   */
  async open(path: string, mode: "r" | "r+" | "a" = "r"): Promise<FileHandle> {
    return withPathErrors(await this.#client.open(fromText(path), mode), path);
  }

  /**
   * Mounts the UFS `uri`, such as `file:///dir`, at `path`, whose parent must exist.
   * @throws WeirError `AlreadyExists`, `NotPermitted`; `InvalidArgument` for a bad URI or option
   * @example
   * ```ts
   * await weir.mount("/datasets", "s3://bucket/prefix", { readOnly: true });
   * ```
   */
  async mount(path: string, uri: string, options: MountOptions = {}): Promise<void> {
    await this.#client.mounts.add(fromText(path), uri, options);
  }

  /**
   * Returns the files below a directory of a data set, without walking it. The list keeps its
   * generation, which is a number or a name and by default the current one.
   * @throws WeirError `InvalidArgument` if the path is not in a data set
   * @example
   * ```ts
   * const files = await weir.fileList("/images/train");
   * const { path, size } = await files.at(Math.floor(Math.random() * files.length));
   * ```
   */
  async fileList(path: string, options: { generation?: number | string } = {}): Promise<FileList> {
    const list = await this.#client.dataSets.fileList(fromText(path), options.generation);
    const decode = (file: ListedFile) => ({ ...file, path: toText(file.path) });
    const files: FileList = {
      length: list.length,
      generation: list.generation,
      directory: toText(list.directory),
      at: (n) => list.at(n).then(decode),
      slice: (from, to, more) => list.slice(from, to, more).then(decodePaths),
      [Symbol.asyncIterator]: () => mapped(list, decode),
    };
    return withPathErrors(files, path);
  }

  /** Mounts several UFSs as layers of one directory. @throws WeirError as `mount` */
  mountUnion(path: string, options: UnionOptions): Promise<void> {
    return this.#client.mounts.addUnion(fromText(path), options);
  }

  /**
   * Reconfigures a mount while it is in use. Settings omitted from `changes` are unchanged.
   * Resolves once the known files have a new default owner or mode.
   * @throws WeirError `NotFound` if `path` is not a mount point; `NotPermitted`
   */
  updateMount(path: string, changes: MountChanges): Promise<void> {
    return this.#client.mounts.update(fromText(path), changes);
  }

  /**
   * Removes a mount; the UFS keeps its files. Returns the number of discarded write-back
   * operations.
   * @param options.force Unmount despite unpersisted changes, which are lost. Default: false.
   * @throws WeirError `Busy` for nested mounts, or such changes without `force`; `NotPermitted`
   */
  unmount(path: string, options: { readonly force?: boolean } = {}): Promise<number> {
    return this.#client.mounts.remove(fromText(path), options);
  }

  /** Returns all mounts, without their credentials. */
  mounts(): Promise<readonly MountInfo[]> {
    return this.#client.mounts.all().then(decodePaths);
  }

  /**
   * Lists the conditions that need an operator, each with a hint on how to fix it; none for a
   * healthy cluster. A leader that does not respond within 5 s is a problem, not an error.
   */
  problems(): Promise<readonly Problem[]> {
    return this.#client.problems();
  }

  /** Returns all registered workers with their state and tier usage. */
  workers(): Promise<readonly WorkerInfo[]> {
    return this.#client.replicas.workers();
  }

  /**
   * Queues write-back of a file or tree. Returns the number of files, already persisted or not.
   * @param options.wait Resolve only when the files are in the UFS. Default: false.
   * @throws WeirError `Busy` if a file is being overwritten
   */
  persist(path: string, options: { wait?: boolean } = {}): Promise<number> {
    return this.#client.replicas.persist(fromText(path), options);
  }

  /**
   * Evicts the persisted files at or under `path`. Returns the number of block files to be freed.
   */
  free(path: string): Promise<number> {
    return this.#client.replicas.free(fromText(path));
  }

  /**
   * Records that `job` computes the paths `outputs` from the current versions of `inputs`, so that
   * lost outputs can be recomputed. An input may be a file, a directory or a glob. An output that
   * ends in "/" is a directory. Creates empty placeholders for the outputs and returns the id.
   * @throws WeirError `AlreadyExists` if an output is another job's; `InvalidArgument` for an invalid job;
   *   `PermissionDenied` if the caller may not read an input or create an output
   * @example
   * ```ts
   * const job = { argv: ["sort", "{in}"], captureStdout: true };
   * const id = await weir.recordLineage({ inputs: ["/words"], outputs: ["/sorted"], job });
   * await weir.runLineage(id);
   * ```
   */
  async recordLineage(lineage: LineageOptions): Promise<number> {
    return this.#client.lineages.record(await definitionOf(lineage));
  }

  /**
   * Like `recordLineage`, but if the caller has a job with this name or these outputs, records a
   * new version of it, or does nothing if it is up to date. Returns the id to run.
   * @throws WeirError as `recordLineage`
   */
  async submitLineage(
    lineage: LineageOptions,
  ): Promise<{ id: number; action: "recorded" | "updated" | "unchanged" }> {
    const { id, action } = await this.#client.jobs.submit(await definitionOf(lineage));
    return { id, action };
  }

  /**
   * Reports which jobs are stale and why, in dependency order.
   * @throws WeirError `NotFound` if no job matches the selection
   */
  async lineageStatus(selection: JobSelection = {}): Promise<JobFreshness[]> {
    return decodePaths(await this.#client.jobs.status(await this.#select(selection)));
  }

  /**
   * Runs the stale jobs. An output that turns out unchanged does not cause downstream jobs to run.
   * Returns the outcome for each job.
   * @param options.force As in `LineageOptions`.
   * @throws WeirError `NotFound`, `JobFailed`
   */
  async repro(options: JobSelection & Pick<LineageOptions, "force"> = {}): Promise<ReproStep[]> {
    const selection = await this.#select(options);
    return decodePaths(await this.#client.jobs.repro({ ...selection, force: options.force }));
  }

  async #select({ path, job, recordedCode }: JobSelection): Promise<SurveyOptions> {
    // When acting as another user, use only the recorded code. Otherwise that user's job could name
    // any local file of this process and have it uploaded.
    const readsLocalCode = recordedCode !== true && !this.#client.isImpersonating;
    return {
      path: path === undefined ? undefined : fromText(path),
      job: job === undefined ? undefined : await this.#client.jobs.resolve(job),
      currentCode: readsLocalCode ? withCurrentCode : undefined,
    };
  }

  /**
   * Replaces a job's lost outputs with the result of a rerun that differed from them.
   * @throws WeirError `NotFound`; `InvalidArgument` if no rerun has differed
   */
  async acceptLineage(lineage: number | string): Promise<void> {
    await this.#client.lineages.accept(await this.#client.jobs.resolve(lineage));
  }

  /**
   * Runs the job with this id or name, after any jobs it needs. Waits for the outputs and returns
   * the updated record. `onOutput` receives what the jobs print meanwhile.
   * @throws WeirError `NotFound`, `JobFailed`
   */
  async runLineage(
    lineage: number | string,
    { onOutput }: { readonly onOutput?: (entry: LogEntry) => void } = {},
  ): Promise<LineageInfo> {
    const { jobs, jobLogs, lineages } = this.#client;
    const id = await jobs.resolve(lineage);
    const run = (watch?: Watch) => lineages.run(id, undefined, watch);
    return decodeLineage(await (onOutput ? withWatch(jobLogs, onOutput, run) : run()));
  }

  /**
   * Yields what the job with this id or name has printed.
   * @throws WeirError `NotFound`; `Unavailable` without a live worker
   */
  async *lineageLogs(lineage: number | string, options?: ReadLogOptions): AsyncGenerator<LogEntry> {
    const { failedRuns, jobs } = this.#client;
    yield* failedRuns.readLog(lineage, options ?? {}, () => jobs.resolve(lineage));
  }

  /**
   * Describes the newest failed attempt of the job with this id or name, and its kept files.
   * @param options.attempt The id of an earlier attempt.
   * @param options.save A local directory into which to copy the files, and the log as `log.txt`.
   * @throws WeirError `NotFound` if none is kept; `Unavailable` without a live worker
   */
  async lineageFailure(
    lineage: number | string,
    options: { readonly attempt?: number; readonly save?: string } = {},
  ): Promise<FailureSummary> {
    const run = await this.#client.failedRuns.get(lineage, options.attempt);
    if (options.save !== undefined) await this.#client.failedRuns.save(run, options.save);
    return summaryOfFailure(run);
  }

  /** Yields the recorded jobs that have all of `labels` (default: every job), ordered by id. */
  async *lineages({
    labels,
  }: {
    readonly labels?: Readonly<Record<string, string>>;
  } = {}): AsyncGenerator<LineageInfo> {
    for await (const lineage of this.#client.lineages.all(labels)) yield decodeLineage(lineage);
  }

  /** Returns the job with this id or name and its attempts. @throws WeirError `NotFound` */
  async lineage(lineage: number | string): Promise<LineageInfo> {
    return this.#client.lineages.get(await this.#client.jobs.resolve(lineage)).then(decodeLineage);
  }

  /**
   * Yields the files that a job produced, with their sizes in bytes and hex BLAKE3 hashes.
   * @param options.diverged Instead list the files of a rerun whose result differed from the
   *   original. Default: false.
   */
  async *lineageFiles(
    lineage: number | string,
    options: { readonly diverged?: boolean } = {},
  ): AsyncGenerator<LineageInfo["outputs"][number]> {
    const id = await this.#client.jobs.resolve(lineage);
    for await (const file of this.#client.lineages.manifest(id, options)) {
      yield { ...file, path: toText(file.path) };
    }
  }

  /**
   * Returns the runs of a job, by default newest first, given its id, its name or an output's path.
   * @throws WeirError `NotFound`; `InvalidArgument` if no run has the value to sort by
   */
  async lineageRuns(job: number | string, order: RunOrder = {}): Promise<Run[]> {
    const { runs } = this.#client;
    const isPath = typeof job === "string" && job.startsWith("/");
    const found = isPath ? runs.ofPath(fromText(job)) : runs.ofJob(job);
    return sortRuns(summariesOf(await found), order);
  }

  /**
   * Compares two runs, given by id or tag, and their upstream runs. Without `to`, compares a run
   * with its job's current one, and the current one with the one that it replaced.
   * @throws WeirError `NotFound`
   */
  async diffRuns(from: number | string, to?: number | string): Promise<RunDifferences> {
    const found = await this.#client.runs.diff(from, to);
    return { ...found, inputs: decodePaths(found.inputs), outputs: decodePaths(found.outputs) };
  }

  /**
   * Puts the outputs of a run, given by id or tag, back at their paths. Begins with its upstream
   * runs, unless `only` is set.
   * @throws WeirError `NotFound` if outputs cannot be restored; `AlreadyExists` if that would replace
   *   other content, unless `force` is set
   */
  async checkoutRun(
    run: number | string,
    options: { readonly force?: boolean; readonly only?: boolean } = {},
  ): Promise<Omit<Checkout, "run"> & { readonly run: Run }> {
    const done = await this.#client.runs.checkout(run, options);
    return { ...done, run: summaryOf(done.run) };
  }

  /**
   * Keeps a run and its outputs until `untagRun`, and its upstream runs unless `only` is set.
   * @throws WeirError `NotFound`, `AlreadyExists`
   */
  async tagRun(
    run: number | string,
    tag: string,
    options: { readonly only?: boolean } = {},
  ): Promise<Run> {
    return summaryOf((await this.#client.runs.tag(run, tag, options)).run);
  }

  /** @throws WeirError `NotFound` */
  untagRun(tag: string): Promise<Run> {
    return this.#client.runs.untag(tag).then(summaryOf);
  }

  /** Returns the jobs upstream and downstream of a file, in dependency order. */
  lineageGraph(path: string): Promise<readonly LineageNode[]> {
    return this.#client.lineages.graph(fromText(path)).then(decodePaths);
  }

  /**
   * Returns the jobs that `recover` would run, in dependency order. Empty if the file is intact.
   */
  recoveryPlan(path: string): Promise<readonly LineageNode[]> {
    return this.#client.lineages.plan(fromText(path)).then(decodePaths);
  }

  /**
   * Deletes a lineage record but keeps its outputs. Returns the ids of all deleted records.
   * @param options.cascade Persist the outputs first, and also delete jobs that depend on outputs
   *   that were deleted or never produced. Default: false.
   * @throws WeirError `NotFound`; `NotEmpty` without `cascade` if a file still needs the job;
   *   `NotPermitted`
   */
  async deleteLineage(
    lineage: number | string,
    options: { readonly cascade?: boolean } = {},
  ): Promise<readonly number[]> {
    const { failedRuns, jobs, lineages } = this.#client;
    return failedRuns.remove(lineage, async () =>
      lineages.delete(await jobs.resolve(lineage), options),
    );
  }

  /**
   * Runs a job and everything downstream again on the current inputs, as new versions. The replaced
   * runs enter the history. Returns the new ids.
   * @throws WeirError `NotFound`; `InvalidArgument` if a traced job must be recorded again;
   *   `JobFailed`
   */
  async invalidateLineage(lineage: number | string): Promise<readonly number[]> {
    return this.#client.lineages.invalidate(await this.#client.jobs.resolve(lineage));
  }

  /**
   * Persists a file or tree, recomputing lost files first. Returns the number of files.
   * @throws WeirError `Lost`, `JobFailed`
   */
  checkpoint(path: string): Promise<number> {
    return this.#client.lineages.checkpoint(fromText(path));
  }

  /**
   * Recomputes a lost file or the lost files of a directory and waits for them. Retries the
   * caller's failed jobs. Returns the number of jobs run: 0 if nothing was lost.
   * @throws WeirError `Lost` if lineage cannot restore the file; `JobFailed`
   */
  recover(path: string): Promise<number> {
    return this.#client.lineages.recover(fromText(path));
  }

  /**
   * Flushes handles that are still open and ends the session, even if a flush fails. An overwrite
   * is rolled back unless its handle was closed or synced.
   * @throws WeirError as `FileHandle.write`, if the writes of an open handle were lost
   */
  close(): Promise<void> {
    return this.#client.inodes.flushAll().finally(() => this.#client.close());
  }
}

async function definitionOf({
  name,
  inputs,
  outputs,
  job: options,
  code,
  force,
}: LineageOptions): Promise<JobDefinition> {
  const { environment = {}, timeoutMs, captureStdout = false, mountPoint, ...rest } = options;
  const metrics = rest.metrics && fromText(rest.metrics);
  const job = {
    ...rest,
    metrics,
    ...atMountPoint(mountPoint),
    environment,
    timeoutMs,
    captureStdout,
  };
  return {
    name,
    force,
    inputs: inputs.map(fromText),
    outputs: withMetrics(outputs.map(fromText), metrics),
    job:
      code === undefined
        ? job
        : await withLocalCode(job, { cwd: process.cwd(), code, env: process.env }),
  };
}

/** Converts the paths in a response from latin1 strings of bytes to text. */
function decodePaths<T extends { readonly path: string }>(items: readonly T[]): T[] {
  return items.map((item) => ({ ...item, path: toText(item.path) }));
}

function decodeLineage(lineage: LineageInfo): LineageInfo {
  const { inputs, outputs, attempts } = lineage;
  return {
    ...lineage,
    inputs: decodePaths(inputs),
    outputs: decodePaths(outputs),
    attempts: attempts.map((each) =>
      each.error ? { ...each, error: messageAt(each.error) } : each,
    ),
  };
}

function decodeStatus(status: FileStatus): FileStatus {
  return status.target === undefined ? status : { ...status, target: toText(status.target) };
}

async function* mapped<T, U>(items: Iterable<T> | AsyncIterable<T>, convert: (item: T) => U) {
  for await (const item of items) yield convert(item);
}
