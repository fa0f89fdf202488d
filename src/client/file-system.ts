/**
 * The inode-level file system interface used by FUSE, the gateways and the path-level client. Names
 * are latin1 strings, one character per byte. Every operation has a deadline and fails with a
 * WeirError, which `errnoOf` maps to an errno.
 */
import type { InodeId } from "../lib/ids.ts";
import type { FileLock, LockRange, RequestedLock } from "../rpc/inode-rules/locks.ts";
import type { Xattr } from "../rpc/inode-rules/xattr.ts";
import type {
  Actor,
  FileKind,
  FileStatus,
  Timestamp,
  WriteType,
} from "../rpc/protocol/namespace.ts";
import type { FileLayout } from "../rpc/protocol/types/layouts.ts";
import type { InodeUpdate } from "./inode-updates.ts";
import type { ReadPlan } from "./executor/read-plan.ts";
import type { ParentAndName } from "./path-names.ts";
import type { ClientProperties, PropertyFault } from "../lib/object-properties.ts";

/** Owner, group and permission bits (0 to 0o7777) of a new inode. */
export interface Ownership {
  readonly mode: number;
  readonly uid: number;
  readonly gid: number;
  /** Bits cleared from `mode`, unless the directory has a default ACL. */
  readonly umask?: number | undefined;
}

export interface DirectoryEntry {
  readonly name: string;
  readonly status: FileStatus;
  /** The entry may have changed since it was listed and must not be cached. */
  readonly isDated?: boolean | undefined;
}

export interface AttributeChanges {
  readonly mode?: number | undefined;
  readonly uid?: number | undefined;
  readonly gid?: number | undefined;
  readonly atime?: Timestamp | undefined;
  readonly mtime?: Timestamp | undefined;
  /**
   * Sets atime and mtime to the masters' current time. This needs only write permission, whereas
   * setting explicit times requires owning the file.
   */
  readonly touch?: boolean | undefined;
}

export interface RenameOptions {
  /** Fail with `AlreadyExists` if the target exists. Default: false. */
  readonly noReplace?: boolean | undefined;
  /** Swap source and target atomically; both must exist. Default: false. */
  readonly exchange?: boolean | undefined;
  /** The headers and tags that the moved file inherits, in place of those of the target. */
  readonly inherits?: ClientProperties | undefined;
}

/** The state that another process needs to resume a handle in the same session. Plain JSON. */
export interface HandleState {
  /**
   * The handle has uncommitted writes or has failed. If another process takes over such a handle,
   * every call on it fails.
   */
  readonly isDirty: boolean;
  readonly wrote: boolean;
  readonly draft?: FileStatus["draft"];
}

export interface OpenOptions {
  /** Gets the handle, as no decorator has wrapped it, if it is a `SmallFile` that a local worker serves. */
  readonly onSmallFile?: ((file: FileHandle) => void) | undefined;
  /**
   * The saved state of a handle to restore. Set when this client has taken over the session of an
   * exited process that had the file open.
   */
  readonly resumed?: (HandleState & { readonly hasLocked: boolean }) | undefined;
  readonly read: boolean;
  readonly write: boolean;
  /** Every write goes to the end of the file, whatever its offset. */
  readonly append?: boolean | undefined;
  readonly truncate?: boolean | undefined;
  /** Set to continue an unfinished create or overwrite that this client's session began earlier. */
  readonly draft?: FileStatus["draft"];
  /**
   * Set when opening by name. If the inode has been unlinked since the lookup, the open fails with
   * `NotFound` and truncates nothing.
   */
  readonly named?: boolean | undefined;
  /**
   * Returns whether the lookup of the file may have missed its rename at this log index.
   * An open for writing then fails with `NotFound`, and the next lookup is up to date.
   */
  readonly missedMove?: ((movedIndex: number) => boolean) | undefined;
  /** Required `permission` bits. Default: derived from `read`, `write` and `truncate`. */
  readonly access?: number | undefined;
  /** Number of replicas of unpersisted data. Default: the path policy or the configuration. */
  readonly writeReplicas?: number | undefined;
  /**
   * If another client writes in place or truncates the file, read the new version from then on. FUSE
   * needs the latter because the kernel cuts reads off at the latest size, which would yield only part
   * of the old version.
   */
  readonly followsEdits?: boolean | undefined;
  /**
   * The caller keeps what it reads in a cache that serves all such handles, as the kernel does. The
   * handles then share their read-ahead.
   */
  readonly sharesPageCache?: boolean | undefined;
  /** Reads only the version that was committed at the open, or fails with `Stale`. */
  readonly snapshot?: boolean | undefined;
  /**
   * The result of a path lookup in which the masters already checked the permissions for this open.
   * The open then contacts them only to locate the data. `lazy` postpones that until the first
   * read.
   */
  readonly resolved?: ResolvedFile & { readonly lazy?: boolean | undefined };
  /** Never waits for the UFS on flush or close. The caller does that when necessary. */
  readonly skipsWriteThrough?: boolean | undefined;
  /**
   * Puts written data on a disk tier, or else in the UFS, before each commit, even for a new file and
   * with `client.riskPowerLoss`. `diskOnly` never waits for the UFS. Only `sync` guarantees the
   * durability of the whole file.
   */
  readonly durable?: boolean | "diskOnly" | undefined;
  /** The file was created with `CreateOptions.unnamed`. */
  readonly unnamed?: boolean | undefined;
}

