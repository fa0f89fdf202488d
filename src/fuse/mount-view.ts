/**
 * Implements the mount options that select a subdirectory as the root and remap users.
 *
 * Invariants
 * 1. The subdirectory appears as the root inode, and no request can reach above it.
 * 2. A remapped caller has only the mapped user's permissions, and that user owns its new files.
 * 3. A mount with a user's token maps every caller to that user. See also squash.ts.
 */
import type {
  AttributeChanges,
  CreateOptions,
  FileHandle,
  FileSystem,
  NodeOptions,
} from "../client/file-system.ts";
import { processCaller } from "../client/caller.ts";
import type { Config } from "../lib/config/config.ts";
import { WeirError } from "../lib/errors.ts";
import { type InodeId, rootInodeId } from "../lib/ids.ts";
import { readAcls } from "../client/by-path/acls.ts";
import { callerOfUser, isMember, mayAccess } from "../rpc/inode-rules/access.ts";
import type { Actor, Caller, FileStatus } from "../rpc/protocol/namespace.ts";
import { DerivedFiles } from "../client/derived-files.ts";
import { SavedState } from "./saved-state.ts";
import {
  type Owner,
  setIdBits,
  squashedCaller,
  squashedChanges,
  squashedStatus,
} from "./squash.ts";
import { mountedRootOf } from "./mounted-root.ts";
import { type Credentials, loadCredentials, tokenFileOf } from "../security/tls/credentials.ts";

export interface View {
  /** The namespace inode that serves as the mount's root. */
  readonly root: InodeId;
  /** If set, all files appear to belong to this user, and all calls run as this user. */
  readonly uid: number | undefined;
  readonly gid: number | undefined;
  /** The identity that root is squashed to. */
  readonly rootAs: Owner | undefined;
  /**
   * If the mount authenticates with a token, the user that the token belongs to. All calls then run
   * as this user, and `uid` and `gid` change only the displayed owner.
   */
  readonly user?: Caller;
  /** Whether every local user stands in for `user`. */
  readonly allSquash?: boolean;
}

/**
 * Wraps `files` according to the mount options, if any apply. `self` is the mounting user.
 * `credentials` are those of the client below `files`, which follow changes of the token's user.
 * @throws WeirError `NotFound` or `NotDirectory` for a bad subdirectory, `NotPermitted` if a
 *   non-root user specifies a foreign uid or gid, `InvalidArgument` for `allowOther` with a token
 */
export async function viewOf(
  files: FileSystem,
  config: Pick<Config, "clusterName" | "fuse" | "security">,
  self: Caller = processCaller(),
  state = new SavedState(),
  credentials?: Pick<Credentials, "user">,
): Promise<FileSystem> {
  const { fuse, security } = config;
  const { rootSquash, allSquash, idmap } = fuse;
  // On an id-mapped mount, the kernel checks the displayed owner, and refuses to change a file whose
  // owner is outside the mapping. Every container's mapping has root.
  const { uid = idmap ? self.uid : undefined, gid = idmap ? self.gid : undefined } = fuse;
  requireOwnIds(self, { uid, gid });
  const user = tokenUserOf(config);
  if (idmap && !allSquash) {
    throw new WeirError(
      "InvalidArgument",
      "Cannot mount with idmap: the kernel would hide who makes each call. Hint: add all_squash and token_file=FILE, so that all act as one user",
    );
  }
  if (user === undefined && allSquash) {
    throw new WeirError(
      "InvalidArgument",
      "Cannot mount with all_squash: it needs a user's token. Hint: add the option token_file=FILE",
    );
  }
  if (user !== undefined && fuse.allowOther && !allSquash) {
    throw new WeirError(
      "InvalidArgument",
      "Cannot mount with allow_other and a token: every local user would act as the token's user. " +
        "Hint: use a mount certificate (see weir cert issue), or all_squash if you intend that",
    );
  }
  const mounter = user ?? (self.uid === 0 ? undefined : self);
  // After a restart, reuse the saved root inode instead of resolving `subdirectory` again, because
  // the directory may have been renamed since it was mounted.
  const saved = state.value<InodeId>("root");
  const root = saved.inherited ?? (await mountedRootOf(mounter ? files.as(mounter) : files, fuse));
  saved.set(root);
  if (user !== undefined) {
    // If the local user's uid differs from the token's, show the local user as the owner of all
    // files. The kernel checks permissions against the displayed owner and would otherwise deny
    // access.
    const shownUid = uid ?? (self.uid === 0 || self.uid === user.uid ? undefined : self.uid);
    const view = {
      root,
      uid: shownUid,
      gid,
      rootAs: undefined,
      allSquash,
      get user() {
        return credentials?.user ?? user;
      },
    };
    return new MountView(files, view).as(user);
  }
  const { anonymousUid, anonymousGid } = security;
  const rootAs = rootSquash ? { uid: anonymousUid, gid: anonymousGid } : undefined;
  if (root === rootInodeId && (uid ?? gid ?? rootAs) === undefined) return files;
  return new MountView(files, { root, uid, gid, rootAs });
}

