/**
 * A client of a cluster, in terms of paths, for the CLI, the SDK and tests. Files are its own; what is rarer has a part
 * by its name. Paths are absolute latin1 strings, one character per byte.
 */
import { hasCode, WeirError } from "../lib/errors.ts";
import type { InodeId, SessionId } from "../lib/ids.ts";
import { permission } from "../rpc/posix/access.ts";
import { masterApi } from "../rpc/protocol/master-api.ts";
import type { MasterConnection } from "../rpc/discovery/master-connection.ts";
import type { Caller, FileKind, FileStatus, WriteType } from "../rpc/protocol/namespace.ts";
import type { Problem } from "../rpc/protocol/problems.ts";
import { type AccessLists, readAcls, writeAcls } from "./metadata/acls.ts";
import { type ClientOptions, type Connection, inNameOf, openConnection } from "./connection.ts";
import { Replicas } from "./admin/replicas.ts";
import { DataPolicies } from "./admin/data-policies.ts";
import { Writeback } from "./admin/writeback.ts";
import { bytesOf, writeAll } from "./files/file-streams.ts";
import type {
  AttributeChanges,
  DirectoryEntry,
  ListOptions,
  FileHandle,
  RenameOptions,
} from "./file-system.ts";
import type { InodeClient } from "./inode-client.ts";
import { Lineages } from "./admin/lineages.ts";
import { Mounts } from "./admin/mounts.ts";
import { splitPath } from "./path-names.ts";
import { PathPolicies } from "./admin/path-policies.ts";
import { type FollowOptions, Paths } from "./paths.ts";
import { listProblems } from "./admin/problems.ts";
import { removeTree } from "./metadata/removal.ts";
import type { SessionTicket } from "./session.ts";
import { TreeOps } from "./admin/tree-ops.ts";
import { TreeSync, type TreeSyncOptions, type TreeSyncProgress } from "./admin/tree-sync.ts";

export interface WriteFileOptions {
  readonly writeType?: WriteType | undefined;
  readonly writeReplicas?: number | undefined;
  readonly mode?: number | undefined;
  /** Refuse with `AlreadyExists` to replace an existing file. */
  readonly exclusive?: boolean | undefined;
  readonly append?: boolean | undefined;
}

export class WeirClient {
  readonly masters: MasterConnection;
  readonly inodes: InodeClient;
  readonly policies: PathPolicies;
  readonly mounts: Mounts;
  readonly replicas: Replicas;
  readonly writeback: Writeback;
  readonly treeOps: TreeOps;
  readonly dataPolicies: DataPolicies;
  readonly lineages: Lineages;
  readonly #connection: Connection;
  readonly #paths: Paths;

  private constructor(connection: Connection) {
    const paths = new Paths(connection);
    this.#connection = connection;
    this.#paths = paths;
    this.masters = connection.masters;
    this.inodes = connection.inodes;
    this.policies = new PathPolicies(paths);
    this.mounts = new Mounts(paths);
    this.replicas = new Replicas(paths);
    this.writeback = new Writeback(paths);
    this.treeOps = new TreeOps(paths);
    this.dataPolicies = new DataPolicies(paths, this.treeOps);
    this.lineages = new Lineages(paths);
  }

  /** A client of the cluster of `config`. It connects as it is used: that a cluster is not there shows at the first call. */
  static async connect(options: ClientOptions): Promise<WeirClient> {
    return new WeirClient(await openConnection(options));
  }

