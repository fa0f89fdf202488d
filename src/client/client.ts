/**
 * The path-based client used by the CLI, the SDK and tests. File operations are methods of the
 * client, and administrative ones are in members such as `mounts` and `policies`. Paths are
 * absolute latin1 strings, one character per byte.
 */
import { hasCode, WeirError, undefinedOn } from "../lib/errors.ts";
import type { InodeId, SessionId } from "../lib/ids.ts";
import { permission } from "../rpc/inode-rules/access.ts";
import { masterApi } from "../rpc/protocol/master-api.ts";
import type { MasterConnection } from "../rpc/leader-discovery/master-connection.ts";
import {
  type Actor,
  type FileKind,
  type FileStatus,
  uidOf,
  type WriteType,
} from "../rpc/protocol/namespace.ts";
import type { Problem } from "../rpc/protocol/problems.ts";
import { type AccessLists, readAcls, writeAcls } from "./by-path/acls.ts";
import { type CachedFile, cacheFiles, type Keep } from "./batch/cache-files.ts";
import { type Chunk, readFiles } from "./batch/read-files.ts";
import type { FileRange, Stream } from "./batch/resolver.ts";
import { defaultCaller } from "./caller.ts";
import { type ClientOptions, type Connection, connectionAs, openConnection } from "./connection.ts";
import { Replicas } from "./admin/replicas.ts";
import { DataPolicies } from "./admin/data-policies.ts";
import { Users } from "./admin/users.ts";
import { Writeback } from "./admin/writeback.ts";
import { bytesOf, writeAndClose } from "./by-path/file-streams.ts";
import { MultipartUploads } from "./by-path/multipart-uploads.ts";
import type {
  AttributeChanges,
  DirectoryEntry,
  ListOptions,
  FileHandle,
  RenameOptions,
  ResolvedFile,
} from "./file-system.ts";
import {
  openSnapshot,
  replaceFile,
  type ReplaceOptions,
  type SnapshotOptions,
  type Content,
} from "./by-path/whole-files.ts";
import type { Published } from "./inodes/inode-commands.ts";
import type { InodeUpdate } from "./inode-updates.ts";
import type { InodeClient } from "./inode-client.ts";
import { Runs } from "./lineage/history/runs.ts";
import { Lineages } from "./lineage/lineages.ts";
import { FailedRuns } from "./lineage/logs/failed-runs.ts";
import { JobLogs } from "./lineage/logs/job-logs.ts";
import { Jobs } from "./lineage/incremental-runs/jobs.ts";
import { Mounts } from "./admin/mounts.ts";
import { Cache } from "./monitoring/cache.ts";
import { Processes } from "./monitoring/processes.ts";
import { splitPath } from "./path-names.ts";
import { PathPolicies } from "./admin/path-policies.ts";
import { type FollowOptions, intendedRead, Paths, type ResolveOptions } from "./paths.ts";
import { checkHealth } from "./monitoring/problems.ts";
import { removeTree } from "./by-path/removal.ts";
import type { SessionTicket } from "./session/session.ts";
import { TreeOps } from "./admin/tree-ops.ts";
import { DataSets } from "./by-path/data-sets.ts";
import { TreeSync, type TreeSyncOptions, type TreeSyncProgress } from "./admin/tree-sync.ts";
import { KeyRemovals } from "./by-path/key-removals.ts";
import { UfsBarriers } from "./admin/ufs-barriers.ts";
import { directoryPages } from "./metadata/directory-pages.ts";
import { Trash } from "./trash/trash.ts";

export interface WriteFileOptions {
  /**
   * Selects write-through, write-back or cache-only storage for a new file. Defaults to the path's
   * policy, or else to `client.writeType`.
   */
  readonly writeType?: WriteType | undefined;
  /**
   * How many workers store the data until it reaches the UFS. Defaults to the path's policy, or
   * else to `client.writeReplicas`.
   */
  readonly writeReplicas?: number | undefined;
  /** Permission bits of a new file. Default: 0o644. */
  readonly mode?: number | undefined;
  /** Bits to clear from `mode`, unless the directory has a default ACL. Default: none. */
  readonly umask?: number | undefined;
  /** Fail with `AlreadyExists` if the file exists. Default: false. */
  readonly exclusive?: boolean | undefined;
  /** Append to an existing file instead of replacing it. Default: false. */
  readonly append?: boolean | undefined;
  /** Make the file survive a power loss, as fsync does. Default: false. */
  readonly durable?: boolean | undefined;
}