/** Learns of the version that a write in place has made, unless this client is known to have made it. */
export type EditListener = (inode: InodeId, version: number) => void;

export interface ResolvedFile {
  readonly status: FileStatus;
  /** The log index that `status` reflects. */
  readonly appliedIndex?: number | undefined;
  /** The directory that contains the path's last component. */
  readonly parent?: InodeId | undefined;
  /** The block locations of the first window of the file version in `status`. */
  readonly layout?: FileLayout | undefined;
  /** The requested extended attributes that exist and are readable. */
  readonly xattrs?: readonly Xattr[] | undefined;
  /** The S3 headers and tags, if requested. */
  readonly properties?: ClientProperties | undefined;
  /** Why the mount cannot store the properties that were given for checking. */
  readonly propertyFault?: PropertyFault | undefined;
}

export interface CreateOptions extends Ownership {
  /**
   * Creates the file without a name, like O_TMPFILE. Requires `exclusive`. The file is discarded on
   * close unless `publish` has given it a name.
   */
  readonly unnamed?: boolean | undefined;
  /** With `unnamed`: a multipart upload. See the fields of these names in the command `create`. */
  readonly partOf?: number | undefined;
  readonly joins?: number | undefined;
  /** See `OpenOptions.durable`. */
  readonly durable?: boolean | undefined;
  /** Fail with `AlreadyExists` when the name is taken; otherwise the existing file is opened. */
  readonly exclusive: boolean;
  /**
   * The caller would append to an existing file or overwrite a part of it. The name is then checked
   * in the UFS, even if it was missing there within the sync interval.
   */
  readonly keepsContent?: boolean | undefined;
  /** Hints at a temporary or lock file, which a flush may complete even while it is empty. */
  readonly isTemporary?: boolean | undefined;
  readonly writeType?: WriteType | undefined;
  readonly writeReplicas?: number | undefined;
  readonly append?: boolean | undefined;
  /** See `OpenOptions.followsEdits`. */
  readonly followsEdits?: boolean | undefined;
}

export interface LockOptions {
  /** Wait for the lock instead of failing with `Locked`. */
  readonly waits?: boolean;
  /** Aborts the wait with `Cancelled`. */
  readonly signal?: AbortSignal | undefined;
  /** Runs after the lock is granted. If it fails, the owner's previous locks are restored. */
  readonly follow?: ((status: FileStatus) => Promise<void>) | undefined;
}

export interface NodeOptions extends Ownership {
  readonly kind: FileKind;
  /** Device number: major · 2^32 + minor. */
  readonly rdev?: number | undefined;
  /** Target of a symbolic link. */
  readonly target?: string | undefined;
}

/** Minimum file size for which direct access to a local worker's block file is worth setting up. */
export const minLocalFileBytes = 256 * 1024;

