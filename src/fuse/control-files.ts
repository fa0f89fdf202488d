/**
 * The read-only control files `.weir/stats` and `.weir/accesslog` in the root of a mount. They can
 * be looked up by name but do not appear in listings of the root. Root and the mount's owner get the
 * log of all calls, and other users that of their own.
 *
 * Invariant: a real entry named `.weir` takes precedence and hides the control files.
 */
import type {
  DirectoryEntry,
  FileHandle,
  FileSystem,
  OpenOptions,
  Capacity,
  KeptListing,
  LookupOptions,
} from "../client/file-system.ts";
import { WeirError, undefinedOn } from "../lib/errors.ts";
import { accessLogInode } from "../lib/access-log.ts";
import { type InodeId, rootInodeId, rootMountId } from "../lib/ids.ts";
import type { Actor, FileStatus } from "../rpc/protocol/namespace.ts";
import type { Activity } from "./activity.ts";
import { DerivedFiles } from "../client/derived-files.ts";
import { timestampAt } from "../rpc/inode-rules/relatime.ts";

const directoryName = ".weir";
/** Control files use the highest inode numbers, which the namespace never reaches. */
const directoryInode = (Number.MAX_SAFE_INTEGER - 2) as InodeId;
const inodes = {
  stats: (Number.MAX_SAFE_INTEGER - 1) as InodeId,
  accesslog: accessLogInode,
};
/**
 * The file size reported for `.weir/stats`. It must exceed the real content, because under libfuse
 * 2 the kernel does not read beyond the reported size.
 */
const statsBytes = 64 * 1024;

/** Returns whether the inode is a control file. Their content must not be cached. */
export function isControlFile(inode: InodeId): boolean {
  return inode >= directoryInode;
}

export interface ControlFilesOptions {
  readonly activity: Activity;
  /** Enables the access log. Requires a transport where every read bypasses the page cache. */
  readonly hasLog: boolean;
  /** Whether all callers count as root, as on an id-mapped mount. */
  readonly hidesCallers?: boolean;
  /** Returns additional fields for `.weir/stats`. */
  readonly more: () => Readonly<Record<string, unknown>>;
}

export class ControlFiles extends DerivedFiles {
  readonly #options: ControlFilesOptions;
  readonly #caller: Actor;

  constructor(below: FileSystem, options: ControlFilesOptions, caller: Actor = "superuser") {
    super(below);
    this.#caller = caller;
    this.#options = options;
  }