export class WeirClient {
  readonly masters: MasterConnection;
  readonly inodes: InodeClient;
  readonly policies: PathPolicies;
  readonly mounts: Mounts;
  readonly replicas: Replicas;
  readonly cache: Cache;
  readonly writeback: Writeback;
  readonly processes: Processes;
  readonly treeOps: TreeOps;
  readonly dataSets: DataSets;
  readonly dataPolicies: DataPolicies;
  readonly lineages: Lineages;
  readonly jobs: Jobs;
  readonly jobLogs: JobLogs;
  readonly failedRuns: FailedRuns;
  readonly runs: Runs;
  readonly users: Users;
  readonly multipart: MultipartUploads;
  readonly removals: KeyRemovals;
  readonly barriers: UfsBarriers;
  readonly trash: Trash;
  /** The data threads, on which a mount also runs functions of its own. */
  readonly threads: Connection["threads"];
  readonly #connection: Connection;
  readonly #paths: Paths;

  private constructor(connection: Connection) {
    const paths = new Paths(connection);
    this.#connection = connection;
    this.#paths = paths;
    this.masters = connection.masters;
    this.inodes = connection.inodes;
    this.threads = connection.threads;
    this.policies = new PathPolicies(paths);
    this.mounts = new Mounts(paths);
    this.replicas = new Replicas(paths);
    this.cache = new Cache(paths);
    this.writeback = new Writeback(paths);
    this.processes = new Processes(connection.masters, connection.config);
    this.treeOps = new TreeOps(paths);
    this.dataSets = new DataSets(paths);
    this.dataPolicies = new DataPolicies(paths, this.treeOps);
    this.lineages = new Lineages(paths, this);
    this.runs = new Runs(paths, this.lineages);
    this.jobs = new Jobs(paths, this.lineages);
    this.jobLogs = new JobLogs(paths);
    this.failedRuns = new FailedRuns(paths, this.lineages, this.jobLogs);
    this.removals = new KeyRemovals(paths);
    this.barriers = new UfsBarriers(paths);
    this.trash = new Trash(paths);
    this.users = new Users(paths);
    this.multipart = new MultipartUploads(paths);
  }

  /** Creates a client. It connects lazily, so an unreachable cluster fails the first call. */
  static async connect(options: ClientOptions): Promise<WeirClient> {
    return new WeirClient(await openConnection(options));
  }

  /** The owner that this client gives to new files. */
  get owner(): Paths["owner"] {
    return this.#paths.owner;
  }

