/**
 * The file system as programs see it, in terms of inodes and handles: what FUSE, the gateways and the path level stand
 * on. Names are latin1 strings, one character per byte. Every operation ends by its deadline and rejects with a
 * WeirError; `errnoOf` maps its code.
 */
import type { InodeId } from "../lib/ids.ts";
import type { FileLock, LockRange, LockWanted } from "../rpc/posix/locks.ts";
import type {
  Caller,
  FileKind,
  FileStatus,
  Timestamp,
  WriteType,
} from "../rpc/protocol/namespace.ts";

/** Who and what a new inode belongs to; permission bits 0 … 0o7777. */
export interface Ownership {
  readonly mode: number;
  readonly uid: number;
  readonly gid: number;
  /** Bits that are taken from `mode`, unless the directory has a default access control list. */
  readonly umask?: number | undefined;
}

export interface DirectoryEntry {
  readonly name: string;
  readonly status: FileStatus;
  /** The name may be gone since it was listed, or its inode changed: nothing is to be kept of it. */
  readonly isDated?: boolean | undefined;
}

export interface AttributeChanges {
  readonly mode?: number | undefined;
  readonly uid?: number | undefined;
  readonly gid?: number | undefined;
  readonly atime?: Timestamp | undefined;
  readonly mtime?: Timestamp | undefined;
  /** Both times become now, by the masters' clock: for whoever may write the file. Others can only be set by its owner. */
  readonly touch?: boolean | undefined;
}

export interface RenameOptions {
  /** Fail with `AlreadyExists` when the target is there. */
  readonly noReplace?: boolean | undefined;
  /** The two names change places; both must be there. */
  readonly exchange?: boolean | undefined;
}

/** What another process needs to continue a handle under the same session. Plain JSON. */
export interface HandleState {
  /** It has unpublished writes, or has failed. In another process every call on it fails. */
  readonly isDirty: boolean;
  readonly wrote: boolean;
  readonly draft?: FileStatus["draft"];
}

export interface OpenOptions {
  /** Continues a handle of the process whose session this client has resumed. */
  readonly resumed?: (HandleState & { readonly hasLocked: boolean }) | undefined;
  readonly read: boolean;
  readonly write: boolean;
  /** Every write goes to the end of the file, whatever its offset. */
  readonly append?: boolean | undefined;
  readonly truncate?: boolean | undefined;
  /** Continues a draft that this client's session already has: see `FileHandle.draft`. */
  readonly draft?: FileStatus["draft"];
  /** It was found by a name, which may be another file's by now: if it has none any more it is `NotFound`, and is not cut. */
  readonly named?: boolean | undefined;
  /** What the caller must be permitted, a sum of `permission`; by default to read and to write as asked for above. */
  readonly access?: number | undefined;
  /** Copies of data that is not persisted; by default what the configuration says. */
  readonly writeReplicas?: number | undefined;
  /**
   * Who reads gets no more than the size that was last shown of the file, as the kernel does it for programs: once others have made
   * it shorter he goes on with what they made.
   */
  readonly followsCuts?: boolean | undefined;
}

export interface CreateOptions extends Ownership {
  /** Fail with `AlreadyExists` when the name is taken; otherwise the existing file is opened. */
  readonly exclusive: boolean;
  readonly writeType?: WriteType | undefined;
  readonly writeReplicas?: number | undefined;
  readonly append?: boolean | undefined;
  /** As of `OpenOptions`. */
  readonly followsCuts?: boolean | undefined;
}

/** Has the bytes of one version of a file, all of them and no others. */
export interface LocalFile {
  readonly version: number;
  /** Open for reading until `release`; who has it open by then can go on. */
  readonly descriptor: number;
  /** Its worker may evict it from then on. */
  release(): void;
}

/** Bytes [offset, offset + length) of a file. */
export interface ReadRange {
  readonly offset: number;
  readonly length: number;
}

/** Bytes [position, position + length) of a file that this process has open. */
export interface FileBytes {
  readonly descriptor: number;
  readonly position: number;
  readonly length: number;
}

/** Answers whether it has got all of the bytes. The descriptor may be closed as soon as it returns. */
export type BytesTaker = (bytes: FileBytes) => boolean;

