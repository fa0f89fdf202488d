/**
 * POSIX operations on inodes, names and handles, shared by both transports. They throw `WeirError`,
 * which the transport maps to an errno.
 *
 * Invariants
 * 1. An instance acts for one caller, who owns the inodes it creates. The default is this process;
 *    `as` selects another caller.
 * 2. A handle number is valid from `open` or `create` to `release`, and is never 0.
 */
import type {
  AttributeChanges,
  FileHandle,
  FileSystem,
  HandleState,
  Loan,
  LocalFile,
  OpenOptions,
  Planned,
  ReadRange,
} from "../client/file-system.ts";
import { systemClock } from "../lib/clock.ts";
import { type Lru, lru } from "../lib/collections/lru.ts";
import { hasCode, WeirError, undefinedOn } from "../lib/errors.ts";
import type { InodeId } from "../lib/ids.ts";
import { policies } from "../lib/retry/policies.ts";
import { Retry } from "../lib/retry/retry.ts";
import { permission } from "../rpc/inode-rules/access.ts";
import type { Caller, FileStatus, Timestamp } from "../rpc/protocol/namespace.ts";
import { deviceOf, diskBlockBytes, nodeKindOf, type BlockCapacity } from "./attributes.ts";
import { BackupSaves } from "./backup-saves.ts";
import type { ParentAndName } from "../client/path-names.ts";
import { timestampAt } from "../rpc/inode-rules/relatime.ts";
import { flagBits, temporaryFlags, isExecution, sharesPageCache } from "./open-flags.ts";
import { OpenHandles } from "./open-handles.ts";

type NameChecks = Pick<OpenOptions, "named" | "missedMove">;

interface Reopening {
  readonly inode: InodeId;
  readonly flags: number;
  readonly resumed: OpenOptions["resumed"];
}

const permissionMask = 0o7777;

/** A name's check against the UFS serves this long, as the masters' check at an open does. */
const checkServesMs = 1000;
const renameFlags = { noReplace: 1, exchange: 2 };
const xattrFlags = { create: 1, replace: 2 };
/** fallocate(2): FALLOC_FL_KEEP_SIZE, FALLOC_FL_PUNCH_HOLE, FALLOC_FL_ZERO_RANGE. */
const keepsSize = 1;
const emptiesRange = 2 | 16;
/** Maximum bytes copied by one copy_file_range(2) call, and the chunk size used for copying. */
const copyBytes = 16 * 1024 * 1024;
const copyStepBytes = 1024 * 1024;
/** The range of times on either side of 1970, about 31 million years: 15 digits in a bucket. */
const maxSeconds = 10 ** 15 - 1;
/** The id -1, which tells chown(2) to keep the current value. */
const unchangedId = 0xffff_ffff;

/** The state that all callers of a mount share. */
interface Shared {
  readonly open: OpenHandles;
  readonly saves: BackupSaves;
  /** When this mount's latest creates began that found their names free in the UFS, by `PARENT/NAME`. */
  readonly checkedAtMs: Lru<string, number>;
}

/** The calls that need no translation and are allowed on a read-only mount. */
type DirectCalls = Pick<
  FileSystem,
  | "walk"
  | "lookup"
  | "getStatus"
  | "isWithin"
  | "list"
  | "getXattr"
  | "listXattrs"
  | "storedOf"
  | "syncDirectory"
  | "announce"
  | "lock"
  | "unlock"
  | "testLock"
  | "keepUnchanged"
  | "keepName"
  | "keepAbsent"
  | "keepListing"
  | "isOwn"
  | "onEdited"
>;

export class PosixOperations {
  /** The user on whose behalf operations run. Undefined means this process's own identity. */
  readonly caller: Caller | undefined;
  readonly #fileSystem: FileSystem;
  /** The file system with the mount's own credentials. */
  readonly #mounted: FileSystem;
  readonly #readOnly: boolean;
  readonly #owner: { readonly uid: number; readonly gid: number };
  readonly #shared: Shared;
  readonly #open: OpenHandles;