  /** Whether this client acts as a user other than the one that its credential stands for. */
  get isImpersonating(): boolean {
    return uidOf(this.#connection.caller) !== uidOf(defaultCaller(this.masters.credentials));
  }

  /**
   * Returns a client that acts as `caller`. Both clients
   * share one connection, so closing either closes both.
   * @throws WeirError `NotPermitted` if the client's token belongs to another user who is not an
   *   admin
   */
  as(caller: Actor): WeirClient {
    return new WeirClient(connectionAs(caller, this.#connection));
  }

  /** Lists the conditions that need an operator; see `checkHealth`. */
  async problems(): Promise<Problem[]> {
    return (await checkHealth(this.masters, this.#connection.config)).problems;
  }

  /**
   * Lets calls wait for up to `limitMs` while the leader, NATS or a worker is silent, instead of
   * failing after `client.operationTimeoutMs`. 0, the default, also ends the running waits.
   */
  waitOutOutages(limitMs: number): void {
    this.masters.outages!.limitMs = limitMs;
  }

  /** Continues the session of a process that has exited; see `Session.resume`. */
  resumeSession(ticket: SessionTicket, keptDrafts: readonly InodeId[]): Promise<void> {
    return this.#connection.session.resume(ticket, keptDrafts);
  }

  /** Ends a dead client's session, if it exists, releasing its locks and leases. */
  async endSession(params: {
    readonly session: SessionId;
    readonly clientName: string;
  }): Promise<void> {
    await this.#paths.read(masterApi.closeSession, params);
  }

  /** Commits pending writes, then closes the session and all connections. */
  close(): Promise<void> {
    return this.#connection.close();
  }

  /** Like lstat(2), or stat(2) with `follow`. @throws WeirError `NotFound`, `NotDirectory` */
  stat(path: string, { follow = false }: FollowOptions = {}): Promise<FileStatus> {
    return this.#paths.stat(path, { follow });
  }

  /** Returns the committed state of a path, with one linearizable call. @throws as `stat` */
  resolve(path: string, options: ResolveOptions = {}): Promise<ResolvedFile> {
    return this.#paths.resolve(path, options);
  }

  /**
   * Returns a directory's status after the masters have loaded its first entries from the UFS, or
   * have synced them if that is due.
   * @throws WeirError as `list`
   */
  async listedStatus(directory: InodeId): Promise<FileStatus> {
    const request = { directory, after: undefined, limit: 1, namesOnly: true };
    return (await this.#paths.read(masterApi.list, { ...request, consistency: "linearizable" }))
      .status!;
  }

  async exists(path: string): Promise<boolean> {
    return (await this.stat(path).catch(undefinedOn("NotFound", "NotDirectory"))) !== undefined;
  }

  /** Yields a directory's entries in byte order. @throws WeirError `NotFound`, `NotDirectory` */
  async *list(
    path: string,
    { namesOnly = false }: ListOptions = {},
  ): AsyncGenerator<DirectoryEntry> {
    yield* this.inodes.list(await this.#directoryAt(path), undefined, namesOnly);
  }

  /** Returns up to `limit` entries that follow the name `after`, without caching them. */
  async listPage(
    path: string,
    { after, limit, namesOnly }: ListOptions & { after?: string | undefined; limit: number },
  ): Promise<{ entries: DirectoryEntry[]; more: boolean }> {
    const directory = await this.#directoryAt(path);
    const entries: DirectoryEntry[] = [];
    const request = { directory, namesOnly, consistency: "linearizable" } as const;
    const pages = directoryPages((name = after) =>
      this.#paths.read(masterApi.list, { ...request, after: name, limit: limit - entries.length }),
    );
    for await (const page of pages) {
      if (entries.push(...page.entries) < limit) continue;
      return { entries, more: page.more && page.entries.length > 0 };
    }
    return { entries, more: false };
  }

  async #directoryAt(path: string): Promise<InodeId> {
    const { kind, inode } = await this.#paths.stat(path);
    if (kind === "directory") return inode;
    throw new WeirError("NotDirectory", `Cannot list "${path}": it is a ${kind}`);
  }

  /** Walks a tree in pre-order, without following symbolic links inside it. */
  walk(
    path: string,
    options: FollowOptions & ListOptions = {},
  ): AsyncGenerator<{ path: string; status: FileStatus }> {
    return this.#paths.walk(path, options);
  }

  /** Creates a directory. `parents` acts like `mkdir -p`; parents get mode 0755. */
  async mkdir(
    path: string,
    options: { parents?: boolean; mode?: number | undefined; umask?: number } = {},
  ): Promise<FileStatus> {
    const { mode = 0o755, umask } = options;
    if (options.parents !== true) {
      const { parent, name } = await this.#paths.parentAndNameOf(path);
      return this.inodes.mkdir(parent, name, { mode, umask, ...this.#paths.owner });
    }
    const names = splitPath(path);
    let status = await this.stat("/");
    for (const [depth, name] of names.entries()) {
      const own = depth < names.length - 1 ? { mode: 0o755 } : { mode, umask };
      status = await this.#ensureDirectory(status, name, own);
      if (status.kind === "symlink") {
        status = await this.#paths.stat(`/${names.slice(0, depth + 1).join("/")}`);
      }
    }
    if (status.kind === "directory") return status;
    throw new WeirError("AlreadyExists", `Cannot create "${path}": it exists as a ${status.kind}`);
  }

  async #ensureDirectory(
    above: FileStatus,
    name: string,
    rights: { mode: number; umask?: number | undefined },
  ): Promise<FileStatus> {
    const ownership = { ...rights, ...this.#paths.owner };
    return (
      (await this.inodes.lookup(above.inode, name).catch(undefinedOn("NotFound"))) ??
      (await this.inodes.mkdir(above.inode, name, ownership).catch(undefinedOn("AlreadyExists"))) ??
      (await this.inodes.lookup(above.inode, name))
    );
  }

  /** Removes a file, link or empty directory, or a whole tree with `recursive`. */
  async remove(path: string, options: { recursive?: boolean } = {}): Promise<void> {
    const { parent, name } = await this.#paths.parentAndNameOf(path);
    const status = await this.inodes.lookup(parent, name);
    requireDirectoryAt(path, status);
    if (status.kind !== "directory") await this.inodes.unlink(parent, name);
    else if (options.recursive !== true) await this.inodes.rmdir(parent, name);
    else await removeTree(this.inodes, status.inode, { parent, name });
  }

  /** Like rename(2): replaces the target unless `noReplace`, or swaps the two with `exchange`. */
  async rename(from: string, to: string, options: RenameOptions = {}): Promise<void> {
    const [source, target] = await Promise.all([
      this.#paths.parentAndNameOf(from),
      this.#paths.parentAndNameOf(to),
    ]);
    if (from.endsWith("/") || to.endsWith("/")) {
      const moved = await this.inodes.lookup(source.parent, source.name);
      for (const path of [from, to]) requireDirectoryAt(path, moved);
    }
    await this.inodes.rename(source, target, options);
  }

  /** Creates a FIFO, socket or device (`rdev`: major · 2^32 + minor; superuser only). */
  async makeNode(
    path: string,
    options: { kind: FileKind; mode?: number | undefined; rdev?: number | undefined },
  ): Promise<FileStatus> {
    const { parent, name } = await this.#paths.parentAndNameOf(path);
    const { kind, mode = 0o644, rdev } = options;
    return this.inodes.makeNode(parent, name, { kind, mode, rdev, ...this.#paths.owner });
  }

  async symlink(target: string, path: string): Promise<FileStatus> {
    const { parent, name } = await this.#paths.parentAndNameOf(path);
    const link = { kind: "symlink", mode: 0o777, target } as const;
    return this.inodes.makeNode(parent, name, { ...link, ...this.#paths.owner });
  }

  async link(existing: string, path: string): Promise<FileStatus> {
    const [{ inode }, { parent, name }] = await Promise.all([
      this.stat(existing),
      this.#paths.parentAndNameOf(path),
    ]);
    return this.inodes.link(inode, parent, name);
  }

  /** Sets permission bits, owner and times. Follows symbolic links. */
  async setAttributes(path: string, changes: AttributeChanges): Promise<FileStatus> {
    return this.inodes.setAttributes((await this.#paths.stat(path)).inode, changes);
  }

  /** Returns an extended attribute. @throws WeirError `NoData` if it is not set */
  async getXattr(path: string, name: string): Promise<Uint8Array> {
    return this.inodes.getXattr((await this.#paths.stat(path)).inode, name);
  }

  async listXattrs(path: string): Promise<readonly string[]> {
    return this.inodes.listXattrs((await this.#paths.stat(path)).inode);
  }

  /** Like `FileSystem.update`. Follows symbolic links. */
  async update(path: string, change: InodeUpdate): Promise<FileStatus> {
    return this.inodes.update((await this.#paths.stat(path)).inode, change);
  }

  /** Returns the ACLs of a path. If it has no access ACL, one is derived from its mode bits. */
  async getAcls(path: string): Promise<AccessLists & { readonly status: FileStatus }> {
    const status = await this.#paths.stat(path);
    return { status, ...(await readAcls(this.inodes, status)) };
  }

  /** Sets the given ACLs. An empty list removes that ACL. */
  async setAcls(path: string, lists: Partial<AccessLists>): Promise<FileStatus> {
    return writeAcls(this.inodes, await this.#paths.stat(path), lists);
  }

  /** Opens an existing file to read ("r"), read and write ("r+") or append ("a"). */
  async open(path: string, mode: "r" | "r+" | "a" = "r"): Promise<FileHandle> {
    if (mode === "r") return this.#openToRead(path);
    const append = mode === "a";
    // For an append, check only write permission now. Read permission is checked on the first read.
    const options = {
      read: true,
      write: true,
      append,
      access: append ? permission.write : undefined,
    };
    const { status, appliedIndex = 0 } = await this.#paths.resolve(path, { follow: true });
    const handle = await this.inodes
      .open(status.inode, { ...options, missedMove: (index) => index > appliedIndex })
      .catch(undefinedOn("NotFound"));
    return handle ?? this.inodes.open((await this.#paths.stat(path)).inode, options);
  }

  async #openToRead(path: string, willRead?: ResolveOptions["willRead"]): Promise<FileHandle> {
    const options = { follow: true, forReading: true, withLayout: true, willRead };
    const resolved = await this.#paths.resolve(path, options);
    return this.inodes.open(resolved.status.inode, { read: true, write: false, resolved });
  }

  /** Opens the last complete version of a file. Reads return it, or fail with `Stale`. */
  openSnapshot(path: string, options: SnapshotOptions = {}): Promise<FileHandle> {
    return openSnapshot(this.#paths, path, options);
  }

  /**
   * Creates or replaces a file atomically. Nothing changes if `source` throws or this process dies.
   * The new content is as durable as after fsync before it replaces the old.
   * The new file keeps the old one's owner, mode and ACL, but not its hard links, other extended
   * attributes or own policy. Requires write permission on both the file and its directory.
   * @throws WeirError `VersionConflict` if the precondition fails; `Conflict` if it holds, but the
   *   file is being written or was changed in the UFS meanwhile; errors of `writeFile`
   */
  replaceFile(path: string, source: Content, options: ReplaceOptions = {}): Promise<Published> {
    return replaceFile(this.#paths, path, source, options);
  }

  /** Yields a file, or the byte range given, in chunks of up to 1 MiB. */
  async *readFile(
    path: string,
    range: { offset?: number; length?: number } = {},
  ): AsyncGenerator<Uint8Array> {
    yield* bytesOf(await this.#openToRead(path, intendedRead(range)), range);
  }

  /**
   * Yields the last complete versions of many files or ranges in order, and fetches up to
   * `aheadBytes` ahead. Throws only if `ranges` does, or if a call to the masters fails as a whole.
   */
  readFiles(ranges: Stream<FileRange>, aheadBytes?: number): AsyncGenerator<Chunk> {
    return readFiles(this.#paths, ranges, aheadBytes);
  }

  /**
   * Has the workers fetch many files, and yields the outcomes in order. A `hint` reports only paths
   * that cannot be opened. Throws like `readFiles`.
   */
  cacheFiles(paths: Stream<string>, keep: Keep): AsyncGenerator<CachedFile> {
    return cacheFiles(this.#paths, paths, keep);
  }

  /** Creates or replaces a file. Resolves once it is as durable as the write type requires. */
  async writeFile(
    path: string,
    source: AsyncIterable<Uint8Array> | Iterable<Uint8Array> | Uint8Array,
    options: WriteFileOptions = {},
  ): Promise<FileStatus> {
    const { writeType, writeReplicas, append = false, mode = 0o644, exclusive = false } = options;
    if (path.endsWith("/")) {
      throw new WeirError("IsDirectory", `Cannot write "${path}": the path ends in "/"`);
    }
    const { parent, name } = await this.#paths.parentAndNameOf(path);
    const createOptions = {
      mode,
      umask: options.umask,
      exclusive,
      writeType,
      writeReplicas,
      append,
      keepsContent: append && !exclusive,
      durable: options.durable,
      ...this.#paths.owner,
    };
    const handle = await this.inodes
      .create(parent, name, createOptions)
      .catch(async (error: unknown) => {
        if (exclusive || !hasCode(error, "AlreadyExists")) throw error;
        // The name may be a symbolic link: write to its target.
        const target = await this.#paths.parentAndNameOfTarget(path);
        if (target.parent === parent && target.name === name) throw error;
        return this.inodes.create(target.parent, target.name, createOptions);
      });
    await writeAndClose(handle, source, createOptions);
    return handle.status;
  }

  /**
   * Refreshes the metadata of a path, or with `recursive` a whole tree, from the UFS. In a
   * recursive sync, directories that fail are counted in the result and cause no exception.
   * @throws WeirError `NotFound`, `Cancelled`
   */
  sync(path: string, options: TreeSyncOptions = {}): Promise<TreeSyncProgress> {
    return new TreeSync(this.#paths, options).run(splitPath(path));
  }
}

/** Enforces the POSIX rule that a path with a trailing slash names a directory. */
function requireDirectoryAt(path: string, { kind }: FileStatus): void {
  if (kind === "directory" || !path.endsWith("/")) return;
  const expected = 'expected a directory, since the path ends in "/"';
  throw new WeirError("NotDirectory", `Cannot use "${path}": it is a ${kind}, ${expected}`);
}
