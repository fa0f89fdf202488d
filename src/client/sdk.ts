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
import type { Caller, FileStatus } from "../rpc/protocol/namespace.ts";
import type { MountInfo } from "../rpc/protocol/types/mounts.ts";
import type { WorkerInfo } from "../rpc/protocol/types/workers.ts";
import type { Problem } from "../rpc/protocol/problems.ts";
import type { AccessLists } from "./by-path/acls.ts";
import { type FileRange, mapped } from "./batch/resolver.ts";
import { WeirClient, type WriteFileOptions } from "./client.ts";
import type { RecoveryWait } from "./read/layouts.ts";
import type { FileHandle, RenameOptions } from "./file-system.ts";
import type { MountChanges, MountOptions, UnionOptions } from "./admin/mount-options.ts";
import type { FileList as IndexedFiles, ListedFile } from "./by-path/file-list.ts";
import type { CacheSurvey } from "./monitoring/cache-survey.ts";
import { errorAt, withPathErrors } from "./path-errors.ts";
import { fromText, toText } from "./path-names.ts";
import { decodePaths, WeirLineage } from "./sdk/lineage.ts";
import type { RestoreOptions } from "./admin/restores.ts";
import { type Restored, restoreAsOf } from "./sdk/restore.ts";
import type { FailureSummary } from "./lineage/logs/failed-runs.ts";
import type { JobFreshness, ReproStep } from "./lineage/incremental-runs/jobs.ts";
import type { LogEntry, ReadLogOptions } from "./lineage/logs/job-logs.ts";

export { type ErrorCode, type Outcome, WeirError } from "../lib/errors.ts";
export type { FileStatus } from "../rpc/protocol/namespace.ts";
export type { LineageInfo, LineageNode } from "../rpc/protocol/lineage/jobs.ts";
export type { MountInfo } from "../rpc/protocol/types/mounts.ts";
export type { WorkerInfo } from "../rpc/protocol/types/workers.ts";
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
export type {
  CacheSurvey,
  FailureSummary,
  JobFreshness,
  LogEntry,
  Problem,
  ReadLogOptions,
  RecoveryWait,
  ReproStep,
  Restored,
  RestoreOptions,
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
  const search = { cwd: process.cwd(), environment: process.env };
  const namesMasters = (settings?.["masters"] ?? process.env["WEIR_MASTERS"]) !== undefined;
  const config =
    namesMasters && !(configFile ?? process.env["WEIR_CONFIG"])
      ? loadConfig({ environment: process.env, flags: settings })
      : readConfig(search, findConfig(search, configFile), settings);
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
export class Weir extends WeirLineage {
  readonly #client: WeirClient;

  constructor(client: WeirClient) {
    super(client);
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
   * Brings back a file or tree as it was in a versioned S3 bucket, and waits for that. Newer names stay.
   * @throws WeirError `NotSupported` on other storage; `InvalidArgument` without versioning or for a
   *   time in the future; `NotFound` if nothing was there; the first failure of a file
   */
  restoreAsOf(path: string, options: RestoreOptions): Promise<Restored> {
    return restoreAsOf(this.#client, path, options);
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
   * generation, which is a number or a name and by default the current one. Its paths are stable: they
   * open that generation after a sync too.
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
      graceMs: list.graceMs,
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
   * Returns how much of a file, tree or data set is cached. Follows symbolic links as a load does.
   * @param options.exact Count every file. Default: false, which samples a large tree.
   */
  cached(path: string, { exact }: { exact?: boolean } = {}): Promise<CacheSurvey> {
    return this.#client.cache.measure(fromText(path), { exact }).then(decodeSurvey);
  }

  /**
   * Waits until an exact count finds `percent` (default 100) of a tree cached. It loads nothing. After
   * `timeoutMs` (default: an hour), the result has `isReached: false`. With 0, there is one check.
   */
  waitCached(
    path: string,
    { percent = 100, timeoutMs = 3_600_000 }: { percent?: number; timeoutMs?: number } = {},
  ): Promise<CacheSurvey & { isReached: boolean }> {
    return this.#client.cache.waitFor(fromText(path), { percent, timeoutMs }).then(decodeSurvey);
  }

  /**
   * Evicts the persisted files at or under `path`. Returns the number of block files to be freed.
   */
  free(path: string): Promise<number> {
    return this.#client.replicas.free(fromText(path));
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

function decodeSurvey<T extends CacheSurvey>({ skippedLinks, ...survey }: T) {
  const samples = skippedLinks?.samples.map((link) => ({
    ...link,
    path: toText(link.path),
    target: toText(link.target),
  }));
  return { ...survey, skippedLinks: skippedLinks && { ...skippedLinks, samples: samples! } };
}

function decodeStatus(status: FileStatus): FileStatus {
  return status.target === undefined ? status : { ...status, target: toText(status.target) };
}