function tokenUserOf(config: Pick<Config, "clusterName" | "security">): Caller | undefined {
  if ((config.security.token ?? tokenFileOf(config, "mount")) === undefined) return undefined;
  const user = loadCredentials(config, "mount")?.user;
  return user && callerOfUser(user);
}

function requireOwnIds(self: Caller, { uid, gid }: Pick<View, "uid" | "gid">): void {
  if (self.uid === 0) return;
  if (uid !== undefined && uid !== self.uid) throw notPermitted(`uid=${uid}`);
  if (gid !== undefined && !isMember(self, gid)) throw notPermitted(`gid=${gid}`);
}

function notPermitted(option: string): WeirError {
  const text = `Cannot mount with ${option}: only root can specify another user or group`;
  return new WeirError("NotPermitted", text);
}

export class MountView extends DerivedFiles {
  readonly #view: View;
  /** The owner of new inodes, if the caller is remapped. */
  readonly #owner: Owner | undefined;
  /** With `all_squash`, the local user who makes the calls. */
  readonly #local: Owner | undefined;
  /** Whether calls run with a uid or gid that the local user lacks, so only the kernel limits them. */
  readonly #isElevated: boolean;

  constructor(
    below: FileSystem,
    view: View,
    {
      owner,
      local,
      isElevated = false,
    }: { owner?: Owner | undefined; local?: Owner | undefined; isElevated?: boolean } = {},
  ) {
    super(below);
    this.#view = view;
    this.#owner = owner;
    this.#local = local;
    this.#isElevated = isElevated;
  }

  /** The mounted directory. */
  get root(): InodeId {
    return this.#view.root;
  }

