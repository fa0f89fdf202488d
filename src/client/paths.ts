/** Path resolution and master calls shared by all path-level operations. */
import type { Config } from "../lib/config/config.ts";
import { WeirError, undefinedOn } from "../lib/errors.ts";
import { rootInodeId } from "../lib/ids.ts";
import { masterApi } from "../rpc/protocol/master-api.ts";
import type { MasterConnection } from "../rpc/leader-discovery/master-connection.ts";
import type { Method } from "../rpc/tcp/method.ts";
import type { Actor, FileStatus } from "../rpc/protocol/namespace.ts";
import { personOf } from "./caller.ts";
import type { Connection } from "./connection.ts";
import type { ListOptions, ReadRange, ResolvedFile } from "./file-system.ts";
import type { InodeClient } from "./inode-client.ts";
import { type ParentAndName, splitPath } from "./path-names.ts";
import type { Session } from "./session/session.ts";
import type { ClientProperties } from "../lib/object-properties.ts";
import { atPath } from "../lib/error-paths.ts";

/** Maximum number of symbolic links followed in one path. The masters use the same limit. */
const maxLinks = 40;

export interface FollowOptions {
  /** Whether to follow a symbolic link in the last component. */
  readonly follow?: boolean | undefined;
}

/** See `masterApi.resolve`. */
export interface ResolveOptions extends FollowOptions {
  readonly forReading?: boolean | undefined;
  readonly withLayout?: boolean | undefined;
  readonly willRead?: ReadRange | undefined;
  readonly asObject?: boolean | undefined;
  readonly noSymlinks?: boolean | undefined;
  readonly xattrs?: readonly string[] | undefined;
  readonly withProperties?: boolean | undefined;
  readonly checkProperties?: ClientProperties | undefined;
}

/** Returns `willRead` for a range, by default a whole file. An invalid range is left to the read. */
export function intendedRead(range: Partial<ReadRange> = {}): ReadRange | undefined {
  const { offset = 0 } = range;
  const length = Math.min(range.length ?? Infinity, Number.MAX_SAFE_INTEGER - offset);
  const isValid = [offset, length].every((each) => Number.isSafeInteger(each) && each >= 0);
  return isValid ? { offset, length } : undefined;
}

export class Paths {
  readonly config: Config;
  readonly masters: MasterConnection;
  readonly inodes: InodeClient;
  readonly grants: Connection["dataSets"];
  readonly caller: Actor;
  /** Sends a metadata command to the masters. `operation` is the prefix of error messages. */
  readonly execute: Session["execute"];
  /**
   * The owner given to new inodes: the user that this client acts as, if set; otherwise the token's
   * user; otherwise the user running this process.
   */
  readonly owner: { readonly uid: number; readonly gid: number };

  constructor({ config, masters, inodes, dataSets, session, caller }: Connection) {
    this.config = config;
    this.masters = masters;
    this.inodes = inodes;
    this.grants = dataSets;
    this.caller = caller;
    this.execute = (command, operation, options) => session.execute(command, operation, options);
    this.owner = personOf(caller, masters.credentials);
  }

  /** Sends an idempotent request to the leader. */
  read<Q, S>(
    method: Method<Q, S>,
    request: Q,
    signal?: AbortSignal,
    deadlineMs = this.config.client.operationTimeoutMs,
  ): Promise<S> {
    return this.masters.call(method, request, { deadlineMs, signal, idempotent: true });
  }

  /**
   * Resolves a path. `follow` affects only a symbolic link in the last component.
   * @throws WeirError `NotFound`, `NotDirectory`; `InvalidArgument` for a symbolic link loop
   */
  async stat(path: string, { follow = true }: FollowOptions = {}): Promise<FileStatus> {
    return this.inodes.overlaid((await this.resolve(path, { follow })).status);
  }

  /** Like `stat`, but ignores uncommitted writes. */
  resolve(path: string, options: ResolveOptions): Promise<ResolvedFile> {
    const request = { path, consistency: "linearizable", ...options } as const;
    return this.masters.call(masterApi.resolve, request, {
      deadlineMs: this.config.client.operationTimeoutMs,
      idempotent: true,
      from: this.config.client.reads,
    });
  }

  /**
   * Resolves a path to its parent directory's inode and its last component.
   * @throws WeirError `InvalidArgument` for "/"
   */
  async parentAndNameOf(path: string): Promise<ParentAndName> {
    const names = splitPath(path);
    const name = names.pop();
    if (name === undefined) {
      throw new WeirError("InvalidArgument", `Cannot use "${path}" here: it is the root`);
    }
    if (names.length === 0) return { parent: rootInodeId, name };
    const above = `/${names.join("/")}`;
    const { inode, kind } = await this.stat(above);
    if (kind !== "directory") {
      throw new WeirError("NotDirectory", `Cannot use "${path}": "${above}" is not a directory`);
    }
    return { parent: inode, name };
  }

  /** Like `place`, but follows symbolic links, even dangling ones. @throws WeirError as `stat` */
  async parentAndNameOfTarget(path: string): Promise<ParentAndName> {
    for (let at = path, links = 0; links <= maxLinks; links++) {
      const cut = at.lastIndexOf("/");
      const [above, name] = [at.slice(0, cut + 1), at.slice(cut + 1)];
      const { inode: parent } = await this.stat(above);
      const status = await this.inodes.lookup(parent, name).catch(undefinedOn("NotFound"));
      const target = status?.kind === "symlink" ? status.target : undefined;
      if (target === undefined) return { parent, name };
      // This stat is only a permission check. The masters may refuse to follow a symbolic link in a
      // world-writable directory.
      await this.stat(at).catch(undefinedOn("NotFound"));
      at = target.startsWith("/") ? target : above + target;
    }
    throw new WeirError(
      "InvalidArgument",
      `Cannot use "${path}": it leads through too many symbolic links`,
    );
  }

  /**
   * Walks a tree in pre-order, at a cost per entry that is independent of depth. Symbolic links
   * inside the tree are never followed.
   */
  async *walk(
    path: string,
    { follow = false, namesOnly = false }: FollowOptions & ListOptions = {},
  ): AsyncGenerator<{ path: string; status: FileStatus }> {
    const top = await this.stat(path, { follow });
    yield { path, status: top };
    const listed = (at: string, { inode }: FileStatus) => ({
      at,
      prefix: at === "/" ? at : `${at}/`,
      entries: this.inodes.list(inode, undefined, namesOnly)[Symbol.asyncIterator](),
    });
    const open = top.kind === "directory" ? [listed(path, top)] : [];
    try {
      for (let last = open.at(-1); last !== undefined; last = open.at(-1)) {
        const { at: directory, entries } = last;
        const next = await entries.next().catch((thrown: unknown) => {
          throw atPath(thrown, directory);
        });
        if (next.done === true) {
          open.pop();
          continue;
        }
        const { name, status } = next.value;
        const at = last.prefix + name;
        yield { path: at, status };
        if (status.kind === "directory") open.push(listed(at, status));
      }
    } finally {
      for (const { entries } of open) await entries.return?.(undefined);
    }
  }
}

/** A group of operations that need only `Paths`. */
export abstract class PathOperations {
  protected readonly paths: Paths;

  constructor(paths: Paths) {
    this.paths = paths;
  }
}