/** Memory with bytes that are being written: their owner does without it for as long as somebody keeps them where they are. */
export interface Loan {
  /** Answers what is to be called, once, when they are not needed any more. */
  take(): () => void;
}

/**
 * An open file. Reads see what this client wrote, flushed or not; what other clients commit shows after the end of the
 * bytes that were known. An error of a write sticks: every later flush and sync reports it.
 */
export interface FileHandle {
  /** Absent if the handle has no state worth continuing. */
  readonly state?: HandleState | undefined;
  /** As of the version that the handle reads, with the size that this client made it. */
  readonly status: FileStatus;
  /** That of `status`, for who is to see nothing else of it: what is shown of times must stay true. */
  readonly size: number;
  /** Set while write-back of a created or emptied file waits for this handle. */
  readonly draft?: FileStatus["draft"];
  /** Bytes [offset, offset + length), fewer at the end of the file; the caller owns the array. */
  read(offset: number, length: number): Promise<Uint8Array>;
  /** Fills `target` from `offset` and answers how many bytes there were: fewer only at the end of the file. */
  readInto(target: Uint8Array, offset: number): Promise<number>;
  /**
   * A read without a wait and without a copy: where all of the bytes lie together in the memory of this machine, in a file that is
   * open, `take` is shown where. False: they are to be read by `readInto`, which also tells what is wrong. Never throws.
   */
  readInPlace(range: ReadRange, take: BytesTaker): boolean;
  /**
   * Takes all of `data`: it is copied, unless its memory is taken on loan. It goes to the end of the file, wherever others have
   * moved that, where `offset` is undefined, and in append mode always.
   */
  write(offset: number | undefined, data: Uint8Array, loan?: Loan): Promise<void>;
  truncate(size: number): Promise<void>;
  /** Makes the file at least so long: one that is longer by now, whoever made it so, stays as it is. */
  extend(size: number): Promise<void>;
  /** All of the file as it is open, as a file of this machine; undefined where there is none, or it is being written. */
  localFile(): Promise<LocalFile | undefined>;
  /**
   * For who is about to read: takes the block lease for the first bytes where a worker of this machine has them, so that the first
   * read asks nobody. It loads nothing, waits for some milliseconds at most, and never rejects.
   */
  prepareRead(): Promise<void>;
  /** The bytes [from, to) read as zeros from now on, and take no room; the size stays. */
  punch(from: number, to: number): Promise<void>;
  /** lseek(2) with SEEK_DATA and SEEK_HOLE; undefined: ENXIO. What a store has is data, whatever was a hole before. */
  seek(offset: number, wanted: "data" | "hole"): Promise<number | undefined>;
  /**
   * Publishes earlier writes to other clients and ends the write lease. An overwrite replaces the
   * UFS object only at `sync` or `close`; with a write-through type also here, if the handle has
   * written and `isLastClose` does not return false.
   */
  flush(isLastClose?: () => Promise<boolean>): Promise<void>;
  /**
   * As `flush`, and makes the whole file survive a power loss, whoever wrote it: its bytes are on a
   * disk tier or in the UFS. A MUST_CACHE file may stay in memory. Keeps the write lease.
   */
  sync(): Promise<void>;
  /** Flushes, and forgets the handle also when that fails. */
  close(): Promise<void>;
  /**
   * Closes without completing an overwrite: the name gets the content of the UFS back. The bytes
   * written so far are kept under another name, unless `discard` is set.
   */
  abandon(options?: { readonly discard?: boolean }): Promise<void>;
}

/** Bytes that open files were read, from storage of this machine and from others; the kernel's own reads are not in it. */
export interface ReadBytes {
  readonly local: number;
  readonly remote: number;
}

