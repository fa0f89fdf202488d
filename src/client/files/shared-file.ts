/** The state that all of a client's handles of one inode share. */
import type { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { laterOf } from "../../rpc/inode-rules/relatime.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { EditListener, FileHandle } from "../file-system.ts";
import type { SharedReads } from "./file-reader.ts";
import type { InodeWriter } from "../write/inode-writer.ts";

/** A handle as the other users of its inode see it. `OpenFile` describes the methods. */
export interface Handle extends FileHandle {
  readonly isWritable: boolean;
  versionRead(latest: number): number | undefined;
  follow(status: FileStatus): void;
  followEdits(status: FileStatus): void;
  relocate(now: FileStatus): Promise<void>;
  flushUnfinished(): Promise<void>;
  failIfWritten(error: WeirError): void;
  lose(error: WeirError): void;
}

/** An inode that is open in this client, or being opened or truncated. */
export class SharedFile {
  readonly inode: InodeId;
  readonly handles = new Set<Handle>();
  /**
   * Number of calls in progress that use this object. While it is above zero, the client must keep
   * this object for the inode, even if no handle is open.
   */
  pins = 0;
  writer: InodeWriter | undefined;
  loadAhead: SharedReads["loadAhead"];
  streams: SharedReads["streams"];
  /** The last link is gone. The masters retain the inode until this client releases it. */
  unlinked = false;
  /** Resolves when the close that ends a draft has reached the masters, or has failed. */
  closed: Promise<unknown> | undefined;
  /**
   * The masters may retain more than `held` lists, because this client has sent an unlink,
   * released a version, or inherited the open file from an earlier process.
   */
  mayBeHeld = false;
  /** Old file versions that the masters keep from deletion because this client still reads them. */
  readonly held = new Set<number>();
  /** The last version that this client committed, or 0 once it is known to be in the UFS. */
  unpersistedVersion = 0;
  /** The writes in place up to this version are this client's, were reported, or preceded the open. */
  knownVersion: number | undefined;
  /**
   * The newest file attributes returned to the application, which expects to be able to read up to
   * the size that it saw there.
   */
  #reported: FileStatus | undefined;

  constructor(inode: InodeId) {
    this.inode = inode;
  }

  get isWritable(): boolean {
    if (this.writer !== undefined || this.pins > 0) return true;
    return [...this.handles].some((handle) => handle.isWritable);
  }

  get reported(): FileStatus | undefined {
    return this.#reported;
  }

  /** Returns `status` adjusted for this client's uncommitted writes. */
  overlay(status: FileStatus): FileStatus {
    if (this.#reported === undefined || this.#reported.version < status.version)
      this.#reported = status;
    const { writer } = this;
    if (writer === undefined || !writer.dirty) return status;
    const { size, holes, mtime, ctime } = writer.pendingStatus();
    return { ...status, size, holes, mtime, ctime: laterOf(status.ctime, ctime) };
  }

  /** Returns the versions that handles are reading. `latest` is the masters' current version. */
  versionsRead(latest: number): ReadonlySet<number> {
    const versions = new Set<number>();
    for (const handle of this.handles) {
      const version = handle.versionRead(latest);
      if (version !== undefined) versions.add(version);
    }
    return versions;
  }

  committed(status: FileStatus): void {
    // A file that was persisted as a conflict copy still has a failure to report.
    const isDone = status.persistence === "persisted" && status.conflictIndex === undefined;
    this.unpersistedVersion = isDone ? 0 : status.version;
    this.follow(status);
  }

  /** Switches all handles to the file version in `status`, except those that read a newer one. */
  follow(status: FileStatus): void {
    for (const handle of this.handles) handle.follow(status);
  }

  /** Records that this client has changed the file, which it knew in version `from`. */
  changedByUs(from: number, { version }: FileStatus): void {
    if (this.knownVersion === from && version === from + 1) this.knownVersion = version;
  }

  /** Passes writes in place on to the handles that follow them, and then reports new ones. */
  followEdits(status: FileStatus, report: EditListener | undefined): void {
    const { edits } = status;
    if (edits === undefined) return;
    for (const handle of this.handles) handle.followEdits(status);
    if (edits.until <= (this.knownVersion ?? 0)) return;
    this.knownVersion = status.version;
    report?.(this.inode, edits.until);
  }

  failed(error: WeirError): void {
    for (const handle of this.handles) handle.failIfWritten(error);
    this.writer = undefined;
  }

  /** Fails all open handles and the writer. */
  lose(error: WeirError): void {
    for (const handle of this.handles) handle.lose(error);
    this.writer?.lose(error);
  }
}