/** A file on this machine that was just verified to contain exactly one version of a Weir file. */
export interface LocalFile {
  readonly version: number;
  /** Distinguishes this copy from others of the same version. */
  readonly replica: string;
  /** A read-only file descriptor, valid until `release`. Duplicates of it stay valid after that. */
  readonly descriptor: number;
  /** Allows the worker to evict the file. */
  release(): void;
}

/** Bytes [offset, offset + length) of a file. */
export interface ReadRange {
  readonly offset: number;
  readonly length: number;
}

/** A plan needs no promise if its bytes are in a local file that is open. */
export type Planned = ReadPlan | Promise<ReadPlan | undefined> | undefined;

/** Lets a writer borrow the caller's buffer instead of copying it. */
export interface Loan {
  /** Borrows the buffer. Call the returned function exactly once to return it. */
  take(): () => void;
}

/**
 * An open file. Offsets, lengths and sizes are in bytes. Reads see this client's writes, flushed or
 * not; other clients' commits become visible when reading past the known end of the file. Write
 * errors are sticky: every later flush and sync reports them. Reads and writes fail with
 * `InvalidArgument` if the handle is closed or was not opened for that access.
 */
export interface FileHandle {
  /** State for resuming the handle in another process, if there is any. */
  readonly state?: HandleState | undefined;
  /** Attributes of the version being read, including this client's uncommitted writes. */
  readonly status: FileStatus;
  /**
   * The file size. Prefer this to `status.size`, because reading `status` has a side effect: once a
   * caller has seen the timestamps of uncommitted writes, the next commit must store exactly those.
   */
  readonly size: number;
  /** Set while this handle is creating or overwriting the file. Write-back waits until it ends. */
  readonly draft?: FileStatus["draft"];
  /**
   * Returns bytes [offset, offset + length), fewer at end of file. The caller owns the array.
   * @throws WeirError `Lost`; `Corrupt` if all replicas are corrupt; `Stale` if the version being
   *   read was replaced and its blocks are gone
   */
  read(offset: number, length: number): Promise<Uint8Array>;
  /**
   * Announces that the caller will read `range` in order. Reads within it then fetch the rest
   * concurrently, and nothing beyond it. A handle that lacks this method reads ahead as usual.
   */
  expect?(range: ReadRange): void;
  /**
   * Like `read`, but fills `target` and returns the byte count, short only at end of file. A data
   * thread can do that if `target` is shared memory.
   */
  readInto(target: Uint8Array, offset: number): Promise<number>;
  /**
   * Like `read`, but only finds the bytes, so that a data thread can pass them on without a copy. The
   * caller must release the plan. It uses `readInto` if there is no plan, or if its run fails.
   */
  plan?(range: ReadRange): Planned;
  /**
   * Buffers all of `data` for writing, copying it unless `loan` is given. Appends at the current
   * end of the file if `offset` is undefined or the handle is in append mode. `mayContinue` says
   * that the next write may be the rest of this one, so other clients must wait for it (up to 1 s).
   * @throws WeirError `NoSpace`, `QuotaExceeded`; `LeaseConflict` if another client keeps the write
   *   lease until the timeout
   */
  write(
    offset: number | undefined,
    data: Uint8Array,
    loan?: Loan,
    mayContinue?: boolean,
  ): Promise<void>;
  /** Sets the file size, padding with zeros. @throws WeirError as `write` */
  truncate(size: number): Promise<void>;
  /**
   * Grows the file to at least `size`; never shrinks it. The new bytes do not count as `holes`.
   * @throws WeirError as `write`
   */
  extend(size: number): Promise<void>;
  /**
   * Returns a file on this machine that holds the whole content, for direct reading. Returns
   * undefined if there is none, or while the file is being written.
   */
  localFile(): Promise<LocalFile | undefined>;
  /** Punches a hole at [from, to) without changing the size. @throws WeirError as `write` */
  punch(from: number, to: number): Promise<void>;
  /**
   * Returns the next data or hole offset like lseek(2), or undefined for ENXIO. Content in the UFS
   * counts as data, even if it was written as a hole.
   */
  seek(offset: number, whence: "data" | "hole"): Promise<number | undefined>;
  /**
   * Makes earlier writes durable and visible to other clients, and releases the write lease. If this
   * handle has overwritten a write-through file, also replaces the UFS object, unless `isLastClose`
   * returns false. Other overwrites reach the UFS only after `sync` or `close`.
   * @param isLastClose Given if the call stands for a close(2).
   */
  flush(isLastClose?: () => Promise<boolean>): Promise<void>;
  /**
   * As `flush`, and makes the whole file survive a power loss, whoever wrote it: its bytes are on a
   * disk tier or in the UFS. A MUST_CACHE file may stay in memory. Keeps the write lease.
   */
  sync(): Promise<void>;
  /** Flushes, and releases the handle even on failure. @throws WeirError as `write` */
  close(): Promise<void>;
  /**
   * Closes the handle and cancels its overwrite, so that the file reverts to its content in the
   * UFS. The bytes written so far are kept under another name, unless `discard` is set.
   */
  abandon(options?: { readonly discard?: boolean }): Promise<void>;
}