  /** The same client in the name of another caller (undefined: the superuser); closing one closes all. */
  as(caller: Caller | undefined): WeirClient {
    return new WeirClient(inNameOf(caller, this.#connection));
  }

  /** Lists the conditions that need an operator; see `listProblems`. */
  problems(): Promise<Problem[]> {
    return listProblems(this.masters, this.#connection.config);
  }

  /** Continues the session of a process that has exited; see `Session.resume`. */
  resumeSession(ticket: SessionTicket, keptDrafts: readonly InodeId[]): Promise<void> {
    return this.#connection.session.resume(ticket, keptDrafts);
  }

  /** Ends the session of a client that is gone, with its locks and leases; without effect if there is none of that name. */
  async endSession(params: {
    readonly session: SessionId;
    readonly clientName: string;
  }): Promise<void> {
    const { config, masters } = this.#connection;
    const options = { deadlineMs: config.client.operationTimeoutMs, idempotent: true };
    await masters.call(masterApi.closeSession, params, options);
  }

  /** Publishes what open files have written, ends the session and all connections. */
  close(): Promise<void> {
    return this.#connection.close();
  }

  /** Of a symbolic link itself, unless it is to be followed. @throws WeirError `NotFound`, `NotDirectory` */
  stat(path: string, { follow = false }: FollowOptions = {}): Promise<FileStatus> {
    return this.#paths.stat(path, { follow });
  }

  /** Whether anything has this path. */
  async exists(path: string): Promise<boolean> {
    try {
      await this.stat(path);
      return true;
    } catch (error) {
      if (hasCode(error, "NotFound", "NotDirectory")) return false;
      throw error;
    }
  }

  /** The names in a directory, in byte order, page by page. @throws WeirError `NotFound`, `NotDirectory` */
  async *list(
    path: string,
    { namesOnly = false }: ListOptions = {},
  ): AsyncGenerator<DirectoryEntry> {
    const status = await this.#paths.stat(path);
    if (status.kind !== "directory") {
      throw new WeirError("NotDirectory", `Cannot list "${path}": it is a ${status.kind}`);
    }
    yield* this.inodes.list(status.inode, undefined, namesOnly);
  }

  /** A path and everything below it, directories before what is in them. Links below are not followed. */
  walk(
    path: string,
    options: FollowOptions & ListOptions = {},
  ): AsyncGenerator<{ path: string; status: FileStatus }> {
    return this.#paths.walk(path, options);
  }

  /** Makes a directory; with `parents` also those above it (with mode 0755), and an existing one is fine. */
  async mkdir(
    path: string,
    options: { parents?: boolean; mode?: number | undefined } = {},
  ): Promise<FileStatus> {
    const mode = options.mode ?? 0o755;
    if (options.parents !== true) {
      const { parent, name } = await this.#paths.place(path);
      return this.inodes.mkdir(parent, name, { mode, ...this.#paths.owner });
    }
    const names = splitPath(path);
    let status = await this.stat("/");
    for (const [place, name] of names.entries()) {
      status = await this.#directory(status, name, place < names.length - 1 ? 0o755 : mode);
      if (status.kind === "symlink") {
        status = await this.#paths.stat(`/${names.slice(0, place + 1).join("/")}`);
      }
    }
    if (status.kind === "directory") return status;
    throw new WeirError("AlreadyExists", `Cannot make "${path}": a ${status.kind} has this name`);
  }

  async #directory(above: FileStatus, name: string, mode: number): Promise<FileStatus> {
    try {
      return await this.inodes.lookup(above.inode, name);
    } catch (error) {
      if (!hasCode(error, "NotFound")) throw error;
    }
    try {
      return await this.inodes.mkdir(above.inode, name, { mode, ...this.#paths.owner });
    } catch (error) {
      if (!hasCode(error, "AlreadyExists")) throw error;
      return this.inodes.lookup(above.inode, name);
    }
  }

  /** Removes a file, link or empty directory; with `recursive` a directory with all below it. */
  async remove(path: string, options: { recursive?: boolean } = {}): Promise<void> {
    const { parent, name } = await this.#paths.place(path);
    const status = await this.inodes.lookup(parent, name);
    needDirectoryAt(path, status);
    if (status.kind !== "directory") await this.inodes.unlink(parent, name);
    else if (options.recursive !== true) await this.inodes.rmdir(parent, name);
    else await removeTree(this.inodes, status.inode, { parent, name });
  }

  /** rename(2): an existing target is replaced, unless `noReplace`; with `exchange` the two change places. */
  async rename(from: string, to: string, options: RenameOptions = {}): Promise<void> {
    const [source, target] = await Promise.all([this.#paths.place(from), this.#paths.place(to)]);
    if (from.endsWith("/") || to.endsWith("/")) {
      const moved = await this.inodes.lookup(source.parent, source.name);
      for (const path of [from, to]) needDirectoryAt(path, moved);
    }
    await this.inodes.rename(source, target, options);
  }

  /** Makes a fifo, a socket or a device (`rdev`: major · 2^32 + minor); devices are the superuser's to make. */
  async makeNode(
    path: string,
    options: { kind: FileKind; mode?: number | undefined; rdev?: number | undefined },
  ): Promise<FileStatus> {
    const { parent, name } = await this.#paths.place(path);
    const { kind, mode = 0o644, rdev } = options;
    return this.inodes.makeNode(parent, name, { kind, mode, rdev, ...this.#paths.owner });
  }

  async symlink(target: string, path: string): Promise<FileStatus> {
    const { parent, name } = await this.#paths.place(path);
    return this.inodes.symlink(parent, name, { target, ...this.#paths.owner });
  }

  async link(existing: string, path: string): Promise<FileStatus> {
    const [{ inode }, { parent, name }] = await Promise.all([
      this.stat(existing),
      this.#paths.place(path),
    ]);
    return this.inodes.link(inode, parent, name);
  }

  /** Sets permission bits, owner and times, of what a link leads to. */
  async setAttributes(path: string, changes: AttributeChanges): Promise<FileStatus> {
    return this.inodes.setAttributes((await this.#paths.stat(path)).inode, changes);
  }

  /** The value of an extended attribute. @throws WeirError `NoData` where there is none */
  async getXattr(path: string, name: string): Promise<Uint8Array> {
    return this.inodes.getXattr((await this.#paths.stat(path)).inode, name);
  }

  async listXattrs(path: string): Promise<readonly string[]> {
    return this.inodes.listXattrs((await this.#paths.stat(path)).inode);
  }

  async setXattr(
    path: string,
    name: string,
    value: Uint8Array,
    how?: "set" | "create" | "replace",
  ): Promise<FileStatus> {
    return this.inodes.setXattr((await this.#paths.stat(path)).inode, name, value, how);
  }

  async removeXattr(path: string, name: string): Promise<FileStatus> {
    return this.inodes.removeXattr((await this.#paths.stat(path)).inode, name);
  }

  /** The access control lists of a path: a plain one is what the mode says, most directories have no default one. */
  async getAcls(path: string): Promise<AccessLists & { readonly status: FileStatus }> {
    const status = await this.#paths.stat(path);
    return { status, ...(await readAcls(this.inodes, status)) };
  }

  /** Sets the lists that are given; an empty one takes it away. */
  async setAcls(path: string, lists: Partial<AccessLists>): Promise<FileStatus> {
    return writeAcls(this.inodes, await this.#paths.stat(path), lists);
  }

  /** Opens an existing file: to read, to read and write, to write at its end. */
  async open(path: string, mode: "r" | "r+" | "a" = "r"): Promise<FileHandle> {
    const { inode } = await this.#paths.stat(path);
    const isAppending = mode === "a";
    return this.inodes.open(inode, {
      read: true,
      write: mode !== "r",
      append: isAppending,
      // What is there already need not be readable; who tries is refused then.
      access: isAppending ? permission.write : undefined,
    });
  }

  /** The bytes of a file, or of [offset, offset + length) of it, in chunks of up to 1 MiB. */
  async *readFile(
    path: string,
    range: { offset?: number; length?: number } = {},
  ): AsyncGenerator<Uint8Array> {
    yield* bytesOf(await this.open(path), range);
  }

  /** Writes a file whole, replacing what is there. Answers its status when it is as durable as the write type says. */
  async writeFile(
    path: string,
    source: AsyncIterable<Uint8Array> | Iterable<Uint8Array> | Uint8Array,
    options: WriteFileOptions = {},
  ): Promise<FileStatus> {
    const { writeType, writeReplicas, append = false, mode = 0o644, exclusive = false } = options;
    if (path.endsWith("/")) {
      throw new WeirError("IsDirectory", `Cannot write "${path}": the path is that of a directory`);
    }
    const { parent, name } = await this.#paths.place(path);
    const making = { mode, exclusive, writeType, writeReplicas, append, ...this.#paths.owner };
    const handle = await this.inodes.create(parent, name, making).catch(async (error: unknown) => {
      if (exclusive || !hasCode(error, "AlreadyExists")) throw error;
      // A link has the name: what it leads to is written.
      const target = await this.#paths.placeOfTarget(path);
      if (target.parent === parent && target.name === name) throw error;
      return this.inodes.create(target.parent, target.name, making);
    });
    await writeAll(handle, source, { append });
    return handle.status;
  }

  /**
   * Brings a path in line with its store, and with `recursive` all below a directory. With `known` "enough", directories
   * whose names are known stay as they are: the tree is loaded.
   * @throws WeirError `NotFound`, `Cancelled`; what goes wrong in single directories is counted
   */
  sync(path: string, options: TreeSyncOptions = {}): Promise<TreeSyncProgress> {
    const { masters, config } = this.#paths;
    const deadlineMs = config.client.operationTimeoutMs;
    return new TreeSync({ masters, deadlineMs }, options).run(splitPath(path));
  }
}

/** Refuses what is no directory at a path that ends in a slash, as POSIX has it. */
function needDirectoryAt(path: string, { kind }: FileStatus): void {
  if (kind === "directory" || !path.endsWith("/")) return;
  const wanted = 'wanted a directory, since the path ends in "/"';
  throw new WeirError("NotDirectory", `Cannot use "${path}": it is a ${kind}, ${wanted}`);
}