  as(caller: Actor): MountView {
    const { user, allSquash } = this.#view;
    if (user !== undefined) {
      const local = allSquash === true && caller !== "superuser" ? caller : undefined;
      const ids = callerOfUser(user);
      const below = this.below.as(local === undefined ? ids : squashedCaller(ids, local));
      return new MountView(below, this.#view, { local });
    }
    if (caller === "superuser") return new MountView(this.below.as(caller), this.#view);
    const mapped = this.#mapCaller(caller);
    const owner = mapped === caller ? undefined : mapped;
    const isElevated =
      caller.uid !== 0 && (mapped.uid !== caller.uid || !isMember(caller, mapped.gid));
    return new MountView(this.below.as(mapped), this.#view, { owner, isElevated });
  }

  /** Returns this view's `status` as a local user sees it under `all_squash`. */
  shownTo(local: Owner, status: FileStatus): FileStatus {
    const { user, uid, gid } = this.#view;
    // The `uid` and `gid` mount options take precedence.
    const replaced = {
      uid: uid === undefined ? user!.uid : undefined,
      gid: gid === undefined ? user!.gid : undefined,
    };
    return squashedStatus(status, { user: replaced, local });
  }

  /**
   * Implements access(2) under `all_squash`. Uses the file's real owner, even if the `uid` or
   * `gid` mount option displays another.
   * @throws WeirError `PermissionDenied`
   */
  async checkAccess(local: Owner, inode: InodeId, requested: number): Promise<void> {
    const user = squashedCaller(this.#view.user!, local);
    const status = await this.below.getStatus(this.inward(inode));
    const acl = status.hasAcl === true ? (await readAcls(this.below, status)).access : undefined;
    if (mayAccess(user.uid === 0 ? "superuser" : user, status, requested, acl)) return;
    throw new WeirError("PermissionDenied", `Cannot access inode ${inode}: permission denied`);
  }

  override async walk(names: readonly string[]): Promise<FileStatus> {
    let status = await this.getStatus(rootInodeId);
    for (const name of names) status = await this.lookup(status.inode, name);
    return status;
  }

  override async announce(
    parent: InodeId,
    paths: readonly string[],
    signal?: AbortSignal,
  ): Promise<void> {
    // With the `uid` or `gid` option, this call runs as a user with rights that the caller lacks.
    // Normally the kernel stops the caller at a directory that it may not search. These paths come
    // in an ioctl, which the kernel does not check, so the caller could load files that it cannot
    // open.
    if (this.#isElevated)
      throw new WeirError(
        "NotSupported",
        "Cannot prefetch files: the caller lacks the mount's uid or gid",
      );
    await super.announce(parent, paths, signal);
  }

  override create(parent: InodeId, name: string, options: CreateOptions): Promise<FileHandle> {
    return super.create(parent, name, this.#withAllowedMode(options));
  }

  override makeNode(parent: InodeId, name: string, options: NodeOptions): Promise<FileStatus> {
    return super.makeNode(parent, name, this.#withAllowedMode(options));
  }

  override async setAttributes(inode: InodeId, changes: AttributeChanges): Promise<FileStatus> {
    // With the `uid` or `gid` mount option, every file already appears to have that owner. Ignore a
    // chown to that id, so that the real owner stays unchanged.
    const { uid, gid } = this.#view;
    let left: AttributeChanges = {
      ...changes,
      uid: changes.uid === uid ? undefined : changes.uid,
      gid: changes.gid === gid ? undefined : changes.gid,
    };
    const concernsIds =
      (left.uid ?? left.gid) !== undefined || ((left.mode ?? 0) & setIdBits) !== 0;
    if (this.#local !== undefined && concernsIds) {
      const status = await this.below.getStatus(this.inward(inode));
      left = squashedChanges(left, status, { user: this.#view.user!, local: this.#local });
    }
    const isChange = Object.values(left).some((each) => each !== undefined);
    return isChange ? super.setAttributes(inode, left) : this.getStatus(inode);
  }

  protected override inward(inode: InodeId): InodeId {
    return inode === rootInodeId ? this.#view.root : inode;
  }

  protected override outward(status: FileStatus): FileStatus {
    const { root, uid = status.uid, gid = status.gid } = this.#view;
    const inode = status.inode === root ? rootInodeId : status.inode;
    // As on any file system, ".." of the root is the root.
    const parent = status.inode === root || status.parent === root ? rootInodeId : status.parent;
    return { ...status, inode, parent, uid, gid };
  }

  protected override owned<T extends { readonly uid: number; readonly gid: number }>(
    options: T,
  ): T {
    const owner = this.#view.user ?? this.#owner;
    return owner === undefined ? options : { ...options, uid: owner.uid, gid: owner.gid };
  }

  protected override opened(handle: FileHandle): FileHandle {
    const outward = (status: FileStatus) => this.outward(status);
    return {
      get status() {
        return outward(handle.status);
      },
      get state() {
        return handle.state;
      },
      get size() {
        return handle.size;
      },
      get draft() {
        return handle.draft;
      },
      read: (offset, length) => handle.read(offset, length),
      readInto: (target, offset) => handle.readInto(target, offset),
      plan: (range) => handle.plan?.(range),
      write: (...call) => handle.write(...call),
      truncate: (size) => handle.truncate(size),
      extend: (size) => handle.extend(size),
      localFile: () => handle.localFile(),
      punch: (from, to) => handle.punch(from, to),
      seek: (offset, whence) => handle.seek(offset, whence),
      flush: (isLastClose) => handle.flush(isLastClose),
      abandon: (options) => handle.abandon(options),
      sync: () => handle.sync(),
      close: () => handle.close(),
    };
  }

  #withAllowedMode<T extends { readonly mode: number }>(options: T): T {
    return this.#local === undefined ? options : { ...options, mode: options.mode & ~setIdBits };
  }

  #mapCaller(caller: Caller): Caller {
    const { uid, gid, rootAs } = this.#view;
    const by = caller.uid === 0 && rootAs !== undefined ? { ...rootAs, groups: [] } : caller;
    if ((uid ?? gid) === undefined) return by;
    // A remapped user loses the original user's supplementary groups.
    const groups = uid === undefined ? by.groups : [];
    return { uid: uid ?? by.uid, gid: gid ?? by.gid, groups };
  }
}