  /** `shared` is that of another instance of the same mount. */
  constructor(
    fileSystem: FileSystem,
    options: {
      readOnly: boolean;
      owner: { uid: number; gid: number };
      caller?: Caller;
      mounted?: FileSystem;
    },
    shared: Shared = { open: new OpenHandles(), saves: new BackupSaves(), checkedAtMs: lru(256) },
  ) {
    this.#fileSystem = fileSystem;
    this.#mounted = options.mounted ?? fileSystem;
    this.#readOnly = options.readOnly;
    const { uid, gid } = options.owner;
    this.#owner = { uid, gid };
    this.#shared = shared;
    this.#open = shared.open;
    this.caller = options.caller;
  }

  /** Returns the same mount's operations with another caller's credentials. */
  as(caller: Caller): PosixOperations {
    const options = { readOnly: this.#readOnly, owner: caller, caller, mounted: this.#mounted };
    return new PosixOperations(this.#fileSystem.as(caller), options, this.#shared);
  }

  get files(): DirectCalls {
    return this.#fileSystem;
  }

  get openHandles(): number {
    return this.#open.handles.size;
  }

  /** Opens a file and returns its handle. */
  async open(
    inode: InodeId,
    flags: number,
    { named = false, missedMove, onSmallFile }: NameChecks & Pick<OpenOptions, "onSmallFile"> = {},
  ): Promise<number> {
    const access = flags & flagBits.accessMode;
    const write = access !== flagBits.readOnly;
    const truncate = (flags & flagBits.truncate) !== 0;
    if (write || truncate) this.#refuseReadOnly("open a file for writing");
    const options = {
      // Always allow reads on the handle. The kernel itself rejects reads on write-only descriptors.
      read: true,
      followsEdits: true,
      sharesPageCache: sharesPageCache(flags),
      write,
      append: (flags & flagBits.append) !== 0,
      truncate,
      named,
      missedMove,
      onSmallFile,
      access:
        (access === flagBits.writeOnly ? 0 : permission.read) |
        (write || truncate ? permission.write : 0),
    };
    try {
      return this.#open.enter(await this.#fileSystem.open(inode, options));
    } catch (error) {
      if (!isExecution(flags) || !hasCode(error, "PermissionDenied")) throw error;
    }
    // A program may be executable but not readable. The masters give its bytes to no such user, who
    // could keep them. So they check the caller's right to execute, and the mount reads as itself.
    const executing = { ...options, access: permission.execute };
    await (await this.#fileSystem.open(inode, executing)).close();
    return this.#open.enter(await this.#mounted.open(inode, executing));
  }

  /**
   * Reopens a handle after the mount's process restarted, keeping its number. Permissions were
   * checked when it was first opened. Returns false if the file is gone: the handle then fails with
   * EIO.
   */
  async reopen(handle: number, file: Reopening): Promise<boolean> {
    this.#open.reserve(handle);
    try {
      await this.openAs(handle, file);
      return true;
    } catch (error) {
      if (hasCode(error, "Unavailable", "DeadlineExceeded", "NotLeader", "Busy")) throw error;
      this.#open.lost.add(handle);
      return false;
    }
  }

  /** Opens a file for which the kernel already has a handle. */
  async openAs(handle: number, { inode, flags, resumed }: Reopening): Promise<void> {
    const write = (flags & flagBits.accessMode) !== flagBits.readOnly;
    const options = {
      read: true,
      write,
      followsEdits: true,
      access: 0,
      resumed,
      sharesPageCache: sharesPageCache(flags),
    };
    const files = isExecution(flags) ? this.#mounted : this.#fileSystem;
    this.#open.handles.set(handle, await files.open(inode, options));
  }

  /**
   * Returns the state needed to restore a handle after a restart, or undefined if it is not open.
   */
  stateOf(handle: number): HandleState | undefined {
    const open = this.#open.handles.get(handle);
    return open && (open.state ?? { isDirty: false, wrote: false });
  }

  /**
   * Opens a path. Lookups are cached, so this retries if the masters report that the file was
   * unlinked or moved: another client may have replaced it.
   */
  openAt(names: readonly string[], flags: number): Promise<number> {
    return this.#atPath(names, (inode, checks) => this.open(inode, flags, checks));
  }

  /** Truncates the file at a path, with the retries of `openAt`. */
  truncateAt(names: readonly string[], size: number): Promise<FileStatus> {
    return this.#atPath(names, (inode, { missedMove }) => this.truncate(inode, size, missedMove));
  }

  async #atPath<T>(
    names: readonly string[],
    use: (inode: InodeId, checks: NameChecks) => Promise<T>,
  ): Promise<T> {
    for (let retry: Retry | undefined; ;) {
      const { inode, movedIndex = 0 } = await this.#fileSystem.walk(names);
      // On the last attempt, accept a file that was unlinked after the lookup, as a local disk
      // does.
      if (retry?.isLast === true) return use(inode, {});
      const missedMove = (index: number) => index > movedIndex;
      const result = await use(inode, { named: true, missedMove }).catch(undefinedOn("NotFound"));
      if (result !== undefined) return result;
      await (retry ??= new Retry(policies.race)).pause();
    }
  }

  /** Creates a file exclusively and opens it for reading and writing. */
  async create({ parent, name }: ParentAndName, mode: number): Promise<number> {
    this.#refuseReadOnly(`create "${name}"`);
    const handle = await this.#fileSystem.create(parent, name, {
      mode: mode & permissionMask,
      ...this.#owner,
      exclusive: true,
      // The libfuse binding does not pass the flags of the open.
      keepsContent: true,
      followsEdits: true,
    });
    return this.#created({ parent, name }, handle);
  }