export interface FileSystem {
  /** Of all callers together. */
  readonly readBytes: ReadBytes;
  /** The same file system in the name of another caller; undefined: the superuser. */
  as(caller: Caller | undefined): FileSystem;
  /** @throws WeirError `NotFound`, `NotDirectory` */
  lookup(parent: InodeId, name: string): Promise<FileStatus>;
  /** The inode at the end of a way from the root. @throws WeirError as `lookup` */
  walk(names: readonly string[]): Promise<FileStatus>;
  getStatus(inode: InodeId): Promise<FileStatus>;
  /**
   * The names of a directory in byte order, without `.` and `..`; those behind `after`, if that is
   * given. An entry with `attributesPending` is always dated.
   */
  list(directory: InodeId, after?: string): AsyncIterable<DirectoryEntry>;
  create(parent: InodeId, name: string, options: CreateOptions): Promise<FileHandle>;
  /** Makes an inode without content: a fifo, a socket, a device (`rdev`: major · 2^32 + minor), an empty file. */
  makeNode(
    parent: InodeId,
    name: string,
    options: Ownership & { kind: FileKind; rdev?: number | undefined },
  ): Promise<FileStatus>;
  mkdir(parent: InodeId, name: string, options: Ownership): Promise<FileStatus>;
  symlink(
    parent: InodeId,
    name: string,
    options: { target: string; uid: number; gid: number },
  ): Promise<FileStatus>;
  link(inode: InodeId, parent: InodeId, name: string): Promise<FileStatus>;
  unlink(parent: InodeId, name: string): Promise<void>;
  rmdir(parent: InodeId, name: string): Promise<void>;
  /** rename(2): an existing target is replaced; with `exchange` the two change places. */
  rename(
    source: { parent: InodeId; name: string },
    target: { parent: InodeId; name: string },
    options?: RenameOptions,
  ): Promise<void>;
  setAttributes(inode: InodeId, changes: AttributeChanges): Promise<FileStatus>;
  /** The value of an extended attribute; the name has its namespace. @throws WeirError `NoData` where there is none */
  getXattr(inode: InodeId, name: string): Promise<Uint8Array>;
  /** Names of all extended attributes, in byte order. */
  listXattrs(inode: InodeId): Promise<readonly string[]>;
  /** @throws WeirError `AlreadyExists`, `NoData` as `how` asks; `NotSupported` for a namespace that there is not */
  setXattr(
    inode: InodeId,
    name: string,
    value: Uint8Array,
    how?: "set" | "create" | "replace",
  ): Promise<FileStatus>;
  removeXattr(inode: InodeId, name: string): Promise<FileStatus>;
  truncate(inode: InodeId, size: number): Promise<FileStatus>;
  open(inode: InodeId, options: OpenOptions): Promise<FileHandle>;
  /**
   * flock(2) and fcntl(2), for the programs of all clients. Answers the file as it is under the lock: what is open here follows
   * it. `follow` does what else must be done before the lock is had: where it fails, its owner has what he had before.
   * @throws WeirError `Locked` where others have it, and with `waits` `Deadlock`, or `Cancelled` by the signal; what `follow` does
   */
  lock(
    inode: InodeId,
    wanted: LockWanted,
    options?: {
      readonly waits?: boolean;
      readonly signal?: AbortSignal | undefined;
      readonly follow?: ((status: FileStatus) => Promise<void>) | undefined;
    },
  ): Promise<FileStatus>;
  /** Publishes what was written, and lets others have the range. Costs nothing where its owner has no lock on the file. */
  unlock(inode: InodeId, range: LockRange): Promise<void>;
  /** Who is in the way of a lock; his `process` is 0 where it runs elsewhere. */
  testLock(inode: InodeId, wanted: LockWanted): Promise<FileLock | undefined>;
  /** A symbolic link was read, for its access time: its target came with the status. Files and directories tell themselves. */
  wasRead(status: FileStatus): void;
  /** Whether nobody but this client made a version of the file behind `from`, up to `to`. */
  isOwn(inode: InodeId, from: number, to: number): boolean;
  /** The room that there is; with an inode, what the quotas leave that hold for it. */
  statFs(inode?: InodeId): Promise<Capacity>;
}

export interface Capacity {
  readonly inodes: number;
  readonly capacityBytes: number;
  readonly usedBytes: number;
  /** Absent: not limited. */
  readonly freeInodes?: number | undefined;
}

export interface ListOptions {
  /**
   * Make no UFS request for each name. Entries of a bucket may then have `attributesPending`: their
   * kind and size are real, but mode, owner and mtime are placeholders.
   */
  readonly namesOnly?: boolean;
}