/** Bytes read by short-circuit and over the network. Excludes reads served by the kernel. */
export interface ReadBytes {
  readonly local: number;
  readonly remote: number;
}

export interface FileSystem {
  /** Bytes read so far by this client, summed over all users that it acts for. */
  readonly readBytes: ReadBytes;
  /** Returns a view that acts as `caller`. */
  as(caller: Actor): FileSystem;
  /** @throws WeirError `NotFound`, `NotDirectory` */
  lookup(parent: InodeId, name: string, options?: LookupOptions): Promise<FileStatus>;
  /** Resolves path components from the root. @throws WeirError as `lookup` */
  walk(names: readonly string[]): Promise<FileStatus>;
  getStatus(inode: InodeId): Promise<FileStatus>;
  /**
   * Returns whether an inode is `directory`, or has a name below it. Unless `fresh` is set, the
   * result may be true for a moment after another client has moved a directory.
   */
  isWithin(inode: InodeId, directory: InodeId, options?: LookupOptions): Promise<boolean>;
  /**
   * Yields a directory's entries in byte order, without `.` and `..`, starting after `after`. An
   * entry with `attributesPending` always has `isDated` set.
   */
  list(directory: InodeId, after?: string): AsyncIterable<DirectoryEntry>;
  create(parent: InodeId, name: string, options: CreateOptions): Promise<FileHandle>;
  /** Creates a symbolic link, FIFO, socket, device or empty file. */
  makeNode(parent: InodeId, name: string, options: NodeOptions): Promise<FileStatus>;
  mkdir(parent: InodeId, name: string, options: Ownership): Promise<FileStatus>;
  link(inode: InodeId, parent: InodeId, name: string): Promise<FileStatus>;
  unlink(parent: InodeId, name: string): Promise<void>;
  rmdir(parent: InodeId, name: string): Promise<void>;
  /** Like rename(2): replaces an existing target, or swaps the two with `exchange`. */
  rename(source: ParentAndName, target: ParentAndName, options?: RenameOptions): Promise<void>;
  /**
   * Like fsync(2) on a directory: waits until this client's earlier changes are committed.
   * @throws WeirError of a deferred change that failed and has not been reported yet
   */
  syncDirectory(directory: InodeId): Promise<void>;
  setAttributes(inode: InodeId, changes: AttributeChanges): Promise<FileStatus>;
  /** Returns an extended attribute by its full name. @throws WeirError `NoData` if not set */
  getXattr(inode: InodeId, name: string): Promise<Uint8Array>;
  /** Names of all extended attributes, in byte order. */
  listXattrs(inode: InodeId): Promise<readonly string[]>;
  /** Returns what a copy of an entry should get. For that of a data set, this asks the UFS. */
  storedOf(status: FileStatus): Promise<{ status: FileStatus }>;
  /**
   * Returns the S3 headers and tags of a file that the caller may read, if necessary from its bucket.
   * Returns undefined if the file moves meanwhile.
   */
  propertiesOf(inode: InodeId): Promise<ClientProperties | undefined>;
  /**
   * Sets or removes an extended attribute, or replaces S3 properties, and returns the new status.
   * @throws WeirError `AlreadyExists` if an attribute to "create" exists; `NoData` if one to
   *   "replace" or remove does not; `NotSupported` for an unsupported namespace; `InvalidArgument`
   *   if the UFS cannot store the properties
   */
  update(inode: InodeId, change: InodeUpdate): Promise<FileStatus>;
  truncate(
    inode: InodeId,
    size: number,
    missedMove?: OpenOptions["missedMove"],
  ): Promise<FileStatus>;
  open(inode: InodeId, options: OpenOptions): Promise<FileHandle>;
  /**
   * Acquires a cluster-wide flock(2) or fcntl(2) lock. Returns the file's status as of the grant,
   * and makes this client's open handles read that version. If the `follow` callback fails, the
   * previous locks are restored.
   * @throws WeirError `Locked`; with `waits`, `Deadlock` or `Cancelled`; errors of `follow`
   */
  lock(inode: InodeId, lock: RequestedLock, options?: LockOptions): Promise<FileStatus>;
  /** Commits pending writes and unlocks the range. A no-op if the owner has no lock on the file. */
  unlock(inode: InodeId, range: LockRange): Promise<void>;
  /** Returns a conflicting lock, if any. Its `process` is 0 if another client holds it. */
  testLock(inode: InodeId, lock: RequestedLock): Promise<FileLock | undefined>;
  /**
   * Records that a symbolic link was read, so that its atime is updated. Reads of files and
   * directories need no such call.
   */
  wasRead(status: FileStatus): void;
  /**
   * Returns whether every change to the file after version `from`, up to version `to`, was made by
   * this client.
   */
  isOwn(inode: InodeId, from: number, to: number): boolean;
  /** Sets the function that learns of writes in place to open files, after their handles have. */
  onEdited(listener: EditListener): void;
  /**
   * Keeps other clients from changing a file for up to `wantedMs`, so that the kernel may cache
   * `status`. Returns the time granted: 0 without a lease, or if `status` is outdated.
   */
  keepUnchanged(status: FileStatus, wantedMs: number): number;
  /** Like `keepUnchanged`, for the name of a directory or symbolic link that `lookup` just found. */
  keepName(parent: InodeId, name: string, status: FileStatus, wantedMs: number): number;
  /** Like `keepUnchanged`, for a name that does not exist. */
  keepAbsent(parent: InodeId, name: string, wantedMs: number): number;
  /** Like `keepUnchanged`, for all names of a directory. Undefined unless it is small and cached. */
  keepListing(directory: InodeId, wantedMs: number): KeptListing | undefined;
  /**
   * Prefetches files that will be read soon, and their metadata. Paths are relative to `parent`, and
   * symbolic links are not followed. The result does not depend on the files: failures are ignored.
   * @throws WeirError `InvalidArgument` for an absolute path or "..";
   *   `Cancelled` if `signal` has stopped further requests
   */
  announce(parent: InodeId, paths: readonly string[], signal?: AbortSignal): Promise<void>;
  /** Returns capacity and usage, limited by the quotas that apply to `inode` if given. */
  statFs(inode?: InodeId): Promise<Capacity>;
}