  async #created(location: ParentAndName, handle: FileHandle): Promise<number> {
    await this.#shared.saves.passOn(this.#fileSystem, location);
    return this.#open.enter(handle);
  }

  /** Implements O_CREAT. Another client may have created the name since the kernel's lookup. */
  async createOrOpen(
    { parent, name }: ParentAndName,
    { mode, umask, flags }: { mode: number; umask: number; flags: number },
  ): Promise<number> {
    this.#refuseReadOnly(`create "${name}"`);
    const append = (flags & flagBits.append) !== 0;
    // SQLite creates its journal without O_TRUNC for each transaction, and removes it afterwards. One
    // check serves the transactions of the next second. A skipped check does not extend that time.
    const [key, beganMs] = [`${parent}/${name}`, systemClock.monotonicMs()];
    const ageMs = beganMs - (this.#shared.checkedAtMs.get(key) ?? -Infinity);
    const isChecked = !append && ageMs < checkServesMs;
    const options = {
      mode: mode & permissionMask,
      umask,
      uid: this.#owner.uid,
      gid: this.#owner.gid,
      append,
      exclusive: true,
      keepsContent: (flags & (flagBits.exclusive | flagBits.truncate)) === 0 && !isChecked,
      isTemporary: (flags & temporaryFlags) === temporaryFlags,
      followsEdits: true,
    };
    for (let retry: Retry | undefined; ;) {
      try {
        const handle = await this.#fileSystem.create(parent, name, options);
        if (options.keepsContent) this.#shared.checkedAtMs.set(key, beganMs);
        return await this.#created({ parent, name }, handle);
      } catch (error) {
        const mayOpen = (flags & flagBits.exclusive) === 0 && hasCode(error, "AlreadyExists");
        retry ??= new Retry(policies.race);
        if (!mayOpen || !(await retry.again())) throw error;
      }
      const isFirst = retry.failures === 1;
      try {
        const { inode, kind, movedIndex = 0 } = await this.#fileSystem.lookup(parent, name);
        const missedMove = (index: number) => isFirst && index > movedIndex;
        if (kind === "file") return await this.open(inode, flags, { missedMove });
        // The name exists but is not a regular file. ESTALE makes the kernel repeat the lookup, so
        // that it can follow a symlink or reject a directory.
        throw new WeirError("Stale", `Cannot open "${name}": it has become a ${kind}`);
      } catch (error) {
        if (!hasCode(error, "NotFound")) throw error;
      }
    }
  }

  /** Returns the file's status as seen through a handle. */
  opened(handle: number): FileStatus {
    return this.#open.get(handle).status;
  }

  /** Returns the file's size as seen through a handle. */
  sizeOf(handle: number): number {
    return this.#open.get(handle).size;
  }

  /** Returns whether the inode is open on this mount. */
  isOpen(inode: InodeId): boolean {
    return this.#open.anyOf(inode) !== undefined;
  }

  /** Returns the status of an open, possibly unlinked file. @throws WeirError `NotFound` */
  async statusOfOpen(inode: InodeId): Promise<FileStatus> {
    try {
      return await this.#fileSystem.getStatus(inode);
    } catch (error) {
      const open = this.#open.anyOf(inode);
      if (open === undefined || !hasCode(error, "NotFound")) throw error;
      return { ...open.status, nlink: 0 };
    }
  }

  /** Returns the local block file that holds the whole content, if there is one. */
  localFile(handle: number): Promise<LocalFile | undefined> {
    return this.#open.get(handle).localFile();
  }

  /** Fills `target` and returns the byte count, which is short only at the end of the file. */
  read(handle: number, target: Uint8Array, offset: number): Promise<number> {
    return this.#open.get(handle).readInto(target, offset);
  }

  /** See `FileHandle.plan`. */
  plan(handle: number, range: ReadRange): Planned {
    return this.#open.get(handle).plan?.(range);
  }

  /** Appends if `offset` is undefined. */
  write(
    handle: number,
    data: Uint8Array,
    offset: number | undefined,
    loan?: Loan,
    mayContinue?: boolean,
  ): Promise<void> {
    return this.#open.get(handle).write(offset, data, loan, mayContinue);
  }

  /** Implements close(2). libfuse does not name the calling process, so each close counts as the last. */
  flush(handle: number, isLastClose = () => Promise.resolve(true)): Promise<void> {
    return this.#open.get(handle).flush(isLastClose);
  }

  sync(handle: number): Promise<void> {
    return this.#open.get(handle).sync();
  }

  release(handle: number): Promise<void> {
    return this.#open.release(handle);
  }

  async truncate(
    inode: InodeId,
    size: number,
    missedMove?: OpenOptions["missedMove"],
  ): Promise<FileStatus> {
    this.#refuseReadOnly("truncate a file");
    return this.#fileSystem.truncate(inode, size, missedMove);
  }

  truncateOpen(handle: number, size: number): Promise<void> {
    return this.#open.get(handle).truncate(size);
  }

  /**
   * Implements SEEK_DATA and SEEK_HOLE. Returns undefined if there is no match. As on a disk, only
   * whole blocks are holes, so that programs which copy the data get aligned ranges.
   */
  async seek(handle: number, offset: number, whence: "data" | "hole"): Promise<number | undefined> {
    const open = this.#open.get(handle);
    const startOf = (at: number) => at - (at % diskBlockBytes);
    const found = await open.seek(offset, whence);
    if (found === undefined) return undefined;
    if (whence === "data") return Math.max(offset, startOf(found));
    for (let hole: number | undefined = found; hole !== undefined && hole < open.size;) {
      const end: number = startOf(hole) + diskBlockBytes;
      if (((await open.seek(startOf(hole), "data")) ?? end) >= end) return hole;
      hole = await open.seek(end, "hole");
    }
    return open.size;
  }

  /** Implements fallocate(2) by extending the file or punching holes. Reserves no space. */
  async allocate(
    handle: number,
    { offset, length, mode }: { offset: number; length: number; mode: number },
  ): Promise<void> {
    if ((mode & ~(keepsSize | emptiesRange)) !== 0) {
      throw new WeirError("NotSupported", `Cannot allocate: mode ${mode} is not supported`);
    }
    const open = this.#open.get(handle);
    const end = offset + length;
    if ((mode & emptiesRange) !== 0) await open.punch(offset, end);
    if ((mode & keepsSize) === 0) await open.extend(end);
  }

  /** Implements copy_file_range(2) in this process. Returns the number of bytes copied. */
  async copyRange(
    from: { handle: number; offset: number },
    to: { handle: number; offset: number },
    length: number,
  ): Promise<number> {
    const source = this.#open.get(from.handle);
    const target = this.#open.get(to.handle);
    const total = Math.min(length, copyBytes);
    let done = 0;
    while (done < total) {
      const step = Math.min(copyStepBytes, total - done);
      const bytes = await source.read(from.offset + done, step);
      if (bytes.length === 0) break;
      await target.write(to.offset + done, bytes);
      done += bytes.length;
    }
    return done;
  }

  async mkdir({ parent, name }: ParentAndName, mode: number, umask?: number): Promise<FileStatus> {
    this.#refuseReadOnly(`create directory "${name}"`);
    const ownership = { mode: mode & permissionMask, umask, ...this.#owner };
    return this.#fileSystem.mkdir(parent, name, ownership);
  }

  /** Implements mknod(2). `device` is in the kernel's encoding and applies only to devices. */
  async makeNode(
    { parent, name }: ParentAndName,
    { mode, umask, device }: { mode: number; umask?: number | undefined; device: number },
  ): Promise<FileStatus> {
    this.#refuseReadOnly(`create "${name}"`);
    const kind = nodeKindOf(mode);
    if (kind === undefined) {
      throw new WeirError(
        "InvalidArgument",
        `Cannot create "${name}": expected a file, fifo, socket or device`,
      );
    }
    const ownership = { mode: mode & permissionMask, umask, ...this.#owner };
    const rdev = kind === "charDevice" || kind === "blockDevice" ? deviceOf(device) : undefined;
    return this.#fileSystem.makeNode(parent, name, { ...ownership, kind, rdev });
  }

  /** Implements setxattr(2). `flags` may contain XATTR_CREATE or XATTR_REPLACE. */
  async setXattr(inode: InodeId, name: string, value: Uint8Array, flags: number): Promise<void> {
    this.#refuseReadOnly(`set attribute "${name}"`);
    const how =
      (flags & xattrFlags.create) !== 0
        ? "create"
        : (flags & xattrFlags.replace) !== 0
          ? "replace"
          : "set";
    await this.#fileSystem.update(inode, { kind: "setXattr", name, value, how });
  }

  async removeXattr(inode: InodeId, name: string): Promise<void> {
    this.#refuseReadOnly(`remove attribute "${name}"`);
    await this.#fileSystem.update(inode, { kind: "removeXattr", name });
  }

  async symlink({ parent, name }: ParentAndName, target: string): Promise<FileStatus> {
    this.#refuseReadOnly(`create link "${name}"`);
    const link = { kind: "symlink", mode: 0o777, target } as const;
    return this.#fileSystem.makeNode(parent, name, { ...link, ...this.#owner });
  }

  readlink(status: FileStatus): string {
    if (status.kind === "symlink" && status.target !== undefined) {
      this.#fileSystem.wasRead(status);
      return status.target;
    }
    throw new WeirError(
      "InvalidArgument",
      `Cannot read inode ${status.inode} as a link: it is a ${status.kind}`,
    );
  }

  async link(inode: InodeId, { parent, name }: ParentAndName): Promise<FileStatus> {
    this.#refuseReadOnly(`create link "${name}"`);
    const status = await this.#fileSystem.link(inode, parent, name);
    this.#shared.saves.named({ parent, name });
    return status;
  }

  async unlink({ parent, name }: ParentAndName): Promise<void> {
    this.#refuseReadOnly(`remove "${name}"`);
    await this.#fileSystem.unlink(parent, name);
  }

  async rmdir({ parent, name }: ParentAndName): Promise<void> {
    this.#refuseReadOnly(`remove directory "${name}"`);
    await this.#fileSystem.rmdir(parent, name);
  }

  /** Implements renameat2(2). `flags` may contain RENAME_NOREPLACE or RENAME_EXCHANGE. */
  async rename(source: ParentAndName, target: ParentAndName, flags = 0): Promise<void> {
    this.#refuseReadOnly(`rename "${source.name}"`);
    if ((flags & ~(renameFlags.noReplace | renameFlags.exchange)) !== 0) {
      throw new WeirError(
        "InvalidArgument",
        `Cannot rename "${source.name}": flags ${flags} are not supported`,
      );
    }
    const inherits = await this.#shared.saves.passOn(this.#fileSystem, target, source);
    await this.#fileSystem.rename(source, target, {
      ...(inherits && { inherits }),
      noReplace: (flags & renameFlags.noReplace) !== 0,
      exchange: (flags & renameFlags.exchange) !== 0,
    });
    this.#shared.saves.named(target, source);
  }

  async setAttributes(inode: InodeId, changes: AttributeChanges): Promise<FileStatus> {
    this.#refuseReadOnly("change attributes");
    const [atime, mtime] = [clamped(changes.atime), clamped(changes.mtime)];
    return this.#fileSystem.setAttributes(inode, { ...changes, atime, mtime });
  }

  chmod(inode: InodeId, mode: number): Promise<FileStatus> {
    return this.setAttributes(inode, { mode: mode & permissionMask });
  }

  chown(inode: InodeId, uid: number, gid: number): Promise<FileStatus> {
    return this.setAttributes(inode, {
      uid: uid === unchangedId ? undefined : uid,
      gid: gid === unchangedId ? undefined : gid,
    });
  }

  /** Sets both times, in milliseconds since 1970. */
  utimens(inode: InodeId, atimeMs: number, mtimeMs: number): Promise<FileStatus> {
    return this.setAttributes(inode, { atime: timestampAt(atimeMs), mtime: timestampAt(mtimeMs) });
  }

  /** Rejects write access on a read-only mount. The kernel checks the permission bits itself. */
  checkAccess(mode: number): void {
    const wantsWrite = (mode & 2) !== 0;
    if (wantsWrite) this.#refuseReadOnly("write");
  }

  async statFs(inode: InodeId): Promise<BlockCapacity> {
    const space = await this.#fileSystem.statFs(inode);
    const { capacityBytes, usedBytes } = space;
    // fuse-native stores block counts in 32 bits, so double the block size until the capacity fits.
    let blockBytes = 4096;
    while (capacityBytes / blockBytes >= 2 ** 32) blockBytes *= 2;
    const blocks = Math.floor(capacityBytes / blockBytes);
    const freeBlocks = Math.max(0, blocks - Math.ceil(usedBytes / blockBytes));
    const used = Math.min(space.inodes, 0xffff_ffff);
    const freeInodes = Math.min(space.freeInodes ?? 0xffff_ffff, 0xffff_ffff - used);
    return { blockBytes, blocks, freeBlocks, inodes: used + freeInodes, freeInodes };
  }

  /**
   * Closes all remaining handles and returns the errors. A file that was in the middle of being
   * overwritten does not get the partial new content.
   */
  releaseAll(): Promise<unknown[]> {
    return this.#open.releaseAll();
  }

  #refuseReadOnly(operation: string): void {
    if (!this.#readOnly) return;
    throw new WeirError("ReadOnly", `Cannot ${operation}: the mount is read-only`);
  }
}

/** Returns the nearest time that can be stored. utimensat(2) asks for that, not for an error. */
function clamped(time: Timestamp | undefined): Timestamp | undefined {
  if (time === undefined || Math.abs(time.sec) <= maxSeconds) return time;
  return { sec: Math.sign(time.sec) * maxSeconds, nsec: 0 };
}