  as(caller: Actor): ControlFiles {
    return new ControlFiles(this.below.as(caller), this.#options, caller);
  }

  override async lookup(
    parent: InodeId,
    name: string,
    options?: LookupOptions,
  ): Promise<FileStatus> {
    if (parent === directoryInode) {
      const inode = Object.hasOwn(inodes, name) ? inodes[name as keyof typeof inodes] : undefined;
      if (inode !== undefined && this.#has(inode)) return this.#statusOf(inode);
      throw new WeirError(
        "NotFound",
        `Cannot find "${name}" in "${directoryName}": it does not exist`,
      );
    }
    if (parent !== rootInodeId || name !== directoryName)
      return this.below.lookup(parent, name, options);
    const real = await this.below.lookup(parent, name, options).catch(undefinedOn("NotFound"));
    return real ?? statusOf(directoryInode);
  }

  override async walk(names: readonly string[]): Promise<FileStatus> {
    if (names[0] !== directoryName) return this.below.walk(names);
    let status = await this.below.getStatus(rootInodeId);
    for (const name of names) status = await this.lookup(status.inode, name);
    return status;
  }

  override async getStatus(inode: InodeId): Promise<FileStatus> {
    return isControlFile(inode) ? this.#statusOf(inode) : this.below.getStatus(inode);
  }

  override async isWithin(
    inode: InodeId,
    directory: InodeId,
    options?: LookupOptions,
  ): Promise<boolean> {
    return !isControlFile(inode) && super.isWithin(inode, directory, options);
  }

  override list(directory: InodeId, after?: string): AsyncIterable<DirectoryEntry> {
    if (directory === directoryInode) return this.#own(after);
    return this.below.list(this.inward(directory), after);
  }

  async *#own(after = ""): AsyncGenerator<DirectoryEntry> {
    for (const [name, inode] of Object.entries(inodes).sort()) {
      if (name > after && this.#has(inode)) yield { name, status: this.#statusOf(inode) };
    }
  }

  override async open(inode: InodeId, options: OpenOptions): Promise<FileHandle> {
    if (!isControlFile(inode)) return this.below.open(inode, options);
    if (options.write || options.truncate === true) throw readOnlyError();
    const { activity, more } = this.#options;
    if (inode === inodes.accesslog) {
      const caller = this.#caller;
      const seesAll = caller === "superuser" || [0, process.getuid?.()].includes(caller.uid);
      const log = activity.openLog(seesAll ? "superuser" : caller);
      return readOnlyHandle(
        inode,
        (target) => log.read(target),
        () => log.close(),
      );
    }
    const text = Buffer.from(activity.stats(more()));
    return readOnlyHandle(inode, async (target, offset) => {
      const part = text.subarray(offset, offset + target.length);
      target.set(part);
      return part.length;
    });
  }

  override async getXattr(inode: InodeId, name: string): Promise<Uint8Array> {
    if (!isControlFile(inode)) return this.below.getXattr(inode, name);
    throw new WeirError("NoData", `Cannot read attribute "${name}": "${directoryName}" has none`);
  }

  override async listXattrs(inode: InodeId): Promise<readonly string[]> {
    return isControlFile(inode) ? [] : this.below.listXattrs(inode);
  }

  override async syncDirectory(directory: InodeId): Promise<void> {
    if (!isControlFile(directory)) await this.below.syncDirectory(directory);
  }

  override keepAbsent(parent: InodeId, name: string, wantedMs: number): number {
    return isControlFile(parent) ? 0 : this.below.keepAbsent(parent, name, wantedMs);
  }

  override keepListing(directory: InodeId, wantedMs: number): KeptListing | undefined {
    return isControlFile(directory) ? undefined : this.below.keepListing(directory, wantedMs);
  }

  override async statFs(inode: InodeId = rootInodeId): Promise<Capacity> {
    return this.below.statFs(isControlFile(inode) ? rootInodeId : inode);
  }

  /**
   * Throws `ReadOnly` for a control file. Only operations that are not overridden above get here,
   * and all of those would modify or lock the inode.
   */
  protected override inward(inode: InodeId): InodeId {
    if (isControlFile(inode)) throw readOnlyError();
    return inode;
  }

  #statusOf(inode: InodeId): FileStatus {
    // Without the callers' ids, everybody would get the log of all. Only the kernel can prevent that.
    const isRestricted = inode === inodes.accesslog && this.#options.hidesCallers === true;
    return isRestricted ? { ...statusOf(inode), mode: 0o400 } : statusOf(inode);
  }

  #has(inode: InodeId): boolean {
    return inode !== inodes.accesslog || this.#options.hasLog;
  }
}

function readOnlyError(): WeirError {
  return new WeirError(
    "ReadOnly",
    `Cannot change "${directoryName}": the mount's control files are read-only`,
  );
}

function statusOf(inode: InodeId): FileStatus {
  const isDirectory = inode === directoryInode;
  const now = timestampAt(Date.now());
  return {
    inode,
    parent: isDirectory ? rootInodeId : undefined,
    kind: isDirectory ? "directory" : "file",
    mode: isDirectory ? 0o555 : 0o444,
    uid: process.getuid?.() ?? 0,
    gid: process.getgid?.() ?? 0,
    size: inode === inodes.stats ? statsBytes : 0,
    nlink: 1,
    version: 1,
    mountId: rootMountId,
    persistence: "none",
    loaded: true,
    atime: now,
    mtime: now,
    ctime: now,
    mountPoint: false,
    target: undefined,
    lineageId: undefined,
    writeType: undefined,
  };
}

function readOnlyHandle(
  inode: InodeId,
  readInto: FileHandle["readInto"],
  onClose?: () => void,
): FileHandle {
  const status = statusOf(inode);
  const refuse = () => Promise.reject(readOnlyError());
  const ignore = async () => undefined;
  const close = async () => onClose?.();
  return {
    status,
    size: status.size,
    readInto,
    read: async (offset, length) => {
      const target = new Uint8Array(length);
      return target.subarray(0, await readInto(target, offset));
    },
    write: refuse,
    truncate: refuse,
    extend: refuse,
    punch: refuse,
    localFile: ignore,
    seek: ignore,
    flush: ignore,
    sync: ignore,
    abandon: close,
    close,
  };
}