export interface Capacity {
  readonly inodes: number;
  readonly capacityBytes: number;
  readonly usedBytes: number;
  /** For the whole cluster: the bytes in the workers' tiers. The parts do not overlap. */
  readonly cache?:
    | {
        readonly pinnedBytes: number;
        readonly dirtyBytes: number;
        readonly cachedBytes: number;
        /** Data that was deleted or overwritten before its write-back, in its grace period. */
        readonly deletedBytes: number;
        /** There was too much deleted data to count, and `dirtyBytes` includes the rest. */
        readonly hasMoreDeleted: boolean;
      }
    | undefined;
  /** Undefined if the number of inodes is unlimited. */
  readonly freeInodes?: number | undefined;
}

export interface ListOptions {
  /**
   * Skips the UFS request that fetches each entry's attributes. Entries of an object store may then
   * have `attributesPending`: their kind and size are real, but mode, owner and mtime are
   * placeholders.
   */
  readonly namesOnly?: boolean;
}

export interface LookupOptions {
  /** Whether even the name of a file may be taken from the cache only under a lease. */
  readonly fresh?: boolean;
}

export interface KeptListing {
  /** In the order of `list`. Any change of the directory's entries results in another array. */
  readonly names: readonly string[];
  /** The time granted. */
  readonly ms: number;
}
